//! Tests of sends: deduplication IDs, idempotency keys, positions, and sends that accompany a
//! document write.

use trellis_queue::managed::{Dedup, DedupMode, IdempotencyKey};

use super::*;

fn with_dedup(hash: u64, mode: DedupMode) -> Message {
    Message {
        dedup: Some(Dedup {
            hash: [hash, hash],
            mode,
            window_ms: 600_000,
        }),
        ..message("welcome")
    }
}

fn idempotent_send(hash: u64, fingerprint: u64, messages: Vec<Message>) -> Command {
    Command::Send(Box::new(SendCommand {
        tube: name("mail"),
        idempotency_key: Some(IdempotencyKey {
            hash: [hash, 0],
            scoped_hash: None,
            fingerprint,
        }),
        messages,
    }))
}

#[test]
fn the_dedup_mode_determines_how_long_a_duplicate_is_ignored() {
    for (mode, after_delivery, after_ack, after_window) in [
        (DedupMode::Window, true, true, false),
        (DedupMode::UntilStarted, false, false, false),
        (DedupMode::UntilDone, true, false, false),
    ] {
        let (mut fixture, client) = setup();
        fixture.configure_queue(client, "mail", two_retries());
        let first = fixture.send_message(client, "mail", with_dedup(1, mode));
        let is_duplicate = |fixture: &mut Fixture| {
            let sent = fixture.send_messages(client, "mail", vec![with_dedup(1, mode)]);
            sent == [SendOutcome::Duplicate(first)]
        };
        assert!(is_duplicate(&mut fixture), "{mode:?}: just sent");
        let lease = fixture
            .lease_one(client, "mail")
            .expect("a message is ready");
        assert_eq!(
            is_duplicate(&mut fixture),
            after_delivery,
            "{mode:?}: delivered"
        );
        fixture.settle(client, "mail", lease, Disposition::Ack);
        if after_delivery {
            assert_eq!(is_duplicate(&mut fixture), after_ack, "{mode:?}: done");
        }
        fixture.at(601);
        assert_eq!(
            is_duplicate(&mut fixture),
            after_window,
            "{mode:?}: after ten minutes"
        );
    }
}

#[test]
fn a_rejected_or_deleted_message_may_be_sent_again() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let first = fixture.send_message(client, "mail", with_dedup(1, DedupMode::Window));
    fixture.apply_bulk(
        client,
        "mail",
        &[first],
        BulkOperation::Delete {
            include_in_flight: false,
        },
    );
    let second = fixture.send_message(client, "mail", with_dedup(1, DedupMode::Window));
    let lease = fixture
        .lease_one(client, "mail")
        .expect("a message is ready");
    let reject = Disposition::Reject {
        error: "no such address".to_owned(),
    };
    assert_eq!(
        fixture.settle(client, "mail", lease, reject),
        SettleOutcome::Applied
    );
    let third = fixture.send_message(client, "mail", with_dedup(1, DedupMode::Window));
    assert!(first < second && second < third);
}

#[test]
fn a_retried_send_returns_the_same_ids_and_retries_refused_messages() {
    let (mut fixture, client) = setup();
    let small = Policy {
        messages_max: Some(1),
        ..two_retries()
    };
    fixture.configure_queue(client, "mail", small);
    let both = || vec![message("one"), message("two")];
    let first = fixture.managed_reply(client, idempotent_send(1, 5, both()));
    let ManagedReply::Sent(sent) = &first else {
        panic!("{first:?}")
    };
    let [
        SendOutcome::New(one),
        SendOutcome::Refused(QueueError::QueueFull),
    ] = sent[..]
    else {
        panic!("{sent:?}")
    };
    assert_eq!(
        fixture.managed_reply(client, idempotent_send(1, 5, both())),
        first
    );
    fixture.configure_queue(client, "mail", two_retries());
    let again = fixture.managed_reply(client, idempotent_send(1, 5, both()));
    let ManagedReply::Sent(sent) = &again else {
        panic!("{again:?}")
    };
    assert!(
        matches!(sent[..], [SendOutcome::New(replayed), SendOutcome::New(two)] if replayed == one && two > one)
    );

    assert_eq!(
        fixture.managed_reply(client, idempotent_send(1, 6, vec![message("three")])),
        ManagedReply::Refused(QueueError::KeyReused)
    );
    fixture.at(601);
    let late = fixture.managed_reply(client, idempotent_send(1, 5, both()));
    assert_ne!(late, again, "the idempotency key expires after ten minutes");
}

