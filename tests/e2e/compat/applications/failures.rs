//! beanstalkd applications behind the shipped HAProxy configuration or `trellis proxy`, while nodes
//! fail or the proxy restarts.

use std::{
    net::SocketAddr,
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use trellis_testkit::{
    network::NamespaceCluster,
    process::{Nodes, ProxyProcess, clean_command, trellis_binary},
    repository_path, stats, wait_until, wait_until_within,
};

use super::{
    application::{LONG_JOB_TIME, Load, Protocol, frameworks},
    balancer::Balancer,
    pauses::PauseMeter,
    programs::Programs,
    report::Report,
    verdict::print_longest_delays,
};
use crate::proxy::teams::SharedCluster;

/// A job that is put later than this after a failure cannot have been on its way to a worker of the
/// failed node: the delivery lease (750 ms) and the suspension (1.5 s) have passed.
const IN_TRANSIT_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    KilledFollower,
    KilledLeader,
    FrozenFollower,
    /// A follower runs for only a twentieth of the time.
    SlowFollower,
}

/// A worker that exits after losing its node leaves a job that waits for its TTR of up to 90 s.
/// With this wait, the workers have 120 s to finish.
const ABANDONED_JOB_WAIT: Duration = Duration::from_secs(75);

/// How long a node stays frozen, slow or cut off. This exceeds the node lease.
const OUTAGE: Duration = Duration::from_secs(20);

/// Starts three nodes that can notice `failure`.
fn start_nodes(failure: Failure) -> Nodes {
    let mut nodes = Nodes::prepare(3, &trellis_binary().expect("a binary"));
    if failure == Failure::SlowFollower {
        // This is the server's default. Under nextest, the timers tolerate the follower's pauses.
        for node in 0..3 {
            nodes.launch(node).flags = vec!["--set".to_owned(), "slow_node_ms=100".to_owned()];
        }
    }
    nodes.start_all();
    nodes
}

/// Returns the counts as of [`IN_TRANSIT_TIME_MAX`] after a failure that has just happened. Puts
/// that start meanwhile do not count as sent, because the failed node cannot have stored them.
fn count_in_transit(programs: &Programs) -> Report {
    let at_failure = programs.report();
    thread::sleep(IN_TRANSIT_TIME_MAX);
    let mut in_transit = programs.report();
    for (name, counts) in at_failure.0 {
        in_transit.0.entry(name).or_default().sent = counts.sent;
    }
    in_transit
}

/// Causes `failure`, and waits until the cluster has recovered. Returns the counts as of
/// [`IN_TRANSIT_TIME_MAX`] after a failure.
fn cause(failure: Failure, nodes: &mut Nodes, programs: &Programs) -> Report {
    let leader = nodes.leader();
    let follower = (leader + 1) % 3;
    let in_transit = match failure {
        Failure::KilledFollower | Failure::KilledLeader => {
            let node = if failure == Failure::KilledLeader {
                leader
            } else {
                follower
            };
            nodes.kill(node);
            let in_transit = count_in_transit(programs);
            nodes.start_node(node);
            in_transit
        }
        Failure::FrozenFollower => {
            nodes.signal(follower, Signal::STOP);
            let in_transit = count_in_transit(programs);
            thread::sleep(OUTAGE - IN_TRANSIT_TIME_MAX);
            nodes.signal(follower, Signal::CONT);
            in_transit
        }
        Failure::SlowFollower => {
            let end = Instant::now() + OUTAGE;
            while Instant::now() < end {
                nodes.signal(follower, Signal::STOP);
                thread::sleep(Duration::from_millis(475));
                nodes.signal(follower, Signal::CONT);
                thread::sleep(Duration::from_millis(25));
            }
            programs.report()
        }
    };
    nodes.wait_until_ready();
    in_transit
}

