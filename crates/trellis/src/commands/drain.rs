//! `trellis drain`: starts a drain on a node and, without `--now`, polls its progress.

use std::{
    thread,
    time::{Duration, Instant},
};

use serde_json::json;
use trellis_api::phrases::DRAIN_IS_WAITING;
use trellis_cli::{
    admin::status::{StatusSummary, print_result},
    args::NodeArgs,
    output::{notice, print},
};
use trellis_node::cluster::{DRAIN_FAILED, DRAINED};

use crate::exit::{Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a drain without `--wait` waits for the majority of the other nodes, in seconds.
const MAJORITY_WAIT_SECONDS: u64 = 240;

/// The time that the node gets beyond `--wait`, to transfer leadership and close its remaining
/// connections.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

const ADVICE: &str = "to proceed anyway, run `trellis drain --now`, or send the node SIGTERM";

/// Starts a drain, and prints the node's progress until it is drained. Without a limit in
/// `seconds`, the node waits for all running jobs.
///
/// It fails if the cluster still needs the node, or the node stops responding or needs more than
/// `seconds` plus [`GRACE_PERIOD`].
pub(super) fn drain_and_wait(admin: &NodeArgs, seconds: Option<u64>) -> Result<(), Failure> {
    let node = admin.connect()?;
    let path = match seconds {
        Some(seconds) => format!("/v1/drain?wait={seconds}"),
        None => format!("/v1/drain?wait={MAJORITY_WAIT_SECONDS}&finish_jobs=true"),
    };
    let deadline =
        seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds) + GRACE_PERIOD);
    node.post(&path, &json!({}))?.into_result()?;
    let mut last_step = String::new();
    while last_step != DRAINED {
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(Failure::new(
                Exit::Failed,
                format!("the drain timed out: {last_step}"),
            ));
        }
        thread::sleep(POLL_INTERVAL);
        let status: StatusSummary = node.get("/v1/status")?.parse()?;
        if let Some(step) = status.drain.filter(|step| *step != last_step) {
            if let Some(reason) = step.strip_prefix(DRAIN_FAILED) {
                return Err(Failure::new(
                    Exit::Failed,
                    format!("the drain timed out and was canceled, because {reason}; {ADVICE}"),
                ));
            }
            print(&format!("{step}\n"));
            if step.starts_with(DRAIN_IS_WAITING) && !last_step.starts_with(DRAIN_IS_WAITING) {
                notice(ADVICE);
            }
            last_step = step;
        }
    }
    Ok(())
}

/// Runs `trellis drain --now`.
pub(super) fn drain_now(admin: &NodeArgs) -> Result<(), Failure> {
    print_result(admin.connect()?.post("/v1/drain", &json!({}))?)
}
