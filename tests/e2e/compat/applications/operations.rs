//! The planned operations, performed as the manual describes them.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use trellis_testkit::{
    Client,
    process::{Nodes, temporary_dir},
};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

use super::deployment::{Deployment, Shard};

/// How long a stop may take: 5 s for the balancer, or a job of 3 s and then 2 s of quiet, and as
/// much again for a busy machine. A stop that runs into `drain_timeout_s` takes 30 s.
const STOP_MAX: Duration = Duration::from_secs(10);

/// How long a drain waits for a producer that never pauses.
const PAUSE_WAIT_MAX: Duration = Duration::from_secs(30);

/// How long a node is ready before the next one stops, as the manual and the chart's
/// `minReadySeconds` demand. A Laravel worker reconnects up to 9 s after a stop has begun.
const MIN_READY: Duration = Duration::from_secs(10);

/// The argument of `drain --wait`. It outlasts a long job.
const DRAIN_WAIT: &str = "50";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// Each node in turn gets SIGTERM and starts again, the leader last.
    Restart,
    /// The same for the first three nodes, with `drain --wait` before each SIGTERM.
    Drain,
    /// One node is drained and restarted while a beanstalkd producer on it never pauses.
    LongDrain,
    /// A transfer of leadership, a backup, and a snapshot of each node.
    Upkeep,
    /// Two members join.
    ScaleUp,
    /// They are removed again, while one of them leads.
    ScaleDown,
    /// The leader is stopped, and a node with an empty data directory takes its place.
    Replace,
    /// The cluster gets its second shard.
    AddShard,
}

impl Operation {
    /// Returns how long each of the operation's stops may take, if a node may wait for a long job
    /// for `job_wait`.
    pub(super) fn stop_max(self, job_wait: Duration) -> Duration {
        let stop_max = STOP_MAX + job_wait;
        match self {
            Self::LongDrain => (PAUSE_WAIT_MAX + STOP_MAX / 2).max(stop_max),
            // One command removes both members, and waits 5 s in between.
            Self::ScaleDown => 2 * stop_max + Duration::from_secs(5),
            Self::Restart
            | Self::Drain
            | Self::Upkeep
            | Self::ScaleUp
            | Self::Replace
            | Self::AddShard => stop_max,
        }
    }

    /// Performs the operation on a shard, and returns the length of each stop. Without
    /// `waits_between_nodes`, the next node stops as soon as `upgrade check` allows it.
    pub(super) fn perform(
        self,
        deployment: &mut Deployment,
        shard: usize,
        waits_between_nodes: bool,
    ) -> Vec<Duration> {
        let Shard { members, spares } = &mut deployment.shards[shard];
        let wait_between_nodes = || {
            if waits_between_nodes {
                thread::sleep(MIN_READY);
            }
        };
        let start_again = |members: &mut Nodes, node: usize| {
            members.nodes[node].start().expect("the node starts");
            members.wait_until_ready();
            if shard == 0 {
                let launch = &members.nodes[node].launch;
                deployment.balancer.wait_until_routes(launch, true);
            }
            wait_between_nodes();
        };
        let leader = members.leader();
        let mut stops = Vec::new();
        match self {
            Self::Restart | Self::Drain => {
                for node in [1, 2, 3].map(|step| (leader + step) % 3) {
                    stops.push(stop(members, node, self == Self::Drain));
                    start_again(members, node);
                }
            }
            Self::LongDrain => {
                stops.push(drain_under_a_steady_producer(members));
                start_again(members, 0);
            }
            Self::Upkeep => {
                let directory = temporary_dir().expect("a directory");
                let path = directory.path().to_str().expect("UTF-8");
                members.admin(leader, &["member", "transfer-leader"]);
                members.admin(leader, &["backup", "save", path]);
                for node in 0..members.nodes.len() {
                    members.admin(node, &["snapshot"]);
                }
            }
            Self::ScaleUp => {
                members.nodes.append(spares);
                for node in &mut members.nodes[3..] {
                    node.start().expect("the node starts");
                }
                members.wait_until_ready();
                members.admin(0, &["scale", "--to", "5"]);
            }
            Self::ScaleDown => {
                wait_until_a_node_can_stop(members);
                members.admin(0, &["member", "transfer-leader", "trellis-4"]);
                let start = Instant::now();
                members.admin(0, &["scale", "--to", "3"]);
                stops.push(start.elapsed());
                // The removed nodes exit by themselves.
                members.wait_for_exit(3);
                members.wait_for_exit(4);
                members.nodes.truncate(3);
                wait_between_nodes();
            }
            Self::Replace => {
                stops.push(stop(members, leader, false));
                fs::remove_dir_all(members.data_dir(leader)).expect("a data directory");
                start_again(members, leader);
                wait_until_a_node_can_stop(members);
            }
            Self::AddShard => deployment.add_shard(),
        }
        stops
    }
}

fn wait_until_a_node_can_stop(members: &Nodes) {
    members.admin(0, &["upgrade", "check", "--wait", "60"]);
}

/// Stops the node, and returns how long that took.
fn stop(members: &mut Nodes, node: usize, drains_first: bool) -> Duration {
    wait_until_a_node_can_stop(members);
    let start = Instant::now();
    if drains_first {
        members.admin(node, &["drain", "--wait", DRAIN_WAIT]);
    }
    members.signal(node, Signal::TERM);
    let status = members.nodes[node].wait_for_exit(2 * PAUSE_WAIT_MAX);
    assert!(status.expect("an exit").success(), "{}", members.log(node));
    start.elapsed()
}

/// Drains and stops node 0 while a client puts two jobs per second there, and deletes those jobs.
fn drain_under_a_steady_producer(members: &mut Nodes) -> Duration {
    let tube = TubeName::parse(b"steady").expect("a valid name");
    let mut producer = Client::for_tube(members.address(0), &tube).expect("a client");
    let producer = thread::spawn(move || {
        while producer.put("steady", 0).is_ok() {
            thread::sleep(Duration::from_millis(500));
        }
    });
    let length = stop(members, 0, true);
    producer.join().expect("no panic");
    let mut worker = Client::for_tube(members.address(1), &tube).expect("a client");
    while let Some((job, _)) = worker.reserve(0).expect("a reply") {
        worker
            .expect_reply(&Request::Delete(job), &Reply::Deleted)
            .expect("a deletion");
    }
    length
}
