//! The limits that several crates share, each with its unit and reason (design 11).
//!
//! A limit that affects `apply` must be equal on all replicas. It is either the initial value of a
//! replicated setting, or a constant that only a new feature level may change. The other limits are
//! enforced locally by each node.

/// The maximum length of a command line, including its CRLF. The longest valid command is
/// `pause-tube <200 bytes> 4294967295` (protocol 1.3).
pub const LINE_BYTES_MAX: usize = 224;

/// The maximum length of a tube name (protocol 2.5).
pub const TUBE_NAME_BYTES_MAX: usize = 200;

/// The delay with which `trellis import` puts a job that it will bury, so that no worker gets the
/// job in between. It is 136 years. `apply` recognizes an imported job by this delay.
pub const IMPORT_BURY_DELAY_SECONDS: u32 = u32::MAX;

/// The default maximum size of a job body, which is beanstalkd's default for `-z`.
pub const BODY_BYTES_DEFAULT: u32 = 65_535;

/// The largest job body that `-z` can allow. A body must fit comfortably into one Raft entry and
/// one gRPC message. beanstalkd allows 1 GiB; see docs/reference/compatibility.md.
pub const BODY_BYTES_MAX: u32 = 64 * 1024 * 1024;

/// The largest timeout of `reserve-with-timeout` (protocol 2.1).
pub const RESERVE_TIMEOUT_SECONDS_MAX: u32 = i32::MAX as u32;

/// beanstalkd's *safety margin*: for this long before a reservation's deadline, a reserve of its
/// session gets `DEADLINE_SOON` instead of blocking (protocol 6.6).
pub const SAFETY_MARGIN_MS: u64 = 1_000;

/// How long `apply` postpones the timeout of a reserve on a suspended node while a job is ready for
/// it.
///
/// `TIMED_OUT` would be false at that point (ADR 0004). A lower value writes more ticks to the log;
/// a higher one delays the reply. All replicas must agree on it, so a change requires a new feature
/// level.
pub const SUSPENDED_RESERVE_RECHECK_MS: u64 = 500;

/// The number of due timers that `apply` fires at most before an entry's commands, if there is no
/// backlog, so that a mass expiry cannot stall it. This is a few milliseconds of work.
///
/// Fewer timers than this usually become due during an election, so the first command afterwards
/// sees the effects of all of them. If due timers remain, they are a *backlog*, and later entries
/// use the limits below. All replicas must stop at the same timer, so a change requires a new
/// feature level.
pub const TIMERS_PER_ENTRY_MAX: usize = 1_000;

/// The number of timers that a tick, or another entry with leader commands, fires while there is a
/// backlog. This is about half a millisecond of work. A change requires a new feature level.
pub const BACKLOG_TIMERS_PER_TICK: usize = 250;

/// The number of timers that an entry with client commands fires while there is a backlog. It is
/// low because those clients wait for the entry. A large entry fires [`BACKLOG_TIMERS_PER_COMMAND`]
/// per command if that is more. A change requires a new feature level.
pub const BACKLOG_TIMERS_PER_CLIENT_ENTRY: usize = 50;

/// The number of backlog timers that a large entry fires per command.
///
/// A command typically adds at most one timer: a delay, a reserve timeout or a TTR. An entry must
/// fire more timers than it adds, or a backlog would never clear under load. A change requires a
/// new feature level.
pub const BACKLOG_TIMERS_PER_COMMAND: usize = 2;

/// The number of messages to which one step applies new settings, which takes a few milliseconds.
pub const REINDEXED_PER_STEP_MAX: u32 = 10_000;

/// The cluster time between two such steps, in milliseconds.
pub const REINDEXING_INTERVAL_MS: u64 = 10;

/// The number of tubes that a scan examines before it releases the state machine.
pub const TUBES_PER_READ: usize = 5_000;

/// The maximum number of jobs that one kick command in the log moves, which is about half a
/// millisecond of work. The node splits a larger `kick` into chunks, so that other clients'
/// commands can run in between.
pub const KICK_CHUNK_JOBS: u32 = 250;

/// The maximum number of managed queues in a cluster. Each takes about 1 KiB of memory, or 7 KiB
/// with a full week of statistics.
pub const QUEUES_MAX: u64 = 20_000;

/// Automatic conversion stops when a shard has this many queues whose names the client may convert.
/// An application with more probably has a tube for each customer, and a queue never disappears.
pub const CONVERSION_CLIENT_QUEUES_MAX: u64 = 1_000;

