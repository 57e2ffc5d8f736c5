//! Tests of batch sequence numbers, and of the commands that are skipped after a blocked reserve.

use trellis_queue::{
    Batch, BatchItem, BatchStatus, Command, CommandReply, CommandStatus, EntryContent, Event,
    LeaderCommand, UndeliveredJobs,
};
use trellis_types::{ConnectionId, JobId};

use crate::fixture::{Fixture, incarnation, put, reserve};

fn put_mail() -> Command {
    put("mail", 0, 0, 60, "letter")
}

#[test]
fn a_duplicate_batch_is_not_applied_again() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let applied =
        BatchStatus::Applied(vec![CommandStatus::Reply(CommandReply::Inserted(JobId(1)))]);
    assert_eq!(
        fixture.apply_batch_with_seq(alice.incarnation, 1, vec![(alice, put_mail())]),
        applied
    );
    for _ in 0..2 {
        assert_eq!(
            fixture.apply_batch_with_seq(alice.incarnation, 1, vec![(alice, put_mail())]),
            BatchStatus::Duplicate
        );
    }
    assert_eq!(
        fixture.apply_batch_with_seq(alice.incarnation, 0, vec![(alice, put_mail())]),
        BatchStatus::Duplicate
    );
    assert_eq!(fixture.server().total_jobs, 1);
}

#[test]
fn a_batch_that_would_leave_a_gap_is_rejected() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let gap = BatchStatus::Gap { last_seq: 0 };
    assert_eq!(
        fixture.apply_batch_with_seq(alice.incarnation, 2, vec![(alice, put_mail())]),
        gap
    );
    assert_eq!(
        fixture.apply_batch_with_seq(alice.incarnation, u64::MAX, vec![(alice, put_mail())]),
        gap
    );
    assert_eq!(fixture.server().total_jobs, 0);
    assert!(matches!(
        fixture.apply_batch_with_seq(alice.incarnation, 1, vec![(alice, put_mail())]),
        BatchStatus::Applied(_)
    ));
    assert!(matches!(
        fixture.apply_batch_with_seq(alice.incarnation, 2, vec![(alice, put_mail())]),
        BatchStatus::Applied(_)
    ));
}

#[test]
fn a_batch_of_an_incarnation_that_is_not_open_is_rejected() {
    let mut fixture = Fixture::new();
    let unknown_node = fixture.new_session_on(incarnation(7, 1));
    let future_epoch = fixture.new_session_on(incarnation(1, 2));
    for session in [unknown_node, future_epoch] {
        assert_eq!(
            fixture.apply_batch_with_seq(session.incarnation, 1, vec![(session, put_mail())]),
            BatchStatus::NotOpen
        );
    }
    let expired = fixture.new_session();
    fixture.apply_leader_command(LeaderCommand::ExpireIncarnation(expired.incarnation));
    assert_eq!(
        fixture.apply_batch_with_seq(expired.incarnation, 1, vec![(expired, put_mail())]),
        BatchStatus::NotOpen
    );
    assert_eq!(fixture.server().total_jobs, 0);
}

/// Even an empty batch uses up its sequence number.
#[test]
fn the_sequence_counts_batches_not_commands() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    assert_eq!(
        fixture.apply_batch_with_seq(alice.incarnation, 1, vec![]),
        BatchStatus::Applied(vec![])
    );
    assert_eq!(fixture.last_seq(alice.incarnation), 1);
}

/// The timers fire first. Each batch's event then precedes the deferred replies that the batch
/// causes.
#[test]
fn events_are_in_causal_order() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (
        fixture.new_session(),
        fixture.new_session_on(incarnation(2, 1)),
    );
    let carol = fixture.new_session();
    fixture.reserve_blocking_for(bob, &["fax"], 1);
    fixture.reserve_blocking(carol, &["mail"]);
    let item = |command| BatchItem {
        connection: alice.connection,
        command,
    };
    fixture.at(1).apply(EntryContent::Batches(vec![
        Batch {
            incarnation: alice.incarnation,
            seq: 2,
            items: vec![item(put_mail())],
        },
        Batch {
            incarnation: bob.incarnation,
            seq: 1,
            items: vec![],
        },
    ]));
    let events: Vec<String> = fixture
        .last_outcome
        .events
        .iter()
        .map(|event| match event {
            Event::Batch {
                incarnation, seq, ..
            } => format!("batch {} of {}", seq, incarnation.node.0),
            Event::DeferredReply {
                reply: CommandReply::TimedOut,
                ..
            } => "time is up".to_owned(),
            Event::DeferredReply { .. } => "a job".to_owned(),
            other => format!("{other:?}"),
        })
        .collect();
    assert_eq!(
        events,
        ["time is up", "batch 2 of 1", "a job", "batch 1 of 2"]
    );
}

