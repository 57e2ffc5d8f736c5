//! Workers finish their jobs although their node stops or crashes. After reconnecting to another
//! node, a worker *takes over* its reservation (design 7.10).

use std::net::SocketAddr;

use rustix::process::Signal;
use trellis_testkit::{
    Client,
    process::{Nodes, trellis_binary},
    wait_until,
};
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, Request};

fn connect(address: SocketAddr) -> Client {
    Client::connect(address).expect("a connection")
}

/// Connects a worker to `node`, which puts a job and reserves it.
fn busy_worker(nodes: &Nodes, node: usize) -> (Client, JobId) {
    let mut worker = connect(nodes.address(node));
    let job = worker.put("work", 0).expect("a job");
    assert_eq!(
        worker
            .reserve(10)
            .expect("a reply")
            .map(|reserved| reserved.0),
        Some(job)
    );
    (worker, job)
}

fn statistic(client: &mut Client, request: &Request, key: &str) -> String {
    client.statistics(request).expect("statistics")[key].clone()
}

fn wait_until_draining(nodes: &Nodes, node: usize) {
    wait_until("the drain to start", || {
        let status = nodes.status(node);
        (status["draining"] == true).then_some(()).ok_or(status)
    });
}

#[test]
fn a_worker_that_retries_at_once_finishes_its_job() {
    let mut nodes = Nodes::start(3);
    for offset in [1, 0] {
        let victim = (nodes.leader() + offset) % 3;
        let (_worker, job) = busy_worker(&nodes, victim);
        let mut retry = connect(nodes.address((victim + 1) % 3));
        retry
            .expect_reply(&Request::Delete(job), &Reply::NotFound)
            .expect("a live worker's job cannot be taken over");
        nodes.kill(victim);
        retry
            .expect_reply(&Request::Delete(job), &Reply::Deleted)
            .expect("a takeover");
        nodes.start_node(victim);
        nodes.wait_until_ready();
    }
}

#[test]
fn a_dead_node_gets_no_more_jobs_and_its_counters_are_kept() {
    let mut nodes = Nodes::start(3);
    let leader = nodes.leader();
    let victim = (leader + 1) % 3;
    let (mut waiter, mut client) = (
        connect(nodes.address(victim)),
        connect(nodes.address(leader)),
    );
    waiter.put("delayed", 3_600).expect("a job");
    waiter.send(&Request::Reserve).expect("a connection");
    wait_until("the reserve to block", || {
        let waiting = statistic(&mut client, &Request::Stats, "current-waiting");
        (waiting == "1").then_some(()).ok_or(waiting)
    });
    nodes.kill(victim);
    // By the time the leader replies to this, it has noticed that the dead node's forward stream
    // has closed.
    assert_eq!(statistic(&mut client, &Request::Stats, "cmd-put"), "1");
    let job = client.put("work", 0).expect("a job");
    assert_eq!(
        client
            .reserve(0)
            .expect("a reply")
            .map(|reserved| reserved.0),
        Some(job)
    );
    assert_eq!(
        statistic(&mut client, &Request::StatsJob(job), "reserves"),
        "1"
    );

    nodes.start_node(victim);
    nodes.wait_until_ready();
    assert_eq!(
        statistic(
            &mut connect(nodes.address(victim)),
            &Request::Stats,
            "cmd-put"
        ),
        "2"
    );
}

#[test]
fn a_change_of_leader_suspends_no_node() {
    let nodes = Nodes::start(3);
    for _ in 0..3 {
        let address = nodes.admin_address(nodes.leader()).to_string();
        let mut command = trellis_testkit::process::clean_command(
            &trellis_binary().expect("the binary was built"),
        );
        let output = command
            .args(["member", "transfer-leader", "--addr", &address])
            .output()
            .expect("it runs");
        assert!(output.status.success(), "{output:?}");
        for node in 0..3 {
            connect(nodes.address(node))
                .put("after a transfer", 0)
                .expect("a job");
        }
    }
    for node in 0..3 {
        assert!(
            !nodes.log(node).contains("is unreachable"),
            "{}",
            nodes.log(node)
        );
    }
}

#[test]
fn keep_reservations_ttr_outlasts_the_node_lease() {
    let mut nodes = Nodes::prepare(3, &trellis_binary().expect("the binary was built"));
    for node in 0..3 {
        nodes.launch(node).flags = ["--set=keep_reservations=ttr", "--set=node_lease_ms=3000"]
            .map(String::from)
            .into();
    }
    nodes.start_all();
    let leader = nodes.leader();
    let (_worker, job) = busy_worker(&nodes, (leader + 1) % 3);
    nodes.kill((leader + 1) % 3);
    wait_until("the node lease to expire", || {
        let mut logs = (0..3).map(|node| nodes.log(node));
        logs.any(|log| log.contains("longer than node_lease_ms"))
            .then_some(())
            .ok_or("not yet")
    });
    let mut retry = connect(nodes.address(leader));
    assert_eq!(retry.reserve(1).expect("a reply"), None);
    retry
        .expect_reply(&Request::Touch(job), &Reply::Touched)
        .expect("a takeover");
}

#[test]
fn sigterm_waits_for_running_jobs_and_a_second_signal_leaves_them_reserved() {
    let mut nodes = Nodes::start(3);
    let ((mut first, finished), (_second, kept)) = (busy_worker(&nodes, 0), busy_worker(&nodes, 0));
    nodes.signal(0, Signal::TERM);
    wait_until_draining(&nodes, 0);
    first
        .expect_reply(&Request::Delete(finished), &Reply::Deleted)
        .expect("the connection stays");
    first.put("next", 0).expect("the connection stays");
    assert!(
        first.reserve(0).is_err(),
        "the node hands out no job, and closes the connection"
    );

    assert!(nodes.stop(0).success());
    let mut retry = connect(nodes.address(1));
    retry
        .expect_reply(&Request::Touch(kept), &Reply::Touched)
        .expect("a takeover");
}

#[test]
fn stopping_all_nodes_does_not_wait_for_workers() {
    let mut nodes = Nodes::prepare(3, &trellis_binary().expect("the binary was built"));
    for node in 0..3 {
        nodes.launch(node).flags = vec!["--set=drain_timeout_s=600".to_owned()];
    }
    nodes.start_all();
    let _workers = [0, 1, 2].map(|node| busy_worker(&nodes, node));
    (0..3).for_each(|node| nodes.signal(node, Signal::TERM));
    for node in 0..3 {
        assert!(nodes.wait_for_exit(node).success());
    }
}
