//! Tests of the decisions about duplicate processes.

use super::*;
use crate::startup::duplicate_tracker::{DuplicateTracker, LEADERLESS_HELLOS_MAX};

const ME: BootId = BootId(1);
const OTHER: BootId = BootId(2);
const LONG: Duration = Duration::from_secs(60);

fn node(boot_id: BootId) -> AddressProbe {
    AddressProbe::Node {
        boot_id,
        serving_time: Duration::ZERO,
    }
}

/// Decides the claim of a process that advertises the address "here", given these probe results.
fn claim_after(probes: &[(&str, AddressProbe)], elapsed: Duration) -> IdClaim {
    let probes = probes
        .iter()
        .map(|(address, probes)| ((*address).to_owned(), *probes));
    decide_claim(ME, "here", &probes.collect(), elapsed)
}

#[test]
fn a_node_at_its_recorded_address_claims_its_id_at_once() {
    let zero = Duration::ZERO;
    assert_eq!(claim_after(&[("here", node(ME))], zero), IdClaim::Free);
    assert_eq!(
        claim_after(&[("here", AddressProbe::Unreachable)], zero),
        IdClaim::Free,
        "some networks do not route a node's own address back to it"
    );
}

#[test]
fn another_process_keeps_the_id() {
    let elsewhere = claim_after(&[("here", node(ME)), ("there", node(OTHER))], LONG);
    assert_eq!(elsewhere, IdClaim::Taken("there".into()));
    let here = claim_after(&[("here", node(OTHER))], LONG);
    assert_eq!(here, IdClaim::Taken("here".into()));
}

#[test]
fn a_moved_node_waits_for_a_restart_at_its_old_address() {
    for old_address in [
        AddressProbe::Refused,
        AddressProbe::Unreachable,
        AddressProbe::OtherNode,
    ] {
        let probes = [("here", node(ME)), ("there", old_address)];
        assert!(matches!(
            claim_after(&probes, Duration::ZERO),
            IdClaim::Undecided(_)
        ));
        assert_eq!(claim_after(&probes, RESTART_WAIT), IdClaim::Free);
    }
    let frozen = [("here", node(ME)), ("there", AddressProbe::Unresponsive)];
    assert!(matches!(claim_after(&frozen, LONG), IdClaim::Undecided(_)));
}

#[test]
fn the_process_that_has_served_for_less_time_stops() {
    let mut tracker = DuplicateTracker::default();
    let (long, short) = (LONG, Duration::from_secs(1));
    assert!(tracker.should_stop(OTHER, Some(short), long));
    assert!(!tracker.should_stop(OTHER, Some(long), short));
    assert!(
        tracker.should_stop(OTHER, None, short),
        "this process is not participating yet"
    );
    assert!(
        !tracker.should_stop(OTHER, None, Duration::ZERO),
        "neither process is serving"
    );
}

#[test]
fn a_leaderless_process_gets_time_to_find_a_leader() {
    let mut tracker = DuplicateTracker::default();
    let mut on_hello = |own_serving| tracker.should_stop(OTHER, Some(own_serving), LONG);
    for _ in 0..LEADERLESS_HELLOS_MAX {
        assert!(!on_hello(Duration::ZERO));
    }
    assert!(!on_hello(2 * LONG), "this process has a leader again");
    for _ in 0..LEADERLESS_HELLOS_MAX {
        assert!(!on_hello(Duration::ZERO));
    }
    assert!(
        on_hello(Duration::ZERO),
        "this process has found no leader in time"
    );
}
