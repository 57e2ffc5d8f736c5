//! The nemesis that runs `trellis recover` under load.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use serde_json::Value;
use trellis_checker::history::NodeEvent;
use trellis_testkit::admin::http_request;

use super::{InjectedFault, OneShotNemesis};
use crate::cluster::{Cluster, READY_TIMEOUT, node_name, wait_until};

/// After a recovery, job IDs must jump by more than this, because the lost nodes may have assigned
/// IDs that the survivor has not seen.
const ID_GAP_MIN: u64 = 1_000_000;

/// Kills all members of a group, recovers the one with the newest log, and deletes the data
/// directories of the others. The survivor has every acknowledged job, so the checker still
/// requires all of them.
#[derive(Debug)]
pub(super) struct Recover;

impl OneShotNemesis for Recover {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let members = cluster.members().to_vec();
        for node in &members {
            cluster.kill(*node)?;
        }
        let highest_id_before = cluster
            .workload()
            .context("no workload is attached")?
            .highest_job_id();
        let mut reports = Vec::new();
        for node in &members {
            let report = run_recover(cluster, *node, &[])?;
            let last_log_id = report["last"]
                .as_str()
                .and_then(|text| text.split_once('/'));
            let (term, index) =
                last_log_id.with_context(|| format!("no log position: {report}"))?;
            reports.push(((term.parse::<u64>()?, index.parse::<u64>()?), *node, report));
        }
        let newest = reports
            .into_iter()
            .max_by_key(|(last_log_id, ..)| *last_log_id);
        let (_, survivor, report) = newest.context("no members")?;
        let cluster_id = report["cluster"].as_str().unwrap_or_default();
        run_recover(cluster, survivor, &["--give-up", cluster_id])?;
        for node in &members {
            if *node != survivor {
                fs::remove_dir_all(cluster.data_dir(*node))?;
            }
            cluster.start(*node)?;
        }
        cluster.record_event(survivor, NodeEvent::Recovered);
        cluster.wait_until_ready(READY_TIMEOUT)?;
        let api = cluster.api_config().addresses[survivor];
        let resume_response = http_request(
            api,
            "POST",
            "/v1/outgoing/resume",
            "",
            Duration::from_secs(30),
        )?;
        ensure!(
            resume_response.status < 300,
            "outgoing resume: {}",
            resume_response.body
        );

        let highest_id = wait_until(
            READY_TIMEOUT,
            "a job has an ID that the lost nodes cannot have assigned",
            || {
                let highest_id = cluster
                    .workload()
                    .context("no workload is attached")?
                    .highest_job_id();
                ensure!(
                    highest_id.0 > highest_id_before.0 + ID_GAP_MIN,
                    "job {highest_id} follows job {highest_id_before}"
                );
                Ok(highest_id)
            },
        )?;
        let observation = format!(
            "{} continues alone, from job ID {highest_id}",
            node_name(survivor)
        );
        Ok(InjectedFault::new(members, observation))
    }
}

/// Runs `trellis recover` and returns its JSON output. It runs in the node's network namespace,
/// because it contacts the other members.
fn run_recover(cluster: &mut Cluster, node: usize, args: &[&str]) -> Result<Value> {
    let launch = &cluster.node(node).launch;
    let mut command = launch.command();
    command.args(["recover", "--json", "--name", &launch.name]);
    let output = command
        .args(args)
        .arg("--data-dir")
        .arg(&launch.data_dir)
        .output()?;
    ensure!(output.status.success(), "recover: {output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}
