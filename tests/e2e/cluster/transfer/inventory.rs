//! Fills a server with sample jobs, and compares the jobs that two servers hold, regardless of
//! their IDs.

use std::{collections::BTreeMap, net::SocketAddr};

use bytes::Bytes;
use trellis_testkit::Client;
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

/// How much a job's remaining delay may shrink between two inventories on a busy machine.
const ELAPSED_SECONDS_MAX: u64 = 300;

/// The properties of a job that an import preserves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JobSummary {
    pub(crate) tube: String,
    pub(crate) state: String,
    priority: String,
    ttr: String,
    /// The `time-left` of `stats-job`, in seconds.
    pub(crate) time_left: u64,
}

/// A server's jobs, keyed by body.
pub(crate) type Inventory = BTreeMap<String, JobSummary>;

pub(crate) fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a name")
}

/// Puts ready, delayed and buried jobs into three tubes. All delays exceed an hour, so none expires
/// during a test.
pub(crate) fn fill(address: SocketAddr, jobs: u32) {
    let mut client = Client::connect(address).expect("the server is listening");
    for number in 0..jobs {
        let name = ["mails", "images/new", "late"][number as usize % 3];
        client
            .expect_reply(&Request::Use(tube(name)), &Reply::Using(tube(name)))
            .expect("a tube");
        let delay = if number % 5 == 1 { 4_000 + number } else { 0 };
        let put = Request::Put {
            priority: Priority(number % 7),
            delay: Seconds(delay),
            ttr: Seconds(100 + number % 50),
            body: Bytes::from(format!("{number}\r\n{}", "x".repeat(number as usize % 300))),
        };
        let Ok(Reply::Inserted(job)) = client.request(&put) else {
            panic!("{put:?}");
        };
        if number % 5 == 2 {
            let reserved = client
                .request(&Request::ReserveJob(job))
                .expect("a response");
            assert!(matches!(reserved, Reply::Reserved { .. }), "{reserved:?}");
            let priority = Priority(number % 11);
            client
                .expect_reply(&Request::Bury { job, priority }, &Reply::Buried)
                .expect("the test owns it");
        }
    }
}

/// Peeks at ascending IDs until it has found as many jobs as `stats` reports.
pub(crate) fn read_inventory(address: SocketAddr) -> Inventory {
    let mut client = Client::connect(address).expect("the server is listening");
    let stats = client.statistics(&Request::Stats).expect("stats");
    let states = ["ready", "delayed", "buried", "reserved"];
    let count = |state| stats[&format!("current-jobs-{state}")].parse::<usize>();
    let jobs: usize = states
        .iter()
        .map(|state| count(state).expect("a number"))
        .sum();
    let mut inventory = Inventory::new();
    for id in 1.. {
        if inventory.len() == jobs {
            break;
        }
        assert!(id < 10_000_000, "{} of {jobs} jobs found", inventory.len());
        let found = client
            .request(&Request::Peek(JobId(id)))
            .expect("a response");
        let Reply::Found { job, body } = found else {
            continue;
        };
        let stats = client
            .statistics(&Request::StatsJob(job))
            .expect("it exists");
        let summary = JobSummary {
            tube: stats["tube"].clone(),
            state: stats["state"].clone(),
            priority: stats["pri"].clone(),
            ttr: stats["ttr"].clone(),
            time_left: stats["time-left"].parse().expect("a number"),
        };
        let body = String::from_utf8_lossy(&body).into_owned();
        let duplicate = inventory.insert(body.clone(), summary);
        assert_eq!(duplicate, None, "{body} exists twice");
    }
    inventory
}

/// Asserts that both inventories have the same jobs, allowing for the time that has passed between
/// them.
pub(crate) fn assert_same(before: &Inventory, after: &Inventory) {
    let bodies = |inventory: &Inventory| inventory.keys().cloned().collect::<Vec<_>>();
    assert_eq!(bodies(before), bodies(after));
    for (body, old) in before {
        let new = &after[body];
        let time_left = old.time_left;
        assert_eq!(
            *old,
            JobSummary {
                time_left,
                ..new.clone()
            },
            "{body}"
        );
        if old.state == "delayed" {
            let time_left_min = old.time_left.saturating_sub(ELAPSED_SECONDS_MAX);
            assert!(
                (time_left_min..=old.time_left + 1).contains(&new.time_left),
                "{body}: {old:?}, {new:?}"
            );
        }
    }
}
