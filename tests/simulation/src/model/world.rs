//! The state of the model, and its fingerprint.

use std::{
    collections::{BTreeSet, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use bytes::Bytes;
use trellis_node::model::{ModelBatcher, ModelDeliveryLeases, ModelSessionTable, PendingPoll};
use trellis_queue::{Entry, EntryContent, Event, FEATURE_LEVEL, LeaderCommand, Machine, Setting};
use trellis_types::{ConnectionId, Epoch, IncarnationId, NodeId, Timestamp};

use super::{
    invariants::InvariantChecker,
    setup::{CLIENTS, FaultBudget, LONG_JUMP_MS, NODES, Setup},
    shared_table::SharedTable,
};

/// One state of the model: the nodes with their streams and clients, and the log.
///
/// Raft is reduced to one committed log and a suffix of uncommitted entries on each node. A new
/// leader starts with a prefix of some node's suffix.
#[derive(Clone)]
pub struct World {
    pub(crate) nodes: [Node; NODES],
    pub(crate) term: u64,
    /// The committed entries that at least one node has not applied.
    pub(crate) log: VecDeque<Arc<CommittedEntry>>,
    /// The number of committed entries that were removed from the front of `log`.
    pub(crate) trimmed: usize,
    /// The state machine after all committed entries.
    pub(crate) committed_machine: Arc<Machine>,
    pub(crate) checker: Arc<InvariantChecker>,
    pub(crate) faults_left: FaultBudget,
    /// The number of long jumps of cluster time, including one for the initial state.
    pub(crate) long_jumps: u64,
    /// The number of short jumps of cluster time.
    pub(crate) short_jumps: u64,
    pub(crate) last_stream_id: u64,
}

/// A committed entry, with the result of applying it.
pub(crate) struct CommittedEntry {
    pub(crate) fingerprint: u64,
    pub(crate) term: u64,
    pub(crate) entry: Arc<Entry>,
    pub(crate) events: Vec<Event>,
    /// The state machine after this entry.
    pub(crate) machine: Arc<Machine>,
}

/// An entry that a leader has appended but not committed.
#[derive(Clone)]
pub(crate) struct UncommittedEntry {
    pub(crate) term: u64,
    pub(crate) entry: Arc<Entry>,
    pub(crate) fingerprint: u64,
}

#[derive(Clone)]
pub(crate) struct Node {
    /// The session table, or `None` while the process is down.
    pub(crate) table: Option<SharedTable>,
    pub(crate) epoch: u64,
    /// The number of entries that the node has applied, including trimmed ones.
    pub(crate) applied: usize,
    pub(crate) machine: Arc<Machine>,
    /// The uncommitted entries that follow the committed log on this node.
    pub(crate) suffix: VecDeque<UncommittedEntry>,
    /// Set on a deposed leader that has not stepped down, once a later leader has committed an
    /// entry that it lacks.
    pub(crate) log_diverged: bool,
    pub(crate) leadership: Option<Leadership>,
    pub(crate) streams: Vec<Stream>,
    pub(crate) clients: [Client; CLIENTS],
    pub(crate) polls: Vec<WaitingPoll>,
    /// The node's monotonic clock, in milliseconds. Only a commit timeout advances it.
    pub(crate) now: u64,
    /// Whether something has happened that justifies closing the node's sessions with
    /// `CloseReason::Fenced`.
    pub(crate) may_fence: bool,
    /// The latest incarnation that was open. It identifies the sessions whose last outputs are
    /// delivered after fencing.
    pub(crate) last_open: IncarnationId,
}

/// A leader's state for one term.
#[derive(Clone)]
pub(crate) struct Leadership {
    pub(crate) term: u64,
    /// Set once the leader has applied the entries of earlier terms and serves streams.
    pub(crate) serving: bool,
    pub(crate) batcher: ModelBatcher,
    pub(crate) leases: ModelDeliveryLeases,
    /// The resumes that are proposed but not applied, each with the lease's revocation counter at
    /// the time of the proposal.
    pub(crate) pending_resumes: Vec<(IncarnationId, u64)>,
    /// Whether the leader considers each node live.
    pub(crate) live: [bool; NODES],
    /// The incarnations whose streams must be closed, because a proposal with their batches failed.
    pub(crate) streams_to_reset: BTreeSet<IncarnationId>,
}

/// A forward stream, which carries the batches of one incarnation to the leader of one term.
#[derive(Clone)]
pub(crate) struct Stream {
    pub(crate) id: u64,
    pub(crate) leader: usize,
    pub(crate) term: u64,
    pub(crate) incarnation: IncarnationId,
    /// The sequence numbers and bytes of the batches that the leader has not received yet.
    pub(crate) batches: VecDeque<(u64, Bytes)>,
    /// Whether the node's end is open.
    pub(crate) sender_open: bool,
    /// Whether the leader's end is open.
    pub(crate) receiver_open: bool,
    /// The session table's reset counter when the stream was opened. The node closes the stream if
    /// the counter changes.
    pub(crate) resets_at_open: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Client {
    pub(crate) connection: Option<ConnectionId>,
    /// The number of commands of its script that the client has sent.
    pub(crate) sent: usize,
    /// The number of commands on the current connection that have no reply yet.
    pub(crate) unanswered: usize,
    pub(crate) half_closed: bool,
    /// Whether the node has read all the input of the half-closed connection.
    pub(crate) input_ended: bool,
    /// Whether the client has left for good and will not reconnect.
    pub(crate) departed: bool,
}

/// A poll (a reserve with a timeout of zero) that waits for a read index, so that it can be
/// answered without a log entry.
#[derive(Clone)]
pub(crate) struct WaitingPoll {
    pub(crate) poll: PendingPoll,
    /// The length of the committed log when the poll started.
    pub(crate) log_len_at_start: usize,
    /// `None` until the node has obtained the read index.
    pub(crate) read_index: Option<usize>,
}

/// Returns the instant at which the clocks of all nodes in this process read zero.
pub(crate) fn start_instant() -> Instant {
    static START: OnceLock<Instant> = OnceLock::new();
    *START.get_or_init(|| Instant::now() + Duration::from_secs(1_000))
}

pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

pub(crate) fn incarnation_id(node: usize, epoch: u64) -> IncarnationId {
    IncarnationId {
        node: node_id(node),
        epoch: Epoch(epoch),
    }
}

pub(crate) fn entry_fingerprint(entry: &Entry) -> u64 {
    let mut hash = DefaultHasher::new();
    format!("{entry:?}").hash(&mut hash);
    hash.finish()
}

impl World {
    /// Creates the initial state. Both nodes have an open incarnation and a stream to node 0, which
    /// leads term 1.
    pub fn new(setup: &Setup) -> Self {
        let mut machine = Machine::new();
        let set_level = LeaderCommand::Set(Setting::FeatureLevel(FEATURE_LEVEL));
        let open = (0..NODES).map(|node| LeaderCommand::OpenIncarnation(incarnation_id(node, 1)));
        let open = std::iter::once(set_level).chain(open).collect();
        let outcome = machine.apply(&Entry {
            timestamp: Timestamp(LONG_JUMP_MS),
            content: EntryContent::Leader(open),
        });
        let machine = Arc::new(machine);
        let mut batcher = ModelBatcher::default();
        for node in 0..NODES {
            batcher.open(incarnation_id(node, 1), node as u64);
        }
        let nodes = std::array::from_fn(|node| {
            let mut table = ModelSessionTable::new(start_instant());
            table.begin_opening(incarnation_id(node, 1));
            table.on_entry_applied(&outcome.events, 1, &machine, 0);
            table.send_next();
            Node {
                epoch: 1,
                applied: 0,
                machine: machine.clone(),
                suffix: VecDeque::new(),
                log_diverged: false,
                leadership: (node == 0).then(|| Leadership {
                    term: 1,
                    serving: true,
                    batcher: batcher.clone(),
                    leases: ModelDeliveryLeases::new(machine.now(), 0),
                    pending_resumes: Vec::new(),
                    live: [true; NODES],
                    streams_to_reset: BTreeSet::new(),
                }),
                streams: vec![Stream {
                    id: node as u64,
                    leader: 0,
                    term: 1,
                    incarnation: incarnation_id(node, 1),
                    batches: VecDeque::new(),
                    sender_open: true,
                    receiver_open: true,
                    resets_at_open: table.stream_resets(),
                }],
                clients: Default::default(),
                polls: Vec::new(),
                now: 0,
                may_fence: false,
                last_open: incarnation_id(node, 1),
                table: Some(SharedTable::new(table)),
            }
        });
        Self {
            nodes,
            term: 1,
            log: VecDeque::new(),
            trimmed: 0,
            committed_machine: machine,
            checker: Arc::default(),
            faults_left: setup.faults,
            long_jumps: 1,
            short_jumps: 0,
            last_stream_id: NODES as u64,
        }
    }

    /// Returns the number of committed entries, including trimmed ones.
    pub(crate) fn log_len(&self) -> usize {
        self.trimmed + self.log.len()
    }

    /// Returns the leader of the latest term, if it has one.
    pub(crate) fn leader(&self) -> Option<usize> {
        (0..NODES).find(|node| self.term_of(*node) == Some(self.term))
    }

    /// Returns the term that the node believes it leads.
    pub(crate) fn term_of(&self, node: usize) -> Option<u64> {
        self.nodes[node]
            .leadership
            .as_ref()
            .map(|leadership| leadership.term)
    }

    /// Returns the stream whose sending end the node has open.
    pub(crate) fn current_stream(&self, node: usize) -> Option<&Stream> {
        self.nodes[node]
            .streams
            .iter()
            .find(|stream| stream.sender_open)
    }

    /// Returns whether the leader's end is open and that leader is still serving the stream's term.
    pub(crate) fn is_served(&self, stream: &Stream) -> bool {
        stream.receiver_open
            && self.nodes[stream.leader]
                .leadership
                .as_ref()
                .is_some_and(|leadership| leadership.term == stream.term && leadership.serving)
    }

    /// Returns the state machine after the first `len` committed entries.
    pub(crate) fn machine_at(&self, len: usize) -> Arc<Machine> {
        match len.checked_sub(self.trimmed + 1) {
            Some(offset) => match self.log.get(offset) {
                Some(committed) => committed.machine.clone(),
                None => self.committed_machine.clone(),
            },
            // The entry has been trimmed, so use the machine of a node that has applied exactly
            // that far.
            None => self
                .nodes
                .iter()
                .find(|node| node.applied == len)
                .map_or(self.committed_machine.clone(), |node| node.machine.clone()),
        }
    }

    /// Hashes the state that determines future behavior. Log positions are hashed relative to the
    /// end of the log, so that equivalent states match.
    pub fn fingerprint(&self) -> u64 {
        let mut hash = DefaultHasher::new();
        let hash = &mut hash;
        (
            self.term,
            self.long_jumps,
            self.short_jumps,
            self.faults_left,
        )
            .hash(hash);
        self.committed_machine.digest().hash(hash);
        for committed in &self.log {
            committed.fingerprint.hash(hash);
        }
        self.checker.hash(hash);
        for node in &self.nodes {
            node.fingerprint(self, hash);
        }
        hash.finish()
    }
}

impl Node {
    /// Discards the uncommitted entries, because another node has committed an entry that conflicts
    /// with them.
    pub(super) fn discard_conflicting_entries(&mut self) {
        self.suffix.clear();
        self.log_diverged = self.leadership.is_some();
    }

    fn fingerprint(&self, world: &World, hash: &mut DefaultHasher) {
        self.table.is_some().hash(hash);
        if let Some(table) = &self.table {
            table.cached_fingerprint().hash(hash);
        }
        (
            self.epoch,
            world.log_len() - self.applied,
            self.log_diverged,
        )
            .hash(hash);
        (self.now, self.may_fence, &self.clients).hash(hash);
        self.machine.digest().hash(hash);
        for appended in &self.suffix {
            (appended.term, appended.fingerprint).hash(hash);
        }
        self.suffix.len().hash(hash);
        if let Some(leadership) = &self.leadership {
            (
                leadership.term,
                leadership.serving,
                leadership.live,
                &leadership.streams_to_reset,
            )
                .hash(hash);
            leadership.batcher.fingerprint(hash);
            (&leadership.leases, &leadership.pending_resumes).hash(hash);
        }
        for stream in &self.streams {
            (stream.leader, stream.term, stream.incarnation).hash(hash);
            (stream.sender_open, stream.receiver_open, &stream.batches).hash(hash);
            self.table
                .as_ref()
                .map(|table| table.stream_resets() == stream.resets_at_open)
                .hash(hash);
        }
        for waiting in &self.polls {
            (
                waiting.poll.key(),
                world.log_len() - waiting.log_len_at_start,
            )
                .hash(hash);
            waiting
                .read_index
                .map(|index| world.log_len() - index)
                .hash(hash);
        }
    }
}
