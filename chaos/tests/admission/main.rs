//! Peer admission with the default settings: every real member gets in, and no stranger does.
//!
//! The nodes run in network namespaces, because a node on loopback refuses nobody. The tests
//! therefore need root.

mod addresses;
mod growth;
mod machine;
mod shards;
mod strangers;
mod upgrades;

use std::{env, path::PathBuf};

use anyhow::Result;
use trellis_chaos::{
    NemesisKind, Programs, Scenario, Settings, Step, result::RunVerdict, run_scenario,
};
use trellis_testkit::{Release, process::trellis_binary};

use growth::MEMBER_ADD;
use strangers::STRANGER;

fn current_binary() -> PathBuf {
    trellis_binary().expect("the binary was built")
}

/// Starts a cluster of `server`, runs the steps under load, and checks the history.
fn assert_passes(server: PathBuf, steps: &[NemesisKind]) {
    let settings = Settings {
        programs: Programs {
            server,
            disk: env!("CARGO_BIN_EXE_trellis-chaos").into(),
        },
        profile: "mixed".to_owned(),
        rate_min: 0.0,
        replies_min: 100,
        checks_progress: false,
        commit: String::new(),
        keep_dir: env::temp_dir().join("trellis-chaos-kept"),
        keep_all: false,
    };
    let scenario = Scenario {
        name: "admission".to_owned(),
        steps: steps.iter().copied().map(Step::from).collect(),
        plan: None,
        load_balanced: false,
        sharded: false,
    };
    let result = run_scenario(&scenario, 1, &settings, &mut |line| println!("{line}"));
    let result = result.expect("the scenario can be run");
    assert_eq!(result.verdict, RunVerdict::Passed, "{result:#?}");
}

/// The proxies give each connection another source address than its node advertises, as NAT does.
#[test]
fn behind_nat_only_member_add_admits_a_node_even_after_a_restart() {
    let kill_all = NemesisKind::named("kill-all").expect("the nemesis exists");
    let mut member_add = MEMBER_ADD;
    member_add.setup.proxied = true;
    assert_passes(current_binary(), &[kill_all, STRANGER, member_add]);
}

#[test]
fn only_a_trusted_cluster_adds_a_shard() -> Result<()> {
    shards::add_shard(&current_binary())
}

mod nightly {
    use super::*;

    #[test]
    fn moved_nodes_are_admitted_without_names_and_by_a_peer_that_never_met_them() {
        let steps = [addresses::ABSENT_NAMES, addresses::NEVER_MET];
        assert_passes(current_binary(), &steps);
    }

    #[test]
    fn one_node_grows_to_five_without_a_command() {
        let mut growth = growth::ONE_TO_FIVE;
        growth.setup.five_nodes = true;
        growth.setup.single_founder = true;
        assert_passes(current_binary(), &[growth, STRANGER]);
    }

    #[test]
    fn a_lost_shard_is_restored_after_shard_0_has_moved_and_then_given_up() -> Result<()> {
        shards::replace_shard()
    }
}

mod previous_release {
    use super::{
        upgrades::{ALTERNATION, ROLLBACK, UPGRADE},
        *,
    };

    #[test]
    fn is_upgraded_and_rolled_back_without_a_command() {
        let steps = [UPGRADE, STRANGER, ROLLBACK, UPGRADE, STRANGER];
        assert_passes(Release::PREVIOUS.binary(), &steps);
    }

    #[test]
    fn two_shards_are_upgraded_and_rolled_back_in_turn() {
        let mut alternation = ALTERNATION;
        alternation.setup.sharded = true;
        assert_passes(Release::PREVIOUS.binary(), &[alternation, STRANGER]);
    }

    #[test]
    fn only_a_trusted_cluster_adds_an_upgraded_one_as_a_shard() -> Result<()> {
        shards::add_shard(&Release::PREVIOUS.binary())
    }
}