/// Automatic conversion stops for all clients when a shard has this many queues, which leaves the
/// rest of [`QUEUES_MAX`] to operators.
pub const CONVERSION_SHARD_QUEUES_MAX: u64 = 5_000;

/// A client that may use only certain tube names is limited to `1 / TUBE_SHARES` of a shard's
/// maximum number of tubes. Otherwise, a client that creates a tube for each user or order could
/// leave none for other clients.
pub const TUBE_SHARES: u64 = 4;

/// A client that may use only certain queue names is limited to `1 / QUEUE_SHARES` of the maximum
/// number of managed queues. This fraction is larger than for tubes, because far fewer queues are
/// allowed.
pub const QUEUE_SHARES: u64 = 2;

/// The maximum number of documents, such as tokens and schedules, in a cluster.
pub const DOCUMENTS_MAX: usize = 20_000;

/// The maximum number of permissions of a new token. Each request searches them, and a list does so
/// for each queue. A token that already exists may have more.
pub const TOKEN_PERMISSIONS_MAX: usize = 1_000;

/// The maximum number of messages that one command sends, pulls or settles.
pub const MESSAGES_PER_COMMAND_MAX: usize = 100;

/// The maximum number of messages that one bulk command changes, which is about half a millisecond
/// of work.
pub const BULK_MESSAGES_MAX: usize = 250;

/// The maximum body size of a message that is sent through the HTTP API, unless `body_bytes_max` is
/// higher. SQS and imports have their own limits.
pub const MESSAGE_BODY_BYTES_MAX: usize = 128 * 1024;

/// The longest delay that a retry can request through the HTTP API: seven days.
pub const MESSAGE_DELAY_SECONDS_MAX: u32 = 7 * 24 * 3_600;

/// The priority of a message whose sender sets none. It is the lowest value that beanstalkd does
/// not count as urgent.
pub const MESSAGE_PRIORITY_DEFAULT: u32 = 1_024;

/// The maximum total size of the bodies in one send request of the HTTP API, unless
/// `body_bytes_max` is higher.
pub const SEND_BATCH_BYTES_MAX: usize = 256 * 1024;

/// The maximum total size of the bodies that one pull returns. A single message may be larger.
pub const PULLED_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The maximum length of a message's key.
pub const KEY_BYTES_MAX: usize = 128;

/// The maximum number of JSON Pointers for a key or a deduplication ID.
pub const POINTERS_MAX: usize = 4;

/// The maximum length of a JSON Pointer.
pub const POINTER_BYTES_MAX: usize = 255;

/// The maximum number of bytes of a body that the search for JSON Pointers reads. It equals the
/// maximum size of an SQS message. A change requires a new feature level.
pub const POINTER_SCAN_BYTES_MAX: usize = 1024 * 1024;

/// The deepest nesting that the search for JSON Pointers reads, which is twice what PHP writes by
/// default. A change requires a new feature level.
pub const POINTER_DEPTH_MAX: usize = 1024;

/// The maximum number of labels on a message.
pub const LABELS_MAX: usize = 8;

/// The maximum number of labels in a filter. A selection token and the audit log repeat them all.
pub const FILTER_LABELS_MAX: usize = 100;

/// The maximum total length of the names and values of a message's labels.
pub const LABELS_BYTES_MAX: usize = 512;

/// The maximum stored length of the error text that a worker reports for a failed delivery.
pub const ERROR_BYTES_MAX: usize = 200;

/// The maximum size of an error with its trace, in bytes. Only history keeps this much, on disk. It
/// holds a database error and about 50 stack frames.
pub const FULL_ERROR_BYTES_MAX: usize = 8 * 1024;

/// The longest name, token name or address that is stored for a worker.
pub const WORKER_TEXT_BYTES_MAX: usize = 64;

/// The size limit of a queue's message history, unless its policy sets `history_bytes`.
pub const HISTORY_BYTES_DEFAULT: u64 = 1 << 30;

/// The largest body that history keeps.
pub const HISTORY_BODY_BYTES_MAX: u64 = 1024 * 1024;

/// How much history keeps of a body that is too large, for the job's name and framework ID.
pub const HISTORY_PREFIX_BYTES: u32 = 4 * 1024;

