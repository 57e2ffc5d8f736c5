//! Nodes that are killed, frozen or drained under the proxy's clients.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use trellis_testkit::{
    Release, Roles,
    admin::http_request,
    assert_latency_below,
    process::{Cluster, Nodes, Timers},
    stats, wait_until,
};
use trellis_wire::beanstalk::Reply;

use super::*;

/// A proxy with a busy worker, a waiting worker and a producer on each of three nodes.
struct Application {
    proxy: ProxyProcess,
    busy: Vec<(Client, JobId)>,
    waiting: Vec<Client>,
    producers: Vec<Client>,
}

impl Application {
    fn start(nodes: &Nodes) -> Self {
        Self::with_proxy(&trellis_binary().expect("a binary"), nodes)
    }

    fn with_proxy(binary: &Path, nodes: &Nodes) -> Self {
        let addresses = (0..3).map(|node| nodes.address(node));
        let proxy = ProxyProcess::start(binary, addresses, &[]).expect("a proxy");
        // These sessions use both shortcuts if the proxy and the node have them.
        for _ in 0..3 {
            let mut visitor = client(proxy.address, "short");
            for name in ["long", "short", "short", "long"] {
                let tube = TubeName::parse(name.as_bytes()).expect("a valid name");
                visitor
                    .expect_reply(&Request::Use(tube.clone()), &Reply::Using(tube))
                    .expect("the tube");
            }
            quit(visitor);
        }
        let three = |tube| [(); 3].map(|()| client(proxy.address, tube));
        let busy = (0..3).map(|_| busy_worker(proxy.address, "long")).collect();
        let (mut waiting, producers) = (Vec::from(three("short")), Vec::from(three("short")));
        for worker in &mut waiting {
            worker.send(&Request::Reserve).expect("sent");
        }
        Self {
            proxy,
            busy,
            waiting,
            producers,
        }
    }

    fn send_puts(&mut self) {
        for producer in &mut self.producers {
            producer.send(&put("short")).expect("sent");
        }
    }

    /// Asserts that all clients continue as if nothing had happened.
    fn finish(&mut self) {
        for producer in &mut self.producers {
            let reply = producer.receive();
            assert!(
                matches!(reply, Ok(Reply::Inserted(_))),
                "{reply:?}\n{}",
                self.proxy.log()
            );
        }
        for worker in &mut self.waiting {
            let Ok(Reply::Reserved { job, .. }) = worker.receive() else {
                panic!("no job\n{}", self.proxy.log());
            };
            assert_eq!(job_stat(worker, job, "reserves"), "1");
            worker
                .expect_reply(&Request::Delete(job), &Reply::Deleted)
                .expect("deleted");
        }
        for (worker, job) in &mut self.busy {
            assert_eq!(job_stat(worker, *job, "reserves"), "1");
            let bury = Request::Bury {
                job: *job,
                priority: Priority(0),
            };
            worker
                .expect_reply(&bury, &Reply::Buried)
                .expect("the reservation is intact");
        }
        assert!(self.proxy.metric("moved_sessions_total") > 0);
    }
}

fn total_jobs(address: SocketAddr) -> String {
    wait_until("statistics", || stats(address))["total-jobs"].clone()
}

mod smoke {
    use super::*;

    #[test]
    fn clients_notice_no_killed_leader() {
        let mut nodes = Nodes::start(3);
        let mut application = Application::start(&nodes);
        let leader = nodes.leader();
        application.send_puts();
        nodes.kill(leader);
        application.finish();
        assert_eq!(total_jobs(application.proxy.address), "6");
    }
}

#[test]
fn a_frozen_node_executes_nothing_when_it_wakes_up() {
    let nodes = Nodes::start(3);
    let mut application = Application::start(&nodes);
    let follower = (nodes.leader() + 1) % 3;
    nodes.signal(follower, Signal::STOP);
    application.send_puts();
    application.finish();
    nodes.signal(follower, Signal::CONT);
    // This put follows any that the node has read from its old connections.
    wait_until("a put", || {
        Client::connect(nodes.address(follower))?.put("last", 0)
    });
    assert_eq!(total_jobs(nodes.address(follower)), "7");
}

