//! Real workers and producers behind the shipped HAProxy configuration or `trellis proxy`, during
//! maintenance and node failures.

mod balancer;
mod pauses;
mod programs;
mod report;

use std::{
    fs,
    net::SocketAddr,
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use trellis_testkit::{
    network::NamespaceCluster,
    process::{Nodes, ProxyProcess, clean_command, trellis_binary},
    repository_path, stats, wait_until,
};

use self::{
    balancer::Balancer,
    pauses::PauseMeter,
    programs::{APPLICATIONS, Load, Programs},
    report::Report,
};
use crate::proxy::teams::SharedCluster;

/// How long the workers may take to finish all jobs after the producers have stopped.
const FINISH_MAX: Duration = Duration::from_secs(45);

/// A job that is put later than this after a failure cannot have been on its way to a worker of the
/// failed node: the delivery lease (750 ms) and the suspension (1.5 s) have passed.
const IN_TRANSIT_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    RollingRestart,
    /// `trellis scale` takes five nodes to three.
    ScaleDown,
    /// The leader is stopped, and a node with an empty data directory takes its place.
    Replacement,
    KilledFollower,
    KilledLeader,
    FrozenFollower,
    /// A follower runs for only a twentieth of the time.
    SlowFollower,
}

impl Event {
    fn start_nodes(self) -> Nodes {
        Nodes::start(if self == Self::ScaleDown { 5 } else { 3 })
    }

    fn is_planned(self) -> bool {
        matches!(
            self,
            Self::RollingRestart | Self::ScaleDown | Self::Replacement
        )
    }
}

/// How long a node stays frozen, slow or cut off. This exceeds the node lease.
const OUTAGE: Duration = Duration::from_secs(20);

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

