//! Observes the followers while this node leads, and acts on the verdicts.

use std::{
    collections::{BTreeMap, VecDeque},
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use futures::{
    FutureExt,
    future::{Fuse, FusedFuture},
};
use tokio::time::sleep_until;
use tracing::{info, warn};
use trellis_consensus::{Consensus, HeartbeatReply, PeerProgress, time};
use trellis_queue::LeaderCommand;
use trellis_rpc::pb::slow_node::Symptom;
use trellis_types::{NodeId, Timestamp};

use super::{
    delay::{LogHistory, LogSample},
    judge::{Judge, Observation},
    verdicts::{Evidence, Expiry, Verdicts},
};
use crate::{
    ClusterContext, DataPlaneControl,
    health::stall::STALL_TIMEOUT,
    membership::admin,
    timeouts::{LIVE_REPORT_AGE_MAX, REPORT_INTERVAL},
};

const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How often the leader repeats its verdicts, with new evidence.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// From this delay on, a node's waiters are served last (design 6.5).
const LAGGING_AFTER: Duration = Duration::from_secs(1);

/// A follower's distance is its shortest round trip in this many checks, up to [`DISTANCE_MAX`].
const DISTANCE_CHECKS: usize = 10;
const DISTANCE_MAX: Duration = Duration::from_millis(200);
/// TCP takes this many round trips for a job of the default maximum size on an idle connection.
const DISTANCE_FACTOR: u32 = 3;

/// Work causes delay too. Each of these rates adds a millisecond to the limit, up to
/// [`LOAD_ALLOWANCE_MAX`].
const COMMANDS_PER_SECOND_PER_MS: u64 = 8;
const BYTES_PER_SECOND_PER_MS: u64 = 32 * 1024;
const LOAD_ALLOWANCE_MAX: Duration = Duration::from_millis(350);
const LOAD_WINDOW_SECONDS: u64 = 3;

/// Measures how long entries wait for their commit and, on the leader, judges the followers.
pub(crate) async fn watch_delays(context: Arc<ClusterContext>, consensus: Consensus) {
    let Some(data_plane) = context.data_plane.get() else {
        return;
    };
    let mut watcher = Watcher {
        context: &context,
        consensus: &consensus,
        data_plane: &**data_plane,
        history: LogHistory::default(),
        judge: None,
        term_started_at: time::now(),
        round_trips: BTreeMap::new(),
    };
    // The checks continue during a proposal, because a slow leader may never commit it.
    let mut proposal = pin!(Fuse::terminated());
    let mut role = consensus.role();
    let mut expiry = Expiry::new(time::now());
    loop {
        let current = *role.borrow_and_update();
        let now = time::now();
        watcher.sample_log(now);
        expiry.observe(current, now);
        let interval = if let Some(term) = current.leader_term() {
            let commands = watcher.check_followers(term, now);
            if !commands.is_empty() && proposal.is_terminated() {
                proposal.set(admin::propose(&context, commands).fuse());
            }
            LEADER_CHECK_INTERVAL
        } else {
            watcher.judge = None;
            let adopted_at = *context.verdicts_at.lock();
            if expiry.is_due(adopted_at, now) {
                context.set_verdicts(Verdicts::default());
            }
            REPORT_INTERVAL
        };
        tokio::select! {
            biased;
            // After an error, the next check proposes the commands again.
            _ = &mut proposal => sleep_until(time::next_tick(interval)).await,
            Ok(()) = role.changed() => {}
            () = sleep_until(time::next_tick(interval)) => {}
        }
    }
}

struct Watcher<'a> {
    context: &'a ClusterContext,
    consensus: &'a Consensus,
    data_plane: &'a dyn DataPlaneControl,
    history: LogHistory,
    judge: Option<Judge>,
    term_started_at: Instant,
    /// The round trips of each follower's latest heartbeats.
    round_trips: BTreeMap<NodeId, VecDeque<Duration>>,
}

