//! A run with clock faults: steps of wall clocks, suspended hosts, and restarts of all nodes.
//!
//! Every run has the same [events](Event), in random order. They are divided into *rounds* of one
//! to three, and half of the rounds also have faults of the nemesis. A client sets and reads long
//! timers after each event, and the cluster must recover after each round.
//!
//! Months cannot be simulated a millisecond at a time, so the run skips time while all nodes are
//! down or suspended. The usual workload does not run, because its checks do not know of skipped
//! time, and because it would never leave the cluster idle.

mod driver;
mod events;

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt, seq::SliceRandom};
use trellis_checker::history::Header;

use self::{
    driver::Driver,
    events::{Downtime, Event, Scope},
};
use super::world::World;

/// The values of `downtime_max_hours` in the order of the seeds. With 0, a few idle seconds are
/// already longer than the limit.
const DOWNTIME_MAX_HOURS: [u64; 7] = [720, 1, 1, 0, 720, 720, 0];

const EVENTS: [Event; 12] = [
    Event::Step(Scope::One),
    Event::Step(Scope::Most),
    Event::Step(Scope::All),
    Event::Correction,
    Event::Suspension(Scope::One),
    Event::Suspension(Scope::Most),
    Event::Suspension(Scope::All),
    Event::Restart(Downtime::Short),
    Event::Restart(Downtime::Long),
    Event::Restart(Downtime::BeyondLimit),
    Event::RestartWithStep,
    Event::Restore,
];

/// Removes what only the usual workload can provide. The checker has its own requirements for a
/// history with clock events.
pub(super) fn adapt_header(header: &mut Header) {
    header.requirements.acknowledged = 0;
    header.requirements.faults = EVENTS.len() as u64;
    header.requirements.finals = 0;
    header.managed = None;
    header.progress = None;
}

/// Starts the cluster and runs all events. Returns how often each fault took effect. If the cluster
/// does not recover, the run ends with a violation, and its history can still be checked.
pub(super) fn run(world: &mut World, seed: u64) -> BTreeMap<u32, u64> {
    let hours = DOWNTIME_MAX_HOURS[seed as usize % DOWNTIME_MAX_HOURS.len()];
    for host in &mut world.hosts {
        host.max_downtime = Duration::from_secs(hours * 3_600);
    }
    let mut driver = Driver::new(world, seed, hours * 3_600_000);
    if let Err(reason) = run_rounds(&mut driver) {
        driver.world.abort(&reason);
    }
    driver.nemesis.fault_counts
}

fn run_rounds(driver: &mut Driver<'_>) -> Result<(), String> {
    if driver.random.random_bool(0.5) {
        // The machines first boot with wrong clocks.
        driver.inject(Event::Step(Scope::All))?;
    }
    let timers = driver.start_cluster()?;
    driver.end_round(&timers)?;

    let mut events = EVENTS.to_vec();
    events.shuffle(&mut driver.random);
    while !events.is_empty() {
        let count = driver.random.random_range(1..=3).min(events.len());
        let has_other_faults = driver.random.random_bool(0.5);
        for event in events.drain(..count) {
            if has_other_faults {
                driver.nemesis.start_fault_beside_clocks(driver.world);
                driver.wait(0..1_000);
            }
            driver.inject(event)?;
            driver.wait(1_000..2_000);
            driver.try_probe(&timers);
        }
        driver.end_round(&timers)?;
    }
    // Nothing excuses this last restart, so it reveals any lag that the events have left behind.
    driver.inject(Event::Correction)?;
    driver.inject(Event::Restart(Downtime::Long))?;
    driver.end_round(&timers)
}
