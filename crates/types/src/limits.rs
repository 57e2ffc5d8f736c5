//! Every bound of the system: its name, its unit and its reason. Nothing grows without one.
//!
//! What decides inside `apply` is a replicated setting that starts from the value here; what
//! decides before proposing is local configuration. Source: design 11.

/// Bytes of a command line including its CRLF. The longest legal command is
/// `pause-tube <200 bytes> 4294967295` (protocol 1.3).
pub const LINE_BYTES_MAX: usize = 224;

/// Bytes of a tube name (protocol 2.5).
pub const TUBE_NAME_BYTES_MAX: usize = 200;

/// Bytes of a job body accepted by default: beanstalkd's own default of `-z`.
pub const BODY_BYTES_DEFAULT: u32 = 65_535;

/// Bytes of a job body that `-z` can allow at most: one body must fit one Raft entry and one
/// gRPC message with room to spare (beanstalkd: 1 GiB; see docs/COMPAT.md).
pub const BODY_BYTES_MAX: u32 = 64 * 1024 * 1024;

/// Largest time-out of `reserve-with-timeout`, in seconds (protocol 2.1).
pub const RESERVE_TIMEOUT_SECONDS_MAX: u32 = i32::MAX as u32;

/// The margin before a hold's deadline in which a reserve is answered `DEADLINE_SOON`, in
/// milliseconds (protocol 6.6).
pub const SAFETY_MARGIN_MS: u64 = 1_000;

/// A wait that was passed over and whose time is up beside a ready job is looked at again so much
/// later, in milliseconds: often enough that nobody notices, seldom enough for the log. A constant
/// of the feature level.
pub const SUSPENDED_RESERVE_RECHECK_MS: u64 = 500;

/// Due events that an entry fires at most, so that a mass expiry cannot stall apply: a few
/// milliseconds of work. What fell due while nobody led is nearly always less, and is seen as a
/// whole by the first who asks then. A constant of the feature level: every node must stop at the
/// same event.
pub const TIMERS_PER_ENTRY_MAX: usize = 1_000;

/// The same for an entry of the leader itself (a tick) that finds what the one before has left
/// over: about half a millisecond of work. A constant of the feature level, as above.
pub const BACKLOG_TIMERS_PER_TICK: usize = 250;

/// And for an entry with clients' commands that finds it: those clients wait for the entry. With many
/// commands it is [`DUE_PER_COMMAND_MAX`] for each. A constant of the feature level, as above.
pub const BACKLOG_TIMERS_PER_CLIENT_ENTRY: usize = 50;

/// A command brings one due event at most (a delay, a time-out, a hold). An entry takes away more than
/// it brings, or what is left over once would grow for ever under load. A constant of the feature
/// level, as above.
pub const BACKLOG_TIMERS_PER_COMMAND: usize = 2;

/// Jobs that one command of a kick moves at most; a larger kick is carried out in portions, between
/// which others' commands have their turn. About half a millisecond of work.
pub const KICK_CHUNK_JOBS: u32 = 250;

/// Queues in the whole cluster: tubes with a policy. Each takes about a KiB of memory, seven if it had
/// traffic all week.
pub const QUEUES_MAX: u64 = 20_000;

/// Documents in the whole cluster: tokens and schedules.
pub const DOCUMENTS_MAX: usize = 20_000;

/// Messages that one command sends, pulls or settles at most.
pub const MESSAGES_PER_COMMAND_MAX: usize = 100;

/// Messages that one action changes: about half a millisecond of work, as with a kick.
pub const BULK_MESSAGES_MAX: usize = 250;

/// Bytes of a message's body that is sent over HTTP.
pub const MESSAGE_BODY_BYTES_MAX: usize = 128 * 1024;

/// Longest time that a message may be kept back, in seconds: seven days.
pub const MESSAGE_DELAY_SECONDS_MAX: u32 = 7 * 24 * 3_600;

/// Urgency of a message unless its sender says another one: the last one that beanstalkd calls urgent is just before it.
pub const MESSAGE_PRIORITY_DEFAULT: u32 = 1_024;

