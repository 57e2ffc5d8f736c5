//! Runs a scrub of the data directory on a thread of its own. `cluster` decides when.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use prometheus_client::{metrics::gauge::Gauge, registry::Registry};
use tokio::sync::oneshot;
use trellis_node::cluster::ScrubOutcome;
use trellis_store::{LogStore, RocksStateStore};

/// The scrub's thread yields the CPU to the threads that serve clients.
const SCRUB_NICE: i32 = 10;

#[derive(Clone)]
pub(super) struct Scrubber {
    dir: PathBuf,
    log: LogStore,
    state: Arc<RocksStateStore>,
    succeeded_at: Gauge,
}

impl Scrubber {
    pub(super) fn new(
        dir: PathBuf,
        log: LogStore,
        state: Arc<RocksStateStore>,
        registry: &mut Registry,
    ) -> Self {
        let succeeded_at: Gauge = Gauge::default();
        succeeded_at.set(state.scrub_file().get().succeeded_at as i64);
        registry.register(
            "scrub_last_success_timestamp_seconds",
            "When a scrub last found this node's data intact, or 0 if none has",
            succeeded_at.clone(),
        );
        Self {
            dir,
            log,
            state,
            succeeded_at,
        }
    }

    /// Runs one scrub and records its result.
    pub(super) async fn run(self) -> ScrubOutcome {
        // The scrub gets its own thread, because a thread cannot raise its priority again.
        let (sender, ended) = oneshot::channel();
        // If the thread does not start, the dropped sender reports that below.
        let _ = std::thread::Builder::new()
            .name("scrub".into())
            .spawn(move || {
                let _ = rustix::process::nice(SCRUB_NICE);
                let _ = sender.send(self.scrub());
            });
        let no_thread = || ScrubOutcome::Incomplete("the scrub cannot start a thread".to_owned());
        ended.await.unwrap_or_else(|_| no_thread())
    }

    fn scrub(&self) -> ScrubOutcome {
        let damage = match trellis_store::scrub(&self.dir, &self.log, &self.state) {
            Ok(damage) => damage,
            Err(error) => {
                return ScrubOutcome::Incomplete(format!("the scrub could not complete: {error}"));
            }
        };
        let now = unix_seconds();
        self.state.scrub_file().update(|record| {
            record.damage.clone_from(&damage);
            if damage.is_none() {
                record.succeeded_at = now;
                self.succeeded_at.set(now as i64);
            }
        });
        damage.map_or(ScrubOutcome::Intact, ScrubOutcome::Damaged)
    }
}

fn unix_seconds() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
    elapsed.map_or(0, |elapsed| elapsed.as_secs())
}
