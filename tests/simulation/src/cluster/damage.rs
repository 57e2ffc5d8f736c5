//! Damages the leader's stored state, and checks that it hands over leadership.
//!
//! The check uses only what the simulation knows about the disks. It does not ask the nodes who is
//! damaged or who counts, because their answers are what the hand-over depends on.

use trellis_checker::history::FaultStage;

use super::{fault::Fault, host::SCRUB_PERIOD, world::World};

/// The number of damaged state files in `docs/internals/fault-report.md`.
const FAULT_NUMBER: u32 = 34;

/// A node that has just scrubbed waits this long before its next periodic scrub.
const SCRUB_PAUSE_MS: u64 = 600_000;

/// How long a node may lead with known damage while another voter is intact and healthy. That is
/// the detection time of the assessment.
const HAND_OVER_TIMEOUT_MS: u64 = 5_000;

/// Damages the leader of a healthy cluster, checks the hand-over, and repairs the damage. Returns
/// the fault's number, or `None` after recording a violation.
pub(super) fn run(world: &mut World) -> Option<u32> {
    let host = damage_leader(world)?;
    world.hosts[host].dir.disk.rebuild();
    Some(FAULT_NUMBER)
}

/// Like [`run`], but leaves the damage, and returns the host.
pub(super) fn damage_leader(world: &mut World) -> Option<usize> {
    let Some(host) = world.leader() else {
        world.abort("there is no leader to damage");
        return None;
    };
    let disk = world.hosts[host].dir.disk.clone();
    disk.set_damaged(true);
    let scrub_timeout_ms = SCRUB_PAUSE_MS + SCRUB_PERIOD.as_secs() * 1_000;
    if !world.run_until(scrub_timeout_ms, |_| disk.has_known_damage()) {
        world.abort("no scrub has read the damaged data");
        return None;
    }
    // Clients may notice no more than a transfer of leadership, so the history records only that.
    let record = |world: &World, stage| {
        let number = Fault::TransferLeader.number();
        let is_begin = stage == FaultStage::Begin;
        world.record_fault(number, "damaged leader", &[host], stage, is_begin);
    };
    record(world, FaultStage::Begin);
    let has_moved = expect_intact_leader(world);
    record(world, FaultStage::End);
    has_moved.then_some(host)
}

/// Records a violation and returns false unless a node with an intact disk soon leads. The caller
/// knows that there is such a voter, and that it has no other fault.
pub(super) fn expect_intact_leader(world: &mut World) -> bool {
    let has_intact_leader = world.run_until(HAND_OVER_TIMEOUT_MS, |world| {
        let leader = world.leader();
        leader.is_some_and(|leader| !world.hosts[leader].dir.disk.is_damaged())
    });
    if !has_intact_leader {
        world.abort("a damaged leader has not handed over to an intact voter");
    }
    has_intact_leader
}
