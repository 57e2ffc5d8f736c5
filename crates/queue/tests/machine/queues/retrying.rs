//! Tests of retries and dead-lettering with unmodified beanstalkd workers, and of creating and
//! deleting queues.

use super::*;

/// Reserves a job and releases it at once, as a beanstalkd worker does after an error. Advances
/// `at` to the end of the backoff and returns its length, or `None` if no retry is scheduled.
fn fail_once(fixture: &mut Fixture, at: &mut u64, session: SessionId, tube: &str) -> Option<u64> {
    let job = fixture.at_ms(*at).try_reserve(session, &[tube])?;
    assert_eq!(fixture.release(session, job, 0, 0), CommandReply::Released);
    let view = fixture.machine.message(job)?;
    let until = view.until?.0;
    let backoff = until - *at;
    *at = until;
    Some(backoff)
}

#[test]
fn a_failing_job_is_retried_with_backoff_and_then_dead_lettered() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "dead", Policy::default());
    fixture.configure_queue(
        client,
        "mail",
        Policy {
            dead_letter_queue: Some(name("dead")),
            ..two_retries()
        },
    );
    let job = fixture.put(client, "mail");

    let mut at = 0;
    let first = fail_once(&mut fixture, &mut at, client, "mail").expect("a retry is scheduled");
    let second = fail_once(&mut fixture, &mut at, client, "mail").expect("a retry is scheduled");
    assert!((8_000..=12_000).contains(&first), "{first}");
    assert!((16_000..=24_000).contains(&second), "{second}");
    fixture.at_ms(at).tick();
    assert_eq!(
        fail_once(&mut fixture, &mut at, client, "mail"),
        None,
        "the retries are exhausted"
    );

    let dead = fixture.message(job);
    assert_eq!((dead.queue.as_str(), dead.phase), ("dead", Phase::Ready));
    let info = dead.dead_letter.expect("the message is a dead letter");
    assert_eq!((info.queue.as_str(), info.failures), ("mail", 3));
    let totals = fixture.totals("mail");
    assert_eq!((totals.delivered, totals.failed, totals.died), (3, 3, 1));

    assert_eq!(
        fixture.apply_bulk(client, "dead", &[job], BulkOperation::Redrive),
        ManagedReply::BulkApplied(1)
    );
    let redriven = fixture.message(job);
    assert_eq!((redriven.queue.as_str(), redriven.failures), ("mail", 0));
    assert_eq!(fixture.try_reserve(client, &["mail"]), Some(job));
}

#[test]
fn a_release_delay_longer_than_the_backoff_is_used() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let job = fixture.put(client, "mail");
    assert_eq!(fixture.try_reserve(client, &["mail"]), Some(job));
    fixture.release(client, job, 0, 100);
    assert_eq!(fixture.message(job).until, Some(Timestamp(100_000)));
}

#[test]
fn a_disconnect_or_timeout_is_a_failure_but_a_quit_is_not() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let job = fixture.put_with(client, "mail", 0, 0, 5);

    let worker = fixture.new_session();
    assert_eq!(fixture.try_reserve(worker, &["mail"]), Some(job));
    fixture.close(worker);
    assert_eq!(fixture.message(job).failures, 0);

    let second_worker = fixture.new_session();
    assert_eq!(fixture.try_reserve(second_worker, &["mail"]), Some(job));
    fixture.disconnect(second_worker);
    assert_eq!(fixture.message(job).failures, 1);

    let third_worker = fixture.new_session();
    assert_eq!(
        fixture.at(12).try_reserve(third_worker, &["mail"]),
        Some(job)
    );
    fixture.at(18).tick();
    assert_eq!(fixture.message(job).failures, 2);
    assert_eq!(fixture.job(job).timeouts, 1);
}

#[test]
fn the_loss_of_a_node_costs_no_retry() {
    use super::super::fixture::incarnation;
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let job = fixture.put(client, "mail");
    let remote_worker = fixture.new_session_on(incarnation(2, 1));
    assert_eq!(fixture.try_reserve(remote_worker, &["mail"]), Some(job));
    fixture.apply_leader_command(trellis_queue::LeaderCommand::ExpireIncarnation(
        incarnation(2, 1),
    ));
    let view = fixture.message(job);
    assert_eq!((view.phase, view.failures), (Phase::Ready, 0));
}

