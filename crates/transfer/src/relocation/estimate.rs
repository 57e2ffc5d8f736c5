//! Estimates for how long a move refuses the tenant's producers.

use trellis_api::queues::Queue;
use trellis_cli::queues::backlog;

// These rates are below those of an optimized build on two cores, so that the estimate errs on the
// long side.
const FIXED_SECONDS: f64 = 2.0;
const QUEUES_PER_SECOND: f64 = 100.0;
/// The jobs are copied, verified, deleted and imported.
const JOBS_PER_SECOND: f64 = 3_000.0;
const FAILED_JOBS_PER_SECOND: f64 = 500.0;
/// A node sends 64 MiB per second, and the command then reads them back and imports them.
const BYTES_PER_SECOND: f64 = 12.0 * 1024.0 * 1024.0;
/// The node skips the rows of the other tenants' jobs.
const OTHER_JOBS_PER_SECOND: f64 = 500_000.0;

/// Returns the plan's sentences about the stop. `other_jobs` are those that stay in the old shards.
pub(super) fn describe_stop<'a>(
    queues: impl Iterator<Item = &'a Queue>,
    other_jobs: u64,
) -> String {
    let seconds_of = |queue: &Queue| {
        1.0 / QUEUES_PER_SECOND
            + backlog(queue) as f64 / JOBS_PER_SECOND
            + queue.failed_jobs as f64 / FAILED_JOBS_PER_SECOND
            + queue.bytes as f64 / BYTES_PER_SECOND
    };
    let seconds = FIXED_SECONDS
        + queues.map(seconds_of).sum::<f64>()
        + other_jobs as f64 / OTHER_JOBS_PER_SECOND;
    let text = format!("Producers are refused for about {:.0} s", seconds.ceil());
    text + ".\nFirst stop the producers that do not retry, including jobs of other queues that dispatch to these.\n"
}
