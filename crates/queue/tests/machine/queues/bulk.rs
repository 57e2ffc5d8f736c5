//! Tests of bulk commands and of the listings from which their messages are selected.

use super::*;

#[test]
fn messages_sent_after_the_cutoff_are_unaffected() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let first = fixture.put(client, "mail");
    let cutoff = fixture.machine.cutoff();
    let second = fixture.put(client, "mail");
    let in_flight = fixture.try_reserve(client, &["mail"]).expect("the first");
    let purge = |in_flight| {
        Command::Bulk(Box::new(BulkCommand {
            tube: name("mail"),
            jobs: vec![first, second, JobId(99)],
            phase: None,
            cutoff,
            action: BulkOperation::Delete {
                include_in_flight: in_flight,
            },
        }))
    };
    assert_eq!(
        fixture.managed_reply(client, purge(false)),
        ManagedReply::BulkApplied(0),
        "the message is in flight"
    );
    assert_eq!(
        fixture.managed_reply(client, purge(true)),
        ManagedReply::BulkApplied(1)
    );
    assert_eq!(
        (fixture.state(in_flight), fixture.state(second)),
        ("gone", "ready")
    );
}

#[test]
fn jobs_buried_after_the_cutoff_are_unaffected() {
    let (mut fixture, client) = setup();
    let job = fixture.put(client, "plain");
    let cutoff = fixture.machine.cutoff();
    fixture.try_reserve(client, &["plain"]);
    fixture.bury(client, job, 0);
    let retry = |cutoff: Cutoff| {
        Command::Bulk(Box::new(BulkCommand {
            tube: name("plain"),
            jobs: vec![job],
            phase: Some(Phase::Dead),
            cutoff,
            action: BulkOperation::Retry,
        }))
    };
    assert_eq!(
        fixture.managed_reply(client, retry(cutoff)),
        ManagedReply::BulkApplied(0)
    );
    let cutoff = fixture.machine.cutoff();
    assert_eq!(
        fixture.managed_reply(client, retry(cutoff)),
        ManagedReply::BulkApplied(1)
    );
    assert_eq!(fixture.state(job), "ready");
}

#[test]
fn jobs_of_a_plain_tube_can_be_moved_and_deleted() {
    let (mut fixture, client) = setup();
    let jobs: Vec<_> = (0..3).map(|_| fixture.put(client, "plain")).collect();
    fixture.configure_queue(client, "mail", two_retries());
    let moved = fixture.apply_bulk(
        client,
        "plain",
        &jobs[..1],
        BulkOperation::Move(name("mail")),
    );
    assert_eq!(moved, ManagedReply::BulkApplied(1));
    assert_eq!(fixture.message(jobs[0]).queue, name("mail"));
    let cleared = fixture.apply_bulk(
        client,
        "plain",
        &jobs,
        BulkOperation::Delete {
            include_in_flight: false,
        },
    );
    assert_eq!(
        cleared,
        ManagedReply::BulkApplied(2),
        "the moved one is not there any more"
    );
    assert!(!fixture.tube_exists("plain"));

    fixture.add_reference(client, "plain");
    assert_eq!(
        fixture.apply_bulk(client, "mail", &jobs, BulkOperation::Move(name("plain"))),
        ManagedReply::BulkApplied(1)
    );
    assert_eq!(fixture.try_reserve(client, &["plain"]), Some(jobs[0]));
    let missing_target =
        fixture.apply_bulk(client, "plain", &jobs, BulkOperation::Move(name("nowhere")));
    assert_eq!(missing_target, ManagedReply::Refused(QueueError::NoQueue));
}

#[test]
fn redrive_skips_a_dead_letter_whose_source_is_deleted_or_closed() {
    // From level 4, a recreated queue of the same name counts as the source.
    for (level, moved, queue) in [(3, 0, "dead"), (4, 1, "mail")] {
        let (mut fixture, client) = setup_at_level(level);
        fixture.configure_queue(client, "dead", Policy::default());
        let policy = Policy {
            max_retries: Some(0),
            dead_letter_queue: Some(name("dead")),
            ..Policy::default()
        };
        fixture.configure_queue(client, "mail", policy.clone());
        let job = fixture.put(client, "mail");
        fixture.try_reserve(client, &["mail"]);
        fixture.release(client, job, 0, 0);
        let closed = Policy {
            closed: true,
            ..policy
        };
        fixture.configure_queue(client, "mail", closed);
        assert_eq!(
            fixture.apply_bulk(client, "dead", &[job], BulkOperation::Redrive),
            ManagedReply::BulkApplied(0)
        );
        fixture.drop_queue(client, "mail");
        assert_eq!(
            fixture.apply_bulk(client, "dead", &[job], BulkOperation::Redrive),
            ManagedReply::BulkApplied(0)
        );
        fixture.configure_queue(client, "mail", two_retries());
        assert_eq!(
            fixture.apply_bulk(client, "dead", &[job], BulkOperation::Redrive),
            ManagedReply::BulkApplied(moved)
        );
        assert_eq!(fixture.message(job).queue, name(queue));
    }
}

