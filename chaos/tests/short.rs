//! Short chaos scenarios. They need root, because the nodes run in network namespaces.
//! `tests/run chaos` runs the long ones.

use std::env;

use trellis_chaos::{Programs, Scenario, Settings, result::RunVerdict, run_scenario};
use trellis_testkit::process::trellis_binary;

/// The number of replies that the clients must get before the first fault and after each fault.
const REPLIES_MIN: u64 = 300;

fn assert_passes(name: &str) {
    let seed = env::var("CHAOS_SEED").ok();
    let seed = seed.and_then(|text| text.parse().ok()).unwrap_or(1);
    println!(
        "replay: CHAOS_SEED={seed} sh tests/scripts/cargo.sh nextest run -p trellis-chaos --test short"
    );
    let settings = Settings {
        programs: Programs {
            server: trellis_binary().expect("the binary was built"),
            disk: env!("CARGO_BIN_EXE_trellis-chaos").into(),
        },
        profile: "busy".to_owned(),
        rate_min: 0.0,
        replies_min: REPLIES_MIN,
        checks_progress: false,
        commit: String::new(),
        keep_dir: env::temp_dir().join("trellis-chaos-kept"),
        keep_all: false,
    };
    let scenario = Scenario::named(name).expect("the scenario exists");
    let result = run_scenario(&scenario, seed, &settings, &mut |line| println!("{line}"));
    let result = result.expect("the scenario can be run");
    assert_eq!(result.verdict, RunVerdict::Passed, "{result:#?}");
}

#[test]
fn invariants_hold_with_a_killed_leader_and_a_partial_partition() {
    assert_passes("short-kill");
}

#[test]
fn invariants_hold_with_a_frozen_leader_and_a_killed_follower() {
    assert_passes("short-freeze");
}

mod nightly {
    use super::*;

    #[test]
    fn invariants_hold_with_an_isolated_leader_behind_a_load_balancer() {
        assert_passes("short-silence");
    }

    #[test]
    fn invariants_hold_with_a_killed_node_and_a_tube_moving_between_groups() {
        assert_passes("short-groups");
    }
}