/// Lets the workers run some more jobs and finish all. Prints and returns the counts.
fn finish(
    programs: &mut Programs,
    address: SocketAddr,
    workers: usize,
    ttr_wait: Duration,
    title: &str,
) -> Report {
    programs.wait_for_runs(workers);
    let stuck = programs.finish_jobs(address, ttr_wait);
    let report = programs.report();
    println!("\n{title}: {stuck} jobs stuck\n{report}");
    print_longest_delays(programs);
    assert_eq!(stuck, 0, "{}", programs.errors());
    report
}

/// Starts a proxy under a substitute for systemd.
fn start_supervised_proxy(nodes: impl IntoIterator<Item = SocketAddr>) -> ProxyProcess {
    let mut command = clean_command("python3".as_ref());
    command.arg(repository_path(
        "tests/clients/python/application/service_manager.py",
    ));
    command.arg(trellis_binary().expect("a binary"));
    ProxyProcess::start_with(command, nodes, &[]).expect("a proxy")
}

/// Runs all applications through a proxy for `nodes` during `disturb`, and asserts that they notice
/// only a pause.
fn check_with_proxy(
    title: &str,
    nodes: impl IntoIterator<Item = SocketAddr>,
    load: Load,
    disturb: impl FnOnce(&Programs, &ProxyProcess),
) {
    let proxy = start_supervised_proxy(nodes);
    let pauses = PauseMeter::start(proxy.address);
    let applications = frameworks(Protocol::Proxied, proxy.address, load);
    let mut programs = Programs::start(applications, load);
    programs.wait_for_runs(load.workers);
    disturb(&programs, &proxy);
    let (pause, moved) = (pauses.stop(), proxy.metric("moved_sessions_total"));
    let title =
        format!("{title} through the proxy ({moved} sessions moved, longest pause {pause:.2?})");
    let report = finish(
        &mut programs,
        proxy.address,
        load.workers,
        Duration::ZERO,
        &title,
    );
    assert!(
        (moved > 0 || count_starts(&proxy) > 1) && report.is_flawless(),
        "{}\n{}",
        proxy.log(),
        programs.errors()
    );
}

fn count_starts(proxy: &ProxyProcess) -> usize {
    proxy.log().matches("listening for clients").count()
}

fn addresses(nodes: &Nodes) -> Vec<SocketAddr> {
    nodes.nodes.iter().map(|node| node.launch.clients).collect()
}

pub(super) fn check_failure_with_proxy(failure: Failure, load: Load) {
    let mut nodes = start_nodes(failure);
    let title = format!("{failure:?}");
    check_with_proxy(&title, addresses(&nodes), load, |programs, _| {
        drop(cause(failure, &mut nodes, programs))
    });
}

fn restart(proxy: &ProxyProcess) {
    let starts = count_starts(proxy);
    kill_process(Pid::from_child(&proxy.process.0), Signal::HUP).expect("it runs");
    wait_until_within(LONG_JOB_TIME, "the proxy to restart", || {
        (count_starts(proxy) > starts)
            .then_some(())
            .ok_or_else(|| proxy.log())
    });
}

pub(super) fn check_proxy_restarts(load: Load) {
    let nodes = Nodes::start(3);
    let restart_twice = |programs: &Programs, proxy: &ProxyProcess| {
        for _ in 0..2 {
            restart(proxy);
            programs.wait_for_runs(1);
        }
    };
    check_with_proxy("ProxyRestarts", addresses(&nodes), load, restart_twice);
}

/// The long jobs outlast the proxy's drain, so all clients are disconnected. Still no job may be
/// lost or repeated.
pub(super) fn check_proxy_restart_during_long_jobs(load: Load) {
    let nodes = Nodes::start(3);
    let proxy = start_supervised_proxy(addresses(&nodes));
    let mut programs = Programs::start(frameworks(Protocol::Proxied, proxy.address, load), load);
    restart(&proxy);
    let report = finish(
        &mut programs,
        proxy.address,
        1,
        Duration::ZERO,
        "ProxyRestart during long jobs",
    );
    for (name, counts) in &report.0 {
        assert_eq!([counts.lost(), counts.repeated()], [[""; 0]; 2], "{name}");
    }
}