/// The maximum total size of the bodies that one log entry copies into history, so that a mass
/// deletion cannot stall the store.
pub const HISTORY_BODIES_PER_ENTRY_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The maximum length of an `Idempotency-Key` or a deduplication ID.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// How long an idempotency key is remembered. This is longer than clients usually retry.
pub const IDEMPOTENCY_WINDOW_MS: u64 = 600_000;
/// The size limit of a request to the HTTP API, except an import or a failure report. It fits a
/// full batch of messages with all their attributes.
pub const API_REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// The maximum number of messages that the pulls of one entry receive together, not counting the
/// first message of each pull. Without it, the end of a pause could deliver a whole backlog in one
/// entry. A change requires a new feature level.
pub const PULLED_PER_ENTRY_MAX: usize = 1_000;

/// The minimum time for which the token bucket of a rate-limited queue stays empty, so that refills
/// cause few log entries. A change requires a new feature level.
pub const REFILL_MS_MIN: u64 = 100;

/// The unit of usage metering: a body counts as one operation per this many bytes, rounded up, and
/// as at least one.
pub const OPERATION_BYTES: u64 = 64 * 1024;

/// The longest timeout that a pull or an extension can give a delivery: twelve hours.
pub const LEASE_SECONDS_MAX: u32 = 12 * 3_600;

/// How long a message lease lasts unless it is confirmed. It outlasts a change of leader. The pulls
/// of a failed node can be served for six seconds, and their messages must return within fifteen.
pub const PROVISIONAL_LEASE: crate::Seconds = crate::Seconds(7);

/// The number of low bits of a job ID that hold its sequence number. The group number is stored
/// above them, and the whole ID stays below 2^53.
pub const JOB_SEQUENCE_BITS: u32 = 44;

/// The largest job ID of group 0, and the number of IDs of each group. A group that has used them
/// up refuses puts.
pub const JOB_ID_MAX: u64 = (1 << JOB_SEQUENCE_BITS) - 1;

/// The maximum number of groups. A group number must fit into the nine bits above a job's sequence
/// number.
pub const GROUPS_MAX: u16 = 512;

/// The maximum number of sessions that a node hosts for clients connected to other groups.
pub const REMOTE_SESSIONS_MAX: usize = 100_000;

/// The maximum number of rules in the routing table. Every node stores all of them, and each put
/// looks up its tube there.
pub const ROUTING_RULES_MAX: usize = 1_000;

/// The initial and highest limit on the number of jobs in a cluster. At about 200 bytes of metadata
/// per job, it suits nodes with 64 GiB of memory.
pub const JOBS_MAX_DEFAULT: u64 = 200_000_000;

/// The memory budget of one job, whose body is on disk: about 170 bytes, plus a seventh of a tube.
/// A tube with a job takes 780 bytes plus its name, including the index of names. The rest covers
/// the 230 bytes that a tube takes while workers of several shards wait for it. The job limit times
/// this value is the memory limit of the replicated state. A change requires a new feature level.
pub const JOB_MEMORY_BYTES: u64 = 320;

/// The initial and highest limit on the total size of all bodies in a cluster: 1 TiB.
pub const JOB_BYTES_MAX_DEFAULT: u64 = 1 << 40;

/// The initial and highest limit on the number of tubes in a cluster.
pub const TUBES_MAX_DEFAULT: u64 = 1_000_000;

/// The maximum number of tubes that one connection can watch. A reserve carries all their names in
/// one command.
pub const WATCH_NAMES_MAX_DEFAULT: usize = 1_024;

/// The maximum number of commands in a batch. The node counts a command once per message that it
/// may affect. This bounds the time to decode and apply the batch.
pub const BATCH_COMMANDS_MAX: usize = 1_024;

/// The maximum size of a batch. A single larger command gets a batch of its own.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// The maximum number of batches that a node has sent to the leader and not yet seen applied. A
/// higher value would only make the batches smaller.
pub const BATCHES_IN_FLIGHT_MAX: usize = 8;

/// A batch with at least this many commands is *large*: the node sends it without waiting for it to
/// grow.
///
/// A smaller batch waits until it has as many commands as the batches in flight. Committing an
/// entry costs about as much as 20 to 50 commands, so many small batches are expensive.
pub const LARGE_BATCH_COMMANDS_MIN: usize = 256;

/// A batch of at least this size is also large; see [`LARGE_BATCH_COMMANDS_MIN`].
pub const LARGE_BATCH_BYTES_MIN: usize = 64 * 1024;

/// The maximum total size of the batches that the leader combines into one entry. A single batch
/// may be larger.
pub const ENTRY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum number of entries with batches that the leader has proposed and not yet applied.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 8;

/// The number of rounds in which the leader confirms reads at the same time. Further reads share
/// the next round.
pub const READ_ROUNDS_IN_FLIGHT_MAX: usize = 32;

