//! Runs nodes of the previous release and of the current build in one cluster, under a checked
//! workload that includes managed queues.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};

use trellis_checker::{
    check,
    history::{self, FaultStage, Header, NodeEvent, Requirements, managed::ManagedLoad},
};
use trellis_queue::FEATURE_LEVEL;
use trellis_testkit::{
    Release,
    process::{Nodes, trellis_binary},
    recording::{ApiConfig, NodeAddress, Recording},
    wait_until,
};

/// The fault number of a rolling upgrade in `docs/internals/fault-report.md`.
const UPGRADE: u32 = 44;

fn wait_for_scenarios(recording: &Recording, count: u32) {
    let target = recording.managed().started_count() + count;
    wait_until("scenarios to complete", || {
        let started = recording.managed().started_count();
        (started >= target).then_some(()).ok_or(started)
    });
}

/// Asserts that nodes 0 and 1, and nodes 1 and 2, have equal digests. Each pair is polled until
/// both report the same log index.
pub(super) fn assert_equal_digests(nodes: &Nodes) {
    for pair in [[0, 1], [1, 2]] {
        wait_until("digests of the same index", || {
            let [one, other] = pair.map(|node| nodes.status(node)["digest"].clone());
            if one.is_null() || one["index"] != other["index"] {
                return Err(([one, other], pair.map(|node| nodes.log(node))));
            }
            assert_eq!(one["value"], other["value"], "nodes {pair:?}");
            Ok(())
        });
    }
}

fn replace_binary(nodes: &mut Nodes, recording: &Recording, node: usize, program: &Path) {
    let name = nodes.launch(node).name.clone();
    recording.record_nemesis(UPGRADE, "replace", &[&name], FaultStage::Begin, true);
    assert!(nodes.stop(node).success(), "{}", nodes.log(node));
    recording.record_node_event(&name, NodeEvent::Killed);
    nodes.launch(node).binary = program.to_owned();
    nodes.start_node(node);
    recording.record_node_event(&name, NodeEvent::Started);
    nodes.wait_until_ready();
    recording.record_nemesis(UPGRADE, "replace", &[&name], FaultStage::End, true);
    wait_for_scenarios(recording, 4);
    assert_equal_digests(nodes);
}

fn levels(nodes: &Nodes) -> [Option<u64>; 3] {
    [0, 1, 2].map(|node| nodes.status(node)["feature_level"].as_u64())
}

mod release_ca49d8d6 {
    use super::*;

    #[test]
    fn is_upgraded_and_rolled_back_with_equal_digests_under_managed_load() {
        check_upgrade_from(Release::V0_9);
    }
}

fn check_upgrade_from(release: Release) {
    let seed = std::env::var("TRELLIS_SEED")
        .map_or(1, |seed| seed.parse().expect("TRELLIS_SEED is a number"));
    println!(
        "replay: TRELLIS_SEED={seed} sh tests/scripts/cargo.sh test -p trellis-tests --test e2e upgrade::mixed_versions::release_{}",
        release.commit
    );
    let old = release.binary();
    let new = trellis_binary().expect("the binary was built");

    let mut nodes = Nodes::prepare(3, &old);
    let mut apis = ApiConfig {
        addresses: Vec::new(),
        receiver: Ipv4Addr::LOCALHOST,
    };
    let mut addresses = Vec::new();
    for node in 0..3 {
        let launch = nodes.launch(node);
        let api = SocketAddr::new(launch.clients.ip(), launch.clients.port() + 3);
        launch
            .variables
            .extend(ApiConfig::variables(api, apis.receiver));
        apis.addresses.push(api);
        addresses.push(NodeAddress {
            name: launch.name.clone(),
            clients: launch.clients,
            admin: Some(launch.admin),
        });
    }
    nodes.start_all();

    let requirements = Requirements {
        acknowledged: 100,
        faults: 5,
        finals: 3,
    };
    let header = Header {
        managed: Some(ManagedLoad {
            concurrency: 12,
            all_faults_known: false,
        }),
        ..Header::for_processes("mixed-versions", seed, "timers", requirements)
    };
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("history.jsonl");
    let mut recording =
        Recording::start_managed(&file, header, addresses, apis).expect("a history file");
    wait_for_scenarios(&recording, 4);

    for (program, count) in [(&new, 1), (&old, 1), (&new, 3)] {
        for node in 0..count {
            replace_binary(&mut nodes, &recording, node, program);
        }
        assert_eq!(
            levels(&nodes),
            [Some(release.level.into()); 3],
            "the load must not raise the level"
        );
    }

    nodes.admin(0, &["upgrade", "finish"]);
    wait_for_scenarios(&recording, 6);
    assert_eq!(levels(&nodes), [Some(FEATURE_LEVEL.into()); 3]);

    recording.drain_and_finish().expect("final states");
    assert_equal_digests(&nodes);
    let verdict = check(history::read_file(&file).expect("a history")).expect("a valid history");
    assert!(
        verdict.passed(),
        "{verdict}history: {}",
        directory.keep().display()
    );
    println!("{verdict}");
}
