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
    confirm::warn,
    output::{notice, print},
};
use trellis_node::cluster::{DRAIN_FAILED, DRAINED};

use crate::exit::{Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a drain without `--wait` waits for the majority of the other nodes, in seconds.
const MAJORITY_WAIT_SECONDS: u64 = 240;

/// The time that the node gets beyond `--wait`, to transfer leadership and close its remaining
/// connections. The chart's `terminationGracePeriodSeconds` allows for this.
const GRACE_PERIOD: Duration = Duration::from_secs(15);

/// The HTTP status with which a node refuses to join a drain that limits the wait for jobs.
const CONFLICT: u16 = 409;

const ADVICE: &str = "to proceed anyway, run `trellis drain --now`, or send the node SIGTERM";

/// Starts a drain, and prints the node's progress until it is drained.
///
/// It fails if the cluster still needs the node, or the node stops responding or needs more than
/// `seconds` plus [`GRACE_PERIOD`]. The node lets its jobs finish even then, so that success always
/// means that no job was cut short.
pub(super) fn drain_and_wait(admin: &NodeArgs, seconds: Option<u64>) -> Result<(), Failure> {
    let node = admin.connect()?;
    let limit = seconds.unwrap_or(MAJORITY_WAIT_SECONDS);
    let deadline = Instant::now() + Duration::from_secs(limit) + GRACE_PERIOD;
    let path = format!("/v1/drain?wait={limit}&finish_jobs=true");
    let started = node.post(&path, &json!({}))?;
    // A pod's hook must wait for any drain, such as that of the node's removal.
    if started.status == CONFLICT && seconds.is_some() {
        warn("another drain is running, which may end before the jobs do");
    } else {
        started.into_result()?;
    }
    let mut last_step = String::new();
    while last_step != DRAINED {
        if seconds.is_some() && Instant::now() >= deadline {
            let waited = limit + GRACE_PERIOD.as_secs();
            let reason = format!(
                "the node is still draining after {waited} s ({last_step}); to keep waiting, repeat the command; {ADVICE}"
            );
            return Err(Failure::new(Exit::Failed, reason));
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