#[test]
fn paging_lists_each_message_once_while_new_ones_arrive() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    for number in 0..10 {
        let key = (number % 2 == 1).then(|| format!("key-{}", number % 3));
        let message = Message {
            key,
            ..message("x")
        };
        fixture.send_message(client, "mail", message);
    }
    let mut listed = Vec::new();
    let mut cursor = None;
    loop {
        let page = fixture
            .machine
            .messages(&name("mail"), Phase::Ready, cursor, 3, 100, |_| true)
            .expect("a queue");
        listed.extend(page.messages.iter().map(|view| view.job.0));
        fixture.send_message(client, "mail", message("new"));
        cursor = page.next;
        if cursor.is_none() || listed.len() > 30 {
            break;
        }
    }
    listed.retain(|job| *job <= 10);
    listed.sort_unstable();
    assert_eq!(listed, (1..=10).collect::<Vec<_>>());
}

/// The listing includes dead letters that a worker of the dead-letter queue has buried or released.
#[test]
fn dead_letters_are_listed_whether_ready_delayed_or_buried() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "dead", two_retries());
    let policy = Policy {
        max_retries: Some(0),
        dead_letter_queue: Some(name("dead")),
        ..Policy::default()
    };
    fixture.configure_queue(client, "mail", policy);
    let jobs: Vec<_> = (0..6).map(|_| fixture.put(client, "mail")).collect();
    for job in &jobs {
        assert_eq!(fixture.try_reserve(client, &["mail"]), Some(*job));
        fixture.release(client, *job, 0, 0);
    }
    // In the dead-letter queue, bury two and put two into backoff. Then add a message that is not a
    // dead letter.
    for number in 0..4 {
        let job = fixture
            .try_reserve(client, &["dead"])
            .expect("a dead letter");
        match number % 2 {
            0 => fixture.bury(client, job, 0),
            _ => fixture.release(client, job, 0, 0),
        };
    }
    fixture.put(client, "dead");

    for (limit, examine_max) in [(100, 100), (1, 100), (100, 1), (2, 3)] {
        let (mut found, mut cursor) = (Vec::new(), None);
        for _ in 0..20 {
            let page = fixture
                .machine
                .dead_letters(&name("mail"), cursor, limit, examine_max, |_| true)
                .expect("a queue");
            assert!(page.messages.len() <= limit && page.examined <= examine_max);
            found.extend(page.messages.iter().map(|view| view.job));
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
        found.sort_unstable();
        assert_eq!(found, jobs, "{limit} of {examine_max}");
    }
    assert_eq!(
        fixture.apply_bulk(client, "mail", &jobs, BulkOperation::Retry),
        ManagedReply::BulkApplied(6)
    );
    assert_eq!(fixture.message(jobs[0]).queue, name("mail"));
}

/// A dead letter that was buried in the dead-letter queue is retried there, and can still be
/// redriven afterward.
#[test]
fn a_retry_in_the_dead_letter_queue_stays_there() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "dead", Policy::default());
    let policy = Policy {
        max_retries: Some(0),
        dead_letter_queue: Some(name("dead")),
        ..Policy::default()
    };
    fixture.configure_queue(client, "mail", policy);
    let job = fixture.put(client, "mail");
    fixture.try_reserve(client, &["mail"]);
    fixture.release(client, job, 0, 0);
    assert_eq!(fixture.try_reserve(client, &["dead"]), Some(job));
    fixture.bury(client, job, 0);
    assert_eq!(
        fixture.apply_bulk(client, "dead", &[job], BulkOperation::Retry),
        ManagedReply::BulkApplied(1)
    );
    let view = fixture.message(job);
    assert_eq!((view.queue, view.phase), (name("dead"), Phase::Ready));
    assert_eq!(
        fixture.apply_bulk(client, "dead", &[job], BulkOperation::Redrive),
        ManagedReply::BulkApplied(1)
    );
    assert_eq!(fixture.message(job).queue, name("mail"));
}

/// A listing blocks `apply` while it runs, so skipped entries must count toward its limit too.
#[test]
fn skipped_keyed_messages_count_as_examined() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    for key in 0..200 {
        fixture.send_message(client, "mail", keyed_message(&key.to_string()));
    }
    let page = |fixture: &Fixture, cursor| {
        let page = fixture
            .machine
            .messages(&name("mail"), Phase::Ready, cursor, 10, 50, |_| true);
        page.expect("a queue")
    };
    assert_eq!(
        page(&fixture, None).messages.len(),
        10,
        "all messages have a key, so none is skipped"
    );
    let last = fixture.send_message(client, "mail", message("x"));
    let (mut cursor, mut found) = (None, Vec::new());
    loop {
        let page = page(&fixture, cursor);
        assert!(page.examined <= 50);
        found.extend(page.messages.iter().map(|message| message.job));
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }
    assert_eq!((found.len(), found[0]), (201, last));
}
