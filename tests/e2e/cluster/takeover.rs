//! Workers finish their jobs although their node stops or crashes. After reconnecting to another
//! node, a worker *takes over* its reservation (design 7.10).

use std::net::SocketAddr;

use rustix::process::Signal;
use trellis_testkit::{
    Client,
    process::{KillOnDrop, Nodes, Timers, trellis_binary},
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

fn start_with(flags: &[&str]) -> Nodes {
    let mut nodes = Nodes::prepare(3, &trellis_binary().expect("the binary was built"));
    for node in 0..3 {
        nodes.launch(node).flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    }
    nodes.start_all();
    nodes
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
    let nodes = Nodes::start_with_timers(3, Timers::Tolerant);
    for _ in 0..3 {
        nodes.admin(nodes.leader(), &["member", "transfer-leader"]);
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
    let mut nodes = start_with(&["--set=drain_timeout_s=600"]);
    let _workers = [0, 1, 2].map(|node| busy_worker(&nodes, node));
    (0..3).for_each(|node| nodes.signal(node, Signal::TERM));
    for node in 0..3 {
        assert!(nodes.wait_for_exit(node).success());
    }
}

#[test]
fn a_removal_waits_for_running_jobs() {
    let nodes = start_with(&["--set=drain_timeout_s=600"]);
    let victim = nodes.leader();
    let (name, other) = (format!("trellis-{victim}"), (victim + 1) % 3);
    let (mut worker, job) = busy_worker(&nodes, victim);
    let refused = nodes
        .admin_command(other, &["member", "remove", &name])
        .output();
    assert!(!refused.expect("it runs").status.success());
    assert_eq!(nodes.status(victim)["draining"], false);

    // Both requests succeed, although only one of them removes the member.
    let removals = [(); 2].map(|()| {
        let mut command = nodes.admin_command(other, &["member", "remove", "--force", &name]);
        KillOnDrop(command.spawn().expect("it runs"))
    });
    wait_until_draining(&nodes, victim);
    assert_eq!(
        connect(nodes.address(other)).reserve(6).expect("a reply"),
        None
    );
    worker
        .expect_reply(&Request::Delete(job), &Reply::Deleted)
        .expect("the connection stays");
    for mut removal in removals {
        assert!(removal.0.wait().expect("it exits").success());
    }
    assert_eq!(
        nodes.status(other)["members"].as_array().map(Vec::len),
        Some(2)
    );
}

/// Removes a follower after `disturb`, and asserts that its worker can still finish its job.
fn assert_job_outlasts_removal(disturb: impl FnOnce(&Nodes, usize)) {
    let nodes = start_with(&["--set=drain_timeout_s=1", "--set=node_lease_ms=60000"]);
    let leader = nodes.leader();
    let victim = (leader + 1) % 3;
    let (_worker, job) = busy_worker(&nodes, victim);
    disturb(&nodes, victim);
    nodes.admin(
        leader,
        &["member", "remove", "--force", &format!("trellis-{victim}")],
    );
    let mut retry = connect(nodes.address(leader));
    assert_eq!(retry.reserve(0).expect("a reply"), None);
    retry
        .expect_reply(&Request::Touch(job), &Reply::Touched)
        .expect("a takeover");
}

#[test]
fn a_job_that_outlasts_the_drain_of_a_removal_stays_reserved() {
    assert_job_outlasts_removal(|_, _| {});
}

mod smoke {
    use super::*;

    #[test]
    fn the_jobs_of_an_unreachable_member_outlast_its_removal() {
        assert_job_outlasts_removal(|nodes, victim| nodes.signal(victim, Signal::STOP));
    }
}
