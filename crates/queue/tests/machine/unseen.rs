//! Reservations that no client was told of: by workers that had gone, and by nodes that were silent.

use trellis_queue::{Answer, Command, Event, FEATURE_LEVEL, LeaderCommand, Setting, Unseen};
use trellis_types::{SessionId, Timestamp};

use crate::story::{Story, origin};

fn newest() -> Story {
    let mut story = Story::begins();
    story.set(Setting::FeatureLevel(FEATURE_LEVEL));
    story
}

impl Story {
    /// A client goes; its node says what it had told it of by then.
    fn goes(&mut self, who: SessionId, unseen_from: u64) {
        let unseen = Unseen {
            from: Some(unseen_from),
            jobs: vec![],
        };
        self.says(
            who,
            Command::CloseSession {
                unseen,
                lost: false,
                keep_ms: 0,
            },
        );
    }
}

/// He hung up, and his node had not heard of the put when it noticed.
#[test]
fn a_worker_that_had_gone_uses_up_no_attempt() {
    let mut story = newest();
    let (ann, bob, cid) = (story.person(), story.person(), story.person());
    story.waits(bob, &["mail"]);
    let as_he_went = story.machine.next_sequence();
    let letter = story.put(ann, "mail");
    assert_eq!(story.gets(bob), Some(letter));
    story.goes(bob, as_he_went);
    assert_eq!(story.job(letter).reserves, 0);

    let taken = story.poll(cid, &["mail"]);
    let second = |answer| matches!(answer, Answer::Reserved { attempt: 2, .. });
    assert!(second(taken), "the number that fences never shrinks");
    assert_eq!(story.job(letter).reserves, 1);
}

/// It was told of the second job and not of the first.
#[test]
fn a_node_may_name_what_it_kept_to_itself() {
    let mut story = newest();
    let (ann, bob) = (story.person(), story.person());
    let (first, second) = (story.put(ann, "mail"), story.put(ann, "mail"));
    assert_eq!(story.takes(bob, &["mail"]), Some(first));
    assert_eq!(story.takes(bob, &["mail"]), Some(second));
    let unseen = Unseen {
        from: None,
        jobs: vec![first],
    };
    story.says(
        bob,
        Command::CloseSession {
            unseen,
            lost: false,
            keep_ms: 0,
        },
    );
    assert_eq!(
        (story.job(first).reserves, story.job(second).reserves),
        (0, 1)
    );
}

#[test]
fn what_a_client_was_told_of_counts_however_it_leaves() {
    let mut story = newest();
    let (ann, bob) = (story.person(), story.person());
    let letter = story.put(ann, "mail");
    assert_eq!(story.takes(bob, &["mail"]), Some(letter));
    let as_he_went = story.machine.next_sequence();
    story.goes(bob, as_he_went);
    assert_eq!(story.job(letter).reserves, 1);
}

/// The node died with him in line, and it took a moment until the leader was sure.
#[test]
fn what_a_silent_node_was_given_is_taken_back_and_the_rest_stays_its() {
    let mut story = newest();
    let (ann, cid, far) = (story.person(), story.person(), origin(2, 1));
    let (bob, dan, eve) = (
        story.person_at(far),
        story.person_at(far),
        story.person_at(far),
    );
    for who in [bob, dan, eve] {
        story.waits(who, &["mail"]);
    }
    let told = story.at(1).put(ann, "mail");
    let first = story.at(2).put(ann, "mail");
    let second = story.put(ann, "mail");
    story.waits(cid, &["mail"]);
    story.at(3).leader(LeaderCommand::SuspendOrigin(far));
    let after = Timestamp(1_000);
    story.leader(LeaderCommand::TakeBack { origin: far, after });

    assert_eq!(story.job(told).holder, Some(bob));
    assert_eq!(story.gets(cid), Some(first), "who waits is served at once");
    assert_eq!(story.state(second), "ready");
    assert_eq!(
        (story.job(first).reserves, story.job(second).reserves),
        (1, 0)
    );
    let taken = |event: &Event| match event {
        Event::TakenBack { session, job } => Some((*session, *job)),
        _ => None,
    };
    let taken: Vec<_> = story.last.events.iter().filter_map(taken).collect();
    assert_eq!(taken, [(dan, first), (eve, second)]);
}

/// What was logged before the level rose must come out as it did.
#[test]
fn below_level_2_every_reservation_counts() {
    let mut story = Story::begins();
    let (ann, bob) = (story.person(), story.person_at(origin(2, 1)));
    story.waits(bob, &["mail"]);
    let letter = story.at(1).put(ann, "mail");
    let (far, after) = (origin(2, 1), Timestamp(0));
    story.leader(LeaderCommand::TakeBack { origin: far, after });
    assert_eq!(story.job(letter).holder, Some(bob));
    story.goes(bob, 0);
    assert_eq!(story.job(letter).reserves, 1);
}