#[test]
fn a_recreated_queue_has_no_dedup_records() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    fixture.add_reference(client, "mail");
    let first = fixture.send_message(client, "mail", with_dedup(1, DedupMode::Window));
    let lease = fixture
        .lease_one(client, "mail")
        .expect("a message is ready");
    fixture.settle(client, "mail", lease, Disposition::Ack);
    assert_eq!(
        fixture.drop_queue(client, "mail"),
        ManagedReply::QueueDropped
    );
    let set = SetQueue {
        tube: name("mail"),
        version: None,
        policy: two_retries(),
        salt: 8,
        queues_max: None,
        annotations: Bytes::new(),
    };
    fixture.managed_reply(client, Command::SetQueue(Box::new(set)));
    assert!(fixture.send_message(client, "mail", with_dedup(1, DedupMode::Window)) > first);
}

#[test]
fn messages_can_be_sent_to_the_front_or_the_back() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "line", two_retries());
    let front = |body: &str| Message {
        position: QueuePosition::Front,
        priority: Priority(1),
        ..message(body)
    };
    let back = |body: &str| Message {
        position: QueuePosition::Back,
        ..message(body)
    };
    let c = fixture.send_message(client, "line", back("c"));
    let d = fixture.send_message(client, "line", back("d"));
    let b = fixture.send_message(client, "line", front("b"));
    let a = fixture.send_message(client, "line", front("a"));
    let order: Vec<_> = std::iter::from_fn(|| fixture.lease_one(client, "line"))
        .map(|pulled| pulled.job)
        .collect();
    assert_eq!(order, [a, b, c, d]);
}

#[test]
fn replacing_a_document_requires_its_current_version() {
    use trellis_queue::managed::{DocumentKind, ReplaceDocument};
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let write = |version, value: Option<&'static str>, send: bool| {
        Command::ReplaceDocument(Box::new(ReplaceDocument {
            kind: DocumentKind::Schedule,
            name: "nightly".to_owned(),
            version,
            value: value.map(|value| Bytes::from_static(value.as_bytes())),
            send: send.then(|| SendCommand {
                tube: name("mail"),
                idempotency_key: None,
                messages: vec![message("run")],
            }),
        }))
    };
    let ManagedReply::DocumentReplaced { version, .. } =
        fixture.managed_reply(client, write(0, Some("a"), false))
    else {
        panic!("the document was not created")
    };
    // Two leaders try to fire the same run of a schedule. Only the first may send its message.
    let first = fixture.managed_reply(client, write(version, Some("b"), true));
    assert!(matches!(
        first,
        ManagedReply::DocumentReplaced {
            sent: Some(SendOutcome::New(_)),
            ..
        }
    ));
    let second = fixture.managed_reply(client, write(version, Some("b"), true));
    let ManagedReply::Refused(QueueError::Conflict(newest)) = second else {
        panic!("{second:?}")
    };
    assert_eq!(fixture.totals("mail").sent, 1);
    let removed = fixture.managed_reply(client, write(newest, None, false));
    assert_eq!(
        removed,
        ManagedReply::DocumentReplaced {
            version: 0,
            sent: None
        }
    );
    assert!(
        fixture
            .machine
            .documents(DocumentKind::Schedule)
            .next()
            .is_none()
    );
}

#[test]
fn deleting_a_message_after_its_dedup_window_keeps_the_record_of_a_newer_one() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", two_retries());
    let old = fixture.send_message(client, "mail", with_dedup(1, DedupMode::Window));
    fixture.at(601);
    let new = fixture.send_message(client, "mail", with_dedup(1, DedupMode::Window));
    fixture.apply_bulk(
        client,
        "mail",
        &[old],
        BulkOperation::Delete {
            include_in_flight: false,
        },
    );
    let again = fixture.send_messages(client, "mail", vec![with_dedup(1, DedupMode::Window)]);
    assert_eq!(again, [SendOutcome::Duplicate(new)]);
}
