//! The memory limit of replicated state.

use trellis_queue::managed::{Dedup, DedupMode, DocumentKind, ReplaceDocument, Request};
use trellis_types::limits::JOB_MEMORY_BYTES;

use super::{super::story::put, *};

const JOBS_MAX: u64 = 100;
const LIMIT: u64 = JOBS_MAX * JOB_MEMORY_BYTES;
const FULL: Told = Told::Refused(Refusal::MemoryFull);

fn small_cluster(level: u32) -> (Story, SessionId) {
    let (mut story, ann) = cluster_at(level);
    story.set(Setting::JobsMax(JOBS_MAX));
    story.queue(ann, "mail", twice());
    (story, ann)
}

/// Sends messages until one is refused, and returns how many were accepted.
fn fill(story: &mut Story, who: SessionId, message: impl Fn(usize) -> Message) -> usize {
    let mut accepts = |n| {
        matches!(
            story.sends_all(who, "mail", vec![message(n)])[..],
            [Sent::New(_)]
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

fn consumer(queue: &str, bytes: usize) -> Command {
    Command::SetQueue(Box::new(SetQueue {
        tube: name(queue),
        version: None,
        policy: twice(),
        salt: 0,
        notes: vec![0; bytes].into(),
    }))
}

#[test]
fn level_2_keeps_counting_pieces() {
    let (mut story, ann) = small_cluster(2);
    assert!(matches!(
        story.told(ann, document(0, 40_000)),
        Told::Replaced { .. }
    ));
    assert_eq!(fill(&mut story, ann, |_| message("body")), 100);
    story.queue(ann, "other", twice());
}

#[test]
fn keys_and_labels_count_by_their_size() {
    let accepted = |key_bytes: usize, label_bytes: usize| {
        let (mut story, ann) = small_cluster(3);
        let count = fill(&mut story, ann, |n| Message {
            labels: vec![("a".to_owned(), "v".repeat(label_bytes))],
            ..of_key(&format!("{n:0key_bytes$}"))
        });
        assert!(story.machine.memory_bytes() <= LIMIT + JOB_MEMORY_BYTES);
        count
    };
    assert!(accepted(128, 1) < accepted(2, 1));
    assert!(accepted(2, 500) < accepted(2, 1));
}

#[test]
fn a_full_cluster_refuses_all_growth_and_can_be_drained() {
    let (mut story, ann) = small_cluster(3);
    assert!(matches!(
        story.answer(ann, put("plain", 0, 0, 60, "body")),
        Answer::Inserted(_)
    ));
    let count = fill(&mut story, ann, |_| message("body"));
    assert!(story.machine.is_memory_full());
    while story.answer(ann, put("plain", 0, 0, 60, "body")) != Answer::OutOfMemory {}
    assert_eq!(story.sets(ann, "other", twice()), FULL);
    assert_eq!(story.sets(ann, "plain", twice()), FULL);
    assert_eq!(story.told(ann, document(0, 1)), FULL);
    assert_eq!(
        story.acts(ann, "plain", &[JobId(1)], Action::Move(name("mail"))),
        FULL
    );

    let full = story.machine.memory_bytes();
    for _ in 0..count {
        let lease = story.leases(ann, "mail").expect("a message");
        story.fails(ann, "mail", lease);
    }
    assert_eq!(
        story.machine.memory_bytes(),
        full,
        "failures use their reservation"
    );

    story.at(20);
    for key in 0..count as u64 {
        let request = Request {
            hash: [key, 0],
            scoped: None,
            fingerprint: 0,
        };
        let leases = story.pulls(
            ann,
            Pull {
                request: Some(request),
                ..pull("mail", 1)
            },
        );
        assert_eq!(
            story.settles(ann, "mail", leases[0], End::Done),
            Settled::Done
        );
    }
    assert!(!story.machine.is_memory_full());
}

#[test]
fn pulls_with_a_key_drain_a_cluster_that_is_far_above_its_limit() {
    let (mut story, ann) = small_cluster(3);
    let count = fill(&mut story, ann, |_| message("body"));
    story.set(Setting::JobsMax(JOBS_MAX / 4));
    for key in 0..count as u64 {
        let request = Request {
            hash: [key, 0],
            scoped: None,
            fingerprint: 0,
        };
        let keyed = Pull {
            request: Some(request),
            ..pull("mail", 1)
        };
        let leases = story.pulls(ann, keyed);
        let settled = story.settles(ann, "mail", leases[0], End::Done);
        assert_eq!(settled, Settled::Done);
    }
}

#[test]
fn a_document_cannot_grow_past_the_limit() {
    let (mut story, ann) = small_cluster(3);
    assert_eq!(story.told(ann, document(0, 40_000)), FULL);
    let Told::Replaced { version, .. } = story.told(ann, document(0, 1)) else {
        panic!("a small document fits");
    };
    assert_eq!(story.told(ann, document(version, 40_000)), FULL);
}

#[test]
fn statistics_stop_growing_at_the_limit() {
    let (mut story, ann) = small_cluster(3);
    fill(&mut story, ann, |_| message("body"));
    for minute in 1..50 {
        story.at(minute * 60);
        let lease = story.leases(ann, "mail").expect("a message");
        let release = End::Release {
            delay_ms: 0,
            order: Order::Own,
            priority: None,
        };
        story.settles(ann, "mail", lease, release);
    }
    assert!(story.machine.memory_bytes() <= LIMIT + LIMIT / 32);
}

#[test]
fn a_backlog_far_above_the_limit_can_get_a_consumer() {
    let (mut story, ann) = small_cluster(2);
    fill(&mut story, ann, |_| message("body"));
    story.set(Setting::FeatureLevel(3));
    let set = SetQueue {
        tube: name("mail"),
        version: None,
        policy: twice(),
        salt: 0,
        notes: vec![0; 200].into(),
    };
    assert!(matches!(
        story.told(ann, Command::SetQueue(Box::new(set))),
        Told::Set { .. }
    ));
    let pull = ReplaceDocument {
        kind: DocumentKind::Pull,
        name: "1".to_owned(),
        version: 0,
        value: Some("{}".into()),
        send: None,
    };
    assert!(matches!(
        story.told(ann, Command::ReplaceDocument(Box::new(pull))),
        Told::Replaced { .. }
    ));
}

#[test]
fn consumers_count_against_the_limit() {
    let (mut story, ann) = small_cluster(3);
    story.queue(ann, "other", twice());
    story.sends_all(ann, "other", vec![message("body")]);
    let mut set_consumer = |queue| story.told(ann, consumer(queue, 100));
    assert!(matches!(set_consumer("mail"), Told::Set { .. }));
    assert_eq!(set_consumer("other"), FULL, "its backlog is too small");
}

#[test]
fn a_consumer_can_change_far_above_the_limit() {
    let (mut story, ann) = small_cluster(2);
    story.sends_all(ann, "mail", vec![message("body")]);
    story.told(ann, consumer("mail", 100));
    story.told(ann, document(0, 40_000));
    story.set(Setting::FeatureLevel(3));
    assert!(matches!(
        story.told(ann, consumer("mail", 200)),
        Told::Set { .. }
    ));
    assert_eq!(story.told(ann, consumer("mail", 2_000)), FULL);
}

#[test]
fn a_put_frees_expired_records() {
    let (mut story, ann) = small_cluster(3);
    for id in 0.. {
        let dedup = Some(Dedup {
            hash: [id, 0],
            mode: DedupMode::Window,
            window_ms: 1_000,
        });
        if !matches!(
            story.sends_all(
                ann,
                "mail",
                vec![Message {
                    dedup,
                    ..message("body")
                }]
            )[..],
            [Sent::New(_)]
        ) {
            break;
        }
        story.drains(ann, "mail");
    }
    story.at(2);
    for _ in 0..50 {
        assert!(matches!(
            story.answer(ann, put("plain", 0, 0, 60, "body")),
            Answer::Inserted(_)
        ));
    }
}
