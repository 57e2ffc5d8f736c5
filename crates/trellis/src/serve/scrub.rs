//! Schedules this node's scrubs, and acts on what scrubs find.
//!
//! Damage never stops the node here, because the majority may need it. The node raises a warning,
//! and leaves the leadership to an intact voter, which can send snapshots.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use prometheus_client::{metrics::gauge::Gauge, registry::Registry};
use tokio::sync::{oneshot, watch};
use trellis_api::assessment::{Warning, WarningKind};
use trellis_consensus::time;
use trellis_node::{ClusterHandle, cluster::Inspector};
use trellis_rpc::pb::ScrubResult;
use trellis_store::{LogStore, RocksStateStore};
use trellis_types::{NodeId, manual_link};

use crate::config::settings::Settings;

/// Other timers have the same period, so the checks add no wakeup to an idle node.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest time between periodic scrubs. One that could not complete is repeated after it.
const PAUSE_MIN: Duration = Duration::from_secs(600);
/// A transfer of leadership pauses writes, so a failed one is not repeated at once.
const HANDOVER_PAUSE: Duration = Duration::from_secs(10);
/// The scrub's thread yields the CPU to the threads that serve clients.
const SCRUB_NICE: i32 = 10;
/// This many incomplete scrubs in a row raise a warning. A single one may have a passing cause.
const INCOMPLETE_WARNING_MIN: u32 = 2;
/// A request for a rebuild continues the verification of one that began at most this long ago.
const RESUME_GAP_MAX: Duration = Duration::from_secs(600);

/// The refusal of a rebuild after which `trellis rebuild` asks again.
pub(crate) const STILL_VERIFYING: &str = "the other nodes are still verifying their data";

#[derive(Default)]
struct Progress {
    /// Whether a scrub was requested outside the schedule, and has not ended yet.
    is_requested: bool,
    /// When the last scrub of this process ended, and why it did not succeed.
    last: Option<(Instant, Option<String>)>,
    /// The number of scrubs in a row that could not complete.
    incomplete: u32,
    /// The number of snapshots that had been installed when the last scrub began.
    installs: u64,
}

impl Progress {
    /// `outcome` is the damage that the scrub has found, or why it could not complete.
    fn finish(&mut self, outcome: Result<Option<String>, String>, installs: u64) {
        *self = Self {
            is_requested: false,
            incomplete: if outcome.is_ok() {
                0
            } else {
                self.incomplete + 1
            },
            last: Some((Instant::now(), outcome.unwrap_or_else(Some))),
            installs,
        };
    }

    fn is_due(&self, is_new_cycle: bool, is_damaged: bool, installs: u64) -> bool {
        let has_paused = self
            .last
            .as_ref()
            .is_none_or(|(ended_at, _)| ended_at.elapsed() >= PAUSE_MIN);
        // An install replaces the state but not the log, so only a scrub can end the warning.
        let may_be_repaired = is_damaged && installs != self.installs;
        self.is_requested
            || may_be_repaired
            || (has_paused && (is_new_cycle || self.incomplete > 0))
    }

    fn warning(&self) -> Option<Warning> {
        let cause = self.last.as_ref()?.1.as_deref()?;
        let next_step = "remove the cause; the node repeats the scrub every ten minutes";
        (self.incomplete >= INCOMPLETE_WARNING_MIN)
            .then(|| Warning::new(WarningKind::ScrubIncomplete, cause, next_step))
    }
}

/// The times of the first and the latest request of a rebuild that awaits the other nodes' scrubs.
#[derive(Default)]
pub(super) struct Verification(Option<(Instant, Instant)>);

impl Verification {
    /// Records a request, and returns how long the rebuild has waited.
    pub(super) fn resume(&mut self, now: Instant) -> Duration {
        let first = match self.0 {
            Some((first, latest)) if now.duration_since(latest) <= RESUME_GAP_MAX => first,
            _ => now,
        };
        self.0 = Some((first, now));
        now.duration_since(first)
    }
}