#[test]
fn a_rolling_restart_does_not_wait_for_running_jobs() {
    let mut nodes = Nodes::start(3);
    let mut application = Application::start(&nodes);
    for node in 0..3 {
        assert!(nodes.stop(node).success(), "{}", nodes.log(node));
        nodes.start_node(node);
        nodes.wait_until_ready();
    }
    application.send_puts();
    application.finish();
    assert!(
        application.proxy.log().contains("is draining; resumed on"),
        "{}",
        application.proxy.log()
    );
}

mod release_ca49d8d6 {
    use super::*;

    #[test]
    fn and_this_one_resume_the_sessions_of_both_proxies() {
        check_sessions_beside(Release::V0_9);
    }
}

/// Checks that proxied sessions survive a rolling upgrade from `release` to the current build, and
/// the rollback. It runs once with the old proxy and once with the current one.
fn check_sessions_beside(release: Release) {
    let (old, new) = (release.binary(), trellis_binary().expect("a binary"));
    for proxy in [&old, &new] {
        let mut nodes = Nodes::prepare(3, &old);
        nodes.start_all();
        for server in [&new, &old] {
            let mut application = Application::with_proxy(proxy, &nodes);
            for node in 0..3 {
                if node == 1 {
                    application.send_puts();
                    nodes.kill(node);
                } else {
                    assert!(nodes.stop(node).success(), "{}", nodes.log(node));
                }
                nodes.launch(node).binary = server.clone();
                nodes.start_node(node);
                nodes.wait_until_ready();
            }
            application.finish();
        }
        // Each put took effect once, and only the jobs of the busy workers remain.
        let counts = wait_until("statistics", || stats(nodes.address(0)));
        let states = ["ready", "reserved", "buried"];
        let counts = states.map(|state| &counts[&format!("current-jobs-{state}")]);
        assert_eq!(counts, ["0", "0", "6"]);
    }
}

