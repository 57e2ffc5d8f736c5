//! The documented steps that lead from the result of a command back to a complete cluster.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use serde_json::Value;
use trellis_testkit::{poll_until, repository_path};

use super::site::{Site, TIMEOUT, rows, shell};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// The command is a report, so it must change nothing.
    Nothing,
    /// Start the nodes, and do what their messages say.
    Start,
    /// Empty a directory again if the command has created a cluster in it
    /// (`docs/operations/troubleshooting.md#a-cluster-does-not-form`).
    /// Start a node that had data.
    DiscardNewCluster,
    /// Run the command in "Undo a rebuild" of `docs/operations/troubleshooting.md`.
    UndoRebuild,
    /// Repeat the command with the cluster ID that it printed for this purpose.
    UndoUnbind,
}

/// Performs `step` on the nodes on which a command has succeeded with these `outputs`.
pub(super) fn follow(site: &mut Site, step: Step, outputs: &BTreeMap<usize, String>) {
    let mut needs_start = false;
    for (&node, output) in outputs {
        match step {
            Step::Nothing => continue,
            // This restores the situation, whose jobs are checked after its last scenario.
            Step::DiscardNewCluster if site.situation.has_lost_data(node) => {
                site.empty_directory(node);
                continue;
            }
            Step::Start | Step::DiscardNewCluster => {}
            Step::UndoRebuild => {
                undo_rebuild(&site.nodes.data_dir(node), word_after(output, "/evidence/"))
            }
            Step::UndoUnbind => {
                let id = word_after(output, "--new-cluster=");
                site.run(
                    node,
                    &format!("member unbind --new-cluster={id} --data-dir DIR"),
                );
            }
        }
        needs_start = true;
    }
    if needs_start {
        return_to_service(site);
    }
}

/// Returns the name or ID that follows the last `prefix` in `output`.
fn word_after<'a>(output: &'a str, prefix: &str) -> &'a str {
    let (_, rest) = output
        .rsplit_once(prefix)
        .expect("the output says how to undo the command");
    rest.split([';', '`', ' ', '\n']).next().unwrap_or_default()
}

fn undo_rebuild(dir: &Path, time: &str) {
    let path = repository_path("docs/operations/troubleshooting.md");
    let page = fs::read_to_string(path).expect("the page");
    let script = page
        .split('\'')
        .find(|quoted| quoted.contains("mv evidence/TIME"))
        .expect("the page has the command");
    let script = script
        .strip_prefix("cd /var/lib/trellis/node && ")
        .expect("the command begins with `cd`");
    shell(dir, &script.replace("TIME", time));
}

/// Ends the situation, and checks that every node serves every acknowledged job.
pub(super) fn return_to_service(site: &mut Site) {
    // In any other situation, a restore would hide a loss.
    if site.situation.has_lost_data(0) && !site.nodes.data_dir(0).join("FORMAT").exists() {
        site.run(0, "restore BACKUP --config FILE");
    }
    start_nodes(site);
    site.assert_has_jobs();
    site.is_arranged = false;
}

/// Starts the stopped nodes, and follows their advice until all are voters of one cluster.
pub(super) fn start_nodes(site: &mut Site) {
    for node in 0..3 {
        if !site.is_running(node) {
            site.nodes.start_node(node);
        }
    }
    let result = poll_until(TIMEOUT, Duration::from_millis(200), || {
        let statuses: Vec<Value> = site
            .situation
            .members()
            .map(|node| site.nodes.status(node))
            .collect();
        if let Some(leader) = statuses.iter().position(|status| status["leads"] == true) {
            for (node, status) in statuses.iter().enumerate() {
                follow_advice(site, node, status, leader);
            }
        }
        match (0..statuses.len()).find(|node| !is_complete(site, *node, &statuses)) {
            Some(node) => Err(format!("node {node} reports {}", statuses[node])),
            None => Ok(()),
        }
    });
    if let Err(state) = result {
        panic!("the cluster is incomplete: {state}");
    }
}

fn follow_advice(site: &mut Site, node: usize, status: &Value, leader: usize) {
    if site.is_running(node) {
        if status["waits_for"]
            .to_string()
            .contains("trellis member add")
        {
            let line = format!(
                "member add PEER --addr {}",
                site.nodes.admin_address(leader)
            );
            // The node may have joined meanwhile. Otherwise the next round repeats the command.
            let _ = site.run_as(None, node, &line);
        }
        return;
    }
    let message = site.nodes.nodes[node].log_tail(5);
    site.transcript
        .push(format!("node {node} exited:\n{message}"));
    if message.contains("another cluster already has these jobs") {
        // See docs/operations/troubleshooting.md#another-cluster-already-has-these-jobs.
        site.run(node, "rebuild --force --data-dir DIR");
    } else if message.contains("was removed from the cluster") {
        // See docs/operations/troubleshooting.md#the-node-was-removed.
        site.empty_directory(node);
    } else {
        panic!("node {node} exited unexpectedly");
    }
    site.nodes.start_node(node);
}

fn is_complete(site: &Site, node: usize, statuses: &[Value]) -> bool {
    let is_ready = statuses[node]["ready"] == true;
    if site.situation.is_sharded() {
        return is_ready;
    }
    let members = rows(&statuses[node]["members"]);
    let is_voter = |status: &Value| {
        members.iter().any(|member| {
            member["node"] == status["node"] && member["voter"] == true && member["present"] == true
        })
    };
    // `rebuild` reads this file, which the node writes some time after a change.
    let file = fs::read_to_string(site.nodes.data_dir(node).join("members")).unwrap_or_default();
    let is_recorded = file.matches(" voter").count() == 3;
    is_ready && is_recorded && members.len() == 3 && statuses.iter().all(is_voter)
}
