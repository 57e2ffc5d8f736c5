//! Rolling upgrades from the previous release, and a data directory that the first release wrote.

use std::{net::SocketAddr, path::Path};

use serde_json::json;
use trellis_queue::FEATURE_LEVEL;
use trellis_testkit::{
    Client, Load, Release,
    process::{Nodes, trellis_binary},
    user::user_at,
    wait_until,
};
use trellis_types::{JobId, Priority, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a valid name")
}

/// Restarts one node with another binary, while clients of the other `running` nodes run a load.
fn replace_binary(nodes: &mut Nodes, running: usize, node: usize, program: &Path) {
    let others = (0..running).filter(|other| *other != node);
    let others: Vec<_> = others.map(|other| nodes.address(other)).collect();
    let load = Load::start(&others, "load", 2, 2).expect("clients");
    replace_binary_under(load, nodes, running, node, program);
}

/// The clients of `load` must see no error, and each job once.
fn replace_binary_under(
    load: Load,
    nodes: &mut Nodes,
    running: usize,
    node: usize,
    program: &Path,
) {
    load.wait_for_puts(50);
    assert!(nodes.stop(node).success(), "{}", nodes.log(node));
    load.wait_for_puts(50);
    nodes.launch(node).binary = program.to_owned();
    nodes.start_node(node);
    nodes.wait_until_some_are_ready(0..running);
    load.wait_for_puts(50);
    let ledger = load.finish();
    ledger.assert_no_error();
    ledger.assert_each_delivered_once();
}

fn levels(nodes: &Nodes, running: usize) -> Vec<Option<u64>> {
    let level = |node| nodes.status(node)["feature_level"].as_u64();
    (0..running).map(level).collect()
}

/// Gives the first `running` nodes each of `programs` in turn. The level must stay as it is.
/// Returns the jobs that it has put before.
fn roll_out(nodes: &mut Nodes, running: usize, programs: &[&Path], level: u32) -> SampleJobs {
    let sample_jobs = SampleJobs::put(nodes.address(0));
    for program in programs {
        for node in 0..running {
            replace_binary(nodes, running, node, program);
        }
        assert_eq!(levels(nodes, running), vec![Some(level.into()); running]);
        sample_jobs.assert_unchanged(nodes.address(1));
    }
    sample_jobs
}

fn finish_upgrade(nodes: &Nodes) {
    nodes.admin(0, &["upgrade", "finish"]);
    wait_until("the new level on all nodes", || {
        let current = levels(nodes, 3);
        (current == [Some(FEATURE_LEVEL.into()); 3])
            .then_some(())
            .ok_or(current)
    });
}

/// Starts a cluster of `program` whose first node has the archived directory of `release`.
fn start_on_archive(count: u16, program: &Path, release: Release) -> Nodes {
    let mut nodes = Nodes::prepare(count, program);
    release.unpack(nodes.data_dir(0).parent().expect("a directory"));
    nodes.list_initial_members = false;
    let join = ("TRELLIS_JOIN".to_owned(), nodes.launch(0).peers.to_string());
    for node in 1..count.into() {
        nodes.launch(node).variables.push(join.clone());
    }
    nodes.start_all();
    nodes
}

/// One job in each of three states.
struct SampleJobs {
    ready: JobId,
    delayed: JobId,
    buried: JobId,
}

impl SampleJobs {
    fn put(address: SocketAddr) -> Self {
        let mut client = Client::for_tube(address, &tube("kept")).expect("a client");
        let buried = client.put("buried", 0).expect("a put");
        assert_eq!(
            client
                .reserve(5)
                .expect("a reserve")
                .map(|reserved| reserved.0),
            Some(buried)
        );
        let bury = Request::Bury {
            job: buried,
            priority: Priority(7),
        };
        client.expect_reply(&bury, &Reply::Buried).expect("a bury");
        let delayed = client.put("delayed", 100_000).expect("a put");
        let ready = client.put("ready", 0).expect("a put");
        Self {
            ready,
            delayed,
            buried,
        }
    }

    fn assert_unchanged(&self, address: SocketAddr) {
        let mut client = Client::for_tube(address, &tube("kept")).expect("a client");
        for (job, state) in [
            (self.ready, "ready"),
            (self.delayed, "delayed"),
            (self.buried, "buried"),
        ] {
            let stats = client
                .statistics(&Request::StatsJob(job))
                .expect("its statistics");
            assert_eq!(stats["state"], state);
        }
    }
}

mod release_ca49d8d6 {
    use super::*;

    #[test]
    fn is_upgraded_and_rolled_back_under_load() {
        let old = Release::V0_9.binary();
        let new = trellis_binary().expect("the binary was built");
        let mut nodes = Nodes::prepare(3, &old);
        nodes.start_all();
        let sample_jobs = roll_out(&mut nodes, 3, &[&new, &old, &new], Release::V0_9.level);
        finish_upgrade(&nodes);
        replace_binary(&mut nodes, 3, 0, &new);
        sample_jobs.assert_unchanged(nodes.address(0));
    }

