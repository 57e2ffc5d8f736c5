//! Observes the followers while this node leads, and acts on the verdicts.

use std::{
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
use trellis_consensus::{Consensus, time};
use trellis_queue::LeaderCommand;
use trellis_rpc::pb::slow_node::Symptom;
use trellis_types::{NodeId, Timestamp, manual_link};

use super::{
    delay::LogSample,
    judge::Judge,
    measure::{Measurements, log_bytes_up_to},
    observation::Observations,
    verdicts::{Expiry, Lateness, Verdicts},
};
use crate::{
    ClusterContext, DataPlaneControl,
    election::resignation::{Resignation, State},
    health::stall::STALL_TIMEOUT,
    membership::admin,
    timeouts::REPORT_INTERVAL,
};

const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How often the leader repeats its verdicts, with new evidence.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// From this delay on, a node's waiters are served last (design 6.5).
const LAGGING_AFTER: Duration = Duration::from_secs(1);

/// Measures how long entries wait for their commit and, on the leader, judges the followers.
pub(crate) async fn watch_delays(context: Arc<ClusterContext>, consensus: Consensus) {
    let Some(data_plane) = context.data_plane.get() else {
        return;
    };
    let mut watcher = Watcher {
        context: &context,
        consensus: &consensus,
        data_plane: &**data_plane,
        leadership: None,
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
            watcher.leadership = None;
            context.catching_up.lock().clear();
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
    leadership: Option<Leadership<'a>>,
}

/// What this node remembers while it leads in one term.
struct Leadership<'a> {
    term: u64,
    measurements: Measurements<'a>,
    judge: Judge,
    resignation: Resignation,
}

impl Watcher<'_> {
    fn sample_log(&self, now: Instant) {
        let committed = self.consensus.committed();
        let sample = LogSample {
            at: now,
            last: self.consensus.last_log().map_or(0, |last| last.index),
            committed,
            committed_bytes: log_bytes_up_to(self.context, committed),
            commands: self.context.applied_info.commands.load(Ordering::Relaxed),
        };
        let wait = {
            let mut history = self.context.log_history.lock();
            history.record(sample);
            history.appended_for(committed, now)
        };
        let before = std::mem::replace(&mut *self.context.commit_wait.lock(), wait);
        match (before > STALL_TIMEOUT, wait > STALL_TIMEOUT) {
            (false, true) => warn!(
                "entries have waited {} s for a majority to sync them ({})",
                wait.as_secs(),
                manual_link("docs/runbooks/alerts.md#trelliscommitsstalled")
            ),
            (true, false) => info!("entries commit in time again"),
            (false, false) | (true, true) => {}
        }
    }

    /// Updates the verdicts, and returns the commands that record the followers' lags.
    fn check_followers(&mut self, term: u64, now: Instant) -> Vec<LeaderCommand> {
        let (context, membership) = (self.context, self.consensus.membership());
        let known = context.verdicts.borrow().clone();
        self.leadership
            .take_if(|leadership| leadership.term != term);
        let Leadership {
            measurements,
            judge,
            resignation,
            ..
        } = self.leadership.get_or_insert_with(|| Leadership {
            term,
            measurements: Measurements::new(context, self.consensus, self.data_plane, now),
            judge: Judge::new(context.id(), &known, now),
            resignation: Resignation::new(context.id(), known.resigned.clone(), now),
        });
        let observations = measurements.observe(&membership, now);
        let previous_state = resignation.state();
        let state = resignation.check(&observations, &membership, now);
        if state != previous_state {
            log_transition(context, previous_state, state, &observations);
        }
        let verdicts = Verdicts {
            slow: judge.check(&observations, &membership, now),
            resigned: resignation.resigned_leaders(&membership),
            resigning_term: state.has_resigned().then_some(term),
        };
        let has_majority = judge.has_prompt_majority(&observations, &membership);

        self.data_plane
            .request_padding(nodes_to_test(&observations, &verdicts));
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

    /// Returns the commands that mark the nodes which apply entries late, offer them jobs, and
    /// clear the mark of the others.
    fn lag_commands(
        &self,
        observations: &Observations,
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

fn log_transition(context: &ClusterContext, from: State, to: State, observations: &Observations) {
    let late: Vec<String> = observations
        .iter()
        .filter_map(|(node, follower)| {
            Some(format!("{}: {}", context.name_of(*node), follower.late?))
        })
        .collect();
    let followers = late.join("; ");
    if to.has_resigned() {
        warn!(?from, ?to, followers, "{to}");
    } else {
        info!(?from, ?to, followers, "{to}");
    }
}

/// Returns the followers that should send large messages, as otherwise only those with clients do.
///
/// If the commands of one are late, the others must show whether its link or the leader's is the
/// cause. Once it is slow and its clients have left, it must show that its link has recovered.
fn nodes_to_test(observations: &Observations, verdicts: &Verdicts) -> Vec<NodeId> {
    let is_forwarding = |late: &Lateness| late.symptom == Symptom::Forwarding;
    let is_unexplained = observations.iter().any(|(node, seen)| {
        seen.late.as_ref().is_some_and(is_forwarding) && !verdicts.slow.contains_key(node)
    });
    let needs_test = |node: &NodeId| {
        verdicts
            .slow
            .get(node)
            .map_or(is_unexplained, |verdict| is_forwarding(&verdict.evidence))
    };
    observations.keys().copied().filter(needs_test).collect()
}