/// Bytes of the bodies that one request sends together.
pub const SEND_BATCH_BYTES_MAX: usize = 256 * 1024;

/// Bytes of the bodies that one request pulls together, unless it is a single one.
pub const PULLED_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Bytes of a message's key.
pub const KEY_BYTES_MAX: usize = 128;

/// Labels of a message.
pub const LABELS_MAX: usize = 8;

/// Bytes of all names and values of a message's labels.
pub const LABELS_BYTES_MAX: usize = 512;

/// Bytes that are kept of what a worker says of a failure.
pub const ERROR_BYTES_MAX: usize = 200;

/// The longest name, token name or address that is stored for a worker.
pub const WORKER_TEXT_BYTES_MAX: usize = 64;

/// The size of a queue's history, unless it sets `history_bytes`.
pub const HISTORY_BYTES_DEFAULT: u64 = 1 << 30;

/// The largest body that history keeps.
pub const HISTORY_BODY_BYTES_MAX: u64 = 1024 * 1024;

/// The bodies that one log entry may copy into history. A mass deletion must not stall the store.
pub const HISTORY_BODIES_PER_ENTRY_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Bytes of an `Idempotency-Key`, or of what a message is called so that a second one is known.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// How long an idempotency key is remembered, in milliseconds: longer than clients usually retry.
pub const IDEMPOTENCY_WINDOW_MS: u64 = 600_000;
/// Bytes of a request to the HTTP API: a full batch with all its attributes.
pub const API_REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// Messages that waiting pulls get together in one entry, beyond the first of each: else the end of a
/// pause could hand out a whole backlog in one step. A constant of the feature level.
pub const PULLED_PER_ENTRY_MAX: usize = 1_000;

/// How long an empty bucket of a queue's rate stays empty at least, in milliseconds: it fills in few
/// steps. A constant of the feature level.
pub const REFILL_MS_MIN: u64 = 100;

/// Bytes of a body that one metered operation covers.
pub const OPERATION_BYTES: u64 = 64 * 1024;

/// Longest time that a delivery can be extended to, in seconds: twelve hours.
pub const LEASE_SECONDS_MAX: u32 = 12 * 3_600;

/// Bits of a job id that count; those above name the group. So that every id stays below 2^53.
pub const JOB_SEQUENCE_BITS: u32 = 44;

/// Largest job id of group 0, and what each group has room for. At it, puts are refused.
pub const JOB_ID_MAX: u64 = (1 << JOB_SEQUENCE_BITS) - 1;

/// Groups that may share their tubes: what the nine bits above a job's sequence can name.
pub const GROUPS_MAX: u16 = 512;

/// Parts of clients of other groups' nodes that one node keeps: ten nodes full of them.
pub const REMOTE_SESSIONS_MAX: usize = 100_000;

/// Rules about which group owns which tubes. Every node has all of them, and each put may look at some.
pub const ROUTING_RULES_MAX: usize = 1_000;

/// Jobs in the whole cluster: what a 64 GiB node holds as headers (about 200 bytes each).
pub const JOBS_MAX_DEFAULT: u64 = 200_000_000;

/// The memory budget of one job, whose body is on disk: about 200 bytes, plus its share of a tube (550 bytes for seven
/// jobs). The job limit times this is the limit of all replicated state. A constant of the feature level.
pub const JOB_MEMORY_BYTES: u64 = 320;

/// Body bytes in the whole cluster: 1 TiB.
pub const JOB_BYTES_MAX_DEFAULT: u64 = 1 << 40;

/// Tubes in the whole cluster.
pub const TUBES_MAX_DEFAULT: u64 = 1_000_000;

/// Names on one connection's watch list: a reserve carries them all in one command.
pub const WATCH_NAMES_MAX_DEFAULT: usize = 1_024;

/// Commands in one batch: bounds the time that decoding and applying one batch takes.
pub const BATCH_COMMANDS_MAX: usize = 1_024;

/// Bytes in one batch, beyond which it is closed; a single larger command travels alone.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// Batches handed to a leader and not yet applied, per origin. More only makes groups smaller.
pub const BATCHES_IN_FLIGHT_MAX: usize = 8;