pub(super) struct Scrubber {
    dir: PathBuf,
    period: Duration,
    node: NodeId,
    log: LogStore,
    state: Arc<RocksStateStore>,
    progress: watch::Sender<Progress>,
    succeeded_at: Gauge,
}

impl Scrubber {
    pub(super) fn new(
        settings: &Settings,
        node: NodeId,
        log: LogStore,
        state: Arc<RocksStateStore>,
        registry: &mut Registry,
    ) -> Arc<Self> {
        let record = state.scrub_file().get();
        let succeeded_at: Gauge = Gauge::default();
        succeeded_at.set(record.succeeded_at as i64);
        registry.register(
            "scrub_last_success_timestamp_seconds",
            "When a scrub last found this node's data intact, or 0 if none has",
            succeeded_at.clone(),
        );
        Arc::new(Self {
            dir: settings.data_dir.clone(),
            period: settings.scrub_period,
            node,
            log,
            state,
            progress: watch::Sender::new(Progress {
                // The operator may have repaired the files while the node was stopped.
                is_requested: record.damage.is_some(),
                ..Progress::default()
            }),
            succeeded_at,
        })
    }

    pub(super) fn damage(&self) -> Option<String> {
        self.state.scrub_file().get().damage
    }

    /// Returns the result of a scrub that ended within `age_max`, or else requests one.
    pub(super) fn request(&self, age_max: Duration) -> ScrubResult {
        let last = self.progress.borrow().last.clone();
        if let Some((ended_at, problem)) = last
            && ended_at.elapsed() <= age_max
        {
            return ScrubResult {
                is_pending: false,
                problem: self.damage().or(problem),
            };
        }
        self.progress
            .send_modify(|progress| progress.is_requested = true);
        ScrubResult {
            is_pending: true,
            problem: None,
        }
    }

    /// Scrubs whenever that is due or requested. Never returns.
    pub(super) async fn run(self: Arc<Self>) {
        if self.state.scrub_file().get().scheduled_from == 0 {
            // A first scrub at once would run on all nodes together after an upgrade.
            let state = Arc::clone(&self.state);
            let begin = move || {
                state
                    .scrub_file()
                    .update(|record| record.scheduled_from = unix_seconds())
            };
            // This fails only while the process is exiting.
            let _ = tokio::task::spawn_blocking(begin).await;
        }
        loop {
            tokio::time::sleep_until(time::next_tick(CHECK_INTERVAL)).await;
            if !self.is_due() {
                continue;
            }
            let installs = self.state.completed_installs();
            // The scrub gets its own thread, because a thread cannot raise its priority again.
            let (sender, ended) = oneshot::channel();
            let scrubber = Arc::clone(&self);
            // If the thread does not start, the dropped sender reports that below.
            let _ = std::thread::Builder::new()
                .name("scrub".into())
                .spawn(move || {
                    let _ = rustix::process::nice(SCRUB_NICE);
                    let _ = sender.send(scrubber.scrub());
                });
            let outcome = ended
                .await
                .unwrap_or_else(|_| Err("the scrub cannot start a thread".to_owned()));
            match &outcome {
                Ok(None) => tracing::info!("the scrub found this node's data intact"),
                Ok(Some(why)) | Err(why) => tracing::error!(%why, "the scrub has failed"),
            }
            self.progress
                .send_modify(|progress| progress.finish(outcome, installs));
        }
    }

    fn is_due(&self) -> bool {
        let cycle_at = |seconds| cycle(seconds, self.period, self.node);
        // Any other cycle counts, so that a clock that was once far ahead does not end the scrubs.
        let is_new_cycle =
            cycle_at(unix_seconds()) != cycle_at(self.state.scrub_file().get().scheduled_from);
        let is_damaged = self.damage().is_some();
        let installs = self.state.completed_installs();
        self.progress
            .borrow()
            .is_due(is_new_cycle, is_damaged, installs)
    }

