//! Scenarios: disks that are low on space, and writes that fail with `ENOSPC`.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use bytes::Bytes;
use trellis_checker::history::NodeEvent;
use trellis_testkit::{Client, admin};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    context::ScenarioContext,
    outcome::Outcome,
    sync_error::{heal_and_restart, post},
    workload::Workload,
};
use crate::{
    cluster::{EXIT_DISK_FAILED, INITIAL_MEMBERS, LoopbackSetup, node_name, poll_until},
    result::FaultRecord,
};

/// The setting `disk_low_bytes`: a disk with less free space than this counts as low.
const LOW_THRESHOLD_BYTES: u64 = 32 * 1024 * 1024;

/// The free space that the scenario leaves on a disk, which is below the threshold.
const FREE_BYTES: u64 = 16 * 1024 * 1024;

/// The size of a filler file. The smaller of `disk_low_bytes` and `disk_low_percent` applies, so on
/// a tiny disk the threshold would be too low.
const BALLAST_BYTES: u64 = 256 * 1024 * 1024;

/// How long the cluster may take to start refusing puts, or to accept them again.
const REACTION_TIMEOUT: Duration = Duration::from_secs(15);

/// How long it may take for a write to fail, and then for the node to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Sends one put on a new connection and returns the reply.
fn put(address: SocketAddr, body: &'static [u8]) -> Result<Reply> {
    let mut client = Client::for_tube(address, &TubeName::parse(b"full")?)?;
    Ok(client.request(&Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: Bytes::from_static(body),
    })?)
}

/// Puts a job that the scenario deletes later, and returns its ID.
fn put_job(address: SocketAddr) -> Result<JobId> {
    match put(address, b"to be deleted")? {
        Reply::Inserted(job) => Ok(job),
        other => bail!("unexpected reply to a put: {other:?}"),
    }
}

fn delete(address: SocketAddr, job: JobId) -> Result<Reply> {
    let mut client = Client::for_tube(address, &TubeName::parse(b"full")?)?;
    Ok(client.request(&Request::Delete(job))?)
}

/// Both followers run low on disk space and then recover. Meanwhile every node must refuse puts but
/// accept deletes.
///
/// This scenario puts its own jobs, so it records no history. `tests/run chaos SCENARIO=disk-low`
/// tests the same fault under a recorded workload.
pub(super) fn low_space(context: &ScenarioContext) -> Result<Outcome> {
    let cluster = context.launch_with(&LoopbackSetup {
        settings: vec![
            format!("disk_low_bytes={LOW_THRESHOLD_BYTES}"),
            "disk_low_percent=90".to_owned(),
        ],
        ..LoopbackSetup::default()
    })?;
    let leader = cluster.wait_for_sole_leader()?;
    // A single node that is low on space would be excluded, and puts would continue.
    let (low_nodes, healthy) = (
        [
            (leader + 1) % INITIAL_MEMBERS,
            (leader + 2) % INITIAL_MEMBERS,
        ],
        leader,
    );
    let mut jobs = Vec::new();
    for _ in 0..3 {
        jobs.push(put_job(cluster.client_address(healthy))?);
    }

    for low_node in low_nodes {
        std::fs::File::create(cluster.disk(low_node)?.path().join("ballast"))?
            .set_len(BALLAST_BYTES)?;
        let used = cluster.disk(low_node)?.send("room all")?["used"].as_u64();
        let capacity = used.unwrap_or_default() + FREE_BYTES;
        cluster.disk(low_node)?.send(&format!("room {capacity}"))?;
    }
    let start = Instant::now();
    let refused_after = poll_until("puts to be refused", REACTION_TIMEOUT, || {
        Ok(put(cluster.client_address(healthy), b"refused?")? == Reply::OutOfMemory)
    })?;
    let mut put_replies = Vec::new();
    for node in 0..INITIAL_MEMBERS {
        put_replies.push(put(cluster.client_address(node), b"refused?")?);
    }
    let mut delete_replies = Vec::new();
    for (node, job) in jobs.into_iter().enumerate() {
        delete_replies.push(delete(cluster.client_address(node), job)?);
    }
    let status = admin::status(cluster.admin_address(healthy))?.to_string();

    for low_node in low_nodes {
        cluster.disk(low_node)?.send("room all")?;
    }
    let duration = start.elapsed();
    let accepted_after = poll_until("puts to be accepted again", REACTION_TIMEOUT, || match put(
        cluster.client_address(healthy),
        b"taken?",
    )? {
        Reply::Inserted(job) => Ok(delete(cluster.client_address(healthy), job)? == Reply::Deleted),
        _ => Ok(false),
    })?;
    context.log(format!(
        "puts refused after {refused_after:?}, accepted again after {accepted_after:?}; meanwhile puts: {put_replies:?}, deletes: {delete_replies:?}"
    ));
    let fault = FaultRecord {
        fault: 30,
        kind: context.name.to_owned(),
        paired_with: None,
        observation: format!("{FREE_BYTES} bytes free"),
        nodes: low_nodes.map(node_name).to_vec(),
        from: 0,
        to: duration.as_nanos() as u64,
        gap_ms: 0,
    };
    let outcome = Outcome {
        faults: vec![fault],
        ..Outcome::default()
    };
    Ok(outcome
        .measurement("refused_after_ms", refused_after.as_millis() as u64)
        .measurement("taken_again_after_ms", accepted_after.as_millis() as u64)
        .require(
            put_replies.iter().all(|reply| *reply == Reply::OutOfMemory),
            format!("puts on the three nodes: {put_replies:?}"),
        )
        .verify(
            delete_replies.iter().all(|reply| *reply == Reply::Deleted),
            format!("deletes on the three nodes: {delete_replies:?}"),
        )
        .require(
            status.contains("disk"),
            format!("the status does not mention disks: {status}"),
        ))
}

