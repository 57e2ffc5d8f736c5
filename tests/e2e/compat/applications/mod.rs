//! Real workers and producers behind the shipped HAProxy configuration, during maintenance and node failures.

mod balancer;
mod programs;
mod report;

use std::{
    thread,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use trellis_testkit::{process::Nodes, wait_until};

use self::{
    balancer::Balancer,
    programs::{APPLICATIONS, Programs},
    report::Report,
};

/// How long the workers may take to finish all jobs after the producers have stopped.
const FINISH_MAX: Duration = Duration::from_secs(45);

/// A job that is put later than this after a failure cannot have been on its way to a worker of the failed node: the
/// delivery lease (750 ms) and the suspension (1.5 s) have passed.
const IN_TRANSIT_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    RollingRestart,
    KilledFollower,
    KilledLeader,
    FrozenFollower,
}

/// Runs all applications through `event`, prints their counts, and asserts that no job is lost or stuck. Repeated and
/// failed jobs are allowed only where the event explains them.
fn check(event: Event, workers: usize, job_seconds: u64) {
    let mut nodes = Nodes::start(3);
    let balancer = Balancer::start(&nodes);
    let programs = Programs::start(balancer.address, workers, job_seconds);
    programs.wait_for_runs(workers);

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
        Event::KilledFollower | Event::KilledLeader => {
            let node = if event == Event::KilledLeader {
                leader
            } else {
                follower
            };
            nodes.kill(node);
            thread::sleep(IN_TRANSIT_TIME_MAX);
            let in_transit = programs.report();
            nodes.start_node(node);
            in_transit
        }
        Event::FrozenFollower => {
            nodes.signal(follower, Signal::STOP);
            thread::sleep(IN_TRANSIT_TIME_MAX);
            let in_transit = programs.report();
            thread::sleep(Duration::from_secs(20) - IN_TRANSIT_TIME_MAX);
            nodes.signal(follower, Signal::CONT);
            in_transit
        }
    };
    nodes.wait_until_ready();
    programs.wait_for_runs(workers);

    programs.stop_producers();
    let deadline = Instant::now() + FINISH_MAX;
    let jobs_left = || {
        wait_until("the number of jobs", || {
            nodes.status(leader)["jobs"].as_u64().ok_or("none")
        })
    };
    while jobs_left() > 0 && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(200));
    }
    let (report, stuck) = (programs.report(), jobs_left());
    println!("\n{event:?}: {stuck} jobs stuck\n{report}");

    let log = programs.errors();
    assert_eq!(stuck, 0, "{log}");
    for application in &APPLICATIONS {
        let (name, counts) = (application.name, &report.0[application.name]);
        assert_eq!(counts.lost(), [""; 0], "{name} lost jobs");
        if event == Event::RollingRestart || application.repeats_commands {
            assert_eq!(counts.repeated(), [""; 0], "{name} ran jobs twice\n{log}");
        }
        let is_in_transit = |key: &String| {
            !counts.runs.contains_key(key)
                && in_transit
                    .0
                    .get(name)
                    .is_some_and(|earlier| earlier.puts.contains(key))
        };
        let failed: Vec<_> = counts
            .failed
            .iter()
            .filter(|key| !is_in_transit(key))
            .collect();
        assert_eq!(failed, [""; 0], "{name} marked jobs as failed\n{log}");
    }
}

mod short {
    use super::{Event, check};

    #[test]
    fn a_rolling_restart_repeats_and_fails_no_job() {
        check(Event::RollingRestart, 2, 2);
    }
}

mod full {
    use super::{Event, check};

    const WORKERS: usize = 6;
    const JOB_SECONDS: u64 = 4;

    #[test]
    fn rolling_restart() {
        check(Event::RollingRestart, WORKERS, JOB_SECONDS);
    }

    #[test]
    fn killed_follower() {
        check(Event::KilledFollower, WORKERS, JOB_SECONDS);
    }

    #[test]
    fn killed_leader() {
        check(Event::KilledLeader, WORKERS, JOB_SECONDS);
    }

    #[test]
    fn frozen_follower() {
        check(Event::FrozenFollower, WORKERS, JOB_SECONDS);
    }
}
