//! `trellis drain`: starts a drain on a node and, with `--wait`, polls its progress.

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
use trellis_node::cluster::DRAINED;

use crate::exit::{Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The time that the node gets beyond `--wait`, to transfer leadership and close its remaining
/// connections.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

/// Starts a drain that may wait for up to `seconds`, and prints the node's progress until it is
/// drained.
///
/// It fails if the node stops responding or needs more than `seconds` plus [`GRACE_PERIOD`].
pub(crate) fn drain_and_wait(admin: &NodeArgs, seconds: u64) -> Result<(), Failure> {
    let node = admin.connect()?;
    let path = format!("/v1/drain?wait={seconds}");
    let deadline = Instant::now() + Duration::from_secs(seconds) + GRACE_PERIOD;
    node.post(&path, &json!({}))?.into_result()?;
    let mut last_step = String::new();
    while last_step != DRAINED {
        if Instant::now() >= deadline {
            return Err(Failure::new(
                Exit::Failed,
                format!("the drain timed out: {last_step}"),
            ));
        }
        thread::sleep(POLL_INTERVAL);
        let status: StatusSummary = node.get("/v1/status")?.parse()?;
        if let Some(step) = status.drain.filter(|step| *step != last_step) {
            print(&format!("{step}\n"));
            if step.starts_with(DRAIN_IS_WAITING) && !last_step.starts_with(DRAIN_IS_WAITING) {
                notice(
                    "to proceed anyway, run `trellis drain` without --wait, or send the node SIGTERM",
                );
            }
            last_step = step;
        }
    }
    Ok(())
}

/// Runs `trellis drain` without `--wait`.
pub(super) fn run(admin: &NodeArgs) -> Result<(), Failure> {
    print_result(admin.connect()?.post("/v1/drain", &json!({}))?)
}
