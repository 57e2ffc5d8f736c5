//! Estimates for how long a move refuses the tenant's producers.

use trellis_api::{cluster::Group, queues::Queue};
use trellis_cli::queues::backlog;

// These rates are below those of an optimized build on two cores, so that the estimate errs on the
// long side.
const FIXED_SECONDS: f64 = 1.5;
const QUEUES_PER_SECOND: f64 = 100.0;
/// The jobs are copied, verified and deleted.
const JOBS_PER_SECOND: f64 = 10_000.0;
/// A node sends 64 MiB per second, and the command then reads them back.
const BYTES_PER_SECOND: f64 = 32.0 * 1024.0 * 1024.0;
/// The node skips the rows of the other tenants' jobs.
const OTHER_JOBS_PER_SECOND: f64 = 500_000.0;

/// Returns the plan's sentences about the stop. `other_jobs` are those that stay in `sources`.
pub(super) fn describe_stop<'a>(
    queues: impl Iterator<Item = &'a Queue>,
    other_jobs: u64,
    sources: &[&Group],
) -> String {
    let seconds_of = |queue: &Queue| {
        1.0 / QUEUES_PER_SECOND
            + backlog(queue) as f64 / JOBS_PER_SECOND
            + queue.bytes as f64 / BYTES_PER_SECOND
    };
    let seconds = FIXED_SECONDS
        + queues.map(seconds_of).sum::<f64>()
        + other_jobs as f64 / OTHER_JOBS_PER_SECOND;
    let mut text = format!("Producers are refused for about {:.0} s", seconds.ceil());
    // An older node that relays the request drops its pattern too, but the plan cannot know which
    // node that is.
    for group in sources.iter().filter(|group| sends_whole_shard(group)) {
        text += &format!(
            ", and {:.0} s more per GiB of jobs in shard {}, whose version can only copy the whole shard",
            1024.0 * 1024.0 * 1024.0 / BYTES_PER_SECOND,
            group.group
        );
    }
    text + ".\nFirst stop the producers that do not retry, including jobs of other queues that dispatch to these.\n"
}

fn sends_whole_shard(group: &Group) -> bool {
    // Earlier releases cannot take part in a move.
    let is_old = |version: &str| version.starts_with("0.6.") || version.starts_with("0.7.");
    let mut members = group.members.iter();
    members.any(|member| member.version.as_deref().is_some_and(is_old))
}