/// Writes to the log, state or snapshot directory of one node fail with `ENOSPC`. The node must
/// exit with code 74, and work again after a restart.
pub(super) fn no_space(context: &ScenarioContext) -> Result<Outcome> {
    let mut cluster = context.launch()?;
    let workload = Workload::start(
        &cluster,
        context.name,
        context.seed,
        &context.settings.profile,
        3,
    )?;
    let mut exits = Vec::new();
    for (subdir, on_leader) in [
        ("log", true),
        ("log", false),
        ("state", false),
        ("snapshots", true),
    ] {
        workload.wait_for_replies(&cluster, 200)?;
        let leader = cluster.wait_for_sole_leader()?;
        let node = if on_leader {
            leader
        } else {
            (leader + 1) % INITIAL_MEMBERS
        };
        cluster.allow_exit(node, EXIT_DISK_FAILED);
        for operation in ["write", "create"] {
            let rule = format!("on {operation} fail ENOSPC path={subdir}/*");
            cluster.disk(node)?.send(&rule)?;
        }
        let start = Instant::now();
        poll_until("a write to fail", EXIT_TIMEOUT, || {
            if subdir != "log" {
                // The state is written only occasionally, so request a snapshot to force a write
                // now.
                let _ = post(cluster.admin_address(node), "/v1/snapshot");
            }
            Ok(cluster.disk(node)?.rule_hits()? > 0)
        })?;
        workload.record_node_event(node, NodeEvent::DiskFailed);
        workload.record_fault_start(30, &format!("ENOSPC on {subdir}"), &[node]);
        let status = cluster.wait_for_exit(node, EXIT_TIMEOUT);
        let exited_after = start.elapsed();
        let role = if on_leader { "leader" } else { "follower" };
        match status {
            Ok(status) => {
                workload.record_node_event(node, NodeEvent::Killed);
                let log = cluster.log(node);
                let last_line = log.lines().last().unwrap_or_default().to_owned();
                context.log(format!(
                    "ENOSPC on {subdir} of the {role}: {status} after {exited_after:?}: {last_line}"
                ));
                exits.push((subdir, role, status.code(), last_line));
                workload.wait_for_replies(&cluster, 100)?;
                heal_and_restart(&mut cluster, &workload, node, 30)?;
            }
            Err(error) => {
                context.log(format!(
                    "ENOSPC on {subdir} of the {role}: the node did not exit"
                ));
                cluster.disk(node)?.send("off all")?;
                workload.record_node_event(node, NodeEvent::Started);
                workload.record_fault_end(30, "space freed", &[node]);
                exits.push((subdir, role, None, format!("{error:#}")));
            }
        }
    }
    workload.wait_for_replies(&cluster, 100)?;
    let mut outcome = Outcome::from_history(workload.finish_and_check(&cluster)?);
    for (subdir, role, code, last_line) in exits {
        outcome = outcome
            .measurement(&format!("{subdir}_{role}_exit_code"), code)
            .measurement(&format!("{subdir}_{role}_last_line"), last_line.clone())
            .verify(
                code == Some(EXIT_DISK_FAILED),
                format!("ENOSPC on {subdir} of the {role}: {code:?}: {last_line}"),
            );
    }
    Ok(outcome)
}