impl Watcher<'_> {
    fn sample_log(&mut self, now: Instant) {
        let committed = self.consensus.committed();
        self.history.record(LogSample {
            at: now,
            last: self.consensus.last_log().map_or(0, |last| last.index),
            committed,
            commands: self.context.applied_info.commands.load(Ordering::Relaxed),
        });
        let wait = self.history.appended_for(committed, now);
        let before = std::mem::replace(&mut *self.context.commit_wait.lock(), wait);
        match (before > STALL_TIMEOUT, wait > STALL_TIMEOUT) {
            (false, true) => warn!(
                "entries have waited {} s for a majority to sync them (docs/runbooks/TrellisCommitsStalled.md)",
                wait.as_secs()
            ),
            (true, false) => info!("entries commit in time again"),
            (false, false) | (true, true) => {}
        }
    }

    /// Updates the verdicts, and returns the commands that record the followers' lags.
    fn check_followers(&mut self, term: u64, now: Instant) -> Vec<LeaderCommand> {
        let (context, membership) = (self.context, self.consensus.membership());
        let judge = self.judge.take().filter(|judge| judge.term == term);
        if judge.is_none() {
            self.term_started_at = now;
            self.round_trips.clear();
        }
        let metrics = self.consensus.metrics();
        let limit = context.slow_node_delay + self.load_allowance(now);
        self.round_trips
            .retain(|node, _| membership.is_voter(*node));
        let mut observations = BTreeMap::new();
        for peer in &metrics.peers {
            let report = context.member_table.get(peer.node);
            let contact_age = report.as_ref().map(|(_, age)| *age).into_iter();
            let contact_age = contact_age.chain(peer.ack_age).min();
            let is_serving = report.is_some_and(|(report, _)| report.is_serving);
            // Earlier releases report neither, so they are no measure for the others.
            let is_measured = is_serving || self.consensus.last_heartbeat(peer.node).is_some();
            if membership.is_voter(peer.node)
                && is_measured
                && contact_age.is_some_and(|age| age <= LIVE_REPORT_AGE_MAX)
            {
                let needs_snapshot = peer.matched.is_some() && peer.matched < metrics.purged;
                let late = self.lateness(peer, is_serving, limit, now);
                observations.insert(
                    peer.node,
                    Observation {
                        late,
                        is_serving,
                        needs_snapshot,
                    },
                );
            }
        }

        let known = context.verdicts.borrow().clone();
        let new_judge = || Judge::new(context.id(), term, &known, &membership, now);
        let judge = self.judge.insert(judge.unwrap_or_else(new_judge));
        let verdicts = judge.check(&observations, &membership, now);
        let has_majority = judge.has_prompt_majority(&observations, &membership);

        self.data_plane
            .request_padding(nodes_to_test(&observations, &verdicts));
        if verdicts.resigning_term.is_some() && known.resigning_term != Some(term) {
            let late = observations.iter().filter_map(|(node, seen)| {
                Some(format!("{}: {}", context.name_of(*node), seen.late?))
            });
            warn!(
                followers = late.collect::<Vec<_>>().join("; "),
                "this leader may be slow, because a majority of nodes is late; asking them to replace it"
            );
        }
        let commands = self.lag_commands(&observations, &verdicts, has_majority);
        let has_changed = verdicts.slow.keys().ne(known.slow.keys())
            || (&verdicts.resigned, verdicts.resigning_term)
                != (&known.resigned, known.resigning_term);
        let is_due = now >= *context.verdicts_at.lock() + REPEAT_INTERVAL;
        if has_changed || (is_due && verdicts != Verdicts::default()) {
            context.set_verdicts(verdicts);
        }
        commands
    }

    /// Returns the follower's latest reply in this term. Until there is one, the follower is as
    /// late as the term is old.
    fn last_heartbeat(&self, node: NodeId) -> HeartbeatReply {
        let reply = self.consensus.last_heartbeat(node);
        let reply = reply.filter(|reply| reply.sent_at >= self.term_started_at);
        reply.unwrap_or(HeartbeatReply {
            sent_at: self.term_started_at,
            round_trip: Duration::ZERO,
            received: u64::MAX,
            applied: u64::MAX,
        })
    }

    /// Returns the follower's longest delay if it exceeds `limit` and what its distance explains.
    fn lateness(
        &mut self,
        peer: &PeerProgress,
        is_serving: bool,
        limit: Duration,
        now: Instant,
    ) -> Option<Evidence> {
        // During a stall of its own disk, the leader cannot expect more of the others.
        if self.context.slow_node_delay.is_zero() || self.context.stalled.load(Ordering::Relaxed) {
            return None;
        }
        let reply = self.last_heartbeat(peer.node);
        let round_trips = self.round_trips.entry(peer.node).or_default();
        if reply.sent_at > self.term_started_at {
            round_trips.push_front(reply.round_trip);
        }
        round_trips.truncate(DISTANCE_CHECKS);
        let distance = round_trips
            .iter()
            .copied()
            .fold(DISTANCE_MAX, Duration::min);

        let next_sent_at = reply.sent_at + self.consensus.settings().heartbeat;
        let responding = now
            .saturating_duration_since(next_sent_at)
            .max(reply.round_trip);
        let forwarding = self.data_plane.ping_delay(peer.node).filter(|_| is_serving);
        let evidence = |delay, symptom| Evidence { delay, symptom };
        // A late heartbeat explains the other delays, and a late entry explains a late sync.
        let delays = [
            Some(evidence(responding, Symptom::Responding)),
            Some(self.history.lag(&reply)),
            forwarding.map(|delay| evidence(delay, Symptom::Forwarding)),
            peer.matched
                .and_then(|matched| self.history.sync_stall(matched, now)),
        ];
        let late = delays.into_iter().flatten();
        let late = late.filter(|late| late.delay > limit + distance * DISTANCE_FACTOR);
        late.reduce(|first, next| {
            if next.delay > first.delay * 2 {
                next
            } else {
                first
            }
        })
    }

    /// Returns the delay that the cluster's recent work explains.
    fn load_allowance(&self, now: Instant) -> Duration {
        let window = Duration::from_secs(LOAD_WINDOW_SECONDS);
        let Some(start) = self.history.oldest_within(window, now) else {
            return Duration::ZERO;
        };
        let commands = self.context.applied_info.commands.load(Ordering::Relaxed) - start.commands;
        let bytes_after = |index| self.context.disk.log_bytes_after(Some(index));
        let bytes =
            bytes_after(start.committed).saturating_sub(bytes_after(self.consensus.committed()));
        let ms = commands / COMMANDS_PER_SECOND_PER_MS + bytes / BYTES_PER_SECOND_PER_MS;
        Duration::from_millis(ms / LOAD_WINDOW_SECONDS).min(LOAD_ALLOWANCE_MAX)
    }

    /// Returns the commands that mark the nodes which apply entries late, offer them jobs, and
    /// clear the mark of the others.
    fn lag_commands(
        &self,
        observations: &BTreeMap<NodeId, Observation>,
        verdicts: &Verdicts,
        has_majority: bool,
    ) -> Vec<LeaderCommand> {
        let lag_of = |node| {
            let late = observations.get(&node).and_then(|seen| seen.late);
            let delay = late.map_or(Duration::ZERO, |late| late.delay);
            let is_lagging =
                (has_majority && delay >= LAGGING_AFTER) || verdicts.slow.contains_key(&node);
            if is_lagging {
                time::millis(delay).max(1)
            } else {
                0
            }
        };
        let now = Timestamp(
            self.data_plane
                .clock_report()
                .cluster_time
                .unwrap_or_default(),
        );
        let open: Vec<_> = self.consensus.with_machine(|machine| {
            machine
                .incarnations()
                .filter_map(|view| view.open)
                .collect()
        });
        let commands = open.into_iter().filter_map(|incarnation| {
            let lag_ms = lag_of(incarnation.node);
            let is_needed = self
                .consensus
                .with_machine(|machine| machine.needs_lag(incarnation, lag_ms, now));
            is_needed.then_some(LeaderCommand::SetLag {
                incarnation,
                lag_ms,
            })
        });
        commands.collect()
    }
}

/// Returns the followers that should send large messages, as otherwise only those with clients do.
///
/// If the commands of one are late, the others must show whether its link or the leader's is the
/// cause. Once it is slow and its clients have left, it must show that its link has recovered.
fn nodes_to_test(observations: &BTreeMap<NodeId, Observation>, verdicts: &Verdicts) -> Vec<NodeId> {
    let is_forwarding = |late: &Evidence| late.symptom == Symptom::Forwarding;
    let is_unexplained = observations.iter().any(|(node, seen)| {
        seen.late.as_ref().is_some_and(is_forwarding) && !verdicts.slow.contains_key(node)
    });
    let needs_test = |node: &NodeId| {
        verdicts
            .slow
            .get(node)
            .map_or(is_unexplained, is_forwarding)
    };
    observations.keys().copied().filter(needs_test).collect()
}
