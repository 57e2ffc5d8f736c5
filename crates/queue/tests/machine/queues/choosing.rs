//! What people do to many messages: to those that they chose, and to no other.

use super::*;

#[test]
fn what_came_after_the_choice_is_left_alone() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    let first = story.put(ann, "mail");
    let before = story.machine.before();
    let second = story.put(ann, "mail");
    let held = story.takes(ann, &["mail"]).expect("the first");
    let purge = |held| {
        Command::Act(Box::new(Act {
            tube: name("mail"),
            jobs: vec![first, second, JobId(99)],
            phase: None,
            before,
            action: Action::Delete { held },
        }))
    };
    assert_eq!(story.told(ann, purge(false)), Told::Acted(0), "it is held");
    assert_eq!(story.told(ann, purge(true)), Told::Acted(1));
    assert_eq!((story.state(held), story.state(second)), ("gone", "ready"));
}

#[test]
fn what_was_buried_after_the_choice_is_left_alone() {
    let (mut story, ann) = cluster();
    let job = story.put(ann, "plain");
    let before = story.machine.before();
    story.takes(ann, &["plain"]);
    story.bury(ann, job, 0);
    let act = |before: Before| {
        Command::Act(Box::new(Act {
            tube: name("plain"),
            jobs: vec![job],
            phase: Some(Phase::Dead),
            before,
            action: Action::Retry,
        }))
    };
    assert_eq!(story.told(ann, act(before)), Told::Acted(0));
    let before = story.machine.before();
    assert_eq!(story.told(ann, act(before)), Told::Acted(1));
    assert_eq!(story.state(job), "ready");
}

#[test]
fn a_plain_tube_is_cleared_and_its_jobs_are_moved() {
    let (mut story, ann) = cluster();
    let jobs: Vec<_> = (0..3).map(|_| story.put(ann, "plain")).collect();
    story.queue(ann, "mail", twice());
    let moved = story.acts(ann, "plain", &jobs[..1], Action::Move(name("mail")));
    assert_eq!(moved, Told::Acted(1));
    assert_eq!(story.message(jobs[0]).queue, name("mail"));
    let cleared = story.acts(ann, "plain", &jobs, Action::Delete { held: false });
    assert_eq!(
        cleared,
        Told::Acted(2),
        "the moved one is not there any more"
    );
    assert!(!story.exists("plain"));

    story.uses(ann, "plain");
    assert_eq!(
        story.acts(ann, "mail", &jobs, Action::Move(name("plain"))),
        Told::Acted(1)
    );
    assert_eq!(story.takes(ann, &["plain"]), Some(jobs[0]));
    let nowhere = story.acts(ann, "plain", &jobs, Action::Move(name("nowhere")));
    assert_eq!(nowhere, Told::Refused(Refusal::NoQueue));
}

#[test]
fn a_dead_letter_stays_if_its_queue_is_gone_or_takes_nothing() {
    // From level 4, a queue that was created again takes the place of the original.
    for (level, moved, queue) in [(3, 0, "dead"), (4, 1, "mail")] {
        let (mut story, ann) = cluster_at(level);
        story.queue(ann, "dead", Policy::default());
        let policy = Policy {
            max_retries: Some(0),
            dead_letter_queue: Some(name("dead")),
            ..Policy::default()
        };
        story.queue(ann, "mail", policy.clone());
        let job = story.put(ann, "mail");
        story.takes(ann, &["mail"]);
        story.release(ann, job, 0, 0);
        let closed = Policy {
            closed: true,
            ..policy
        };
        story.queue(ann, "mail", closed);
        assert_eq!(
            story.acts(ann, "dead", &[job], Action::Redrive),
            Told::Acted(0)
        );
        story.drops(ann, "mail");
        assert_eq!(
            story.acts(ann, "dead", &[job], Action::Redrive),
            Told::Acted(0)
        );
        story.queue(ann, "mail", twice());
        assert_eq!(
            story.acts(ann, "dead", &[job], Action::Redrive),
            Told::Acted(moved)
        );
        assert_eq!(story.message(job).queue, name(queue));
    }
}

