//! Measures how the cluster served the paced writers during a lasting fault.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use trellis_checker::{
    Run,
    history::{Call, MILLI, Nanos, SECOND},
    workload::Profile,
};
use trellis_testkit::recording::PACED_PUTS_PER_SECOND;

use crate::nemesis::PACED_WRITERS;

/// How long a lasting fault lasts.
pub(crate) const LASTING_TIME: Duration = Duration::from_secs(30);

/// The share and the latency are measured in the last this many seconds of the fault.
const SETTLED_SECONDS: u64 = 15;

/// What the paced writers of all nodes observed, including those of the faulty one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// The longest time without an acknowledgement during the whole fault.
    pub longest_pause_ms: u64,
    /// The share of the offered puts that were acknowledged in the last 15 s.
    pub acknowledged_percent: u64,
    /// The 99th percentile of their latency, if there were any.
    pub p99_ms: Option<u64>,
}

impl Figures {
    /// Returns the figures of a fault that lasted from `from` to `to`.
    pub(crate) fn measure(run: &Run, from: Nanos, to: Nanos) -> Self {
        let paced = Profile::paced_tube();
        let puts = (run.ops.iter())
            .filter(|op| matches!(&op.call, Call::Put { tube, .. } if *tube == paced))
            .filter(|op| op.is_acknowledged() && (from..to).contains(&op.completed_at));
        let mut times: Vec<_> = puts.clone().map(|op| op.completed_at).collect();
        times.extend([from, to]);
        times.sort_unstable();
        let pauses = times.windows(2).map(|pair| pair[1] - pair[0]);
        let settled = puts.filter(|op| op.completed_at + SETTLED_SECONDS * SECOND >= to);
        let mut latencies: Vec<_> = settled.map(|op| op.completed_at - op.invoked_at).collect();
        latencies.sort_unstable();
        let offered = u64::from(PACED_WRITERS * PACED_PUTS_PER_SECOND) * SETTLED_SECONDS;
        Self {
            longest_pause_ms: pauses.max().unwrap_or(0) / MILLI,
            acknowledged_percent: (latencies.len() as u64 * 100 + offered / 2) / offered,
            p99_ms: latencies
                .get(latencies.len() * 99 / 100)
                .map(|p99| p99 / MILLI),
        }
    }
}
