//! Rolling upgrades from earlier releases, and a data directory that the first release wrote.

use std::{net::SocketAddr, path::Path, process::Command, time::Duration};

use trellis_queue::FEATURE_LEVEL;
use trellis_testkit::{
    Client, Load, Release,
    admin::http_request,
    process::{Nodes, trellis_binary},
    wait_until,
};
use trellis_types::{JobId, Priority, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a valid name")
}

/// Restarts one node with another binary, while clients of the other nodes run a load. They must
/// see no error, and each job once.
fn replace_binary(nodes: &mut Nodes, node: usize, program: &Path) {
    let others = (0..3).filter(|other| *other != node);
    let others: Vec<_> = others.map(|other| nodes.address(other)).collect();
    let load = Load::start(&others, "load", 2, 2).expect("clients");
    load.wait_for_puts(50);
    assert!(nodes.stop(node).success(), "{}", nodes.log(node));
    load.wait_for_puts(50);
    nodes.launch(node).binary = program.to_owned();
    nodes.start_node(node);
    nodes.wait_until_ready();
    load.wait_for_puts(50);
    let ledger = load.finish();
    ledger.assert_no_error();
    ledger.assert_each_delivered_once();
}

fn levels(nodes: &Nodes) -> Vec<Option<u64>> {
    let level = |node| nodes.status(node)["feature_level"].as_u64();
    (0..3).map(level).collect()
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

/// Asserts that creating a queue is refused, and that the error names a node whose binary lacks
/// managed queues.
fn assert_queues_unavailable(api: SocketAddr) {
    let timeout = Duration::from_secs(60);
    let refused = http_request(api, "PUT", "/v1/queues/q", "{}", timeout).expect("a response");
    assert_eq!(refused.status, 503, "{}", refused.body);
    assert!(
        refused.body.contains("upgrade_unfinished"),
        "{}",
        refused.body
    );
    assert!(refused.body.contains("trellis-1"), "{}", refused.body);
}

mod release_fbe9db4 {
    use super::*;

    #[test]
    fn is_upgraded_rolled_back_and_upgraded_again_under_load() {
        check_upgrade_from(Release::V0_7);
    }
}

mod release_ce5ddb2 {
    use super::*;

    #[test]
    fn is_upgraded_rolled_back_and_upgraded_again_under_load() {
        check_upgrade_from(Release::V0_6);
    }
}

mod release_0a92129 {
    use super::*;

    #[test]
    fn is_upgraded_rolled_back_and_upgraded_again_under_load() {
        check_upgrade_from(Release::V0_5);
    }
}

mod release_7a32837 {
    use super::*;

    #[test]
    fn is_upgraded_rolled_back_and_upgraded_again_under_load() {
        check_upgrade_from(Release::V0_4);
    }
}

mod release_fdfd316 {
    use super::*;

    #[test]
    fn is_upgraded_rolled_back_and_upgraded_again_under_load() {
        check_upgrade_from(Release::V0_3);
    }
}

mod release_1a58b01 {
    use super::*;

    #[test]
    fn is_upgraded_rolled_back_and_upgraded_again_under_load() {
        check_upgrade_from(Release::V0_2);
    }
}

mod release_500ebc8 {
    use super::*;

    #[test]
    fn is_upgraded_rolled_back_and_upgraded_again_under_load() {
        check_upgrade_from(Release::FIRST);
    }
}

/// Upgrades the nodes one at a time, rolls them back, upgrades them again, and finishes the
/// upgrade.
fn check_upgrade_from(release: Release) {
    let old = release.binary();
    let new = trellis_binary().expect("the binary was built");
    let mut nodes = Nodes::prepare(3, &old);
    nodes.start_all();
    let sample_jobs = SampleJobs::put(nodes.address(0));

    let clients = nodes.address(0);
    let api = SocketAddr::from((clients.ip(), clients.port() + 3));
    let setting = ("TRELLIS_API_LISTEN".to_owned(), api.to_string());
    for program in [&new, &old, &new] {
        // Only the current binary gets this setting, because the first release does not have it.
        let settings = [setting.clone()].into_iter().filter(|_| program == &new);
        nodes.launch(0).variables = settings.collect();
        for node in 0..3 {
            replace_binary(&mut nodes, node, program);
            if program == &new && node == 0 && release.level == 1 {
                assert_queues_unavailable(api);
            }
        }
        assert_eq!(
            levels(&nodes),
            [Some(release.level.into()); 3],
            "the level must not rise before the upgrade is finished"
        );
        sample_jobs.assert_unchanged(nodes.address(1));
    }

    super::wait_until_upgrade_is_reported(&nodes);
    let admin = format!("http://{}", nodes.admin_address(0));
    let finish = Command::new(&new)
        .args(["upgrade", "finish", "--addr", &admin])
        .output();
    let finish = finish.expect("the program");
    assert!(
        finish.status.success(),
        "{}",
        String::from_utf8_lossy(&finish.stderr)
    );
    wait_until("the new level on all nodes", || {
        let current = levels(&nodes);
        if current == [Some(FEATURE_LEVEL.into()); 3] {
            Ok(())
        } else {
            Err(current)
        }
    });
    sample_jobs.assert_unchanged(nodes.address(2));
    nodes.put_and_reserve(0, 1, "at the new level");

    if release.level == FEATURE_LEVEL {
        // The level has not risen, so a rollback remains possible.
        for node in 0..3 {
            replace_binary(&mut nodes, node, &old);
        }
        sample_jobs.assert_unchanged(nodes.address(2));
        return;
    }

    // At the new feature level, the old binary refuses to start and leaves the data directory
    // usable.
    assert!(nodes.stop(2).success());
    nodes.launch(2).binary = old;
    nodes.start_node(2);
    assert_eq!(nodes.wait_for_exit(2).code(), Some(76), "{}", nodes.log(2));
    nodes.launch(2).binary = new;
    nodes.start_node(2);
    nodes.wait_until_ready();
    sample_jobs.assert_unchanged(nodes.address(2));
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
