//! Tests that the simulation notices a stop beside a fault that does not explain it.

use trellis_cluster::FatalError;

use super::{
    Nemesis, READY_TIMEOUT_MS,
    maintenance::{restart, start_all},
    three_node_world, wait_until_all_ready,
};
use crate::cluster::world::{StopCause, World};

/// Returns a ready cluster, in which `causes` apply to host 0.
fn world_with(causes: &[StopCause]) -> World {
    let mut world = three_node_world(1);
    start_all(&mut world);
    for cause in causes {
        world.allow_stop(0, *cause);
    }
    world
}

#[track_caller]
fn expect_violation(world: &mut World, text: &str) {
    let is_found = world.run_until(READY_TIMEOUT_MS, |world| {
        world.violations.iter().any(|found| found.contains(text))
    });
    assert!(is_found, "{text}: {:?}", world.violations);
}

/// A panic, a failed sync and a stale disk each meet the faults that must not excuse them.
pub fn a_fault_excuses_only_the_stop_that_it_explains() {
    use StopCause::{FailedDisk, ForeignDisk, Removal};

    let defect = FatalError::Failed("a defect".to_owned());
    let all = [FailedDisk, ForeignDisk, Removal];
    assert!(!all.iter().any(|cause| cause.explains(&defect)));

    let mut world = world_with(&all);
    world.hosts[0].spawn(|_| async { panic!("an injected defect") });
    expect_violation(&mut world, "an injected defect");

    let mut world = world_with(&[ForeignDisk, Removal]);
    world.hosts[0].dir.log.fail_syncs();
    // The new incarnation is an entry for host 0 to sync.
    restart(&mut world, 1);
    let stopped = format!("{} stopped: ", world.hosts[0].name);
    expect_violation(&mut world, &stopped);

    let mut world = world_with(&[FailedDisk, Removal]);
    let mut nemesis = Nemesis::new(1, false, world.now);
    world.kill(0, true, 0);
    nemesis.save_stale_disk(&mut world, 0);
    world.start(0);
    wait_until_all_ready(&mut world);
    // The peers must learn the node's new epoch.
    world.run_until(3_000, |_| false);
    world.kill(0, true, 0);
    world.hosts[0].dir = nemesis.stale_disks.remove(&0).expect("a copy was kept");
    world.start(0);
    expect_violation(&mut world, "outdated copy");
}
