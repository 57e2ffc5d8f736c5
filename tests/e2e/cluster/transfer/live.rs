//! Imports from a running server with `trellis import --from`.

use std::collections::BTreeMap;

use trellis_testkit::Client;
use trellis_types::{JobId, Priority, Seconds};
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    beanstalkd, from_to_args,
    inventory::{Inventory, assert_same, fill, read_inventory, tube},
    join_args, node, run_import,
};

const JOBS: u32 = 300;

#[test]
fn ready_delayed_and_buried_jobs_move_to_trellis_and_back() {
    let (old, new) = (beanstalkd(&[]), node());
    fill(old.address(), JOBS);
    let mut client = Client::connect(old.address()).expect("the server is listening");
    let pause = |delay| Request::PauseTube {
        tube: tube("late"),
        delay: Seconds(delay),
    };
    client
        .expect_reply(&pause(2_000), &Reply::Paused)
        .expect("it exists");
    let before = read_inventory(old.address());

    let endpoints = from_to_args(old.address(), new.address());
    let dry_run = run_import(&join_args(&endpoints, &["--dry-run"]));
    assert_eq!(dry_run.report["would_move"], JOBS, "{dry_run:?}");
    assert_same(&before, &read_inventory(old.address()));

    let outcome = run_import(&join_args(&endpoints, &[]));
    assert_eq!(
        (outcome.code, &outcome.report["moved"]),
        (Some(0), &JOBS.into()),
        "{outcome:?}"
    );
    assert_eq!(outcome.report["doubled"].as_array().map(Vec::len), Some(0));
    assert_eq!(read_inventory(old.address()), Inventory::new());
    assert_same(&before, &read_inventory(new.address()));
    let mut target_client = Client::connect(new.address()).expect("the server is listening");
    let tube_stats = target_client
        .statistics(&Request::StatsTube(tube("late")))
        .expect("it exists");
    let pause_left: u32 = tube_stats["pause-time-left"].parse().expect("a number");
    assert!(
        (1_700..=2_000).contains(&pause_left),
        "the pause is imported too: {pause_left}"
    );

    let reverse_endpoints = from_to_args(new.address(), old.address());
    // The node has no HTTP API, so the import cannot tell that its tubes are plain.
    let outcome = run_import(&join_args(&reverse_endpoints, &["--yes"]));
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    assert_eq!(read_inventory(new.address()), Inventory::new());
    assert_same(&before, &read_inventory(old.address()));
}

#[test]
fn one_tube_can_be_moved_alone_and_reserved_jobs_are_waited_for() {
    let (old, new) = (beanstalkd(&[]), node());
    fill(old.address(), 90);
    let mut worker =
        Client::for_tube(old.address(), &tube("mails")).expect("the server is listening");
    let (reserved_job, _) = worker.reserve(0).expect("a response").expect("a job");

    let endpoints = from_to_args(old.address(), new.address());
    let filter_args = ["--tube", "mails", "--tube", "nobody", "--wait", "0"];
    let outcome = run_import(&join_args(&endpoints, &filter_args));
    assert_eq!(outcome.code, Some(75), "{outcome:?}");
    assert_eq!(outcome.report["moved"], 29);
    assert_eq!(outcome.report["left"]["reserved"], 1);
    assert!(outcome.stderr.contains("no tube nobody"), "{outcome:?}");
    assert!(
        outcome.stderr.contains("1 job was reserved by workers"),
        "{outcome:?}"
    );

    worker
        .expect_reply(&Request::Delete(reserved_job), &Reply::Deleted)
        .expect("the worker has the job reserved");
    let outcome = run_import(&join_args(&endpoints, &filter_args));
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    let mut tubes = BTreeMap::new();
    for job in read_inventory(old.address()).into_values() {
        *tubes.entry(job.tube).or_insert(0) += 1;
    }
    assert_eq!(
        tubes,
        BTreeMap::from([("images/new".into(), 30), ("late".into(), 30)])
    );
}

#[test]
fn the_ready_jobs_of_a_paused_tube_keep_their_order() {
    const URGENT: u64 = 100;
    let old = beanstalkd(&[]);
    let new = beanstalkd(&[]);
    let mut client = Client::connect(old.address()).expect("the server is listening");
    for number in 1..=200 {
        let put = Request::Put {
            priority: Priority(u32::from(number != URGENT)),
            delay: Seconds(0),
            ttr: Seconds(60),
            body: number.to_string().into(),
        };
        client
            .expect_reply(&put, &Reply::Inserted(JobId(number)))
            .expect("a job");
    }
    let pause = Request::PauseTube {
        tube: tube("default"),
        delay: Seconds(86_400),
    };
    client
        .expect_reply(&pause, &Reply::Paused)
        .expect("it exists");

    let outcome = run_import(&join_args(&from_to_args(old.address(), new.address()), &[]));
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    let mut client = Client::connect(new.address()).expect("the server is listening");
    for number in [URGENT]
        .into_iter()
        .chain(1..URGENT)
        .chain(URGENT + 1..=200)
    {
        let Ok(Reply::Found { job, body }) = client.request(&Request::PeekReady) else {
            panic!("job {number} is missing");
        };
        assert_eq!(body, number.to_string());
        client
            .expect_reply(&Request::Delete(job), &Reply::Deleted)
            .expect("it exists");
    }
}

#[test]
fn impossible_imports_are_refused_with_a_reason() {
    let (old, new) = (beanstalkd(&["-z", "100000"]), node());
    let closed_port = "127.0.0.1:1".parse().expect("an address");
    let missing = run_import(&join_args(&from_to_args(closed_port, new.address()), &[]));
    assert_eq!(missing.code, Some(69), "{missing:?}");
    let socket = run_import(&[
        "--from",
        "unix:old.sock",
        "--to",
        &new.address().to_string(),
    ]);
    assert_eq!(socket.code, Some(69), "{socket:?}");
    assert!(socket.stderr.contains("--binlog"), "{socket:?}");
    let same_server = run_import(&join_args(&from_to_args(new.address(), new.address()), &[]));
    assert_eq!(same_server.code, Some(64), "{same_server:?}");
    assert!(
        same_server.stderr.contains("the same server or cluster"),
        "{same_server:?}"
    );

    let mut client = Client::connect(old.address()).expect("the server is listening");
    client.put(&"x".repeat(70_000), 0).expect("-z allows it");
    let too_long = run_import(&join_args(&from_to_args(old.address(), new.address()), &[]));
    assert_eq!(too_long.code, Some(1), "{too_long:?}");
    assert!(
        too_long.stderr.contains("raise body_bytes_max"),
        "{too_long:?}"
    );
    assert_eq!(
        read_inventory(old.address()).len(),
        1,
        "the job is still in the source"
    );
}
