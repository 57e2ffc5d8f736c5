//! Tests of the sessions that a proxy resumes on another node (ADR 0022).

use trellis_queue::{
    Command, CommandReply, CommandStatus, JobRow, JobState, Key, LeaderCommand, NumberedCommand,
    Protocol, ResumeCommand, Row, UndeliveredJobs, WorkerInfo,
};
use trellis_types::{
    JobId, ResumeRefusal, ResumeRequest, SessionId, SessionKey, Timestamp, WriteNumber, limits,
};

use crate::fixture::{Fixture, incarnation, name, put, reserve};

const KEY: SessionKey = SessionKey([1, 2]);

/// Returns a cluster with a session on node 2, which the tests leave, and one on node 1.
fn setup() -> (Fixture, SessionId, SessionId) {
    let mut fixture = Fixture::new();
    let (old, new) = (
        fixture.new_session_on(incarnation(2, 1)),
        fixture.new_session(),
    );
    (fixture, old, new)
}

fn numbered_with(key: SessionKey, number: u64, first_unanswered: u64, command: Command) -> Command {
    let write = WriteNumber {
        number,
        first_unanswered,
        time: Timestamp(0),
    };
    Command::Numbered(Box::new(NumberedCommand {
        key,
        write,
        command,
    }))
}

/// Returns a write that acknowledges no reply.
fn numbered(number: u64, command: Command) -> Command {
    numbered_with(KEY, number, 1, command)
}

fn mail() -> Command {
    put("mail", 0, 0, 60, "job")
}

fn request(generation: u64, first_unanswered: u64) -> ResumeRequest {
    ResumeRequest {
        generation,
        first_unanswered,
        time: Timestamp(0),
        has_jobs: false,
        has_hung_up: false,
    }
}

/// The request of a client that has received the reply to its first write, a reserve.
fn with_job() -> ResumeRequest {
    ResumeRequest {
        has_jobs: true,
        ..request(1, 2)
    }
}

fn resume_with(
    fixture: &mut Fixture,
    session: SessionId,
    key: SessionKey,
    request: ResumeRequest,
) -> Result<Vec<CommandReply>, ResumeRefusal> {
    let worker = WorkerInfo::from_address(Protocol::Beanstalk, "192.0.2.1".to_owned());
    let command = Command::Resume(Box::new(ResumeCommand {
        key,
        request,
        worker,
    }));
    match fixture.request(session, command) {
        CommandReply::Resumed(resumed) => Ok(resumed.replies),
        CommandReply::NotResumed(refusal) => Err(refusal),
        other => panic!("unexpected reply {other:?}"),
    }
}

fn resume(
    fixture: &mut Fixture,
    session: SessionId,
    request: ResumeRequest,
) -> Result<Vec<CommandReply>, ResumeRefusal> {
    resume_with(fixture, session, KEY, request)
}

/// Puts a job with a TTR of 60 s, and reserves it with the session's first write.
pub(crate) fn reserve_one(fixture: &mut Fixture, session: SessionId) -> JobId {
    let job = fixture.put(session, "mail");
    fixture.submit(session, numbered(1, reserve(&["mail"])));
    job
}

pub(crate) fn break_connection(fixture: &mut Fixture, session: SessionId) {
    let undelivered = UndeliveredJobs::default();
    fixture.submit(
        session,
        Command::CloseSession {
            undelivered,
            lost: true,
            keep_ms: limits::RESUMABLE_GRACE_MS,
            unconfirmed: None,
        },
    );
}

fn records(fixture: &Fixture) -> usize {
    fixture
        .machine
        .rows()
        .filter(|row| matches!(row, Row::Resumable(_)))
        .count()
}

#[test]
fn a_resume_returns_the_unacknowledged_replies() {
    let (mut fixture, old, new) = setup();
    let writes = [
        mail(),
        mail(),
        Command::Delete { job: JobId(9) },
        Command::Delete { job: JobId(1) },
    ];
    fixture.apply_batch(
        (1..)
            .zip(writes)
            .map(|(number, write)| (old, numbered(number, write)))
            .collect(),
    );
    let missed = vec![
        CommandReply::Inserted(JobId(2)),
        CommandReply::NotFound,
        CommandReply::Deleted,
    ];
    assert_eq!(resume(&mut fixture, new, request(1, 2)), Ok(missed.clone()));
    let third = fixture.new_session();
    assert_eq!(
        resume(&mut fixture, third, request(2, 2)),
        Ok(missed),
        "the first attempt's reply was lost too"
    );
}

