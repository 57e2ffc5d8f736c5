//! Scenario: the disk reports success for a write that it lost or stored at the wrong offset.

use std::{fs, time::Duration};

use anyhow::Result;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use rustix::process::Signal;
use trellis_checker::history::NodeEvent;

use super::{context::ScenarioContext, outcome::Outcome, workload::Workload};
use crate::cluster::{EXIT_DAMAGED, INITIAL_MEMBERS, Rejection, poll_until};

/// How long it may take for the rule to trigger, or for a node to exit.
const TIMEOUT: Duration = Duration::from_secs(30);

/// One write to a follower's log is lost or lands a page too far, and the follower is then killed
/// and restarted. It must either refuse to start or run without violating an invariant.
pub(super) fn lost_write(context: &ScenarioContext) -> Result<Outcome> {
    let mut random = StdRng::seed_from_u64(context.seed);
    let mut cluster = context.launch()?;
    let rounds = context.settings.rounds.min(6);
    let workload = Workload::start(
        &cluster,
        context.name,
        context.seed,
        &context.settings.profile,
        u64::from(rounds),
    )?;
    let (mut refused_starts, mut successful_starts, mut error_lines) = (0, 0, Vec::new());
    for round in 0..rounds {
        workload.wait_for_replies(&cluster, 200)?;
        let leader = cluster.wait_for_sole_leader()?;
        let node = (leader + 1) % INITIAL_MEMBERS;
        let effect = ["lose", "misdirect"][round as usize % 2];
        let rule = format!(
            "on write {effect} path=log/*.segment times=1 after={}",
            random.random_range(0..40)
        );
        cluster.disk(node)?.send(&rule)?;
        poll_until("a write to be lost or misdirected", TIMEOUT, || {
            Ok(cluster.disk(node)?.rule_hits()? > 0)
        })?;
        workload.record_fault_start(36, &rule, &[node]);
        // Let intact writes follow, so that the damage is not a torn write at the end of the log.
        workload.wait_for_replies(&cluster, 200)?;
        cluster.signal(node, Signal::KILL);
        cluster.wait_for_exit(node, TIMEOUT)?;
        workload.record_node_event(node, NodeEvent::Killed);
        cluster.disk(node)?.send("off all")?;
        cluster.start(node)?;
        cluster.allow_exit(node, EXIT_DAMAGED);
        cluster.allow_rejection(node, Rejection::Stale);
        match cluster.wait_until_serving(&[node]) {
            Ok(_) => successful_starts += 1,
            Err(error) => {
                let last_line = cluster
                    .log(node)
                    .lines()
                    .last()
                    .unwrap_or_default()
                    .to_owned();
                context.log(format!("{rule}: {last_line}"));
                if cluster.wait_for_exit(node, TIMEOUT).is_err()
                    && !last_line.starts_with("trellis: ")
                {
                    return Err(error);
                }
                refused_starts += 1;
                error_lines.push(last_line);
                // Empty the data directory, so that the node joins again.
                for entry in fs::read_dir(cluster.disk(node)?.path())? {
                    let path = entry?.path();
                    if path.is_dir() {
                        fs::remove_dir_all(path)?
                    } else {
                        fs::remove_file(path)?
                    }
                }
                cluster.start(node)?;
                cluster.wait_until_serving(&[node])?;
            }
        }
        workload.record_node_event(node, NodeEvent::Started);
        workload.record_fault_end(36, &rule, &[node]);
    }
    workload.wait_for_replies(&cluster, 100)?;
    let checked_history = workload.finish_and_check(&cluster)?;
    Ok(Outcome::from_history(checked_history)
        .measurement("writes_gone_wrong", rounds)
        .measurement("starts_refused", refused_starts)
        .measurement("starts_none_the_worse", successful_starts)
        .measurement("lines", error_lines))
}
