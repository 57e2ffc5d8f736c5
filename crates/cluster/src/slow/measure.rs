//! The leader's measurements of the other members (design 18.1).

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use trellis_consensus::{Consensus, HeartbeatReply, Membership, PeerProgress, RaftMetrics};
use trellis_rpc::pb::slow_node::Symptom;
use trellis_types::NodeId;

use super::{
    catch_up::{CatchUp, Sample, bytes_between, lacks_purged_entry},
    observation::{Observation, Observations},
    verdicts::Lateness,
};
use crate::{
    ClusterContext, DataPlaneControl, health::contact::Contacts, timeouts::LIVE_REPORT_AGE_MAX,
};

/// A follower's *distance* (base network latency) is its shortest heartbeat round trip in this many
/// recent checks, capped at [`DISTANCE_MAX`].
const DISTANCE_CHECKS: usize = 10;
const DISTANCE_MAX: Duration = Duration::from_millis(200);
/// A follower may lag by this many extra network round trips before it counts as late. TCP takes
/// that many to send a job of the default maximum size on an idle connection.
const DISTANCE_FACTOR: u32 = 3;

/// Under load, a follower may lag more before it counts as late: one millisecond more for each
/// multiple of these rates, up to [`LOAD_ALLOWANCE_MAX`]. For example, 800 commands per second add
/// 100 ms.
const COMMANDS_PER_SECOND_PER_MS: u64 = 8;
const BYTES_PER_SECOND_PER_MS: u64 = 32 * 1024;
const LOAD_ALLOWANCE_MAX: Duration = Duration::from_millis(350);
const LOAD_WINDOW_SECONDS: u64 = 3;

/// `slow_node_ms` divided by this value is the threshold for detecting that log entries are queuing
/// on the link to a follower. With `slow_node_ms` at 100, they are queuing if a heartbeat arrives
/// before an entry that was appended more than 10 ms before the heartbeat was sent.
const QUEUING_DIVISOR: u32 = 10;
/// A link is *congested* if entries were queuing at this many of the last 64 checks.
const CONGESTED_CHECKS: u32 = 2;

/// A member is *behind* if it lacks an entry that was committed this long ago.
const BEHIND_AFTER: Duration = Duration::from_secs(1);

/// How long the leader remembers the progress of an unreachable member. If the member was catching
/// up, the log entries that it needs are retained for as long.
const PROGRESS_KEPT_FOR: Duration = Duration::from_secs(10);

/// What the latest checks have shown of the connections to one follower.
#[derive(Default)]
struct LinkHistory {
    round_trips: VecDeque<Duration>,
    /// One bit for each of the latest checks, which is set if entries were queuing.
    queuing: u64,
    /// The sequence number of the last applied batch of commands from this follower, and when a
    /// check first saw that number.
    last_batch: Option<(u64, Instant)>,
}

impl LinkHistory {
    fn distance(&mut self, reply: Option<HeartbeatReply>) -> Duration {
        if let Some(reply) = reply {
            self.round_trips.push_front(reply.round_trip);
        }
        self.round_trips.truncate(DISTANCE_CHECKS);
        self.round_trips
            .iter()
            .copied()
            .fold(DISTANCE_MAX, Duration::min)
    }

    fn is_congested(&mut self, is_queuing: bool) -> bool {
        self.queuing = self.queuing << 1 | u64::from(is_queuing);
        self.queuing.count_ones() >= CONGESTED_CHECKS
    }

    fn age_of_batch(&mut self, sequence: u64, now: Instant) -> Duration {
        self.last_batch.take_if(|(last, _)| *last != sequence);
        let (_, seen_at) = *self.last_batch.get_or_insert((sequence, now));
        now - seen_at
    }
}

/// The leader's measurements of the other members' delays and progress during one term.
pub(super) struct Measurements<'a> {
    context: &'a ClusterContext,
    consensus: &'a Consensus,
    data_plane: &'a dyn DataPlaneControl,
    term_started_at: Instant,
    links: BTreeMap<NodeId, LinkHistory>,
    progress: BTreeMap<NodeId, CatchUp>,
}

