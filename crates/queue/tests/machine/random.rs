//! Generates random logs for property tests. They use three nodes and only a few connections, tubes
//! and jobs, so that commands often interact.

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::select};
use trellis_queue::{
    Batch, BatchItem, Command, Entry, EntryContent, FEATURE_LEVEL, LeaderCommand, Machine,
    ReplacedCluster, Setting, UnconfirmedJobs, UndeliveredJobs,
};
use trellis_types::{
    ConnectionId, Epoch, GroupId, IncarnationId, JobId, NodeId, Priority, Seconds, SessionId,
    Timestamp, TubeName,
};

use crate::fixture::{incarnation, name};

/// A random entry whose time, epochs and sequence numbers are relative to the state that it will be
/// applied to.
#[derive(Clone, Debug)]
pub(crate) struct EntryTemplate {
    step_ms: i64,
    content: ContentTemplate,
}

#[derive(Clone, Debug)]
enum ContentTemplate {
    Batches(Vec<BatchTemplate>),
    Leader(Vec<LeaderCommandTemplate>),
}

#[derive(Clone, Debug)]
struct BatchTemplate {
    node: NodeId,
    /// The epoch to use instead of the node's latest one.
    epoch_override: Option<Epoch>,
    /// The offset from the next valid sequence number. -1 gives a duplicate, and 1 a gap.
    seq_offset: i64,
    items: Vec<BatchItem>,
}

/// A leader command. The field after the node selects an epoch: 0 is the node's latest, 1 the next,
/// and 2 the previous.
#[derive(Clone, Debug)]
enum LeaderCommandTemplate {
    Open(NodeId, u64),
    Suspend(NodeId, u64),
    Resume(NodeId, u64),
    Expire(NodeId, u64),
    /// The third field is the orphan period in milliseconds.
    Orphan(NodeId, u64, u64, Option<UnconfirmedJobs>),
    /// Revokes recent reservations. The last field is how far back that reaches, in milliseconds.
    Revoke(NodeId, u64, u64),
    Literal(LeaderCommand),
}

/// Turns templates into entries, and keeps the clock for their timestamps.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryBuilder {
    clock: Timestamp,
}

impl EntryBuilder {
    /// Builds the entry that follows those that `machine` has applied.
    pub(crate) fn build(&mut self, template: &EntryTemplate, machine: &Machine) -> Entry {
        let step = template.step_ms.unsigned_abs();
        // A negative step simulates a new leader whose clock lags.
        let stamp = if template.step_ms < 0 {
            self.clock.before_ms(step)
        } else {
            self.clock = self.clock.max(machine.now()).after_ms(step);
            self.clock
        };
        let content = match &template.content {
            ContentTemplate::Batches(batches) => {
                let mut seqs: Vec<(IncarnationId, u64)> = vec![];
                let batches = batches.iter().map(|template| {
                    let view = machine.incarnation(template.node);
                    let highest_epoch = view.map_or(Epoch(1), |view| view.highest_epoch);
                    let epoch = template.epoch_override.unwrap_or(highest_epoch);
                    let incarnation = IncarnationId {
                        node: template.node,
                        epoch,
                    };
                    let last = seqs
                        .iter()
                        .rev()
                        .find(|(sender, _)| *sender == incarnation)
                        .map(|(_, seq)| *seq)
                        .unwrap_or_else(|| view.map_or(0, |view| view.last_seq));
                    let seq = last
                        .saturating_add(1)
                        .saturating_add_signed(template.seq_offset);
                    if template.seq_offset == 0 {
                        seqs.push((incarnation, seq));
                    }
                    Batch {
                        incarnation,
                        seq,
                        items: template.items.clone(),
                    }
                });
                EntryContent::Batches(batches.collect())
            }
            ContentTemplate::Leader(commands) => {
                let epoch_of = |node: NodeId| {
                    machine
                        .incarnation(node)
                        .map_or(0, |view| view.highest_epoch.0)
                };
                let stamp = |node: &NodeId, epoch: u64| IncarnationId {
                    node: *node,
                    epoch: Epoch(epoch),
                };
                // An offset of 0 selects the latest epoch, 1 the next one, and a higher offset an
                // older one.
                let pick = |node: &NodeId, offset: u64| match offset {
                    0 | 1 => stamp(node, epoch_of(*node) + offset),
                    older => stamp(node, epoch_of(*node).saturating_sub(older - 1)),
                };
                EntryContent::Leader(
                    commands
                        .iter()
                        .map(|command| match command {
                            LeaderCommandTemplate::Open(node, offset) => {
                                LeaderCommand::OpenIncarnation(pick(node, *offset))
                            }
                            LeaderCommandTemplate::Suspend(node, offset) => {
                                LeaderCommand::SuspendIncarnation(pick(node, *offset))
                            }
                            LeaderCommandTemplate::Resume(node, offset) => {
                                LeaderCommand::ResumeIncarnation(pick(node, *offset))
                            }
                            LeaderCommandTemplate::Expire(node, offset) => {
                                LeaderCommand::ExpireIncarnation(pick(node, *offset))
                            }
                            LeaderCommandTemplate::Orphan(node, offset, ms, unconfirmed) => {
                                LeaderCommand::OrphanReservations {
                                    incarnation: pick(node, *offset),
                                    until: machine.now().after_ms(*ms),
                                    unconfirmed: *unconfirmed,
                                }
                            }
                            LeaderCommandTemplate::Revoke(node, offset, ms) => {
                                LeaderCommand::RevokeReservations {
                                    incarnation: pick(node, *offset),
                                    after: machine.now().before_ms(*ms),
                                }
                            }
                            LeaderCommandTemplate::Literal(command) => command.clone(),
                        })
                        .collect(),
                )
            }
        };
        Entry {
            timestamp: stamp,
            content,
        }
    }
}

