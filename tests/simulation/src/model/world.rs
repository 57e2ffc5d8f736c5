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

/// Everything there is at one moment: nodes, streams, the log, clients.
///
/// Raft is one log: what is committed, and of each node a suffix that is not. Whoever is elected
/// keeps some prefix of somebody's suffix.
#[derive(Clone)]
pub struct World {
    pub(crate) nodes: [Node; NODES],
    pub(crate) term: u64,
    /// What is committed and not applied by every node.
    pub(crate) log: VecDeque<Arc<CommittedEntry>>,
    /// How many entries came before.
    pub(crate) trimmed: usize,
    /// The machine after all of it.
    pub(crate) committed_machine: Arc<Machine>,
    pub(crate) checker: Arc<InvariantChecker>,
    pub(crate) faults_left: FaultBudget,
    /// How often time has leapt.
    pub(crate) long_jumps: u64,
    /// How often time has gone on by more than a delivery lease.
    pub(crate) short_jumps: u64,
    pub(crate) last_stream_id: u64,
}

/// An entry in the log for ever.
pub(crate) struct CommittedEntry {
    pub(crate) fingerprint: u64,
    pub(crate) term: u64,
    pub(crate) entry: Arc<Entry>,
    pub(crate) events: Vec<Event>,
    /// The machine that has applied it.
    pub(crate) machine: Arc<Machine>,
}

/// An entry that somebody has appended.
#[derive(Clone)]
pub(crate) struct UncommittedEntry {
    pub(crate) term: u64,
    pub(crate) entry: Arc<Entry>,
    pub(crate) fingerprint: u64,
}

#[derive(Clone)]
pub(crate) struct Node {
    /// `None` while the process is down.
    pub(crate) table: Option<SharedTable>,
    pub(crate) epoch: u64,
    /// How many entries of the log it has applied, those that are trimmed included.
    pub(crate) applied: usize,
    pub(crate) machine: Arc<Machine>,
    pub(crate) suffix: VecDeque<UncommittedEntry>,
    /// Its suffix contradicts what is committed; it leads and does not know yet.
    pub(crate) log_diverged: bool,
    pub(crate) leadership: Option<Leadership>,
    pub(crate) streams: Vec<Stream>,
    pub(crate) clients: [Client; CLIENTS],
    pub(crate) polls: Vec<WaitingPoll>,
    /// Milliseconds of its own clock.
    pub(crate) now: u64,
    /// Why its sessions may be given up: something happened that allows it.
    pub(crate) may_fence: bool,
    /// The origin that its clients' sessions are of.
    pub(crate) last_open: IncarnationId,
}

/// One term, from the election on.
#[derive(Clone)]
pub(crate) struct Leadership {
    pub(crate) term: u64,
    /// All of the log before the term is applied: streams are served.
    pub(crate) serving: bool,
    pub(crate) batcher: ModelBatcher,
    pub(crate) leases: ModelDeliveryLeases,
    /// Resumes that it has proposed and not applied, and how often it had withdrawn a lease before.
    pub(crate) pending_resumes: Vec<(IncarnationId, u64)>,
    pub(crate) live: [bool; NODES],
    /// Origins that are to be told that an entry with their batches failed.
    pub(crate) streams_to_reset: BTreeSet<IncarnationId>,
}

/// A stream of batches from a node's origin to a leader.
#[derive(Clone)]
pub(crate) struct Stream {
    pub(crate) id: u64,
    pub(crate) leader: usize,
    pub(crate) term: u64,
    pub(crate) incarnation: IncarnationId,
    pub(crate) batches: VecDeque<(u64, Bytes)>,
    /// The origin still writes to it.
    pub(crate) sender_open: bool,
    /// The leader still reads it.
    pub(crate) receiver_open: bool,
    /// What the origin doubted when it opened it.
    pub(crate) resets_at_open: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Client {
    pub(crate) connection: Option<ConnectionId>,
    /// How much of its script it has said.
    pub(crate) sent: usize,
    /// How much of that has no answer.
    pub(crate) unanswered: usize,
    pub(crate) half_closed: bool,
    pub(crate) input_ended: bool,
    /// It does not come back.
    pub(crate) departed: bool,
}

/// A poll that waits to be answered without the log.
#[derive(Clone)]
pub(crate) struct WaitingPoll {
    pub(crate) poll: PendingPoll,
    /// How long the log was when it turned up.
    pub(crate) log_len_at_start: usize,
    /// The read index, when there is one.
    pub(crate) read_index: Option<usize>,
}

/// When the worlds of this process begin: moments count from here.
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
    /// Two nodes with open origins and streams; the first one leads.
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

    /// How long the log is.
    pub(crate) fn log_len(&self) -> usize {
        self.trimmed + self.log.len()
    }

    /// Who leads in the newest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        (0..NODES).find(|node| self.term_of(*node) == Some(self.term))
    }

    pub(crate) fn term_of(&self, node: usize) -> Option<u64> {
        self.nodes[node]
            .leadership
            .as_ref()
            .map(|leadership| leadership.term)
    }

    /// The stream that a node's origin writes to.
    pub(crate) fn current_stream(&self, node: usize) -> Option<&Stream> {
        self.nodes[node]
            .streams
            .iter()
            .find(|stream| stream.sender_open)
    }

    /// Whether the stream's leader still leads in its term.
    pub(crate) fn is_served(&self, stream: &Stream) -> bool {
        stream.receiver_open
            && self.nodes[stream.leader]
                .leadership
                .as_ref()
                .is_some_and(|leadership| leadership.term == stream.term && leadership.serving)
    }

    /// The machine after so many entries of the log.
    pub(crate) fn machine_at(&self, len: usize) -> Arc<Machine> {
        match len.checked_sub(self.trimmed + 1) {
            Some(offset) => match self.log.get(offset) {
                Some(committed) => committed.machine.clone(),
                None => self.committed_machine.clone(),
            },
            // All nodes are at least so far.
            None => self
                .nodes
                .iter()
                .find(|node| node.applied == len)
                .map_or(self.committed_machine.clone(), |node| node.machine.clone()),
        }
    }

    /// Everything that decides what happens next, as one number.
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