impl<'a> Measurements<'a> {
    pub(super) fn new(
        context: &'a ClusterContext,
        consensus: &'a Consensus,
        data_plane: &'a dyn DataPlaneControl,
        now: Instant,
    ) -> Self {
        Self {
            context,
            consensus,
            data_plane,
            term_started_at: now,
            links: BTreeMap::new(),
            progress: BTreeMap::new(),
        }
    }

    /// Measures the reachable members, and publishes which of them catch up.
    pub(super) fn observe(&mut self, membership: &Membership, now: Instant) -> Observations {
        self.links.retain(|node, _| membership.is_voter(*node));
        self.progress
            .retain(|_, progress| now <= progress.sampled_at() + PROGRESS_KEPT_FOR);
        let metrics = self.consensus.metrics();
        let contacts = Contacts::now(self.context);
        let mut observations = Observations::new();
        for peer in &metrics.peers {
            if !contacts
                .with(peer.node)
                .was_heard_within(LIVE_REPORT_AGE_MAX)
            {
                continue;
            }
            let report = self.context.member_table.get(peer.node);
            self.record_progress(peer, &metrics, now);
            let is_serving = report.is_some_and(|(report, _)| report.is_serving);
            // The other followers cannot be compared with a node that has shown no progress yet.
            let is_measured = is_serving || self.consensus.last_heartbeat(peer.node).is_some();
            if is_measured && membership.is_voter(peer.node) {
                observations.insert(peer.node, self.observe_voter(peer, is_serving, now));
            }
        }
        self.publish_progress();
        observations
    }

    fn record_progress(&mut self, peer: &PeerProgress, metrics: &RaftMetrics, now: Instant) {
        let Some(reply) = self.last_heartbeat(peer.node) else {
            return;
        };
        let needs_snapshot = lacks_purged_entry(reply.received, peer.matched, metrics.purged);
        let appended = metrics.last_log.unwrap_or_default();
        let bytes_after = |index| self.log_bytes_after(index);
        let (lag, delay) = {
            let history = self.context.log_history.lock();
            (
                history.commit_age(reply.received, reply.sent_at),
                history.appended_for(reply.received, reply.sent_at),
            )
        };
        let sample = Sample {
            at: now,
            appended,
            received: reply.received,
            missing_bytes: bytes_between(reply.received, appended, &bytes_after),
            is_behind: needs_snapshot || lag.is_none_or(|lag| lag > BEHIND_AFTER),
            missing_since: lag.and(reply.sent_at.checked_sub(delay)),
            needs_snapshot,
            is_verifying: needs_snapshot && self.consensus.is_verifying_snapshot(),
            snapshot: reply.snapshot,
        };
        self.progress
            .entry(peer.node)
            .or_insert_with(|| CatchUp::new(sample))
            .record(sample);
    }

    fn publish_progress(&self) {
        let bytes_after = |index| self.log_bytes_after(index);
        let catching_up = self
            .progress
            .iter()
            .filter(|(_, progress)| progress.deserves_log(&bytes_after))
            .map(|(node, _)| *node);
        *self.context.catching_up.lock() = catching_up.collect();
        let failures = self.progress.iter().filter_map(|(node, progress)| {
            Some((*node, progress.failure(&bytes_after)?.to_owned()))
        });
        self.context.set_catch_up_failures(failures.collect());
    }

    fn log_bytes_after(&self, index: u64) -> u64 {
        self.context.disk.log_bytes_after(Some(index))
    }

    /// Returns the member's latest reply in this term.
    fn last_heartbeat(&self, node: NodeId) -> Option<HeartbeatReply> {
        self.consensus
            .last_heartbeat(node)
            .filter(|reply| reply.sent_at >= self.term_started_at)
    }