/// Returns the first entry of every random log, which opens an incarnation for each of the three
/// nodes.
pub(crate) fn open_incarnations() -> Entry {
    let commands = (1..=3)
        .map(|node| LeaderCommand::OpenIncarnation(incarnation(node, 1)))
        .collect();
    Entry {
        timestamp: Timestamp(0),
        content: EntryContent::Leader(commands),
    }
}

/// Generates the level at which a log starts, which is usually the newest.
pub(crate) fn level() -> impl Strategy<Value = u32> {
    prop_oneof![2 => 0..FEATURE_LEVEL, 3 => Just(FEATURE_LEVEL)]
}

pub(crate) fn raise_level(level: u32) -> Entry {
    let command = LeaderCommand::Set(Setting::FeatureLevel(level));
    Entry {
        timestamp: Timestamp(0),
        content: EntryContent::Leader(vec![command]),
    }
}

pub(crate) fn tubes() -> Vec<TubeName> {
    ["default", "a", "b", "c"].map(name).to_vec()
}

pub(crate) fn sessions(machine: &Machine) -> Vec<SessionId> {
    let open = machine.incarnations().filter_map(|view| view.open);
    open.flat_map(|incarnation| {
        (0..=4).map(move |c| SessionId {
            incarnation,
            connection: ConnectionId(c),
        })
    })
    .collect()
}

/// Generates a log whose length is in the range `entries`.
pub(crate) fn log(entries: std::ops::Range<usize>) -> impl Strategy<Value = Vec<EntryTemplate>> {
    vec(entry_template(), entries)
}

fn entry_template() -> impl Strategy<Value = EntryTemplate> {
    let content = prop_oneof![
        12 => vec(batch(), 1..4).prop_map(ContentTemplate::Batches),
        3 => vec(leader_command(), 1..3).prop_map(ContentTemplate::Leader),
    ];
    (step_ms(), content).prop_map(|(step_ms, content)| EntryTemplate { step_ms, content })
}

/// Generates the time between two entries. It favors values near whole seconds, where timers become
/// due.
fn step_ms() -> impl Strategy<Value = i64> {
    prop_oneof![
        30 => Just(0_i64),
        10 => select(vec![1_i64, 250, 999, 1_000, 1_001, 2_000, 3_000]),
        2 => Just(20_000_i64),
        2 => Just(-1_500_i64),
    ]
}

fn node() -> impl Strategy<Value = NodeId> {
    (1..=3_u64).prop_map(NodeId)
}

fn tube() -> impl Strategy<Value = TubeName> {
    select(tubes())
}

/// Generates mostly low IDs, which probably exist, and some that may not have been assigned.
fn job() -> impl Strategy<Value = JobId> {
    prop_oneof![5 => 1..8_u64, 2 => 0..30_u64].prop_map(JobId)
}

fn priority() -> impl Strategy<Value = Priority> {
    select(vec![0, 1, 1023, 1024, u32::MAX]).prop_map(Priority)
}

fn keep_ms() -> impl Strategy<Value = u64> {
    select(vec![0, 0, 1_000, 2_500, u64::MAX])
}

fn unconfirmed() -> impl Strategy<Value = Option<UnconfirmedJobs>> {
    let jobs = (0..20_u64, keep_ms()).prop_map(|(from_sequence, keep_ms)| UnconfirmedJobs {
        from_sequence,
        keep_ms,
    });
    proptest::option::of(jobs)
}

fn batch() -> impl Strategy<Value = BatchTemplate> {
    let override_strategy =
        prop_oneof![20 => Just(None), 1 => (0..3_u64).prop_map(|epoch| Some(Epoch(epoch)))];
    let seq = prop_oneof![20 => Just(0_i64), 1 => Just(-1_i64), 1 => Just(1_i64)];
    (node(), override_strategy, seq, vec(item(), 0..6)).prop_map(
        |(node, epoch_override, seq_offset, items)| BatchTemplate {
            node,
            epoch_override,
            seq_offset,
            items,
        },
    )
}

fn item() -> impl Strategy<Value = BatchItem> {
    (1..=3_u64, command(), any::<bool>()).prop_map(|(connection, command, wrap_in_claim)| {
        BatchItem {
            connection: ConnectionId(connection),
            command: if wrap_in_claim && command.properties().claimed_job.is_some() {
                Command::Claim(Box::new(command))
            } else {
                command
            },
        }
    })
}

