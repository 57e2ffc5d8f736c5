//! Starts a cluster on the data of an old release, and disturbs its rise to the serving level.
//!
//! The rise needs every member, and no node may accept a client before it. `World` checks the
//! latter whenever it samples the nodes. The upgrade is finished later, under load and faults.

use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_checker::history::FaultStage;
use trellis_queue::SERVING_LEVEL;

use super::{fault::Fault, world::World};

/// How long the others may take to name the missing member.
const REPORT_TIMEOUT_MS: u64 = 30_000;
/// The number of faults after the last member has started.
const FAULTS: usize = 4;
/// The longest time between two of those faults. The rise takes about as long.
const FAULT_INTERVAL_MAX_MS: u64 = 1_500;
/// The longest time from the start of the load until an operator tries to finish the upgrade.
const FINISH_DELAY_MAX_MS: u64 = 20_000;

/// Starts all hosts, and leaves no fault behind. The cluster may not be ready yet.
pub(super) fn start(world: &mut World, seed: u64) {
    let random = &mut StdRng::seed_from_u64(seed);
    let all: Vec<usize> = (0..world.hosts.len()).collect();
    let record = |world: &World, stage| {
        let number = Fault::PowerCut.number();
        world.record_fault(
            number,
            "rise from old data",
            &all,
            stage,
            stage == FaultStage::Begin,
        );
    };
    record(world, FaultStage::Begin);

    let late = random.random_range(0..all.len());
    for host in all.iter().filter(|host| **host != late) {
        world.start(*host);
    }
    let advice = format!("{} is unreachable", world.hosts[late].name);
    if !all_wait_because(world, &advice) {
        world.abort("the cluster does not say that it waits for a member");
    }
    if random.random_bool(0.5) {
        // The member is lost, and must be replaced while the cluster is closed.
        world.wipe(late);
    }
    world.start(late);

    for _ in 0..FAULTS {
        world.run_until(random.random_range(0..FAULT_INTERVAL_MAX_MS), |_| false);
        let other = random.random_range(0..all.len());
        let victim = if random.random_bool(0.5) {
            world.leader().unwrap_or(other)
        } else {
            other
        };
        world.kill(victim, false, random.random_range(0..3));
        world.start(victim);
    }
    record(world, FaultStage::End);
}

/// Picks the time at which the upgrade is finished. A new cluster needs that too if it has formed
/// without a report from every member.
pub(super) fn schedule_finish(world: &mut World) {
    let delay = world.random.random_range(0..FINISH_DELAY_MAX_MS);
    world.finishes_upgrade_at = Some(world.now + delay);
}

/// Waits until every running node is below the serving level, and gives `reason` for being unready.
pub(super) fn all_wait_because(world: &mut World, reason: &str) -> bool {
    world.run_until(REPORT_TIMEOUT_MS, |world| {
        world.running_hosts().into_iter().all(|index| {
            let waits = world.hosts[index].with_node(|node| {
                let health = node.cluster().health();
                health.reasons().any(|found| found.contains(reason))
                    && node.cluster().status().feature_level < SERVING_LEVEL
            });
            waits == Some(true)
        })
    })
}
