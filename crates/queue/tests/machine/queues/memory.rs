//! Tests of the memory limit for replicated state (ADR 0018).

use trellis_queue::managed::{Dedup, DedupMode, DocumentKind, IdempotencyKey, ReplaceDocument};
use trellis_types::limits::JOB_MEMORY_BYTES;

use super::{super::fixture::put, *};

const JOBS_MAX: u64 = 100;
const LIMIT: u64 = JOBS_MAX * JOB_MEMORY_BYTES;
const MEMORY_FULL: ManagedReply = ManagedReply::Refused(QueueError::MemoryFull);

fn setup_with_little_memory(level: u32) -> (Fixture, SessionId) {
    let (mut fixture, client) = setup_at_level(level);
    fixture.set(Setting::JobsMax(JOBS_MAX));
    fixture.configure_queue(client, "mail", two_retries());
    (fixture, client)
}

/// Sends messages until one is refused, and returns how many were accepted.
fn fill(fixture: &mut Fixture, session: SessionId, message: impl Fn(usize) -> Message) -> usize {
    let mut accepts = |n| {
        matches!(
            fixture.send_messages(session, "mail", vec![message(n)])[..],
            [SendOutcome::New(_)]
        )
    };
    (0..).take_while(|n| accepts(*n)).count()
}

fn document(version: u64, bytes: usize) -> Command {
    Command::ReplaceDocument(Box::new(ReplaceDocument {
        kind: DocumentKind::Schedule,
        name: "report".to_owned(),
        version,
        value: Some(vec![0; bytes].into()),
        send: None,
    }))
}

fn set_consumer_command(queue: &str, bytes: usize) -> Command {
    Command::SetQueue(Box::new(SetQueue {
        tube: name(queue),
        version: None,
        policy: two_retries(),
        salt: 0,
        queues_max: None,
        annotations: vec![0; bytes].into(),
    }))
}

#[test]
fn level_2_counts_items_instead_of_bytes() {
    let (mut fixture, client) = setup_with_little_memory(2);
    assert!(matches!(
        fixture.managed_reply(client, document(0, 40_000)),
        ManagedReply::DocumentReplaced { .. }
    ));
    assert_eq!(fill(&mut fixture, client, |_| message("body")), 100);
    fixture.configure_queue(client, "other", two_retries());
}

#[test]
fn keys_and_labels_count_by_their_size() {
    let accepted = |key_bytes: usize, label_bytes: usize| {
        let (mut fixture, client) = setup_with_little_memory(3);
        let count = fill(&mut fixture, client, |n| Message {
            labels: vec![("a".to_owned(), "v".repeat(label_bytes))],
            ..keyed_message(&format!("{n:0key_bytes$}"))
        });
        assert!(fixture.machine.memory_bytes() <= LIMIT + JOB_MEMORY_BYTES);
        count
    };
    assert!(accepted(128, 1) < accepted(2, 1));
    assert!(accepted(2, 500) < accepted(2, 1));
}

#[test]
fn a_full_cluster_refuses_all_growth_and_can_be_drained() {
    let (mut fixture, client) = setup_with_little_memory(3);
    assert!(matches!(
        fixture.request(client, put("plain", 0, 0, 60, "body")),
        CommandReply::Inserted(_)
    ));
    let count = fill(&mut fixture, client, |_| message("body"));
    assert!(fixture.machine.is_memory_full());
    while fixture.request(client, put("plain", 0, 0, 60, "body")) != CommandReply::OutOfMemory {}
    assert_eq!(
        fixture.set_queue(client, "other", two_retries()),
        MEMORY_FULL
    );
    assert_eq!(
        fixture.set_queue(client, "plain", two_retries()),
        MEMORY_FULL
    );
    assert_eq!(fixture.managed_reply(client, document(0, 1)), MEMORY_FULL);
    assert_eq!(
        fixture.apply_bulk(
            client,
            "plain",
            &[JobId(1)],
            BulkOperation::Move(name("mail"))
        ),
        MEMORY_FULL
    );

    let full = fixture.machine.memory_bytes();
    for _ in 0..count {
        let lease = fixture.lease_one(client, "mail").expect("a message");
        fixture.fail_lease(client, "mail", lease);
    }
    assert_eq!(
        fixture.machine.memory_bytes(),
        full,
        "failures use the memory reserved for them"
    );

    fixture.at(20);
    for key in 0..count as u64 {
        let request = IdempotencyKey {
            hash: [key, 0],
            scoped_hash: None,
            fingerprint: 0,
        };
        let leases = fixture.pull_messages(
            client,
            PullCommand {
                idempotency_key: Some(request),
                ..pull("mail", 1)
            },
        );
        assert_eq!(
            fixture.settle(client, "mail", leases[0], Disposition::Ack),
            SettleOutcome::Applied
        );
    }
    assert!(!fixture.machine.is_memory_full());
}