#[test]
fn without_a_majority_the_connection_is_closed_and_the_reason_logged() {
    let mut nodes = Nodes::start(3);
    let proxy = start_proxy(
        (0..3).map(|node| nodes.address(node)),
        &["--resume-timeout", "1"],
    );
    let mut producer = client(proxy.address, "mail");
    (0..2).for_each(|node| nodes.kill(node));
    assert!(producer.request(&put("job")).is_err());
    assert!(
        proxy
            .log()
            .contains("no node could serve the session within 1s"),
        "{}",
        proxy.log()
    );
    assert_eq!(
        proxy.metric(r#"failed_sessions_total{reason="no_node"}"#),
        1
    );
}

#[test]
fn the_jobs_of_a_dead_client_or_proxy_are_released() {
    let nodes = Nodes::start(1);
    let mut proxy = start_proxy([nodes.address(0)], &[]);
    let mut observer = client(nodes.address(0), "mail");
    let (worker, job) = busy_worker(proxy.address, "mail");
    let closed_at = Instant::now();
    drop(worker);
    assert_eq!(
        observer.reserve(20).expect("a reply").map(|(job, _)| job),
        Some(job)
    );
    // No grace period applies.
    assert_latency_below(closed_at.elapsed(), Duration::from_secs(1));

    let (_worker, job) = busy_worker(proxy.address, "mail");
    let killed_at = Instant::now();
    proxy.process.0.kill().expect("a signal");
    assert_eq!(
        observer.reserve(20).expect("a reply").map(|(job, _)| job),
        Some(job)
    );
    assert!(
        killed_at.elapsed() > Duration::from_secs(1),
        "the job was released within the grace period"
    );
}

/// Runs sessions that alternate between the tubes `home` and `away`, until they have used both
/// shortcuts. Each one leaves with a job of the other shard, which the next must not inherit.
fn check_shortcuts_across_shards(node: SocketAddr) {
    let proxy = start_proxy([node], &[]);
    let tube = |name: &str| TubeName::parse(name.as_bytes()).expect("a valid name");
    wait_until("both shortcuts", || {
        let mut worker = client(proxy.address, "away");
        for (next, previous, group) in [("home", "away", 0), ("away", "home", 1)].repeat(3) {
            for (request, reply) in [
                (Request::Use(tube(next)), Reply::Using(tube(next))),
                (Request::Watch(tube(next)), Reply::Watching(2)),
                (Request::Ignore(tube(previous)), Reply::Watching(1)),
            ] {
                worker.expect_reply(&request, &reply).expect("the tubes");
            }
            let job = put_and_reserve(&mut worker);
            assert_eq!(job.group().0, group);
            assert_eq!(job_stat(&mut worker, job, "tube"), next);
            worker
                .expect_reply(&Request::Delete(job), &Reply::Deleted)
                .expect("a delete");
        }
        let job = put_and_reserve(&mut worker);
        quit(worker);

        let mut successor = Client::connect(proxy.address).expect("a connection");
        wait_until("the release", || {
            let state = job_stat(&mut successor, job, "state");
            (state == "ready").then_some(()).ok_or(state)
        });
        for (request, reply) in [
            (Request::ListTubeUsed, Reply::Using(tube("default"))),
            (Request::ReserveWithTimeout(Seconds(0)), Reply::TimedOut),
            (Request::Delete(job), Reply::Deleted),
        ] {
            successor
                .expect_reply(&request, &reply)
                .expect("a new session");
        }
        quit(successor);
        let counts =
            ["reused_connections_total", "early_replies_total"].map(|name| proxy.metric(name));
        (!counts.contains(&0)).then_some(()).ok_or(counts)
    });
}

#[test]
fn with_shards_a_session_is_resumed_if_its_jobs_are_in_the_shard_of_its_node() {
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .groups(2)
        .nodes(3)
        .start()
        .expect("a cluster");
    let rule = r#"{"pattern":"away","groups":[1]}"#;
    let placed = http_request(
        cluster.admin_address(0),
        "POST",
        "/v1/routing",
        rule,
        Duration::from_secs(30),
    );
    assert_eq!(placed.expect("a response").status, 200);
    let first_group: Vec<_> = (0..3).map(|node| (node, cluster.address(node))).collect();
    let followers = Roles::discover_among(&first_group).followers;
    // The first connection of a proxy goes to the first node. The second node is in the other
    // shard.
    let start = || {
        start_proxy(
            [followers[0], 3, followers[1]].map(|node| cluster.address(node)),
            &[],
        )
    };
    check_shortcuts_across_shards(cluster.address(followers[0]));
    let first = stats(cluster.address(followers[0])).expect("statistics")["trellis-node"].clone();
    let start_worker = |tube: &str| {
        // A proxy skips a node that is slow to respond.
        let (proxy, mut worker) = wait_until("a session on the first node", || {
            let proxy = start();
            let mut worker = client(proxy.address, tube);
            let stats = worker.statistics(&Request::Stats).expect("statistics");
            if stats["trellis-node"] == first {
                Ok((proxy, worker))
            } else {
                Err(stats)
            }
        });
        let job = put_and_reserve(&mut worker);
        (proxy, worker, job)
    };
    let (home_proxy, mut home, job) = start_worker("home");
    let (away_proxy, mut away, _) = start_worker("away");
    cluster.kill(followers[0]).expect("a signal");

    home.expect_reply(&Request::Touch(job), &Reply::Touched)
        .expect("the session is resumed");
    assert_eq!(home_proxy.metric("moved_sessions_total"), 1);
    assert!(away.receive().is_err());
    assert_eq!(
        away_proxy.metric(r#"failed_sessions_total{reason="other_shard"}"#),
        1
    );
}