    fn observe_voter(
        &mut self,
        peer: &PeerProgress,
        is_serving: bool,
        now: Instant,
    ) -> Observation {
        let context = self.context;
        // No follower counts as late if detection is off, or if the leader's own disk has stalled.
        if context.slow_node_delay.is_zero() || context.faults.has_stalled.load(Ordering::Relaxed) {
            return Observation {
                is_serving,
                ..Observation::default()
            };
        }
        let reply = self.last_heartbeat(peer.node);
        let distance = self.links.entry(peer.node).or_default().distance(reply);
        let limit = context.slow_node_delay + self.load_allowance(now) + distance * DISTANCE_FACTOR;

        // Until the follower's first reply, its delay is measured from the start of the term.
        let last_sent_at = reply.map_or(self.term_started_at, |reply| reply.sent_at);
        let responding = now
            .saturating_duration_since(last_sent_at + self.consensus.settings().heartbeat)
            .max(reply.map_or(Duration::ZERO, |reply| reply.round_trip));
        let forwarding = self.data_plane.ping_delay(peer.node).filter(|_| is_serving);
        let progress = self.progress.get(&peer.node);
        let is_catching_up = progress
            .is_some_and(|progress| progress.is_gaining(&|index| self.log_bytes_after(index)));

        let incarnation = self
            .consensus
            .with_machine(|machine| machine.incarnation(peer.node));
        let link = self.links.entry(peer.node).or_default();
        // Count the follower's forwarded commands as blocked only for as long as its ping is late
        // and none of its command batches has been applied. A late ping alone may only be queued
        // behind batches in an overload.
        let commands_blocked_for = link
            .age_of_batch(incarnation.map_or(0, |view| view.last_seq), now)
            .min(forwarding.unwrap_or_default());

        let history = context.log_history.lock();
        let evidence = |delay, symptom| Lateness { delay, symptom };
        let delays = [
            Some(evidence(responding, Symptom::Responding)),
            reply.map(|reply| history.lag(&reply)),
            forwarding.map(|delay| evidence(delay, Symptom::Forwarding)),
            peer.matched
                .and_then(|matched| history.sync_stall(matched, now)),
        ];
        let receiving = reply.map(|reply| history.appended_for(reply.received, reply.sent_at));
        Observation {
            late: main_delay(
                delays
                    .into_iter()
                    .flatten()
                    .filter(|late| late.delay > limit),
            ),
            is_congested: link
                .is_congested(receiving > Some(context.slow_node_delay / QUEUING_DIVISOR)),
            is_serving,
            is_catching_up,
            blocked_for: progress
                .map_or(responding, CatchUp::blocked_for)
                .max(commands_blocked_for),
        }
    }

    /// Returns the extra delay that followers are allowed because of the cluster's recent load.
    fn load_allowance(&self, now: Instant) -> Duration {
        let window = Duration::from_secs(LOAD_WINDOW_SECONDS);
        let Some(start) = self
            .context
            .log_history
            .lock()
            .oldest_within(window, now)
            .copied()
        else {
            return Duration::ZERO;
        };
        let commands = self.context.applied_info.commands.load(Ordering::Relaxed) - start.commands;
        let bytes = log_bytes_up_to(self.context, self.consensus.committed())
            .saturating_sub(start.committed_bytes);
        let ms = commands / COMMANDS_PER_SECOND_PER_MS + bytes / BYTES_PER_SECOND_PER_MS;
        Duration::from_millis(ms / LOAD_WINDOW_SECONDS).min(LOAD_ALLOWANCE_MAX)
    }
}

/// Returns the running total of the log's bytes at `index`, which includes the purged entries.
pub(super) fn log_bytes_up_to(context: &ClusterContext, index: u64) -> u64 {
    let appended = context.disk.log_bytes_appended();
    appended.saturating_sub(context.disk.log_bytes_after(Some(index)))
}

/// Returns the first of the `delays`, unless a later one is more than twice as long. Causes come
/// before their effects in `delays`: a late heartbeat explains the other delays, and a late entry
/// explains a late sync.
fn main_delay(delays: impl Iterator<Item = Lateness>) -> Option<Lateness> {
    delays.reduce(|first, next| {
        if next.delay > first.delay * 2 {
            next
        } else {
            first
        }
    })
}