fn command() -> impl Strategy<Value = Command> {
    let short_duration = (0..4_u32).prop_map(Seconds);
    let timeout = prop_oneof![
        2 => Just(None),
        2 => Just(Some(Seconds(0))),
        3 => (1..5_u32).prop_map(|seconds| Some(Seconds(seconds))),
    ];
    let delay = || prop_oneof![3 => Just(Seconds(0)), 2 => (1..4_u32).prop_map(Seconds)];
    prop_oneof![
        10 => (tube(), priority(), delay(), short_duration.clone(), vec(any::<u8>(), 0..9)).prop_map(
            |(tube, priority, delay, ttr, body)| {
                Command::Put { tube, priority, delay, ttr, body: Bytes::from(body) }
            }
        ),
        10 => (vec(tube(), 1..4), timeout)
            .prop_map(|(tubes, timeout)| Command::Reserve { tubes, timeout }),
        3 => job().prop_map(|job| Command::ReserveJob { job }),
        4 => job().prop_map(|job| Command::Delete { job }),
        5 => (job(), priority(), delay())
            .prop_map(|(job, priority, delay)| Command::Release { job, priority, delay }),
        4 => (job(), priority()).prop_map(|(job, priority)| Command::Bury { job, priority }),
        3 => job().prop_map(|job| Command::Touch { job }),
        3 => (tube(), 0..4_u32).prop_map(|(tube, bound)| Command::Kick { tube, bound }),
        2 => (tube(), 0..4_u32, any::<bool>()).prop_map(|(tube, bound, delayed)| {
            Command::KickChunk {
                tube,
                bound,
                delayed,
            }
        }),
        2 => job().prop_map(|job| Command::KickJob { job }),
        2 => (tube(), short_duration).prop_map(|(tube, delay)| Command::PauseTube { lasting: false, tube, delay }),
        2 => Just(Command::CancelReserve),
        2 => (proptest::option::of(0..40_u64), vec(job(), 0..2), any::<bool>(), keep_ms(), unconfirmed())
            .prop_map(|(from_sequence, jobs, lost, keep_ms, unconfirmed)| Command::CloseSession {
                undelivered: UndeliveredJobs { from_sequence, jobs },
                lost,
                keep_ms,
                unconfirmed,
            }),
        1 => tube().prop_map(Command::KeepPause),
        4 => (tube(), any::<bool>()).prop_map(|(tube, set)| Command::TubeRef { tube, set }),
        1 => Just(Command::Undecodable),
    ]
}

fn leader_command() -> impl Strategy<Value = LeaderCommandTemplate> {
    let offset = || prop_oneof![6 => Just(0_u64), 1 => Just(1_u64), 1 => Just(2_u64)];
    let open_offset = prop_oneof![1 => Just(0_u64), 6 => Just(1_u64), 1 => Just(2_u64)];
    let setting = prop_oneof![
        4 => any::<bool>().prop_map(Setting::PutsRefused),
        1 => select(vec![2, 5, u64::MAX]).prop_map(Setting::JobsMax),
        1 => select(vec![8, 20, u64::MAX]).prop_map(Setting::JobBytesMax),
        1 => select(vec![1, 2, u64::MAX]).prop_map(Setting::TubesMax),
        1 => select(vec![1, u32::MAX]).prop_map(Setting::WatchNamesMax),
        1 => (0..=FEATURE_LEVEL).prop_map(Setting::FeatureLevel),
    ];
    prop_oneof![
        3 => (node(), open_offset).prop_map(|(node, offset)| LeaderCommandTemplate::Open(node, offset)),
        4 => (node(), offset()).prop_map(|(node, offset)| LeaderCommandTemplate::Suspend(node, offset)),
        5 => (node(), offset()).prop_map(|(node, offset)| LeaderCommandTemplate::Resume(node, offset)),
        2 => (node(), offset()).prop_map(|(node, offset)| LeaderCommandTemplate::Expire(node, offset)),
        2 => (node(), offset(), keep_ms(), unconfirmed())
            .prop_map(|(node, offset, ms, unconfirmed)| LeaderCommandTemplate::Orphan(node, offset, ms, unconfirmed)),
        2 => Just(LeaderCommandTemplate::Literal(LeaderCommand::EndOutage)),
        3 => (node(), offset(), select(vec![0, 1, 1_000, 3_000]))
            .prop_map(|(node, offset, ms)| LeaderCommandTemplate::Revoke(node, offset, ms)),
        2 => Just(LeaderCommandTemplate::Literal(LeaderCommand::Tick)),
        2 => setting.prop_map(|setting| LeaderCommandTemplate::Literal(LeaderCommand::Set(setting))),
        1 => (0..2_u16, 0..3_u64).prop_map(|(group, id)| {
            let replaced = ReplacedCluster { group: GroupId(group), cluster_id: [id, 0] };
            LeaderCommandTemplate::Literal(LeaderCommand::RecordReplaced(replaced))
        }),
        // Rarely retire a real node, because all its later batches are rejected.
        1 => prop_oneof![9 => Just(NodeId(9)), 1 => node()]
            .prop_map(|node| LeaderCommandTemplate::Literal(LeaderCommand::RetireNode(node))),
    ]
}