/// Causes `event`, and waits until the cluster has recovered. Returns the counts as of
/// [`IN_TRANSIT_TIME_MAX`] after a failure.
fn cause(event: Event, nodes: &mut Nodes, programs: &Programs) -> Report {
    let leader = nodes.leader();
    let follower = (leader + 1) % 3;
    let in_transit = match event {
        Event::RollingRestart => {
            for node in [follower, (leader + 2) % 3, leader] {
                assert!(nodes.stop(node).success(), "{}", nodes.log(node));
                nodes.start_node(node);
                nodes.wait_until_ready();
                // The pause lets some workers connect to the restarted node.
                programs.wait_for_runs(1);
            }
            Report::default()
        }
        Event::ScaleDown => {
            nodes.admin(0, &["member", "transfer-leader", "trellis-4"]);
            nodes.admin(0, &["scale", "--to", "3"]);
            nodes.nodes.truncate(3);
            Report::default()
        }
        Event::Replacement => {
            assert!(nodes.stop(leader).success(), "{}", nodes.log(leader));
            fs::remove_dir_all(nodes.data_dir(leader)).expect("a data directory");
            nodes.start_node(leader);
            Report::default()
        }
        Event::KilledFollower | Event::KilledLeader => {
            let node = if event == Event::KilledLeader {
                leader
            } else {
                follower
            };
            nodes.kill(node);
            let in_transit = count_in_transit(programs);
            nodes.start_node(node);
            in_transit
        }
        Event::FrozenFollower => {
            nodes.signal(follower, Signal::STOP);
            let in_transit = count_in_transit(programs);
            thread::sleep(OUTAGE - IN_TRANSIT_TIME_MAX);
            nodes.signal(follower, Signal::CONT);
            in_transit
        }
        Event::SlowFollower => {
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
fn finish(programs: &Programs, address: SocketAddr, workers: usize, title: &str) -> Report {
    programs.wait_for_runs(workers);
    programs.stop_producers();
    let deadline = Instant::now() + FINISH_MAX;
    let jobs_left = || {
        let stats = wait_until("statistics", || stats(address));
        let count = |state| {
            stats[&format!("current-jobs-{state}")]
                .parse::<u64>()
                .expect("a number")
        };
        ["ready", "reserved", "delayed", "buried"]
            .map(count)
            .iter()
            .sum::<u64>()
    };
    while jobs_left() > 0 && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(200));
    }
    let (report, stuck) = (programs.report(), jobs_left());
    println!("\n{title}: {stuck} jobs stuck\n{report}");
    assert_eq!(stuck, 0, "{}", programs.errors());
    report
}

/// Runs all applications through a proxy for `nodes` during `disturb`, and asserts that they notice
/// only a pause.
fn check_with_proxy(
    title: &str,
    nodes: impl IntoIterator<Item = SocketAddr>,
    load: Load,
    disturb: impl FnOnce(&Programs, &ProxyProcess),
) {
    let mut command = clean_command("python3".as_ref());
    command.arg(repository_path(
        "tests/clients/python/application/service_manager.py",
    ));
    command.arg(trellis_binary().expect("a binary"));
    let proxy = ProxyProcess::start_with(command, nodes, &[]).expect("a proxy");
    let pauses = PauseMeter::start(proxy.address);
    let programs = Programs::start(proxy.address, load);
    programs.wait_for_runs(load.workers);
    disturb(&programs, &proxy);
    let (pause, moved) = (pauses.stop(), proxy.metric("moved_sessions_total"));
    let title =
        format!("{title} through the proxy ({moved} sessions moved, longest pause {pause:.2?})");
    let report = finish(&programs, proxy.address, load.workers, &title);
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

fn check_event_with_proxy(event: Event, load: Load) {
    let mut nodes = event.start_nodes();
    let title = format!("{event:?}");
    check_with_proxy(&title, addresses(&nodes), load, |programs, _| {
        drop(cause(event, &mut nodes, programs))
    });
}

fn check_proxy_restarts(load: Load) {
    let nodes = Nodes::start(3);
    let restart_twice = |programs: &Programs, proxy: &ProxyProcess| {
        for starts in [2, 3] {
            kill_process(Pid::from_child(&proxy.process.0), Signal::HUP).expect("it runs");
            wait_until("the proxy to restart", || {
                (count_starts(proxy) == starts)
                    .then_some(())
                    .ok_or_else(|| proxy.log())
            });
            programs.wait_for_runs(1);
        }
    };
    check_with_proxy("ProxyRestarts", addresses(&nodes), load, restart_twice);
}

/// Runs all applications behind HAProxy through `event`, and asserts that no job is lost or stuck.
/// Repeated and failed jobs are allowed only where the event explains them.
fn check(event: Event, load: Load) {
    let workers = load.workers;
    let mut nodes = event.start_nodes();
    let balancer = Balancer::start(&nodes);
    let programs = Programs::start(balancer.address, load);
    programs.wait_for_runs(workers);
    let in_transit = cause(event, &mut nodes, &programs);
    let report = finish(&programs, balancer.address, workers, &format!("{event:?}"));
    let log = programs.errors();
    for application in &APPLICATIONS {
        let (name, counts) = (application.name, &report.0[application.name]);
        assert_eq!(counts.lost(), [""; 0], "{name} lost jobs");
        if event.is_planned() || application.repeats_commands {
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

mod short {
    use super::*;

    const LOAD: Load = Load {
        workers: 2,
        job_seconds: 2,
        uses_current_php: false,
        niceness: 0,
    };

    #[test]
    fn a_rolling_restart_repeats_and_fails_no_job() {
        check(Event::RollingRestart, LOAD);
    }

    #[test]
    fn the_proxy_hides_a_killed_leader() {
        check_event_with_proxy(Event::KilledLeader, LOAD);
    }

    #[test]
    fn teams_need_only_produce_and_consume_through_a_failover_on_two_shards() {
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
        let load = Load { workers: 1, ..LOAD };
        let programs = Programs::start_each(
            |name| {
                if billing_tubes.contains(&name) {
                    billing
                } else {
                    shop
                }
            },
            load,
        );
        programs.wait_for_runs(1);
        for shard in &mut cluster.shards {
            cause(Event::KilledLeader, shard, &programs);
        }
        let report = finish(&programs, shop, load.workers, "Teams");
        assert!(report.is_flawless(), "{}", programs.errors());
    }

    #[test]
    fn no_client_notices_a_restart_of_the_proxy() {
        check_proxy_restarts(LOAD);
    }
}

mod full {
    use super::*;

    const LOAD: Load = Load {
        workers: 6,
        job_seconds: 4,
        uses_current_php: true,
        niceness: 10,
    };

    #[test]
    fn rolling_restart() {
        check(Event::RollingRestart, LOAD);
    }

    #[test]
    fn scale_down() {
        check(Event::ScaleDown, LOAD);
    }

    #[test]
    fn replacement() {
        check(Event::Replacement, LOAD);
    }

    #[test]
    fn killed_follower() {
        check(Event::KilledFollower, LOAD);
    }

    #[test]
    fn killed_leader() {
        check(Event::KilledLeader, LOAD);
    }

    #[test]
    fn frozen_follower() {
        check(Event::FrozenFollower, LOAD);
    }

    #[test]
    fn slow_follower() {
        check(Event::SlowFollower, LOAD);
    }

    #[test]
    fn proxy_restarts() {
        check_proxy_restarts(LOAD);
    }

    #[test]
    fn proxy_and_rolling_restart() {
        check_event_with_proxy(Event::RollingRestart, LOAD);
    }

    #[test]
    fn proxy_and_scale_down() {
        check_event_with_proxy(Event::ScaleDown, LOAD);
    }

    #[test]
    fn proxy_and_replacement() {
        check_event_with_proxy(Event::Replacement, LOAD);
    }

    #[test]
    fn proxy_and_killed_follower() {
        check_event_with_proxy(Event::KilledFollower, LOAD);
    }

    #[test]
    fn proxy_and_killed_leader() {
        check_event_with_proxy(Event::KilledLeader, LOAD);
    }

    #[test]
    fn proxy_and_frozen_follower() {
        check_event_with_proxy(Event::FrozenFollower, LOAD);
    }

    #[test]
    fn proxy_and_slow_follower() {
        check_event_with_proxy(Event::SlowFollower, LOAD);
    }

    /// Cuts off each node in turn, and so also the leader.
    #[test]
    fn proxy_and_partitions() {
        let cluster = NamespaceCluster::start(&trellis_binary().expect("a binary"), 3)
            .expect("a cluster, which needs root");
        let addresses = [0, 1, 2].map(|node| cluster.address(node));
        check_with_proxy("Partitions", addresses, LOAD, |_, _| {
            for node in 0..3 {
                cluster.partition(node).expect("a partition");
                thread::sleep(OUTAGE);
                cluster.heal(node).expect("no partition");
                wait_until("the node to serve clients", || stats(cluster.address(node)));
            }
        });
    }
}
