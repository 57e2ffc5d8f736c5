//! Tests of `use`, `watch` and `ignore`, and of the tube references that they create.

use trellis_queue::LeaderCommand;
use trellis_types::limits;

use super::*;

#[test]
fn the_first_use_of_a_tube_waits_for_its_reference_and_the_next_does_not() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [Request::Use(tube("mail"))]);
    assert_eq!(ann.take_replies(), [""; 0]);
    fixture.send(&bob, [Request::Watch(tube("mail"))]);
    assert_eq!(
        bob.take_replies(),
        [""; 0],
        "a TubeRef of that tube is outstanding"
    );
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["using mail"]);
    assert_eq!(bob.take_replies(), ["watching 2"]);
    assert!(
        fixture
            .machine
            .has_reference(SessionFixture::incarnation(1), &tube("mail"))
    );
    let logged = fixture.logged_commands;
    let eve = fixture.connect();
    fixture.send(
        &eve,
        [Request::Watch(tube("mail")), Request::Use(tube("mail"))],
    );
    assert_eq!(eve.take_replies(), ["watching 2", "using mail"], "at once");
    assert_eq!(fixture.logged_commands, logged);
}

#[test]
fn a_full_watch_list_rejects_new_tubes_until_one_is_ignored() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    for nth in 1..limits::WATCH_NAMES_MAX_DEFAULT {
        fixture.send(&ann, [Request::Watch(tube(&format!("tube-{nth}")))]);
        fixture.commit_all();
    }
    let replies = ann.take_replies();
    assert_eq!(replies.last().map(String::as_str), Some("watching 1024"));
    fixture.send(
        &ann,
        [Request::Watch(tube("more")), Request::Watch(tube("tube-7"))],
    );
    assert_eq!(ann.take_replies(), ["OutOfMemory", "watching 1024"]);
    assert!(
        !fixture
            .machine
            .has_reference(SessionFixture::incarnation(1), &tube("more"))
    );

    fixture.send(
        &ann,
        [
            Request::Ignore(tube("tube-7")),
            Request::Watch(tube("more")),
        ],
    );
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["watching 1023", "watching 1024"]);
}

#[test]
fn a_tube_exists_while_a_session_uses_or_watches_it() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [Request::Use(tube("mail"))]);
    fixture.send(&bob, [Request::Watch(tube("mail"))]);
    fixture.commit_all();
    fixture.send(&ann, [Request::Use(tube("default"))]);
    fixture.table.submit_all_cleanup();
    fixture.commit_all();
    assert_eq!(fixture.machine.tubes().count(), 2, "Bob watches it");
    fixture.disconnect(&bob);
    fixture.table.submit_all_cleanup();
    fixture.commit_all();
    assert_eq!(fixture.machine.tubes().count(), 1);
    assert!(
        !fixture
            .machine
            .has_reference(SessionFixture::incarnation(1), &tube("mail"))
    );
}

#[test]
fn a_reference_is_set_again_while_its_removal_is_in_flight() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [Request::Use(tube("mail"))]);
    fixture.commit_all();
    fixture.send(&ann, [Request::Use(tube("default"))]);
    fixture.table.submit_all_cleanup();
    fixture.send_batches();
    fixture.send(&bob, [Request::Use(tube("mail"))]);
    assert_eq!(
        bob.take_replies(),
        [""; 0],
        "the machine is about to forget the tube"
    );
    fixture.commit_all();
    assert_eq!(bob.take_replies(), ["using mail"]);
    assert!(
        fixture
            .machine
            .has_reference(SessionFixture::incarnation(1), &tube("mail"))
    );
}

#[test]
fn a_pipelined_put_goes_to_the_tube_of_the_preceding_use() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(
        &ann,
        [
            Request::Use(tube("a")),
            put("1"),
            Request::Use(tube("b")),
            put("2"),
            put("3"),
            Request::ListTubeUsed,
        ],
    );
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        [
            "using a",
            "inserted 1",
            "using b",
            "inserted 2",
            "inserted 3",
            "using b"
        ]
    );
    let ready = |name| {
        fixture
            .machine
            .tube(&tube(name), Timestamp(0))
            .map(|view| view.ready)
    };
    assert_eq!((ready("a"), ready("b")), (Some(1), Some(2)));
}

#[test]
fn a_resubmitted_put_goes_to_its_original_tube() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(
        &ann,
        [
            RESERVE,
            put("into default"),
            Request::Use(tube("b")),
            put("into b"),
        ],
    );
    fixture.commit_all();
    fixture.send(&bob, [put("x")]);
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        ["reserved 1", "inserted 2", "using b", "inserted 3"]
    );
    let tube_of = |job| {
        fixture
            .machine
            .job(JobId(job), Timestamp(0))
            .map(|view| view.tube)
    };
    assert_eq!(tube_of(2), Some(tube("default")));
    assert_eq!(tube_of(3), Some(tube("b")));
    assert!(
        fixture
            .machine
            .has_reference(SessionFixture::incarnation(1), &tube("b"))
    );
}

#[test]
fn ignore_moves_the_last_watched_tube_into_the_gap() {
    // See edges 109 to 111 in the protocol specification.
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(
        &ann,
        [
            Request::Ignore(tube("default")),
            Request::Watch(tube("a")),
            Request::Watch(tube("b")),
            Request::Watch(tube("c")),
            Request::Watch(tube("c")),
            Request::Ignore(tube("nowhere")),
            Request::Ignore(tube("default")),
            Request::ListTubesWatched,
        ],
    );
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        [
            "NotIgnored",
            "watching 2",
            "watching 3",
            "watching 4",
            "watching 4",
            "watching 4",
            "watching 3",
            "c,a,b"
        ]
    );
}

#[test]
fn exceeding_the_tube_limit_fails_and_changes_nothing() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.apply_leader_command(LeaderCommand::Set(trellis_queue::Setting::TubesMax(1)));
    fixture.send(
        &ann,
        [Request::Use(tube("mail")), Request::Watch(tube("mail"))],
    );
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["OutOfMemory", "OutOfMemory"]);
    fixture.send(&ann, [Request::ListTubeUsed, Request::ListTubesWatched]);
    assert_eq!(ann.take_replies(), ["using default", "default"]);
    assert_eq!(fixture.table.tube_ref_counts(&tube("mail")), (0, 0));
    fixture.commit_all();
    assert_eq!(fixture.machine.tubes().count(), 1);
}

#[test]
fn using_and_watching_are_counted_per_connection() {
    // See edge 120 in the protocol specification.
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    assert_eq!(fixture.table.tube_ref_counts(&tube("default")), (2, 2));
    fixture.send(
        &ann,
        [
            Request::Use(tube("a")),
            Request::Use(tube("a")),
            Request::Watch(tube("a")),
        ],
    );
    fixture.commit_all();
    assert_eq!(fixture.table.tube_ref_counts(&tube("a")), (1, 1));
    assert_eq!(fixture.table.tube_ref_counts(&tube("default")), (1, 2));
    fixture.disconnect(&bob);
    assert_eq!(fixture.table.tube_ref_counts(&tube("default")), (0, 1));
}