/// Runs all applications behind HAProxy through `failure`, and asserts that no job is lost or
/// stuck. Repeated and failed jobs are allowed only where the failure explains them.
pub(super) fn check(failure: Failure, load: Load) {
    let workers = load.workers;
    let mut nodes = start_nodes(failure);
    let balancer = Balancer::shipped(&nodes);
    let applications = frameworks(Protocol::Beanstalk, balancer.address, load);
    let mut programs = Programs::start(applications.clone(), load);
    programs.wait_for_runs(workers);
    let in_transit = cause(failure, &mut nodes, &programs);
    let report = finish(
        &mut programs,
        balancer.address,
        workers,
        ABANDONED_JOB_WAIT,
        &format!("{failure:?}"),
    );
    let log = programs.errors();
    for application in &applications {
        let name = &application.name;
        let counts = &report.0[name];
        assert_eq!(counts.lost(), [""; 0], "{name} lost jobs");
        if application.repeats_commands {
            assert_eq!(counts.repeated(), [""; 0], "{name} ran jobs twice\n{log}");
        }
        // A worker that does not repeat its `delete` also fails the job that it was running.
        let is_affected = |key: &String| {
            (!counts.runs.contains_key(key) || !application.repeats_commands)
                && in_transit
                    .0
                    .get(name)
                    .is_some_and(|earlier| counts.may_have_existed(key, earlier))
        };
        assert!(counts.failed.len() <= workers, "{name} failed many jobs");
        let failed: Vec<_> = counts
            .failed
            .iter()
            .filter(|key| !is_affected(key))
            .collect();
        assert_eq!(
            failed, [""; 0],
            "{name} marked jobs as failed; its failed puts are {:?}\n{log}",
            counts.failed_puts
        );
    }
}

/// Kills the leaders of two shards under two teams, whose proxies may only produce and consume.
pub(super) fn check_teams(load: Load) {
    let billing_tubes = ["symfony", "beaneater", "greenstalk", "go-beanstalk"];
    let entry = |team, tubes: &[&str]| {
        let rights: Vec<_> = tubes
            .iter()
            .flat_map(|tube| [format!("produce:{tube}"), format!("consume:{tube}")])
            .collect();
        format!(
            "[[client]]\nname = '{team}'\ncertificate = '{team}.jobs.example.com'\nrights = {rights:?}\n"
        )
    };
    let access_file = entry("shop", &["laravel*"]) + &entry("billing", &billing_tubes);
    let mut cluster = SharedCluster::start(&access_file, &billing_tubes, [0, 1]);
    let [shop, billing] = cluster.proxies.each_ref().map(|proxy| proxy.address);
    let mut applications = frameworks(Protocol::Beanstalk, shop, load);
    for application in &mut applications {
        if billing_tubes.contains(&application.name.as_str()) {
            application.address = billing;
        }
    }
    let mut programs = Programs::start(applications, load);
    programs.wait_for_runs(1);
    for shard in &mut cluster.shards {
        cause(Failure::KilledLeader, shard, &programs);
    }
    let report = finish(&mut programs, shop, load.workers, Duration::ZERO, "Teams");
    assert!(report.is_flawless(), "{}", programs.errors());
}

/// Cuts off each node in turn, and so also the leader.
pub(super) fn check_partitions_with_proxy(load: Load) {
    let cluster = NamespaceCluster::start(&trellis_binary().expect("a binary"), 3)
        .expect("a cluster, which needs root");
    let addresses = [0, 1, 2].map(|node| cluster.address(node));
    check_with_proxy("Partitions", addresses, load, |_, _| {
        for node in 0..3 {
            cluster.partition(node).expect("a partition");
            thread::sleep(OUTAGE);
            cluster.heal(node).expect("no partition");
            wait_until("the node to serve clients", || stats(cluster.address(node)));
        }
    });
}
