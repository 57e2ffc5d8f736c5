//! A running job stays with its worker until its TTR ends, but a job that no worker has does not
//! wait for that (ADR 0021). All jobs have a TTR of an hour, unless a test sets another.

use std::net::SocketAddr;

use rustix::process::{Pid, Signal, kill_process};
use trellis_testkit::{
    Client, Roles,
    process::{Cluster, ClusterBuilder, Nodes, ProxyProcess, Timers, trellis_binary},
    wait_until,
};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

const NODE_LEASE: (&str, &str) = ("TRELLIS_NODE_LEASE_MS", "3000");

fn three_nodes() -> ClusterBuilder {
    let builder = Cluster::builder().timers(Timers::Production);
    builder.nodes(3).settings(&[NODE_LEASE])
}

fn connect(address: SocketAddr) -> Client {
    let tube = TubeName::parse(b"work").expect("a name");
    Client::for_tube(address, &tube).expect("a connection")
}

/// Returns a worker that has reserved a new job.
fn busy_worker(address: SocketAddr) -> (Client, JobId) {
    let mut worker = connect(address);
    let job = worker.put("long", 0).expect("a job");
    assert_eq!(next_job(&mut worker, 10), Some(job));
    (worker, job)
}

fn next_job(worker: &mut Client, seconds: u32) -> Option<JobId> {
    worker
        .reserve(seconds)
        .expect("a reply")
        .map(|(job, _)| job)
}

/// Keeps the worker busy for a second of cluster time, in which its node confirms the reservation.
fn work_for_a_second(worker: &mut Client) {
    assert_eq!(next_job(worker, 1), None);
}

/// Asserts that a worker that waits for twice the node lease does not get `job`, and can finish it.
#[track_caller]
fn assert_kept(address: SocketAddr, job: JobId) {
    let mut worker = connect(address);
    assert_eq!(next_job(&mut worker, 6), None);
    let deleted = worker.expect_reply(&Request::Delete(job), &Reply::Deleted);
    deleted.expect("a takeover");
}

fn wait_until_waiting(client: &mut Client) {
    wait_until("the reserve to block", || {
        let stats = client.statistics(&Request::Stats).expect("statistics");
        (stats["current-waiting"] == "1").then_some(()).ok_or(stats)
    });
}

/// Freezes `victim`, which has a busy and an idle worker. The latter is then assigned a job.
fn assert_only_the_running_job_is_kept(cluster: &Cluster, victim: u16, survivor: u16) {
    let (mut busy, running) = busy_worker(cluster.address(victim));
    work_for_a_second(&mut busy);
    let mut idle = connect(cluster.address(victim));
    idle.send(&Request::Reserve).expect("a connection");
    let mut producer = connect(cluster.address(survivor));
    wait_until_waiting(&mut producer);

    cluster.freeze(victim).expect("the node is running");
    let unseen = producer.put("short", 0).expect("a job");
    assert_eq!(next_job(&mut producer, 25), Some(unseen));
    assert_kept(cluster.address(survivor), running);
}

#[test]
fn a_failed_node_keeps_only_the_jobs_that_its_workers_have() {
    let cluster = three_nodes().start().expect("a cluster");
    let roles = Roles::discover(&cluster);
    assert_only_the_running_job_is_kept(&cluster, roles.followers[0], roles.leader);
}

#[test]
fn keep_reservations_lease_returns_a_running_job_after_the_node_lease() {
    let settings = [NODE_LEASE, ("TRELLIS_KEEP_RESERVATIONS", "lease")];
    let cluster = three_nodes()
        .settings(&settings)
        .start()
        .expect("a cluster");
    let roles = Roles::discover(&cluster);
    let (mut worker, job) = busy_worker(cluster.address(roles.followers[0]));
    work_for_a_second(&mut worker);
    cluster
        .kill(roles.followers[0])
        .expect("the node is running");
    let mut second = connect(cluster.address(roles.leader));
    assert_eq!(next_job(&mut second, 25), Some(job));
}

#[test]
fn a_proxy_keeps_its_jobs_if_it_is_stopped_but_not_if_it_is_killed() {
    let cluster = three_nodes().start().expect("a cluster");
    let binary = trellis_binary().expect("the binary was built");
    for signal in [Signal::TERM, Signal::KILL] {
        let nodes = (0..3).map(|node| cluster.address(node));
        let mut proxy =
            ProxyProcess::start(&binary, nodes, &["--drain-timeout=1"]).expect("a proxy");
        let (_worker, job) = busy_worker(proxy.address);
        kill_process(Pid::from_child(&proxy.process.0), signal).expect("the proxy is running");
        proxy.process.0.wait().expect("the proxy exits");
        if signal == Signal::TERM {
            assert_kept(cluster.address(0), job);
        } else {
            assert_eq!(next_job(&mut connect(cluster.address(0)), 25), Some(job));
        }
    }
}

#[test]
fn a_ttr_that_ends_while_all_nodes_are_down_starts_again() {
    let mut nodes = Nodes::start(3);
    let mut worker = connect(nodes.address(0));
    let put = Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(8),
        body: "long".into(),
    };
    worker.request(&put).expect("a job");
    let job = next_job(&mut worker, 10).expect("the job");
    (0..3).for_each(|node| nodes.kill(node));
    std::thread::sleep(std::time::Duration::from_secs(9));
    nodes.start_all();
    let stats = connect(nodes.address(1)).statistics(&Request::StatsJob(job));
    assert_eq!(stats.expect("statistics")["state"], "reserved");
}

mod long {
    use super::{super::groups::place, *};

    #[test]
    fn a_failed_node_of_another_shard_keeps_only_the_jobs_that_its_workers_have() {
        let cluster = three_nodes().groups(2).start().expect("a cluster");
        let placed = place(&cluster, 0, "work", "1");
        assert_eq!(placed.status, 200, "{}", placed.body);
        assert_only_the_running_job_is_kept(&cluster, 0, 3);
    }
}
