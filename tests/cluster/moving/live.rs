use std::collections::BTreeMap;

use trellis_tests::Client;
use trellis_types::Seconds;
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    beanstalkd, from_to, imported, node,
    picture::{Picture, assert_same, fill, picture, tube},
    words,
};

const JOBS: u32 = 300;

#[test]
fn jobs_in_all_states_move_over_and_back_again() {
    let (old, new) = (beanstalkd(&[]), node());
    fill(old.address(), JOBS);
    let mut client = Client::connect(old.address()).expect("it listens");
    let pause = |delay| Request::PauseTube {
        tube: tube("late"),
        delay: Seconds(delay),
    };
    client
        .demand(&pause(2_000), &Reply::Paused)
        .expect("it exists");
    let before = picture(old.address());

    let over = from_to(old.address(), new.address());
    let counted = imported(&words(&over, &["--dry-run"]));
    assert_eq!(counted.report["would_move"], JOBS, "{counted:?}");
    assert_same(&before, &picture(old.address()));

    let moved = imported(&words(&over, &[]));
    assert_eq!(
        (moved.code, &moved.report["moved"]),
        (Some(0), &JOBS.into()),
        "{moved:?}"
    );
    assert_eq!(moved.report["doubled"].as_array().map(Vec::len), Some(0));
    assert_eq!(picture(old.address()), Picture::new());
    assert_same(&before, &picture(new.address()));
    let mut at_new = Client::connect(new.address()).expect("it listens");
    let late = at_new
        .statistics(&Request::StatsTube(tube("late")))
        .expect("it exists");
    let left: u32 = late["pause-time-left"].parse().expect("a number");
    assert!(
        (1_700..=2_000).contains(&left),
        "its pause goes along: {left}"
    );

    let back = from_to(new.address(), old.address());
    let moved = imported(&words(&back, &[]));
    assert_eq!(moved.code, Some(0), "{moved:?}");
    assert_eq!(picture(new.address()), Picture::new());
    assert_same(&before, &picture(old.address()));
}

#[test]
fn one_tube_can_be_moved_alone_and_reserved_jobs_are_waited_for() {
    let (old, new) = (beanstalkd(&[]), node());
    fill(old.address(), 90);
    let mut worker = Client::at_tube(old.address(), &tube("mails")).expect("it listens");
    let (held, _) = worker.reserve(0).expect("an answer").expect("a job");

    let over = from_to(old.address(), new.address());
    let only = ["--tube", "mails", "--tube", "nobody", "--wait", "0"];
    let moved = imported(&words(&over, &only));
    assert_eq!(moved.code, Some(75), "{moved:?}");
    assert_eq!(moved.report["moved"], 29);
    assert_eq!(moved.report["left"]["reserved"], 1);
    assert!(moved.said.contains("no tube nobody"), "{moved:?}");
    assert!(
        moved.said.contains("1 job was reserved by workers"),
        "{moved:?}"
    );

    worker
        .demand(&Request::Delete(held), &Reply::Deleted)
        .expect("it is held");
    let moved = imported(&words(&over, &only));
    assert_eq!(moved.code, Some(0), "{moved:?}");
    let mut tubes = BTreeMap::new();
    for job in picture(old.address()).into_values() {
        *tubes.entry(job.tube).or_insert(0) += 1;
    }
    assert_eq!(
        tubes,
        BTreeMap::from([("images/new".into(), 30), ("late".into(), 30)])
    );
}

#[test]
fn what_can_not_work_is_refused_with_its_reason() {
    let (old, new) = (beanstalkd(&["-z", "100000"]), node());
    let nobody = "127.0.0.1:1".parse().expect("an address");
    let missing = imported(&words(&from_to(nobody, new.address()), &[]));
    assert_eq!(missing.code, Some(69), "{missing:?}");
    let itself = imported(&words(&from_to(new.address(), new.address()), &[]));
    assert_eq!(itself.code, Some(64), "{itself:?}");
    assert!(
        itself.said.contains("the same server or cluster"),
        "{itself:?}"
    );

    let mut client = Client::connect(old.address()).expect("it listens");
    client.put(&"x".repeat(70_000), 0).expect("-z allows it");
    let too_long = imported(&words(&from_to(old.address(), new.address()), &[]));
    assert_eq!(too_long.code, Some(1), "{too_long:?}");
    assert!(
        too_long.said.contains("raise body_bytes_max"),
        "{too_long:?}"
    );
    assert_eq!(picture(old.address()).len(), 1, "it is still there");
}