#[test]
fn commands_after_a_blocked_reserve_are_skipped() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let statuses = fixture.apply_batch(vec![
        (alice, put_mail()),
        (alice, reserve(&["fax"])),
        (alice, put_mail()),
        (bob, put("else", 0, 0, 60, "")),
        (alice, reserve(&["mail"])),
    ]);
    assert_eq!(
        statuses,
        [
            CommandStatus::Reply(CommandReply::Inserted(JobId(1))),
            CommandStatus::Blocked,
            CommandStatus::Skipped,
            CommandStatus::Reply(CommandReply::Inserted(JobId(2))),
            CommandStatus::Skipped,
        ],
        "only the commands of the blocked session are skipped"
    );
}

/// The `touch` would otherwise overtake the skipped `delete`.
#[test]
fn skipping_continues_after_the_reserve_completes() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let statuses = fixture.apply_batch(vec![
        (alice, reserve(&["mail"])),
        (alice, Command::Delete { job: JobId(1) }),
        (bob, put_mail()),
        (alice, Command::Touch { job: JobId(1) }),
    ]);
    assert_eq!(
        statuses,
        [
            CommandStatus::Blocked,
            CommandStatus::Skipped,
            CommandStatus::Reply(CommandReply::Inserted(JobId(1))),
            CommandStatus::Skipped,
        ]
    );
    assert_eq!(fixture.take_received_job(alice), Some(JobId(1)));
    assert_eq!(
        fixture.submit(alice, Command::Touch { job: JobId(1) }),
        CommandStatus::Reply(CommandReply::Touched)
    );
}

/// No command was skipped while the session was blocked, so the `touch` overtakes nothing.
#[test]
fn a_reserve_that_completes_before_the_next_command_skips_nothing() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let statuses = fixture.apply_batch(vec![
        (alice, reserve(&["mail"])),
        (bob, put_mail()),
        (alice, Command::Touch { job: JobId(1) }),
    ]);
    assert_eq!(statuses[2], CommandStatus::Reply(CommandReply::Touched));
}

/// A node does not submit such commands, but the state machine must not rely on that.
#[test]
fn a_blocked_session_is_also_skipped_in_later_batches() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.reserve_blocking(alice, &["mail"]);
    assert_eq!(fixture.submit(alice, put_mail()), CommandStatus::Skipped);
    assert_eq!(
        fixture.submit(alice, Command::Undecodable),
        CommandStatus::Skipped
    );
    assert_eq!(fixture.server().total_jobs, 0);
}

#[test]
fn cancel_reserve_and_close_session_are_never_skipped() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let statuses = fixture.apply_batch(vec![
        (alice, reserve(&["mail"])),
        (alice, put_mail()),
        (alice, Command::CancelReserve),
        (alice, put_mail()),
        (
            alice,
            Command::CloseSession {
                undelivered: UndeliveredJobs::default(),
                lost: false,
                keep_ms: 0,
                unconfirmed: None,
            },
        ),
    ]);
    use CommandStatus::{Blocked, NoReply, Skipped};
    assert_eq!(statuses, [Blocked, Skipped, NoReply, Skipped, NoReply]);
    assert_eq!(fixture.take_replies(alice), [CommandReply::TimedOut]);
}

/// A job reserved for a closed session would have no worker to process it.
#[test]
fn commands_after_close_session_are_skipped() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.put(alice, "mail");
    let statuses = fixture.apply_batch(vec![
        (
            alice,
            Command::CloseSession {
                undelivered: UndeliveredJobs::default(),
                lost: false,
                keep_ms: 0,
                unconfirmed: None,
            },
        ),
        (alice, reserve(&["mail"])),
        (alice, put_mail()),
    ]);
    assert_eq!(
        statuses,
        [
            CommandStatus::NoReply,
            CommandStatus::Skipped,
            CommandStatus::Skipped
        ]
    );
    assert_eq!(fixture.state(JobId(1)), "ready");
}

/// The command gets an error reply instead of causing a crash, and the other commands in the batch
/// take effect.
#[test]
fn an_undecodable_command_is_rejected_alone() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let statuses = fixture.apply_batch(vec![
        (alice, put_mail()),
        (alice, Command::Undecodable),
        (alice, put_mail()),
    ]);
    assert_eq!(
        statuses,
        [
            CommandReply::Inserted(JobId(1)),
            CommandReply::Undecodable,
            CommandReply::Inserted(JobId(2)),
        ]
        .map(CommandStatus::Reply)
    );
}

/// The two sessions have the same connection number on different nodes.
#[test]
fn sessions_of_different_incarnations_are_distinct() {
    let mut fixture = Fixture::new();
    let on_node_1 = fixture.new_session();
    let on_node_2 = trellis_types::SessionId {
        incarnation: incarnation(2, 1),
        connection: on_node_1.connection,
    };
    let job = fixture.put(on_node_1, "mail");
    fixture.try_reserve(on_node_1, &["mail"]);
    assert_eq!(fixture.delete(on_node_2, job), CommandReply::NotFound);
    assert!(
        fixture.machine.has_reservations(on_node_1) && !fixture.machine.has_reservations(on_node_2)
    );
    assert_eq!(on_node_1.connection, ConnectionId(1));
}