#[test]
fn the_old_session_is_fenced_with_or_without_a_record() {
    for executed in 0..2 {
        let (mut fixture, old, new) = setup();
        for number in 1..=executed {
            fixture.submit(old, numbered(number, mail()));
        }
        assert_eq!(
            resume(&mut fixture, new, request(1, executed + 1)),
            Ok(Vec::new())
        );
        let delayed = numbered(executed + 1, mail());
        assert_eq!(fixture.request(old, delayed.clone()), CommandReply::Fenced);
        assert_eq!(
            fixture.request(new, delayed.clone()),
            CommandReply::Inserted(JobId(executed + 1))
        );

        fixture.close(new);
        assert_eq!(
            fixture.request(old, delayed.clone()),
            CommandReply::Fenced,
            "the record outlasts the client"
        );
        fixture.at_ms(limits::RESUMABLE_RETENTION_MS).tick();
        assert_eq!(records(&fixture), 0);
        assert_eq!(
            fixture.request(old, delayed),
            CommandReply::Fenced,
            "the write is too old"
        );
        assert_eq!(fixture.server().total_jobs, executed + 1);
    }
}

#[test]
fn a_late_attempt_or_another_key_takes_nothing() {
    let (mut fixture, old, new) = setup();
    let job = reserve_one(&mut fixture, old);
    let (late, stranger) = (fixture.new_session(), fixture.new_session());
    assert_eq!(
        resume_with(&mut fixture, stranger, SessionKey([1, 3]), request(9, 1)),
        Ok(Vec::new())
    );
    assert_eq!(fixture.job(job).holder, Some(old));
    assert!(
        resume(
            &mut fixture,
            new,
            ResumeRequest {
                generation: 2,
                ..with_job()
            }
        )
        .is_ok()
    );
    assert_eq!(
        resume(&mut fixture, late, with_job()),
        Err(ResumeRefusal::Superseded)
    );
    assert_eq!(fixture.job(job).holder, Some(new));
}

#[test]
fn reservations_move_with_their_deadlines_however_the_old_session_has_fared() {
    let failures: [fn(&mut Fixture, SessionId); 4] = [
        |_, _| {},
        break_connection,
        |fixture, old| {
            fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(old.incarnation))
        },
        |fixture, old| {
            let (incarnation, until) = (old.incarnation, Timestamp(20_000));
            fixture.apply_leader_command(LeaderCommand::OrphanReservations {
                incarnation,
                until,
                unconfirmed: None,
            });
        },
    ];
    for fail in failures {
        let (mut fixture, old, new) = setup();
        let job = reserve_one(fixture.at(1), old);
        fail(fixture.at(10), old);
        assert_eq!(resume(fixture.at(11), new, with_job()), Ok(Vec::new()));
        fixture.apply_leader_command(LeaderCommand::ExpireIncarnation(old.incarnation));
        let revoke = LeaderCommand::RevokeReservations {
            incarnation: new.incarnation,
            after: Timestamp(0),
        };
        fixture.apply_leader_command(revoke);
        let view = fixture.job(job);
        assert_eq!(
            (view.holder, view.time_left_seconds, view.reserves),
            (Some(new), 50, 1)
        );
        assert_eq!(
            fixture
                .machine
                .worker_of(job)
                .map(|worker| &*worker.address),
            Some("192.0.2.1")
        );
        fixture.at(62).apply_leader_command(LeaderCommand::Tick);
        assert_eq!(fixture.job(job).timeouts, 1, "it is no longer orphaned");
    }
}

#[test]
fn a_moved_reservation_keeps_its_start_and_is_never_undelivered() {
    let (mut fixture, old, new) = setup();
    let job = reserve_one(fixture.at(1), old);
    let start = |fixture: &Fixture| match fixture.machine.row(Key::Job(job)) {
        Some(Row::Job(JobRow {
            state: JobState::Reserved { reserved_at, .. },
            ..
        })) => reserved_at,
        other => panic!("the job is not reserved: {other:?}"),
    };
    assert!(resume(fixture.at(2), new, with_job()).is_ok());
    // The new node closes the session before it has applied the reservation.
    let undelivered = UndeliveredJobs {
        from_sequence: Some(0),
        jobs: Vec::new(),
    };
    fixture.submit(
        new,
        Command::CloseSession {
            undelivered,
            lost: true,
            keep_ms: 2_000,
            unconfirmed: None,
        },
    );
    assert_eq!(start(&fixture), Timestamp(1_000));
}

