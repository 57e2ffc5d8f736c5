//! Scenarios: one sync fails. The node must stop acknowledging changes (I19), and exit with one
//! error message and a dedicated exit code.

use std::time::Duration;

use anyhow::{Result, bail};
use trellis_checker::history::NodeEvent;

use super::{context::ScenarioContext, outcome::Outcome, workload::Workload};
use crate::cluster::{Cluster, EXIT_DISK_FAILED, INITIAL_MEMBERS, poll_until};

/// How long it may take for the rule to trigger, and then for the node to exit.
pub(super) const EXIT_TIMEOUT: Duration = Duration::from_secs(15);

/// How a node's process exited.
pub(super) struct NodeExit {
    pub(super) code: Option<i32>,
    /// The last line of its log.
    pub(super) last_line: String,
    /// The number of log lines that start with `trellis: `, the prefix of a fatal error.
    pub(super) error_lines: usize,
}

/// Adds a fault rule to the node's disk, and waits until the rule triggers and the node exits.
pub(super) fn inject_and_wait_for_exit(
    context: &ScenarioContext,
    cluster: &mut Cluster,
    workload: &Workload,
    node: usize,
    fault: u32,
    rule: &str,
) -> Result<NodeExit> {
    let hits_before = cluster.disk(node)?.rule_hits()?;
    cluster.allow_exit(node, EXIT_DISK_FAILED);
    cluster.disk(node)?.send(rule)?;
    let triggered = poll_until("the rule to trigger", EXIT_TIMEOUT, || {
        Ok(cluster.disk(node)?.rule_hits()? > hits_before)
    });
    if let Err(error) = triggered {
        bail!("{error} ({rule})\n{}", cluster.log_tails());
    }
    workload.record_node_event(node, NodeEvent::DiskFailed);
    workload.record_fault_start(fault, rule, &[node]);
    let status = cluster.wait_for_exit(node, EXIT_TIMEOUT)?;
    workload.record_node_event(node, NodeEvent::Killed);
    let log = cluster.log(node);
    let error_lines: Vec<&str> = log
        .lines()
        .filter(|line| line.starts_with("trellis: "))
        .collect();
    let exit = NodeExit {
        code: status.code(),
        last_line: log.lines().last().unwrap_or_default().to_owned(),
        error_lines: error_lines.len(),
    };
    context.log(format!(
        "{rule}: node {node} exited: {status}: {error_lines:#?}"
    ));
    Ok(exit)
}

/// Removes the node's fault rules, restarts it, waits until it is ready, and records the end of the
/// fault.
pub(super) fn heal_and_restart(
    cluster: &mut Cluster,
    workload: &Workload,
    node: usize,
    fault: u32,
) -> Result<()> {
    cluster.disk(node)?.send("off all")?;
    cluster.start(node)?;
    cluster.wait_until_serving(&[node])?;
    workload.record_node_event(node, NodeEvent::Started);
    workload.record_fault_end(fault, "restarted", &[node]);
    Ok(())
}

impl NodeExit {
    /// Adds a failure to `outcome` unless the exit code is 74 and the log ends with its only fatal
    /// error.
    pub(super) fn check(&self, outcome: Outcome, role: &str) -> Outcome {
        let (code, last_line, error_lines) = (self.code, &self.last_line, self.error_lines);
        outcome
            .verify(
                code == Some(EXIT_DISK_FAILED),
                format!("{role}: the node exited with {code:?} instead of {EXIT_DISK_FAILED}"),
            )
            .verify(
                error_lines == 1 && last_line.starts_with("trellis: "),
                format!(
                    "{role}: {error_lines} error lines instead of one at the end; the last line is: {last_line}"
                ),
            )
    }
}

/// One sync of the log fails, although a retry would succeed.
pub(super) fn log_sync_error(context: &ScenarioContext) -> Result<Outcome> {
    fail_on_leader_and_follower(context, "on sync fail EIO path=log/* times=1", false)
}

/// One sync of the stored state fails while a snapshot is taken.
pub(super) fn state_sync_error(context: &ScenarioContext) -> Result<Outcome> {
    fail_on_leader_and_follower(context, "on sync fail EIO path=state/* times=1", true)
}

fn fail_on_leader_and_follower(
    context: &ScenarioContext,
    rule: &str,
    request_snapshot: bool,
) -> Result<Outcome> {
    let mut cluster = context.launch()?;
    let workload = Workload::start(
        &cluster,
        context.name,
        context.seed,
        &context.settings.profile,
        2,
    )?;
    let mut exits = Vec::new();
    for on_leader in [true, false] {
        workload.wait_for_replies(&cluster, 200)?;
        let leader = cluster.wait_for_sole_leader()?;
        let node = if on_leader {
            leader
        } else {
            (leader + 1) % INITIAL_MEMBERS
        };
        let admin = cluster.admin_address(node);
        let snapshot_request = request_snapshot.then(|| {
            std::thread::spawn(move || {
                // Wait until the rule is installed, because the snapshot flushes the state.
                std::thread::sleep(Duration::from_millis(200));
                post(admin, "/v1/snapshot")
            })
        });
        let exit = inject_and_wait_for_exit(context, &mut cluster, &workload, node, 27, rule)?;
        if let Some(snapshot_request) = snapshot_request {
            // The request may have failed, because the node has exited.
            let _ = snapshot_request.join();
        }
        let replies_after = workload.wait_for_replies(&cluster, 50)?;
        heal_and_restart(&mut cluster, &workload, node, 27)?;
        exits.push((on_leader, exit, replies_after));
    }
    workload.wait_for_replies(&cluster, 100)?;
    let mut outcome = Outcome::from_history(workload.finish_and_check(&cluster)?);
    for (on_leader, exit, replies_after) in exits {
        let role = if on_leader { "leader" } else { "follower" };
        outcome = outcome
            .measurement(&format!("{role}_exit_code"), exit.code)
            .measurement(&format!("{role}_last_line"), exit.last_line.clone())
            .measurement(
                &format!("{role}_50_answers_after_ms"),
                replies_after.as_millis() as u64,
            );
        outcome = exit.check(outcome, role);
    }
    Ok(outcome)
}

/// Sends an empty POST request to an admin port and returns the raw response.
pub(super) fn post(address: std::net::SocketAddr, path: &str) -> std::io::Result<String> {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nHost: admin\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
