//! The state that SQS needs: trailers, runs, delays in turn, full deduplication windows and the first delivery.

use trellis_queue::{
    LEVEL_3, Machine,
    managed::{Dedup, DedupMode, DocumentKind, PerKey, ReplaceDocument},
};

use super::*;

fn fifo() -> Policy {
    Policy {
        per_key: PerKey {
            ordered: true,
            ..PerKey::default()
        },
        retry_delay: Seconds(0),
        ..twice()
    }
}

fn with_trailer() -> Message {
    Message {
        trailer_bytes: 2,
        ..message("body{}")
    }
}

fn in_turn(delay_ms: u64) -> Message {
    Message {
        delay_ms,
        in_turn: true,
        ..of_key("k")
    }
}

fn unique() -> Message {
    let dedup = Dedup {
        hash: [1, 2],
        mode: DedupMode::FullWindow,
        window_ms: 300_000,
    };
    Message {
        dedup: Some(dedup),
        ..message("body")
    }
}

fn run(max: u32) -> Pull {
    Pull {
        runs: true,
        ..pull("q", max)
    }
}

fn jobs(pulled: &[Pulled]) -> Vec<JobId> {
    pulled.iter().map(|it| it.job).collect()
}

#[test]
fn a_trailer_survives_a_restart_and_a_move_to_a_plain_tube() {
    let (mut story, ann) = cluster();
    story.queue(ann, "q", twice());
    story.uses(ann, "plain");
    let empty = story.machine.memory_bytes();
    let job = story.sends(ann, "q", with_trailer());
    story.acts(ann, "q", &[job], Action::Move(name("plain")));
    assert_eq!(
        Machine::load(story.machine.rows())
            .unwrap()
            .trailer_bytes(job),
        2
    );
    let reserved = Answer::Reserved {
        job,
        attempt: 1,
        body_bytes: 6,
        trailer_bytes: 2,
    };
    assert_eq!(story.poll(ann, &["plain"]), reserved);
    story.delete(ann, job);
    assert_eq!(story.machine.memory_bytes(), empty);
}

#[test]
fn a_run_takes_one_key_first_and_blocks_it_until_all_are_settled() {
    let (mut story, ann) = cluster();
    story.queue(ann, "q", fifo());
    let [a1, b1, a2, a3] = ["a", "b", "a", "a"].map(|key| story.sends(ann, "q", of_key(key)));
    let first = story.pulls(ann, run(2));
    assert_eq!(jobs(&first), [a1, a2]);
    story.fails(ann, "q", first[0]);
    assert_eq!(jobs(&story.pulls(ann, run(9))), [b1]);
    story.fails(ann, "q", first[1]);
    assert_eq!(jobs(&story.pulls(ann, run(9))), [a1, a2, a3]);
}

#[test]
fn a_run_obeys_the_concurrency_of_its_queue() {
    let (mut story, ann) = cluster();
    story.queue(
        ann,
        "q",
        Policy {
            concurrency: Some(2),
            ..fifo()
        },
    );
    story.sends_all(ann, "q", vec![of_key("k"); 3]);
    assert_eq!(story.pulls(ann, run(9)).len(), 2);
}

#[test]
fn a_message_in_turn_waits_for_the_delayed_messages_of_its_key() {
    let (mut story, ann) = cluster();
    story.queue(ann, "q", fifo());
    let sent = [5_000, 0, 1_000].map(|delay| story.sends(ann, "q", in_turn(delay)));
    let other = story.sends(
        ann,
        "q",
        Message {
            in_turn: true,
            ..of_key("other")
        },
    );
    assert_eq!(story.at(4).drains(ann, "q"), [other]);
    assert_eq!(story.at(6).drains(ann, "q"), sent);
}

#[test]
fn a_full_window_outlasts_death_and_moves_but_not_deletion() {
    let (mut story, ann) = cluster();
    story.queue(ann, "dead", twice());
    story.queue(
        ann,
        "q",
        Policy {
            dead_letter_queue: Some(name("dead")),
            ..twice()
        },
    );
    let first = story.sends(ann, "q", unique());
    story.rejects_next(ann, "q");
    story.acts(ann, "dead", &[first], Action::Redrive);
    assert_eq!(story.drains(ann, "q"), [first]);
    assert_eq!(
        story.at(299).sends_all(ann, "q", vec![unique()]),
        [Sent::Duplicate(first)]
    );
    let second = story.at(301).sends(ann, "q", unique());
    story.acts(ann, "q", &[second], Action::Delete { held: true });
    assert_ne!(story.sends(ann, "q", unique()), second);
}

#[test]
fn the_first_delivery_is_recorded_from_level_3() {
    for level in [2, LEVEL_3] {
        let (mut story, ann) = cluster_at(level);
        story.queue(ann, "q", fifo());
        let job = story.sends(ann, "q", message("body"));
        let mut starts = Vec::new();
        for second in [5, 9] {
            let lease = story.at(second).leases(ann, "q").unwrap();
            starts.push(story.message(job).since);
            story.fails(ann, "q", lease);
        }
        assert_eq!(
            story.message(job).first_delivered,
            starts[0].filter(|_| level == LEVEL_3)
        );
    }
}

#[test]
fn the_new_fields_keep_a_command_out_of_a_level_2_log() {
    let send = |message| {
        Command::Send(Box::new(Send {
            tube: name("q"),
            request: None,
            messages: vec![message],
        }))
    };
    let task = ReplaceDocument {
        kind: DocumentKind::Task,
        name: "q".to_owned(),
        version: 0,
        value: None,
        send: None,
    };
    for command in [
        send(with_trailer()),
        send(in_turn(0)),
        send(unique()),
        Command::Pull(Box::new(run(1))),
        Command::ReplaceDocument(Box::new(task)),
    ] {
        assert_eq!(command.level(), LEVEL_3, "{command:?}");
    }
    assert_eq!(send(of_key("k")).level(), 2);
}
