//! Scenarios: power cuts under load.

use std::thread;

use anyhow::Result;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};
use serde_json::json;
use trellis_checker::history::NodeEvent;

use super::{context::ScenarioContext, outcome::Outcome, sync_error::post, workload::Workload};
use crate::cluster::INITIAL_MEMBERS;

/// Cuts the power of `count` random nodes at once in each round. The rounds differ in which
/// unsynced data survives.
pub(super) fn power_cuts(
    context: &ScenarioContext,
    count: usize,
    profile: &str,
) -> Result<Outcome> {
    let mut random = StdRng::seed_from_u64(context.seed);
    let mut cluster = context.launch()?;
    let faults = u64::from(context.settings.rounds);
    let workload = Workload::start(&cluster, context.name, context.seed, profile, faults)?;
    let (mut bytes_lost, mut bytes_kept, mut entries_lost, mut slowest_ready_ms) = (0, 0, 0, 0);
    for round in 1..=context.settings.rounds {
        workload.wait_for_replies(&cluster, 300)?;
        let mut victims: Vec<usize> = (0..INITIAL_MEMBERS).collect();
        victims.shuffle(&mut random);
        victims.truncate(count);
        // Delay syncs, as a real disk does, so that there is unsynced data when the power is cut.
        for node in &victims {
            cluster.disk(*node)?.send("on sync delay 15")?;
        }
        // In every second round, also start a snapshot, so that new files and directory entries are
        // unsynced too.
        if round % 2 == 0 {
            let sync_mode = ["names strict", "names journal"][round as usize / 2 % 2];
            for node in &victims {
                cluster.disk(*node)?.send(sync_mode)?;
                let admin = cluster.admin_address(*node);
                // The request ends at the latest when the node is killed, so the thread is not
                // joined.
                thread::spawn(move || post(admin, "/v1/snapshot"));
            }
        }
        workload.wait_for_replies(&cluster, random.random_range(10..40))?;
        let keep_data = ["nothing", "prefix", "pages"][round as usize % 3];
        let keep_entries = ["nothing", "prefix"][round as usize / 2 % 2];
        let options = format!("keep={keep_data} names={keep_entries}");
        let lost = cluster.cut_power(&victims, &options, random.random())?;
        for node in &victims {
            workload.record_node_event(*node, NodeEvent::Killed);
        }
        workload.record_fault_start(31, "power cut", &victims);
        for lost in &lost {
            bytes_lost += lost["bytes"].as_u64().unwrap_or_default();
            bytes_kept += lost["bytes_kept"].as_u64().unwrap_or_default();
            entries_lost += lost["names"].as_u64().unwrap_or_default();
        }
        victims.shuffle(&mut random);
        for node in &victims {
            cluster.start(*node)?;
        }
        let ready_after = cluster.wait_until_serving(&victims)?;
        slowest_ready_ms = slowest_ready_ms.max(ready_after.as_millis() as u64);
        for node in &victims {
            workload.record_node_event(*node, NodeEvent::Started);
        }
        workload.record_fault_end(31, "power cut", &victims);
        context.log(format!(
            "round {round}: nodes {victims:?}, {options}: lost {}; ready after {} ms",
            json!(lost),
            ready_after.as_millis()
        ));
    }
    workload.wait_for_replies(&cluster, 100)?;
    let checked_history = workload.finish_and_check(&cluster)?;
    Ok(Outcome::from_history(checked_history)
        .measurement("power_cuts", context.settings.rounds)
        .measurement("nodes_at_once", count)
        .measurement("unsynced_bytes_lost", bytes_lost)
        .measurement("unsynced_bytes_that_survived", bytes_kept)
        .measurement("unsynced_names_lost", entries_lost)
        .measurement("slowest_ready_ms", slowest_ready_ms)
        .require(
            bytes_lost + entries_lost > 0,
            "no power cut lost any data, so the faults had no effect",
        ))
}

/// Tests the test setup: if all disks ignore syncs, a power cut loses acknowledged jobs, and the
/// checker must notice.
pub(super) fn ignored_syncs(context: &ScenarioContext) -> Result<Outcome> {
    let mut cluster = context.launch()?;
    let workload = Workload::start(
        &cluster,
        context.name,
        context.seed,
        &context.settings.profile,
        1,
    )?;
    workload.wait_for_replies(&cluster, 300)?;
    let all_nodes: Vec<usize> = (0..INITIAL_MEMBERS).collect();
    for node in &all_nodes {
        cluster.disk(*node)?.send("on sync lie")?;
    }
    workload.wait_for_replies(&cluster, 300)?;
    let mut ignored_count = 0;
    for node in &all_nodes {
        ignored_count += cluster.disk(*node)?.rule_hits()?;
    }
    let losses = cluster.cut_power(&all_nodes, "keep=nothing", 1)?;
    workload.record_fault_start(31, "power cut after ignored syncs", &all_nodes);
    for node in &all_nodes {
        workload.record_node_event(*node, NodeEvent::Killed);
        cluster.start(*node)?;
    }
    cluster.wait_until_serving(&all_nodes)?;
    for node in &all_nodes {
        workload.record_node_event(*node, NodeEvent::Started);
    }
    workload.wait_for_replies(&cluster, 100)?;
    let checked_history = workload.finish_and_check(&cluster)?;
    let first_violated = checked_history
        .verdict
        .first_violated()
        .map(|invariant| format!("{invariant:?}"));
    Ok(Outcome::from_history(checked_history)
        .measurement("lies", ignored_count)
        .measurement("lost", json!(losses))
        .measurement("found_broken", json!(first_violated))
        .require(ignored_count > 0, "no sync was ignored"))
}