#[test]
fn idempotent_pulls_drain_a_cluster_that_is_far_above_its_limit() {
    let (mut fixture, client) = setup_with_little_memory(3);
    let count = fill(&mut fixture, client, |_| message("body"));
    fixture.set(Setting::JobsMax(JOBS_MAX / 4));
    for key in 0..count as u64 {
        let request = IdempotencyKey {
            hash: [key, 0],
            scoped_hash: None,
            fingerprint: 0,
        };
        let idempotent = PullCommand {
            idempotency_key: Some(request),
            ..pull("mail", 1)
        };
        let leases = fixture.pull_messages(client, idempotent);
        let settled = fixture.settle(client, "mail", leases[0], Disposition::Ack);
        assert_eq!(settled, SettleOutcome::Applied);
    }
}

#[test]
fn a_document_cannot_grow_past_the_limit() {
    let (mut fixture, client) = setup_with_little_memory(3);
    assert_eq!(
        fixture.managed_reply(client, document(0, 40_000)),
        MEMORY_FULL
    );
    let ManagedReply::DocumentReplaced { version, .. } =
        fixture.managed_reply(client, document(0, 1))
    else {
        panic!("a small document fits");
    };
    assert_eq!(
        fixture.managed_reply(client, document(version, 40_000)),
        MEMORY_FULL
    );
}

#[test]
fn statistics_stop_growing_at_the_limit() {
    let (mut fixture, client) = setup_with_little_memory(3);
    fill(&mut fixture, client, |_| message("body"));
    for minute in 1..50 {
        fixture.at(minute * 60);
        let lease = fixture.lease_one(client, "mail").expect("a message");
        let release = Disposition::Release {
            delay_ms: 0,
            position: QueuePosition::Default,
            priority: None,
        };
        fixture.settle(client, "mail", lease, release);
    }
    assert!(fixture.machine.memory_bytes() <= LIMIT + LIMIT / 32);
}

#[test]
fn a_backlog_far_above_the_limit_can_get_a_consumer() {
    let (mut fixture, client) = setup_with_little_memory(2);
    fill(&mut fixture, client, |_| message("body"));
    fixture.set(Setting::FeatureLevel(3));
    let set = SetQueue {
        tube: name("mail"),
        version: None,
        policy: two_retries(),
        salt: 0,
        queues_max: None,
        annotations: vec![0; 200].into(),
    };
    assert!(matches!(
        fixture.managed_reply(client, Command::SetQueue(Box::new(set))),
        ManagedReply::QueueSet { .. }
    ));
    let pull = ReplaceDocument {
        kind: DocumentKind::Pull,
        name: "1".to_owned(),
        version: 0,
        value: Some("{}".into()),
        send: None,
    };
    assert!(matches!(
        fixture.managed_reply(client, Command::ReplaceDocument(Box::new(pull))),
        ManagedReply::DocumentReplaced { .. }
    ));
}

#[test]
fn consumers_count_against_the_limit() {
    let (mut fixture, client) = setup_with_little_memory(3);
    fixture.configure_queue(client, "other", two_retries());
    fixture.send_messages(client, "other", vec![message("body")]);
    let mut set_consumer = |queue| fixture.managed_reply(client, set_consumer_command(queue, 100));
    assert!(matches!(
        set_consumer("mail"),
        ManagedReply::QueueSet { .. }
    ));
    assert_eq!(
        set_consumer("other"),
        MEMORY_FULL,
        "its backlog is too small"
    );
}