/// Commands that make a batch large: it is handed to the leader whatever is in flight. One that is
/// smaller waits until it holds as many commands as all that are in flight. A round through the log
/// costs about as much as 20 to 50 commands, so many small batches are dear.
pub const LARGE_BATCH_COMMANDS_MIN: usize = 256;

/// Bytes that make a batch large.
pub const LARGE_BATCH_BYTES_MIN: usize = 64 * 1024;

/// Bytes of batches that a leader merges into one entry, beyond which it is closed.
pub const ENTRY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Entries that a leader has proposed and not yet seen applied.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 8;

/// Bytes that wait for the next entry and are proposed whatever is in flight; less waits until it
/// holds as many commands as all entries in flight.
pub const LARGE_ENTRY_BYTES_MIN: usize = 256 * 1024;

/// Bytes of entries that a leader has proposed and not yet seen applied, beyond which it proposes
/// no further one: a single entry may be larger, but not several such at once.
pub const ENTRIES_IN_FLIGHT_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Bytes submitted by clients of one node and not yet applied; one item is admitted when empty,
/// however large.
pub const NODE_PENDING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Commands of one connection that may be submitted and not yet answered.
pub const CONNECTION_PIPELINE_MAX: usize = 1_024;

/// Bytes of commands that a connection may have sent and that are not answered, if they go to several groups.
pub const CONNECTION_ROUTED_BYTES: usize = 256 * 1024;

/// Bytes that are read ahead of a connection whose reserve may be parked or whose earlier
/// commands wait.
pub const CONNECTION_READ_AHEAD_BYTES: usize = 64 * 1024;

/// Client connections of one node.
pub const CONNECTIONS_MAX_DEFAULT: usize = 20_000;

/// Sessions of one node's HTTP requests, workers and webhooks. A backstop: the frontends limit those that wait well below
/// it, so that short requests always find room.
pub const API_SESSIONS_MAX: usize = 80_000;

/// Connections of one HTTP port, and the long polls and subscriptions of one client at one node.
pub const API_CONNECTIONS_MAX: usize = 10_000;

/// Bytes of replies in memory for slow readers of one node, before the one whose client has taken
/// nothing for longest is closed; bodies on disk wait there.
pub const UNSENT_REPLY_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Bytes of bodies kept in memory by one node, the newest ones: what a queue of ordinary length
/// holds. More would only be copies of what lies on disk.
pub const BODY_CACHE_BYTES_DEFAULT: usize = 16 * 1024 * 1024;

/// Bytes of bodies that may be arriving at one node, from all clients together, before the one
/// whose sender has stopped for longest is closed.
pub const PARTIAL_BODY_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Bytes of a body from which it counts as large: large ones are read in within a bound of their
/// own, so that they neither fill the node nor keep small ones waiting.
pub const LARGE_BODY_BYTES_MIN: usize = 1024 * 1024;

/// Bytes of large bodies that one node reads in at the same time; one is admitted when none is
/// read in, however large.
pub const LARGE_BODIES_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Bytes a second that the sender of a large body has to keep up on average while others wait for
/// its place, after a grace of half a minute.
pub const LARGE_BODY_BYTES_PER_SECOND_MIN: usize = 256 * 1024;

/// Jobs that `trellis import` has on their way at once: as many may be there twice when it, or a server, dies. Enough
/// that a sync on a majority costs each of them little.
pub const IMPORT_JOBS_IN_FLIGHT_MAX: usize = 64;

/// Bytes of bodies that `trellis import` has on their way at once; one job is taken however large.
pub const IMPORT_BYTES_IN_FLIGHT_MAX: usize = 16 * 1024 * 1024;

/// Bytes of a file with settings, certificates or tokens that is read again while a node runs. Far above any real one.
pub const RELOADED_FILE_BYTES_MAX: usize = 1024 * 1024;

/// Networks in one allow-list: each connection is compared with all of them.
pub const ALLOW_LIST_MAX: usize = 1_000;

/// Log entries that a voter may lag and still count as caught up. It acknowledges new entries only after these.
pub const CAUGHT_UP_ENTRIES_MAX: u64 = 5_000;
