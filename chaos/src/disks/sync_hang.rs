//! Scenario: the syncs of the leader's log hang.

use std::time::{Duration, Instant};

use anyhow::Result;
use trellis_checker::history::NodeEvent;

use super::{
    context::ScenarioContext, outcome::Outcome, sync_error::heal_and_restart, workload::Workload,
};
use crate::cluster::{EXIT_DISK_FAILED, INITIAL_MEMBERS, poll_until};

/// How long each sync hangs.
const HANG_SECONDS: u64 = 30;

/// The longest acceptable time until another node leads: 2 s to detect the stall (design 10.7),
/// plus an election.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(8);

/// Makes the syncs of the leader's log hang. Another node must take over, and the old leader must
/// become unready and exit.
pub(super) fn leader_sync_hangs(context: &ScenarioContext) -> Result<Outcome> {
    let mut cluster = context.launch()?;
    let workload = Workload::start(
        &cluster,
        context.name,
        context.seed,
        &context.settings.profile,
        1,
    )?;
    workload.wait_for_replies(&cluster, 200)?;
    let leader = cluster.wait_for_sole_leader()?;
    let others: Vec<usize> = (0..INITIAL_MEMBERS)
        .filter(|node| *node != leader)
        .collect();
    cluster.allow_exit(leader, EXIT_DISK_FAILED);
    let start = Instant::now();
    cluster
        .disk(leader)?
        .send(&format!("on sync hang {HANG_SECONDS} path=log/*"))?;
    poll_until("a sync to hang", Duration::from_secs(10), || {
        Ok(cluster.disk(leader)?.rule_hits()? > 0)
    })?;
    workload.record_fault_start(28, "fsync hangs", &[leader]);
    let moved_after = poll_until(
        "leadership to move",
        TRANSFER_TIME_MAX + TRANSFER_TIME_MAX,
        || {
            let first_stats = trellis_testkit::stats(cluster.client_address(others[0]));
            let second_stats = trellis_testkit::stats(cluster.client_address(others[1]));
            let is_leader =
                |stats: &std::io::Result<std::collections::BTreeMap<String, String>>| {
                    stats.as_ref().is_ok_and(|stats_map| {
                        stats_map.get("trellis-node") == stats_map.get("trellis-leader")
                    })
                };
            Ok(is_leader(&first_stats) || is_leader(&second_stats))
        },
    )?;
    let served_after = workload.wait_for_replies(&cluster, 100)?;
    let unready_wait = poll_until(
        "the node to become unready",
        Duration::from_secs(20),
        || Ok(!cluster.is_serving(leader)),
    )?;
    let unready_after = start.elapsed();
    context.log(format!(
        "leadership moved after {moved_after:?}; 100 replies {served_after:?} later; not ready {unready_wait:?} later ({unready_after:?} after the first hang)"
    ));
    // A process with a thread that is blocked in the kernel exits only when the call returns.
    let status = cluster.wait_for_exit(leader, Duration::from_secs(HANG_SECONDS + 20))?;
    let exited_after = start.elapsed();
    workload.record_node_event(leader, NodeEvent::Killed);
    let last_line = cluster
        .log(leader)
        .lines()
        .last()
        .unwrap_or_default()
        .to_owned();
    context.log(format!(
        "node {leader} exited after {exited_after:?}: {status}: {last_line}"
    ));
    heal_and_restart(&mut cluster, &workload, leader, 28)?;
    workload.wait_for_replies(&cluster, 100)?;
    let checked_history = workload.finish_and_check(&cluster)?;
    Ok(Outcome::from_history(checked_history)
        .measurement("hangs_s", HANG_SECONDS)
        .measurement("leadership_moved_after_ms", moved_after.as_millis() as u64)
        .measurement("not_ready_after_ms", unready_after.as_millis() as u64)
        .measurement("ended_after_ms", exited_after.as_millis() as u64)
        .measurement("ended_with", status.to_string())
        .measurement("last_line", last_line)
        .require(
            moved_after <= TRANSFER_TIME_MAX,
            format!("leadership took {moved_after:?} to move"),
        ))
}
