//! Rules that change at feature level 4, each beside its result at level 3. Retention has its own module.

use trellis_queue::{
    LeaderCommand,
    managed::{PerKey, Request},
};

use super::*;

#[test]
fn a_fault_of_one_queue_excuses_only_its_deliveries() {
    for (level, expected) in [(3, [1, 1]), (4, [0, 1])] {
        let (mut story, ann) = cluster_at(level);
        let leases = ["a", "b"].map(|queue| {
            story.queue(ann, queue, twice());
            story.sends(ann, queue, message("x"));
            story.leases(ann, queue).unwrap()
        });
        story.leader(LeaderCommand::RecordQueueFault(name("a")));
        let excused = story.at(31).tick().last.excused;
        assert_eq!(leases.map(|it| story.message(it.job).failures), expected);
        assert_eq!(excused, u64::from(level == 4));
    }
}

#[test]
fn a_refusal_applies_to_the_later_messages_of_an_ordered_key() {
    for (level, ordered, is_refused) in [(3, true, false), (4, false, false), (4, true, true)] {
        let (mut story, ann) = cluster_at(level);
        let policy = Policy {
            bytes_max: Some(10),
            per_key: PerKey {
                ordered,
                ..PerKey::default()
            },
            ..Policy::default()
        };
        story.queue(ann, "q", policy);
        let large = Message {
            body: "too large for the queue".into(),
            ..of_key("k")
        };
        let sent = story.sends_all(ann, "q", vec![large, of_key("k"), of_key("other")]);
        let refused = sent
            .iter()
            .map(|it| *it == Sent::Refused(Refusal::QueueFull));
        assert_eq!(refused.collect::<Vec<_>>(), [true, is_refused, false]);
    }
}

fn keyed_pull(timeout: u32) -> Pull {
    Pull {
        timeout: Some(Seconds(timeout)),
        request: Some(Request {
            hash: [1, 2],
            scoped: None,
            fingerprint: 3,
        }),
        ..pull("q", 1)
    }
}

#[test]
fn the_key_of_a_pull_lasts_ten_minutes_although_its_lease_was_short() {
    for (level, is_replayed) in [(3, false), (4, true)] {
        let (mut story, ann) = cluster_at(level);
        story.queue(ann, "q", twice());
        story.sends_all(ann, "q", vec![message("x"); 2]);
        let lease = story.pulls(ann, keyed_pull(2))[0];
        story.settles(ann, "q", lease, End::Extend(Seconds(3_600)));
        assert_eq!(
            story.at(599).pulls(ann, keyed_pull(2))[0].replayed,
            is_replayed
        );
    }
}

#[test]
fn the_key_of_a_pull_frees_its_memory_after_ten_minutes_without_any_command() {
    for (level, is_freed) in [(3, false), (4, true)] {
        let (mut story, ann) = cluster_at(level);
        story.queue(ann, "q", twice());
        let empty = story.machine.memory_bytes();
        story.sends(ann, "q", message("x"));
        let lease = story.pulls(ann, keyed_pull(43_200))[0];
        story.settles(ann, "q", lease, End::Done);
        assert_eq!(story.machine.next_due().is_some(), is_freed);
        assert_eq!(
            story.at(605).tick().machine.memory_bytes() == empty,
            is_freed
        );
        assert_eq!(story.machine.next_due(), None);
    }
}

#[test]
fn a_dead_letter_returns_to_a_source_that_was_created_again() {
    for (level, moved) in [(3, 0), (4, 1)] {
        let (mut story, ann) = cluster_at(level);
        let policy = Policy {
            dead_letter_queue: Some(name("dead")),
            ..Policy::default()
        };
        story.queue(ann, "dead", Policy::default());
        story.queue(ann, "q", policy.clone());
        let job = story.sends(ann, "q", message("x"));
        story.rejects_next(ann, "q");
        assert_eq!(story.drops(ann, "q"), Told::Dropped);
        story.queue(ann, "q", policy);
        assert_eq!(
            story.acts(ann, "dead", &[job], Action::Redrive),
            Told::Acted(moved)
        );
    }
}

#[test]
fn history_and_sends_carry_the_time_to_run() {
    for (level, recorded, effective) in [(3, 0, 30), (4, 3_600, 3_600)] {
        let (mut story, ann) = cluster_at(level);
        let policy = Policy {
            history: Some(Seconds(60)),
            ..Policy::default()
        };
        story.queue(ann, "q", policy);
        let long = Message {
            ttr: Some(Seconds(3_600)),
            ..message("x")
        };
        let job = story.sends(ann, "q", long);
        assert_eq!(story.job(job).ttr, Seconds(effective));
        story.delete(ann, job);
        let exit = story.records().pop().and_then(|record| record.exit);
        assert_eq!(exit.map(|exit| exit.ttr), Some(Seconds(recorded)));
    }
}

#[test]
fn skipped_ids_are_never_assigned() {
    for (level, next) in [(3, 1), (4, 1_001)] {
        let (mut story, ann) = cluster_at(level);
        story.leader(LeaderCommand::SkipIds(1_000));
        assert_eq!(story.put(ann, "t"), JobId(next));
    }
}