    /// A dead member keeps the level from rising, so an upgraded node must serve without that. It
    /// takes five members to keep a majority while another one restarts.
    #[test]
    fn at_level_7_is_upgraded_and_rolled_back_while_a_member_is_down() {
        let old = Release::V0_9.binary();
        let new = trellis_binary().expect("the binary was built");
        let mut nodes = start_on_archive(5, &old, Release::V0_8);
        assert!(nodes.stop(4).success(), "{}", nodes.log(4));
        roll_out(&mut nodes, 4, &[&new, &old], Release::V0_8.level);
        nodes.start_node(4);
        nodes.wait_until_ready();
        nodes.put_and_reserve(0, 4, "after the return");
    }

    #[test]
    fn with_two_shards_is_upgraded_and_rolled_back_under_load() {
        let old = Release::V0_9.binary();
        let new = trellis_binary().expect("the binary was built");
        let mut shards = [0, 1].map(|shard| {
            let mut nodes = Nodes::prepare(3, &old);
            for node in 0..3 {
                nodes.launch(node).name = format!("trellis-{}", 3 * shard + node);
            }
            nodes.start_all();
            nodes
        });
        let admin = user_at(shards[0].admin_address(0));
        admin.expect_ok(
            "POST",
            "/groups",
            json!({"address": shards[1].launch(0).peers}),
        );
        admin.expect_ok(
            "POST",
            "/routing",
            json!({"pattern": "g1.*", "groups": [1]}),
        );
        admin.expect_ok(
            "POST",
            "/routing",
            json!({"pattern": "g0.*", "groups": [0]}),
        );
        let sample_jobs = SampleJobs::put(shards[1].address(0));

        for program in [&new, &old] {
            for shard in [0, 1] {
                for node in 0..3 {
                    // One node of each shard, so that the load uses the link between them.
                    let addresses = shards.each_ref().map(|nodes| nodes.address((node + 1) % 3));
                    let load = Load::start(&addresses, &format!("g{shard}.load"), 2, 2);
                    replace_binary_under(
                        load.expect("clients"),
                        &mut shards[shard],
                        3,
                        node,
                        program,
                    );
                }
                sample_jobs.assert_unchanged(shards[shard].address(0));
            }
        }
    }
}

mod nightly {
    use super::*;

    #[test]
    fn at_level_7_is_upgraded_and_rolled_back_under_load() {
        let old = Release::V0_9.binary();
        let new = trellis_binary().expect("the binary was built");
        let mut nodes = start_on_archive(3, &old, Release::V0_8);
        roll_out(&mut nodes, 3, &[&new, &old, &new], Release::V0_8.level);
        finish_upgrade(&nodes);
        nodes.put_and_reserve(0, 2, "at the new level");
    }
}

/// `tests/folders/write.sh` created the directory. It has jobs in every state, some in a snapshot
/// and some only in the log.
#[test]
fn a_data_directory_of_the_first_release_opens_intact() {
    let program = trellis_binary().expect("the binary was built");
    let mut nodes = Nodes::prepare(1, &program);
    Release::FIRST.unpack(nodes.data_dir(0).parent().expect("a directory"));
    nodes.start_all();

    let mut client = Client::connect(nodes.address(0)).expect("a client");
    let mut describe = |job| {
        let stats = client.statistics(&Request::StatsJob(JobId(job)));
        let stats = stats.expect("its statistics");
        let keys = ["tube", "state", "pri", "reserves", "releases", "kicks"];
        keys.map(|key| stats[key].clone()).join(" ")
    };
    assert_eq!(describe(1), "mail ready 5 0 0 0");
    assert_eq!(describe(2), "mail ready 1 0 0 0");
    assert_eq!(describe(4), "states buried 77 1 0 0");
    assert_eq!(describe(5), "states delayed 1 0 0 0");
    assert_eq!(describe(7), "states ready 3 1 1 0");
    assert_eq!(describe(8), "paused ready 1 0 0 0");
    assert_eq!(describe(10), "kicked ready 1 0 0 1");

    let mut mail = Client::for_tube(nodes.address(0), &tube("mail")).expect("a client");
    assert_eq!(
        mail.reserve(0).expect("a reserve"),
        Some((JobId(2), "urgent".into()))
    );
    assert_eq!(
        mail.reserve(0).expect("a reserve"),
        Some((JobId(1), "two\r\nline".into()))
    );
    assert_eq!(
        mail.reserve(0).expect("a reserve"),
        None,
        "the third was deleted"
    );
    // This job was reserved when the node was killed, so it becomes ready again.
    let mut worker = Client::for_tube(nodes.address(0), &tube("held")).expect("a client");
    assert_eq!(
        worker.reserve(20).expect("a reserve"),
        Some((JobId(9), "held".into()))
    );
    let mut paused = Client::for_tube(nodes.address(0), &tube("paused")).expect("a client");
    assert_eq!(paused.reserve(0).expect("a reserve"), None);
    assert_eq!(paused.put("next", 0).expect("a put"), JobId(11));
}