    /// Runs one scrub and records its result. Returns the damage, or why it could not complete.
    fn scrub(&self) -> Result<Option<String>, String> {
        let damage = trellis_store::scrub(&self.dir, &self.log, &self.state)
            .map_err(|error| format!("the scrub could not complete: {error}"))?;
        let now = unix_seconds();
        self.state.scrub_file().update(|record| {
            record.scheduled_from = now;
            record.damage.clone_from(&damage);
            if damage.is_none() {
                record.succeeded_at = now;
                self.succeeded_at.set(now as i64);
            }
        });
        Ok(damage)
    }

    /// Transfers the leadership to a voter that counts, whenever this node leads with damaged
    /// data. Never returns.
    pub(super) async fn hand_over_while_damaged(self: Arc<Self>, cluster: ClusterHandle) {
        loop {
            tokio::time::sleep_until(time::next_tick(CHECK_INTERVAL)).await;
            if self.damage().is_none() {
                continue;
            }
            let status = cluster.status();
            let successor = status
                .assessment
                .voters
                .iter()
                .find(|voter| voter.counts && voter.name != status.name);
            if status.leads
                && let Some(successor) = successor
            {
                if let Err(error) = cluster.transfer_leader(Some(successor.node.as_str())).await {
                    tracing::warn!(refused = %error, "this node has damaged data, but cannot transfer leadership");
                }
                tokio::time::sleep(HANDOVER_PAUSE).await;
            }
        }
    }
}

impl Inspector for Scrubber {
    fn warnings(&self) -> Vec<Warning> {
        let Some(damage) = self.damage() else {
            return self.progress.borrow().warning().into_iter().collect();
        };
        let next_step = format!(
            "run `trellis rebuild` on the damaged node, or salvage it if no other node is intact ({})",
            manual_link("docs/operations/damaged-data.md")
        );
        vec![Warning::new(WarningKind::DataDamaged, damage, next_step)]
    }
}

/// Numbers the periods since 1970, or returns `None` for a period of zero. A node scrubs at the
/// start of each. Its random ID shifts them, so that nodes scrub at different times: with a period
/// of 100 s, those of node 130 start at 70 s, 170 s and so on.
fn cycle(seconds: u64, period: Duration, node: NodeId) -> Option<u64> {
    let shift = node.0.checked_rem(period.as_secs())?;
    Some(seconds.saturating_add(shift) / period.as_secs())
}

fn unix_seconds() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
    elapsed.map_or(0, |elapsed| elapsed.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_requests_continue_a_verification_until_it_is_abandoned() {
        let start = Instant::now();
        let mut verification = Verification::default();
        for waited in (0..1000).step_by(50).map(Duration::from_secs) {
            assert_eq!(verification.resume(start + waited), waited);
        }
        assert!(
            verification
                .resume(start + Duration::from_secs(3600))
                .is_zero()
        );
    }

    #[test]
    fn scrubs_that_keep_failing_raise_a_warning_until_one_completes() {
        let mut progress = Progress::default();
        for warns in [false, true, true] {
            progress.finish(Err("no space".to_owned()), 0);
            assert_eq!(progress.warning().is_some(), warns);
        }
        progress.finish(Ok(None), 0);
        assert_eq!(progress.warning(), None);
    }

    #[test]
    fn a_damaged_node_scrubs_again_after_an_install() {
        let mut progress = Progress::default();
        progress.finish(Ok(Some("a bad block".to_owned())), 1);
        assert!(!progress.is_due(false, true, 1));
        assert!(progress.is_due(false, true, 2));
        assert!(!progress.is_due(false, false, 2));
    }

    #[test]
    fn each_node_scrubs_once_per_period_at_its_own_time() {
        let starts = |period: u64, node: u64| -> Vec<u64> {
            let at = |seconds: u64| cycle(seconds, Duration::from_secs(period), NodeId(node));
            (1..200).filter(|&now| at(now) != at(now - 1)).collect()
        };
        assert_eq!(starts(100, 130), [70, 170]);
        assert_eq!(starts(100, 95), [5, 105]);
        assert!(starts(0, 95).is_empty());
    }
}
