//! The exact cost, in log entries and read indexes, of the commands that frameworks send.

use std::{net::SocketAddr, time::Duration};

use trellis_testkit::{
    Client, Roles,
    admin::get,
    process::{Cluster, ProxyProcess, Timers, trellis_binary},
    wait_until,
};
use trellis_types::{JobId, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

const ROUNDS: u64 = 10;

/// A cluster with a blocked worker on every node.
struct Deployment {
    cluster: Cluster,
    roles: Roles,
    _blocked_workers: Vec<Client>,
}

#[derive(Debug, PartialEq)]
struct Cost {
    entries: u64,
    read_indexes: u64,
}

impl Deployment {
    fn start(timers: Timers) -> Self {
        let cluster = Cluster::builder()
            .nodes(3)
            .timers(timers)
            .start()
            .expect("a cluster");
        let block = |node| {
            let mut worker =
                Client::for_tube(cluster.address(node), &tube("other")).expect("a client");
            worker.send(&Request::Reserve).expect("sent");
            worker
        };
        Self {
            _blocked_workers: (0..3).map(block).collect(),
            roles: Roles::discover(&cluster),
            cluster,
        }
    }

    fn address(&self) -> SocketAddr {
        self.cluster.address(self.roles.followers[0])
    }

    fn connect(&self) -> Client {
        Client::connect(self.address()).expect("a client")
    }

    fn counter(&self, node: u16, name: &str) -> u64 {
        let metrics = get(self.cluster.admin_address(node), "/metrics").expect("metrics");
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.expect(name).parse().expect("a number")
    }

    fn total_cost(&self) -> Cost {
        let follower = self.roles.followers[0];
        Cost {
            entries: self.counter(self.roles.leader, "trellis_log_entries_total"),
            read_indexes: self.counter(follower, "trellis_read_index_requests_total"),
        }
    }

    /// Asserts what one `round` costs in steady state, with `jobs` jobs per round waiting in the
    /// tube `low`.
    ///
    /// The first use of a tube costs an entry, and the cluster writes some by itself after its
    /// start. The measurement is therefore repeated until it is free of those.
    fn assert_cost(&self, jobs: u64, (entries, read_indexes): (u64, u64), mut round: impl FnMut()) {
        let expected = Cost {
            entries: entries * ROUNDS,
            read_indexes: read_indexes * ROUNDS,
        };
        wait_until(&format!("{ROUNDS} rounds cost {expected:?}"), || {
            let mut producer = self.connect();
            producer
                .request(&Request::Use(tube("low")))
                .expect("a reply");
            for _ in 0..jobs * ROUNDS {
                producer.put("job", 0).expect("a job");
            }
            drop(producer);
            let before = self.total_cost();
            (0..ROUNDS).for_each(|_| round());
            let after = self.total_cost();
            let cost = Cost {
                entries: after.entries - before.entries,
                read_indexes: after.read_indexes - before.read_indexes,
            };
            if cost == expected { Ok(()) } else { Err(cost) }
        });
    }
}

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a valid name")
}

/// Polls one queue as Laravel does: it watches that tube, ignores the previous one, and does not
/// wait.
fn poll(worker: &mut Client, watched: &mut TubeName, queue: &str) -> Option<JobId> {
    let previous = std::mem::replace(watched, tube(queue));
    worker
        .request(&Request::Watch(tube(queue)))
        .expect("a reply");
    worker.request(&Request::ListTubesWatched).expect("a reply");
    if previous != *watched {
        worker
            .expect_reply(&Request::Ignore(previous), &Reply::Watching(1))
            .expect("ignored");
    }
    worker.reserve(0).expect("a reply").map(|(job, _)| job)
}

fn process_like_laravel(worker: &mut Client, job: JobId) {
    let stats = worker
        .statistics(&Request::StatsJob(job))
        .expect("statistics");
    assert_eq!((&*stats["state"], &*stats["reserves"]), ("reserved", "1"));
    worker
        .expect_reply(&Request::Delete(job), &Reply::Deleted)
        .expect("deleted");
}

#[test]
fn a_put_costs_one_entry_also_on_a_connection_of_its_own() {
    let deployment = Deployment::start(Timers::Tolerant);
    let mut producer =
        Client::for_tube(deployment.address(), &tube("long-lived")).expect("a client");
    deployment.assert_cost(0, (1, 0), || {
        producer.put("job", 0).expect("a job");
    });
    deployment.assert_cost(0, (1, 0), || {
        let mut request = deployment.connect();
        request
            .request(&Request::Use(tube("web")))
            .expect("a reply");
        request.put("job", 0).expect("a job");
    });
}

#[test]
fn a_job_costs_its_worker_two_entries_and_no_read_index() {
    let deployment = Deployment::start(Timers::Tolerant);
    let mut plain = Client::for_tube(deployment.address(), &tube("low")).expect("a client");
    deployment.assert_cost(1, (2, 0), || {
        let (job, _) = plain.reserve(5).expect("a reply").expect("a job");
        plain
            .expect_reply(&Request::Delete(job), &Reply::Deleted)
            .expect("deleted");
    });
    let (mut laravel, mut watched) = (deployment.connect(), tube("default"));
    deployment.assert_cost(1, (2, 0), || {
        let job = poll(&mut laravel, &mut watched, "low").expect("a job");
        process_like_laravel(&mut laravel, job);
    });
}

/// Only a read index can prove that a tube is empty.
#[test]
fn a_poll_of_an_empty_queue_costs_a_read_index_and_no_entry() {
    let deployment = Deployment::start(Timers::Tolerant);
    let (mut worker, mut watched) = (deployment.connect(), tube("default"));
    deployment.assert_cost(1, (2, 2), || {
        let job = ["high", "medium", "low"].map(|queue| poll(&mut worker, &mut watched, queue));
        let [None, None, Some(job)] = job else {
            panic!("{job:?}")
        };
        process_like_laravel(&mut worker, job);
    });
    deployment.assert_cost(0, (0, 3), || {
        for queue in ["high", "medium", "low"] {
            assert_eq!(poll(&mut worker, &mut watched, queue), None);
        }
    });
}

#[test]
fn a_node_without_a_leader_stops_answering_stats_job_for_its_own_reservations() {
    let deployment = Deployment::start(Timers::Production);
    let mut worker = deployment.connect();
    let job = worker.put("job", 0).expect("a job");
    worker.reserve(5).expect("a reply").expect("the job");
    for node in [deployment.roles.leader, deployment.roles.followers[1]] {
        deployment.cluster.freeze(node).expect("frozen");
    }
    wait_until("stats-job gets no statistics", || {
        worker.send(&Request::StatsJob(job)).expect("sent");
        if !worker
            .reply_arrives_within(Duration::from_secs(2))
            .expect("connected")
        {
            return Ok(());
        }
        Err(worker.receive())
    });
}

#[test]
fn a_web_request_through_the_proxy_costs_one_entry() {
    let deployment = Deployment::start(Timers::Tolerant);
    let binary = trellis_binary().expect("a binary");
    let proxy = ProxyProcess::start(&binary, [deployment.address()], &[]).expect("a proxy");
    deployment.assert_cost(0, (1, 0), || {
        let mut producer = Client::connect(proxy.address).expect("a client");
        producer
            .request(&Request::Use(tube("web")))
            .expect("a reply");
        producer.put("job", 0).expect("a job");
    });
}