#[test]
fn a_list_goes_on_where_it_stopped_whatever_happens_meanwhile() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    for number in 0..10 {
        let key = (number % 2 == 1).then(|| format!("key-{}", number % 3));
        let message = Message {
            key,
            ..message("x")
        };
        story.sends(ann, "mail", message);
    }
    let mut seen = Vec::new();
    let mut cursor = None;
    loop {
        let page = story
            .machine
            .messages(&name("mail"), Phase::Ready, cursor, 3, 100, |_| true)
            .expect("a queue");
        seen.extend(page.messages.iter().map(|view| view.job.0));
        story.sends(ann, "mail", message("new"));
        cursor = page.next;
        if cursor.is_none() || seen.len() > 30 {
            break;
        }
    }
    seen.retain(|job| *job <= 10);
    seen.sort_unstable();
    assert_eq!(seen, (1..=10).collect::<Vec<_>>());
}

/// Whatever a worker of the dead-letter queue did with them.
#[test]
fn dead_letters_are_found_wherever_they_lie_in_their_queue() {
    let (mut story, ann) = cluster();
    story.queue(ann, "dead", twice());
    let policy = Policy {
        max_retries: Some(0),
        dead_letter_queue: Some(name("dead")),
        ..Policy::default()
    };
    story.queue(ann, "mail", policy);
    let jobs: Vec<_> = (0..6).map(|_| story.put(ann, "mail")).collect();
    for job in &jobs {
        assert_eq!(story.takes(ann, &["mail"]), Some(*job));
        story.release(ann, *job, 0, 0);
    }
    // Two are buried there, and two rest because they failed there, too. One that died nowhere is beside them.
    for number in 0..4 {
        let job = story.takes(ann, &["dead"]).expect("a dead letter");
        match number % 2 {
            0 => story.bury(ann, job, 0),
            _ => story.release(ann, job, 0, 0),
        };
    }
    story.put(ann, "dead");

    for (limit, examine) in [(100, 100), (1, 100), (100, 1), (2, 3)] {
        let (mut found, mut cursor) = (Vec::new(), None);
        for _ in 0..20 {
            let page = story
                .machine
                .dead_letters(&name("mail"), cursor, limit, examine, |_| true)
                .expect("a queue");
            assert!(page.messages.len() <= limit && page.examined <= examine);
            found.extend(page.messages.iter().map(|view| view.job));
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
        found.sort_unstable();
        assert_eq!(found, jobs, "{limit} of {examine}");
    }
    assert_eq!(
        story.acts(ann, "mail", &jobs, Action::Retry),
        Told::Acted(6)
    );
    assert_eq!(story.message(jobs[0]).queue, name("mail"));
}

/// A worker of the dead-letter queue buried it there: it is tried there again, and may still go back.
#[test]
fn a_retry_in_the_dead_letter_queue_stays_there() {
    let (mut story, ann) = cluster();
    story.queue(ann, "dead", Policy::default());
    let policy = Policy {
        max_retries: Some(0),
        dead_letter_queue: Some(name("dead")),
        ..Policy::default()
    };
    story.queue(ann, "mail", policy);
    let job = story.put(ann, "mail");
    story.takes(ann, &["mail"]);
    story.release(ann, job, 0, 0);
    assert_eq!(story.takes(ann, &["dead"]), Some(job));
    story.bury(ann, job, 0);
    assert_eq!(
        story.acts(ann, "dead", &[job], Action::Retry),
        Told::Acted(1)
    );
    let there = story.message(job);
    assert_eq!((there.queue, there.phase), (name("dead"), Phase::Ready));
    assert_eq!(
        story.acts(ann, "dead", &[job], Action::Redrive),
        Told::Acted(1)
    );
    assert_eq!(story.message(job).queue, name("mail"));
}

/// Whoever looks holds up the cluster meanwhile.
#[test]
fn messages_with_keys_that_are_passed_over_count_as_looked_at() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    for key in 0..200 {
        story.sends(ann, "mail", of_key(&key.to_string()));
    }
    let page = |story: &Story, cursor| {
        let page = story
            .machine
            .messages(&name("mail"), Phase::Ready, cursor, 10, 50, |_| true);
        page.expect("a queue")
    };
    assert_eq!(
        page(&story, None).messages.len(),
        10,
        "none is without a key"
    );
    let last = story.sends(ann, "mail", message("x"));
    let (mut cursor, mut found) = (None, Vec::new());
    loop {
        let page = page(&story, cursor);
        assert!(page.examined <= 50);
        found.extend(page.messages.iter().map(|message| message.job));
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }
    assert_eq!((found.len(), found[0]), (201, last));
}