/// Converting a tube that has had jobs must not make it discard any.
#[test]
fn without_a_dead_letter_queue_a_converted_tube_buries_and_a_new_queue_drops() {
    let no_retries = Policy {
        max_retries: Some(0),
        ..Policy::default()
    };
    let (mut fixture, client) = setup();
    let old = fixture.put(client, "old");
    fixture.configure_queue(client, "old", no_retries.clone());
    fixture.configure_queue(client, "new", no_retries);
    let new = fixture.put(client, "new");
    for tube in ["old", "new"] {
        let job = fixture.try_reserve(client, &[tube]).expect("a job");
        fixture.release(client, job, 0, 0);
    }
    assert_eq!((fixture.state(old), fixture.state(new)), ("buried", "gone"));
    assert_eq!(fixture.totals("new").dropped, 1);

    assert_eq!(fixture.kick(client, "old", 1), CommandReply::Kicked(1));
    let kicked = fixture.message(old);
    assert_eq!((kicked.failures, kicked.dead_letter), (0, None));
}

#[test]
fn a_plain_tube_is_unaffected_by_queues() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let job = fixture.put(client, "plain");
    for _ in 0..10 {
        assert_eq!(fixture.try_reserve(client, &["plain"]), Some(job));
        assert_eq!(fixture.release(client, job, 0, 0), CommandReply::Released);
    }
    let worker = fixture.new_session();
    assert_eq!(fixture.try_reserve(worker, &["plain"]), Some(job));
    fixture.disconnect(worker);
    assert_eq!(fixture.state(job), "ready");
}

#[test]
fn dead_letter_queues_cannot_form_a_loop_or_be_dropped_while_in_use() {
    let dead_letters_to = |target: &str| Policy {
        dead_letter_queue: Some(name(target)),
        ..Policy::default()
    };
    let refused = |error| ManagedReply::Refused(error);
    let (mut fixture, client) = setup();
    assert_eq!(
        fixture.set_queue(client, "a", dead_letters_to("b")),
        refused(QueueError::NoDeadLetterQueue)
    );
    assert!(
        !fixture.tube_exists("a"),
        "the refused command created no queue"
    );
    fixture.configure_queue(client, "c", Policy::default());
    fixture.configure_queue(client, "b", dead_letters_to("c"));
    fixture.configure_queue(client, "a", dead_letters_to("b"));
    assert_eq!(
        fixture.set_queue(client, "c", dead_letters_to("a")),
        refused(QueueError::DeadLetterLoop)
    );
    assert_eq!(
        fixture.set_queue(client, "c", dead_letters_to("c")),
        refused(QueueError::DeadLetterLoop)
    );

    assert_eq!(fixture.drop_queue(client, "b"), refused(QueueError::InUse));
    fixture.configure_queue(client, "a", Policy::default());
    assert_eq!(fixture.drop_queue(client, "b"), ManagedReply::QueueDropped);
    assert!(!fixture.tube_exists("b"));
}

#[test]
fn only_an_empty_queue_becomes_a_plain_tube_again() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let job = fixture.put(client, "mail");
    assert_eq!(
        fixture.drop_queue(client, "mail"),
        ManagedReply::Refused(QueueError::NotEmpty)
    );
    fixture.delete(client, job);
    assert_eq!(
        fixture.drop_queue(client, "mail"),
        ManagedReply::QueueDropped
    );
    assert_eq!(
        fixture.drop_queue(client, "mail"),
        ManagedReply::Refused(QueueError::NoQueue)
    );
}

#[test]
fn a_version_conflict_returns_the_current_version() {
    let (mut fixture, client) = setup();
    let set = |version, retries| {
        Command::SetQueue(Box::new(SetQueue {
            tube: name("mail"),
            version: Some(version),
            policy: Policy {
                max_retries: Some(retries),
                ..Policy::default()
            },
            salt: 1,
            queues_max: None,
            annotations: Bytes::new(),
        }))
    };
    let ManagedReply::QueueSet { version } = fixture.managed_reply(client, set(0, 1)) else {
        panic!("the queue was not created")
    };
    assert_eq!(
        fixture.managed_reply(client, set(0, 2)),
        ManagedReply::Refused(QueueError::Conflict(version))
    );
    assert_eq!(
        fixture.managed_reply(client, set(version, 1)),
        ManagedReply::QueueSet { version },
        "an identical policy keeps the version"
    );
    assert!(
        matches!(fixture.managed_reply(client, set(version, 2)), ManagedReply::QueueSet { version: new } if new > version)
    );
}
