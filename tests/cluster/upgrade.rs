//! Nodes of an earlier release beside today's, and the folders that it wrote.

use std::{net::SocketAddr, path::Path, process::Command, time::Duration};

use trellis_queue::FEATURE_LEVEL;
use trellis_testkit::{admin::ask, process::trellis_binary};
use trellis_tests::{Client, Load, Nodes, Release, wait_for};
use trellis_types::{JobId, Priority, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a good name")
}

/// Replaces the program of one node while clients of the others are at work: they see a pause at most.
fn replace(nodes: &mut Nodes, node: usize, program: &Path) {
    let others = (0..3).filter(|it| *it != node);
    let others: Vec<_> = others.map(|it| nodes.address(it)).collect();
    let load = Load::start(&others, "load", 2, 2).expect("clients");
    load.wait_for_puts(50);
    assert!(nodes.stop(node).success(), "{}", nodes.log(node));
    load.wait_for_puts(50);
    nodes.launch(node).binary = program.to_owned();
    nodes.run(node);
    nodes.wait_until_all_serve();
    load.wait_for_puts(50);
    let ledger = load.finish();
    ledger.assert_no_error();
    ledger.assert_each_delivered_once();
}

fn levels(nodes: &Nodes) -> Vec<Option<u64>> {
    let level = |node| nodes.status(node)["feature_level"].as_u64();
    (0..3).map(level).collect()
}

/// Jobs that are told apart by their state.
struct Kept {
    ready: JobId,
    delayed: JobId,
    buried: JobId,
}

impl Kept {
    fn put(address: SocketAddr) -> Self {
        let mut client = Client::at_tube(address, &tube("kept")).expect("a client");
        let buried = client.put("buried", 0).expect("a put");
        assert_eq!(
            client.reserve(5).expect("a reserve").map(|it| it.0),
            Some(buried)
        );
        let bury = Request::Bury {
            job: buried,
            priority: Priority(7),
        };
        client.demand(&bury, &Reply::Buried).expect("a bury");
        let delayed = client.put("delayed", 100_000).expect("a put");
        let ready = client.put("ready", 0).expect("a put");
        Self {
            ready,
            delayed,
            buried,
        }
    }

    fn assert_all_there(&self, address: SocketAddr) {
        let mut client = Client::at_tube(address, &tube("kept")).expect("a client");
        for (job, state) in [
            (self.ready, "ready"),
            (self.delayed, "delayed"),
            (self.buried, "buried"),
        ] {
            let found = client
                .statistics(&Request::StatsJob(job))
                .expect("its statistics");
            assert_eq!(found["state"], state);
        }
    }
}

/// There are queues only when all nodes know them: the HTTP API says who does not.
fn assert_no_queue_yet(api: SocketAddr) {
    let patience = Duration::from_secs(60);
    let refused = ask(api, "PUT", "/v1/queues/q", "{}", patience).expect("an answer");
    assert_eq!(refused.status, 503, "{}", refused.body);
    assert!(
        refused.body.contains("upgrade_unfinished"),
        "{}",
        refused.body
    );
    assert!(refused.body.contains("trellis-1"), "{}", refused.body);
}

#[test]
fn release_1a58b01_is_upgraded_rolled_back_and_upgraded_for_good_while_clients_work() {
    check_upgrade_from(Release::V0_2);
}

#[test]
fn release_500ebc8_is_upgraded_rolled_back_and_upgraded_for_good_while_clients_work() {
    check_upgrade_from(Release::FIRST);
}

/// Upgrades the nodes one at a time, rolls them back, upgrades them again, and finishes the upgrade.
fn check_upgrade_from(release: Release) {
    let old = release.program();
    let new = trellis_binary().expect("the binary was built");
    let mut nodes = Nodes::prepare(3, &old);
    nodes.run_all();
    let kept = Kept::put(nodes.address(0));

    let clients = nodes.address(0);
    let api = SocketAddr::from((clients.ip(), clients.port() + 3));
    let setting = ("TRELLIS_API_LISTEN".to_owned(), api.to_string());
    for program in [&new, &old, &new] {
        // The first release has no such setting.
        let settings = [setting.clone()].into_iter().filter(|_| program == &new);
        nodes.launch(0).variables = settings.collect();
        for node in 0..3 {
            replace(&mut nodes, node, program);
            if program == &new && node == 0 && release.level == 1 {
                assert_no_queue_yet(api);
            }
        }
        assert_eq!(
            levels(&nodes),
            [Some(release.level.into()); 3],
            "nobody has said that there is no way back"
        );
        kept.assert_all_there(nodes.address(1));
    }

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
    wait_for("the new level on all nodes", || {
        let seen = levels(&nodes);
        if seen == [Some(FEATURE_LEVEL.into()); 3] {
            Ok(())
        } else {
            Err(seen)
        }
    });
    kept.assert_all_there(nodes.address(2));
    nodes.work(0, 1, "at the new level");

    // The older program says so, and leaves the folder as it is.
    assert!(nodes.stop(2).success());
    nodes.launch(2).binary = old;
    nodes.run(2);
    assert_eq!(
        nodes.wait_until_it_ends(2).code(),
        Some(76),
        "{}",
        nodes.log(2)
    );
    nodes.launch(2).binary = new;
    nodes.run(2);
    nodes.wait_until_all_serve();
    kept.assert_all_there(nodes.address(2));
}

/// `folders/write.sh` says how it came to be: jobs in every state, some of them in a snapshot and some in the log alone.
#[test]
fn a_folder_of_the_release_opens_whole() {
    let program = trellis_binary().expect("the binary was built");
    let mut nodes = Nodes::prepare(1, &program);
    Release::FIRST.unpack(nodes.data_dir(0).parent().expect("a folder"));
    nodes.run_all();

    let mut client = Client::connect(nodes.address(0)).expect("a client");
    let mut seen = |job| {
        let found = client.statistics(&Request::StatsJob(JobId(job)));
        let found = found.expect("its statistics");
        let words = ["tube", "state", "pri", "reserves", "releases", "kicks"];
        words.map(|word| found[word].clone()).join(" ")
    };
    assert_eq!(seen(1), "mail ready 5 0 0 0");
    assert_eq!(seen(2), "mail ready 1 0 0 0");
    assert_eq!(seen(4), "states buried 77 1 0 0");
    assert_eq!(seen(5), "states delayed 1 0 0 0");
    assert_eq!(seen(7), "states ready 3 1 1 0");
    assert_eq!(seen(8), "paused ready 1 0 0 0");
    assert_eq!(seen(10), "kicked ready 1 0 0 1");

    let mut mail = Client::at_tube(nodes.address(0), &tube("mail")).expect("a client");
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
    // Its worker died with the node.
    let mut held = Client::at_tube(nodes.address(0), &tube("held")).expect("a client");
    assert_eq!(
        held.reserve(20).expect("a reserve"),
        Some((JobId(9), "held".into()))
    );
    let mut paused = Client::at_tube(nodes.address(0), &tube("paused")).expect("a client");
    assert_eq!(paused.reserve(0).expect("a reserve"), None);
    assert_eq!(paused.put("next", 0).expect("a put"), JobId(11));
}