#[test]
fn a_session_whose_reservation_has_ended_early_is_not_resumed() {
    let failures: [fn(&mut Fixture, SessionId); 2] = [break_connection, |fixture, old| {
        fixture.apply_leader_command(LeaderCommand::ExpireIncarnation(old.incarnation));
    }];
    for fail in failures {
        let (mut fixture, old, new) = setup();
        let job = reserve_one(&mut fixture, old);
        fail(&mut fixture, old);
        assert_eq!(
            resume(fixture.at(3), new, with_job()),
            Err(ResumeRefusal::Expired)
        );
        assert_eq!(fixture.state(job), "ready");
    }
}

#[test]
fn a_missing_record_proves_nothing_about_an_old_write_or_a_job() {
    let (mut fixture, old, new) = setup();
    assert_eq!(
        resume(&mut fixture, new, with_job()),
        Err(ResumeRefusal::Expired)
    );
    let ahead = ResumeRequest {
        time: Timestamp(10_001),
        ..request(1, 1)
    };
    assert_eq!(
        resume(&mut fixture, new, ahead),
        Err(ResumeRefusal::Expired)
    );
    fixture.submit(old, numbered(1, mail()));
    break_connection(&mut fixture, old);
    fixture.at_ms(limits::RESUMABLE_RETENTION_MS);
    assert_eq!(
        resume(&mut fixture, new, request(1, 1)),
        Err(ResumeRefusal::Expired)
    );
    assert_eq!(records(&fixture), 0);
}

#[test]
fn a_job_whose_reply_was_lost_is_reported_again_or_released_uncounted() {
    for has_hung_up in [false, true] {
        let (mut fixture, old, new) = setup();
        assert_eq!(
            fixture.submit(old, numbered(1, reserve(&["mail"]))),
            CommandStatus::Blocked
        );
        let job = fixture.put(new, "mail");
        let lost_reply = fixture.take_replies(old);
        let replies = resume(
            fixture.at(5),
            new,
            ResumeRequest {
                has_hung_up,
                ..request(1, 1)
            },
        );
        let view = fixture.job(job);
        if has_hung_up {
            assert_eq!(
                (replies, view.reserves, view.state),
                (Ok(Vec::new()), 0, "ready")
            )
        } else {
            assert_eq!(
                (replies, view.reserves, view.time_left_seconds),
                (Ok(lost_reply), 1, 60)
            )
        }
    }
}

#[test]
fn a_blocked_or_revoked_reserve_is_left_to_be_repeated() {
    let (mut fixture, old, new) = setup();
    fixture.submit(old, numbered(1, reserve(&["mail"])));
    assert_eq!(resume(&mut fixture, new, request(1, 1)), Ok(Vec::new()));
    assert_eq!(fixture.server().waiting, 0);

    let (mut fixture, old, new) = setup();
    reserve_one(fixture.at(1), old);
    fixture.apply_leader_command(LeaderCommand::RevokeReservations {
        incarnation: old.incarnation,
        after: Timestamp(0),
    });
    assert_eq!(resume(&mut fixture, new, request(1, 1)), Ok(Vec::new()));
}

#[test]
fn a_blocked_reserve_keeps_its_deadline_soon_unless_the_node_repeats_it() {
    for is_repeated in [false, true] {
        let (mut fixture, old, new) = setup();
        let job = reserve_one(&mut fixture, old);
        let second_reserve = || numbered_with(KEY, 2, 2, reserve(&["mail"]));
        assert_eq!(
            fixture.submit(old, second_reserve()),
            CommandStatus::Blocked
        );

        // The warning and the end of the TTR both fall into the outage.
        fixture.at(61);
        let expected = if is_repeated {
            fixture.request(old, second_reserve())
        } else {
            CommandReply::DeadlineSoon
        };
        assert_eq!(resume(&mut fixture, new, with_job()), Ok(vec![expected]));
        assert_eq!(fixture.job(job).reserves, 1 + u32::from(is_repeated));
    }
}