/// Once the queued batches reach this size, the leader proposes them without waiting for more.
/// Below it, they wait until they have as many commands as the entries in flight.
pub const LARGE_ENTRY_BYTES_MIN: usize = 256 * 1024;

/// The maximum number of pipelined commands of one connection that await a reply.
pub const CONNECTION_PIPELINE_MAX: usize = 1_024;

/// In a sharded cluster, the node stops reading from a connection once its unanswered commands
/// reach this size.
pub const CONNECTION_ROUTED_BYTES: usize = 256 * 1024;

/// How far the node reads ahead on a connection whose commands cannot be submitted yet, for example
/// because a reserve may be blocked.
pub const CONNECTION_READ_AHEAD_BYTES: usize = 64 * 1024;

/// The default limit on the beanstalkd connections of one node.
pub const CONNECTIONS_MAX_DEFAULT: usize = 20_000;

/// The maximum number of sessions that a node opens for API requests, workers and webhooks. It is
/// only a backstop: the frontends limit long-lived sessions well below it, so that short requests
/// can always get one.
pub const API_SESSIONS_MAX: usize = 80_000;

/// The upper limit on the connections of one HTTP port, and on the long polls and subscriptions of
/// one client at one node.
pub const API_CONNECTIONS_MAX: usize = 10_000;

/// The memory that one node may use for replies that beanstalkd clients have not read. Bodies that
/// the store still holds do not count. A node with little memory uses a lower limit.
pub const UNSENT_REPLY_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The default size of a node's cache of the newest bodies. It covers a queue of ordinary length;
/// older bodies are read from disk.
pub const BODY_CACHE_BYTES_DEFAULT: usize = 16 * 1024 * 1024;

/// A connection needs no permit for this many bytes of requests or responses. The limit on
/// connections bounds the total.
pub const UNBUDGETED_BYTES: usize = 4 * 1024;

/// A body above this size is *large*. Large bodies wait apart, so that they do not delay others.
pub const ORDINARY_BODY_BYTES_MAX: usize = 1024 * 1024;

/// A stream of large bodies takes up to this many times the size of one, because each stage of
/// replication and storage holds a copy.
pub const LARGE_BODY_COPIES: usize = 10;

/// A body up to this size is never too large for a node. It is the size of the largest SQS request.
pub const FITTING_BODY_BYTES: usize = 8 * 1024 * 1024;

/// The maximum number of jobs that `trellis import` has in flight. If it or a server crashes, up to
/// this many jobs may be duplicated. The value is high enough to amortize the cost of a commit.
pub const IMPORT_JOBS_IN_FLIGHT_MAX: usize = 64;

/// `trellis import` stops taking more jobs once the bodies in flight reach this size. It always
/// takes at least one job.
pub const IMPORT_BYTES_IN_FLIGHT_MAX: usize = 16 * 1024 * 1024;

/// The maximum number of networks in an allow list. Each new connection is checked by a linear
/// search.
pub const ALLOW_LIST_MAX: usize = 1_000;

/// The maximum number of unanswered commands of a session that goes through `trellis proxy`, and
/// thus of the replies that the state machine keeps for it.
pub const RESUMABLE_REPLIES_MAX: usize = 128;

/// The maximum total size of the records of resumable sessions. It is enough for 100,000 sessions
/// that do not pipeline.
pub const RESUMABLE_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// A command can create the record of a resumable session only within this time after the cluster
/// time that it carries.
pub const RESUMABLE_COMMAND_AGE_MAX_MS: u64 = 20_000;

/// The minimum time for which a record is kept after its session has ended. It must exceed
/// [`RESUMABLE_COMMAND_AGE_MAX_MS`] by more than the error in a node's estimate of cluster time.
pub const RESUMABLE_RETENTION_MS: u64 = 30_000;

/// How long a session keeps its reservations after the connection from its proxy has broken. A load
/// balancer may have reset the connection, and the proxy then resumes the session.
pub const RESUMABLE_GRACE_MS: u64 = 2_000;

/// The longest time for which a reservation outlasts its session. A job whose worker has died too
/// thus waits no longer than a message whose lease was lost.
pub const ORPHAN_MS_MAX: u64 = LEASE_SECONDS_MAX as u64 * 1_000;

/// The longest extension of a reservation after an outage. It is enough for a worker to reconnect
/// and send a heartbeat, and delays the job of a dead worker only a little.
pub const OUTAGE_GRACE_SECONDS_MAX: u32 = 60;