#[test]
fn a_consumer_can_change_far_above_the_limit() {
    let (mut fixture, client) = setup_with_little_memory(2);
    fixture.send_messages(client, "mail", vec![message("body")]);
    fixture.managed_reply(client, set_consumer_command("mail", 100));
    fixture.managed_reply(client, document(0, 40_000));
    fixture.set(Setting::FeatureLevel(3));
    assert!(matches!(
        fixture.managed_reply(client, set_consumer_command("mail", 200)),
        ManagedReply::QueueSet { .. }
    ));
    assert_eq!(
        fixture.managed_reply(client, set_consumer_command("mail", 2_000)),
        MEMORY_FULL
    );
}

#[test]
fn a_put_frees_expired_dedup_records() {
    let (mut fixture, client) = setup_with_little_memory(3);
    for id in 0.. {
        let dedup = Some(Dedup {
            hash: [id, 0],
            mode: DedupMode::Window,
            window_ms: 1_000,
        });
        if !matches!(
            fixture.send_messages(
                client,
                "mail",
                vec![Message {
                    dedup,
                    ..message("body")
                }]
            )[..],
            [SendOutcome::New(_)]
        ) {
            break;
        }
        fixture.drain(client, "mail");
    }
    fixture.at(2);
    for _ in 0..50 {
        assert!(matches!(
            fixture.request(client, put("plain", 0, 0, 60, "body")),
            CommandReply::Inserted(_)
        ));
    }
}

#[test]
fn a_tube_that_fills_the_memory_can_be_limited_and_then_fail() {
    let (mut fixture, client) = setup_at_level(4);
    fixture.set(Setting::JobsMax(2 * JOBS_MAX));
    let put = |fixture: &mut Fixture, tube| fixture.request(client, put(tube, 0, 0, 60, "body"));
    while put(&mut fixture, "noisy") != CommandReply::OutOfMemory {}
    let limited = Policy {
        messages_max: Some(10),
        ..two_retries()
    };
    fixture.configure_queue(client, "noisy", limited);
    let full = fixture.machine.memory_bytes();
    assert!(full <= 2 * LIMIT + 2 * LIMIT / 16);

    // No memory is left for the details of these failures, and no job is lost.
    fixture.reject_next(client, "noisy");
    let lease = fixture.lease_one(client, "noisy").unwrap();
    fixture.fail_lease(client, "noisy", lease);
    assert_eq!(fixture.message(JobId(1)).phase, Phase::Dead);
    let failed = fixture.message(lease.job);
    assert_eq!((failed.phase, failed.failures), (Phase::Delayed, 0));
    assert_eq!(fixture.machine.memory_bytes(), full);

    for _ in 0..20 {
        let lease = fixture.lease_one(client, "noisy").unwrap();
        fixture.settle(client, "noisy", lease, Disposition::Ack);
    }
    assert_eq!(put(&mut fixture, "noisy"), CommandReply::OutOfMemory);
    assert_ne!(put(&mut fixture, "quiet"), CommandReply::OutOfMemory);
    let lease = fixture.lease_one(client, "noisy").unwrap();
    fixture.fail_lease(client, "noisy", lease);
    assert_eq!(fixture.message(lease.job).failures, 1);
    while let Some(lease) = fixture.lease_one(client, "noisy") {
        fixture.fail_lease(client, "noisy", lease);
    }
    assert!(fixture.machine.memory_bytes() <= 2 * LIMIT + 2 * LIMIT / 32);
}

#[test]
fn a_queue_that_retries_as_a_tube_does_charges_only_the_jobs_that_fail() {
    for (level, expected) in [
        (5, [832, 1_664, 2_496, 2_496]),
        (6, [832, 640, 1_472, 1_984]),
    ] {
        let (mut fixture, client) = setup_at_level(level);
        let as_tube = Policy {
            max_retries: None,
            retry_delay: Seconds(0),
            ..two_retries()
        };
        fixture.configure_queue(client, "q", two_retries());
        let (empty, mut used) = (fixture.machine.memory_bytes(), Vec::new());
        for policy in [two_retries(), as_tube, two_retries()] {
            fixture.configure_queue(client, "q", policy);
            fixture.request(client, put("q", 0, 0, 60, "body"));
            used.push(fixture.machine.memory_bytes() - empty);
        }
        let job = fixture.try_reserve(client, &["q"]).expect("a job");
        fixture.release(client, job, 0, 0);
        used.push(fixture.machine.memory_bytes() - empty);
        assert_eq!(used, expected);
    }
}