#[test]
fn a_reservation_that_was_taken_over_stays_with_its_new_holder() {
    let (mut fixture, old, new) = setup();
    let job = reserve_one(&mut fixture, old);
    break_connection(&mut fixture, old);
    let other = fixture.new_session();
    fixture
        .at(1)
        .submit(other, Command::Claim(Box::new(Command::Touch { job })));
    break_connection(&mut fixture, other);
    assert!(resume(&mut fixture, new, with_job()).is_ok());
    assert_eq!(fixture.job(job).holder, Some(SessionId::ORPHAN));
}

#[test]
fn an_unresolved_claim_is_repeated_unless_a_later_write_was_executed() {
    let (mut fixture, old, new) = setup();
    let (worker, third) = (
        fixture.new_session(),
        fixture.new_session_on(old.incarnation),
    );
    let job = fixture.put(worker, "mail");
    fixture.try_reserve(worker, &["mail"]);
    let claim = numbered(1, Command::Claim(Box::new(Command::Delete { job })));
    assert_eq!(
        fixture.request(old, claim.clone()),
        CommandReply::ReservedBy(worker)
    );
    assert_eq!(resume(&mut fixture, third, request(1, 1)), Ok(Vec::new()));
    fixture.submit(third, claim);
    fixture.submit(third, numbered(2, mail()));
    let replies = vec![CommandReply::NotFound, CommandReply::Inserted(JobId(2))];
    assert_eq!(resume(&mut fixture, new, request(2, 1)), Ok(replies));
}

#[test]
fn the_chunks_of_a_kick_have_one_reply() {
    let (mut fixture, old, new) = setup();
    for _ in 0..3 {
        fixture.put_with(new, "mail", 0, 60, 60);
    }
    for delayed in [false, true, true] {
        fixture.submit(
            old,
            numbered(
                1,
                Command::KickChunk {
                    tube: name("mail"),
                    bound: 2,
                    delayed,
                },
            ),
        );
    }
    assert_eq!(
        resume(&mut fixture, new, request(1, 1)),
        Ok(vec![CommandReply::Kicked(3)])
    );
}

#[test]
fn a_gap_in_the_replies_refuses_the_resume() {
    let too_many = 1..=limits::RESUMABLE_REPLIES_MAX as u64 + 1;
    for numbers in [vec![1, 3], too_many.collect()] {
        let (mut fixture, old, new) = setup();
        fixture.apply_batch(
            numbers
                .into_iter()
                .map(|number| (old, numbered(number, mail())))
                .collect(),
        );
        assert_eq!(
            resume(&mut fixture, new, request(1, 1)),
            Err(ResumeRefusal::MissingReply)
        );
    }
}

#[test]
fn a_client_that_leaves_normally_leaves_no_record_and_no_timer() {
    let (mut fixture, old, _) = setup();
    let job = reserve_one(&mut fixture, old);
    fixture.close(old);
    assert_eq!(
        (
            fixture.state(job),
            records(&fixture),
            fixture.machine.next_due()
        ),
        ("ready", 0, None)
    );
}

#[test]
fn a_full_table_refuses_only_what_would_enlarge_it() {
    let (mut fixture, old, new) = setup();
    let touch = || Command::Touch { job: JobId(1) };
    fixture.submit(old, numbered(1, touch()));
    let sessions: Vec<_> = (0..limits::RESUMABLE_BYTES_MAX / 256)
        .map(|_| fixture.new_session())
        .collect();
    let first_write = |session: &SessionId| {
        (
            *session,
            numbered_with(SessionKey([0, session.connection.0]), 1, 1, touch()),
        )
    };
    let statuses = fixture.apply_batch(sessions.iter().map(first_write).collect());
    assert_eq!(
        statuses.last(),
        Some(&CommandStatus::Reply(CommandReply::OutOfMemory))
    );
    let writes = vec![
        (old, numbered_with(KEY, 2, 2, touch())),
        (old, numbered_with(KEY, 3, 2, touch())),
    ];
    let replies = [CommandReply::NotFound, CommandReply::OutOfMemory];
    assert_eq!(
        fixture.apply_batch(writes),
        replies.map(CommandStatus::Reply)
    );
    assert!(resume(&mut fixture, new, request(1, 2)).is_ok());
}

#[test]
fn nothing_is_numbered_below_level_4() {
    let mut fixture = Fixture::at_level(3);
    let session = fixture.new_session();
    assert_eq!(
        fixture.request(session, numbered(1, mail())),
        CommandReply::Undecodable
    );
    assert_eq!((records(&fixture), fixture.server().total_jobs), (0, 0));
}
