//! Tests of when tubes are created and removed, and of waiters for tubes that do not exist.

use trellis_queue::{Command, CommandReply, CommandStatus, LeaderCommand};

use crate::fixture::{Fixture, incarnation, name, reserve, tube_ref};

fn tube_names(fixture: &Fixture) -> Vec<&str> {
    fixture.machine.tubes().map(|name| name.as_str()).collect()
}

/// Edge 113.
#[test]
fn the_default_tube_always_exists() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put(alice, "default");
    fixture.delete(alice, job);
    fixture.add_reference(alice, "default");
    fixture.remove_reference(alice, "default");
    assert_eq!(tube_names(&fixture), ["default"]);
    assert_eq!(
        fixture.tube("default").deletes,
        1,
        "its counters are kept too"
    );
}

/// Edge 113: a job in any state keeps its tube.
#[test]
fn a_tube_exists_while_it_has_jobs() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let ready = fixture.put(alice, "ready");
    let delayed = fixture.put_with(alice, "delayed", 0, 9, 60);
    let buried = fixture.put(alice, "buried");
    fixture.try_reserve(alice, &["buried"]);
    fixture.bury(alice, buried, 0);
    let reserved = fixture.put(alice, "held");
    fixture.try_reserve(alice, &["held"]);
    assert_eq!(
        tube_names(&fixture),
        ["default", "ready", "delayed", "buried", "held"]
    );
    for job in [ready, delayed, buried, reserved] {
        assert_eq!(fixture.delete(alice, job), CommandReply::Deleted);
    }
    assert_eq!(tube_names(&fixture), ["default"]);
}

/// Edge 113. An incarnation has one reference to a tube for all its sessions.
#[test]
fn a_tube_exists_while_an_incarnation_refers_to_it() {
    let mut fixture = Fixture::new();
    let (local, remote) = (
        fixture.new_session(),
        fixture.new_session_on(incarnation(2, 1)),
    );
    assert_eq!(
        fixture.add_reference(local, "mail"),
        CommandReply::TubeRefUpdated
    );
    assert_eq!(
        fixture.add_reference(local, "mail"),
        CommandReply::TubeRefUpdated,
        "setting is idempotent"
    );
    assert_eq!(
        fixture.add_reference(remote, "mail"),
        CommandReply::TubeRefUpdated
    );
    assert!(
        fixture
            .machine
            .has_reference(incarnation(1, 1), &name("mail"))
    );
    fixture.remove_reference(local, "mail");
    assert!(
        !fixture
            .machine
            .has_reference(incarnation(1, 1), &name("mail"))
    );
    assert_eq!(tube_names(&fixture), ["default", "mail"]);
    fixture.remove_reference(local, "mail");
    assert_eq!(
        tube_names(&fixture),
        ["default", "mail"],
        "removing a reference twice does not affect another node's"
    );
    fixture.remove_reference(remote, "mail");
    assert_eq!(tube_names(&fixture), ["default"]);
    assert_eq!(
        fixture.remove_reference(remote, "mail"),
        CommandReply::TubeRefUpdated,
        "clearing is idempotent"
    );
}

#[test]
fn ending_an_incarnation_removes_its_references() {
    let mut fixture = Fixture::new();
    let (local, remote) = (
        fixture.new_session(),
        fixture.new_session_on(incarnation(2, 1)),
    );
    fixture.add_reference(remote, "remote-only");
    fixture.add_reference(remote, "shared");
    fixture.add_reference(local, "shared");
    fixture.apply_leader_command(LeaderCommand::ExpireIncarnation(incarnation(2, 1)));
    assert_eq!(tube_names(&fixture), ["default", "shared"]);
    assert!(
        !fixture
            .machine
            .has_reference(incarnation(2, 1), &name("shared"))
    );
}

/// Edge 114.
#[test]
fn a_recreated_tube_has_new_counters() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put(alice, "mail");
    fixture.add_reference(alice, "mail");
    fixture.delete(alice, job);
    assert_eq!(
        (
            fixture.tube("mail").total_jobs,
            fixture.tube("mail").deletes
        ),
        (1, 1)
    );
    fixture.remove_reference(alice, "mail");
    fixture.add_reference(alice, "mail");
    assert_eq!(
        (
            fixture.tube("mail").total_jobs,
            fixture.tube("mail").deletes
        ),
        (0, 0)
    );
}

/// Edge 115.
#[test]
fn pause_kick_and_reserve_do_not_create_a_tube() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.pause(alice, "a", 1);
    fixture.kick(alice, "b", 1);
    fixture.poll(alice, &["c"]);
    fixture.remove_reference(alice, "d");
    fixture.reserve_blocking(alice, &["e"]);
    assert_eq!(tube_names(&fixture), ["default"]);
}

/// The tube is removed while a session waits for it. The next put creates it again, and the waiter
/// gets the job.
#[test]
fn a_blocked_reserve_outlives_its_tube() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.add_reference(alice, "mail");
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.pause(alice, "mail", 60);
    fixture.remove_reference(alice, "mail");
    assert!(!fixture.tube_exists("mail"));
    let job = fixture.put(alice, "mail");
    assert_eq!(fixture.take_received_job(bob), Some(job));
}

#[test]
fn a_new_tube_counts_existing_waiters() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (
        fixture.new_session(),
        fixture.new_session_on(incarnation(2, 1)),
    );
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.add_reference(alice, "mail");
    assert_eq!(fixture.tube("mail").waiting, 1);
}

/// A tube reference belongs to the incarnation, so it is not skipped even if a blocked session's
/// connection submits it.
#[test]
fn a_tube_ref_is_applied_while_its_session_is_blocked() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let statuses = fixture.apply_batch(vec![
        (alice, reserve(&["mail"])),
        (alice, tube_ref("mail", true)),
        (
            alice,
            Command::Touch {
                job: trellis_types::JobId(1),
            },
        ),
    ]);
    assert_eq!(
        statuses,
        [
            CommandStatus::Blocked,
            CommandStatus::Reply(CommandReply::TubeRefUpdated),
            CommandStatus::Skipped
        ]
    );
    assert!(fixture.tube_exists("mail"));
}