#[test]
fn an_sqs_queue_reserves_the_memory_for_late_receipt_handles() {
    let (mut fixture, client) = setup_at_level(6);
    let set = SetQueue {
        tube: name("q"),
        version: None,
        policy: Policy {
            max_retries: None,
            retry_delay: Seconds(0),
            ..two_retries()
        },
        salt: 7,
        queues_max: None,
        annotations: "sqs".into(),
    };
    fixture.managed_reply(client, Command::SetQueue(Box::new(set)));
    let empty = fixture.machine.memory_bytes();
    fixture.request(client, put("q", 0, 0, 60, "body"));
    assert_eq!(fixture.machine.memory_bytes() - empty, 832);
}

#[test]
fn a_converted_tube_whose_jobs_all_fail_frees_the_memory() {
    let (mut fixture, client) = setup_at_level(4);
    fixture.set(Setting::JobsMax(8 * JOBS_MAX));
    while fixture.request(client, put("noisy", 0, 0, 60, "body")) != CommandReply::OutOfMemory {}
    let dropping = Policy {
        max_retries: Some(0),
        exhausted: Some(trellis_queue::managed::ExhaustedAction::Drop),
        ..two_retries()
    };
    fixture.configure_queue(client, "noisy", dropping);
    while let Some(lease) = fixture.lease_one(client, "noisy") {
        fixture.fail_lease(client, "noisy", lease);
    }
    let totals = fixture.totals("noisy");
    assert_eq!(totals.dropped, totals.moved_in);
}

#[test]
fn a_release_does_not_shorten_the_retention_of_a_converted_job_when_memory_is_full() {
    let (mut fixture, client) = setup_at_level(4);
    fixture.set(Setting::JobsMax(JOBS_MAX));
    while fixture.request(client, put("noisy", 0, 600, 60, "body")) != CommandReply::OutOfMemory {}
    let policy = Policy {
        retention: Some(Seconds(120)),
        ..two_retries()
    };
    fixture.configure_queue(client, "noisy", policy);
    fixture.at(601).tick();
    let job = fixture.try_reserve(client, &["noisy"]).expect("a job");
    fixture.release(client, job, 0, 0);
    fixture.at(660).tick();
    assert_eq!(fixture.message(job).failures, 0);
}

#[test]
fn the_default_limit_applies_to_tubes_and_to_queues_without_their_own() {
    for (level, expected) in [(3, [5, 5, 4]), (4, [2, 2, 4])] {
        let (mut fixture, client) = setup_at_level(level);
        fixture.set(Setting::DefaultMessagesMax(2));
        fixture.configure_queue(client, "queue", two_retries());
        let larger = Policy {
            messages_max: Some(4),
            ..two_retries()
        };
        fixture.configure_queue(client, "larger", larger);
        let accepted = ["plain", "queue", "larger"].map(|tube| {
            let replies = (0..5).map(|_| fixture.request(client, put(tube, 0, 0, 60, "body")));
            replies
                .filter(|reply| *reply != CommandReply::OutOfMemory)
                .count()
        });
        assert_eq!(accepted, expected);
    }
}

#[test]
fn a_commands_limit_on_queues_applies_only_from_its_feature_level() {
    let level = trellis_queue::Feature::AutomaticConversion.level();
    for (level, is_limited) in [(level - 1, false), (level, true)] {
        let (mut fixture, client) = setup_at_level(level);
        let mut is_refused = |queue: &str| {
            let set = SetQueue {
                tube: name(queue),
                version: Some(0),
                policy: Policy::default(),
                salt: 0,
                queues_max: Some(1),
                annotations: Bytes::new(),
            };
            fixture.managed_reply(client, Command::SetQueue(Box::new(set)))
                == ManagedReply::Refused(QueueError::TooMany)
        };
        assert!(!is_refused("first"));
        assert_eq!(is_refused("second"), is_limited);
    }
}
