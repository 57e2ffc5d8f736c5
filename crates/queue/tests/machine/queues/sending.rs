//! Sending once, however often one asks.

use trellis_queue::managed::{Dedup, DedupMode, Request};

use super::*;

fn known_as(hash: u64, mode: DedupMode) -> Message {
    Message {
        dedup: Some(Dedup {
            hash: [hash, hash],
            mode,
            window_ms: 600_000,
        }),
        ..message("welcome")
    }
}

fn request(hash: u64, fingerprint: u64, messages: Vec<Message>) -> Command {
    Command::Send(Box::new(Send {
        tube: name("mail"),
        request: Some(Request {
            hash: [hash, 0],
            scoped: None,
            fingerprint,
        }),
        messages,
    }))
}

#[test]
fn a_second_message_of_the_same_is_a_duplicate_for_as_long_as_its_sender_said() {
    for (mode, started, done, later) in [
        (DedupMode::Window, true, true, false),
        (DedupMode::UntilStarted, false, false, false),
        (DedupMode::UntilDone, true, false, false),
    ] {
        let (mut story, ann) = cluster();
        story.queue(ann, "mail", twice());
        let first = story.sends(ann, "mail", known_as(1, mode));
        let is_known = |story: &mut Story| {
            let sent = story.sends_all(ann, "mail", vec![known_as(1, mode)]);
            sent == [Sent::Duplicate(first)]
        };
        assert!(is_known(&mut story), "{mode:?}: just sent");
        let lease = story.leases(ann, "mail").expect("it is there");
        assert_eq!(is_known(&mut story), started, "{mode:?}: delivered");
        story.settles(ann, "mail", lease, End::Done);
        if started {
            assert_eq!(is_known(&mut story), done, "{mode:?}: done");
        }
        story.at(601);
        assert_eq!(is_known(&mut story), later, "{mode:?}: after ten minutes");
    }
}

#[test]
fn a_message_that_died_or_was_deleted_may_be_sent_again() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    let first = story.sends(ann, "mail", known_as(1, DedupMode::Window));
    story.acts(ann, "mail", &[first], Action::Delete { held: false });
    let second = story.sends(ann, "mail", known_as(1, DedupMode::Window));
    let lease = story.leases(ann, "mail").expect("it is there");
    let end = End::Dead {
        error: "no such address".to_owned(),
    };
    assert_eq!(story.settles(ann, "mail", lease, end), Settled::Done);
    let third = story.sends(ann, "mail", known_as(1, DedupMode::Window));
    assert!(first < second && second < third);
}

#[test]
fn a_repeated_request_gets_the_same_ids_and_tries_again_what_was_refused() {
    let (mut story, ann) = cluster();
    let small = Policy {
        messages_max: Some(1),
        ..twice()
    };
    story.queue(ann, "mail", small);
    let both = || vec![message("one"), message("two")];
    let first = story.told(ann, request(1, 5, both()));
    let Told::Sent(sent) = &first else {
        panic!("{first:?}")
    };
    let [Sent::New(one), Sent::Refused(Refusal::QueueFull)] = sent[..] else {
        panic!("{sent:?}")
    };
    assert_eq!(story.told(ann, request(1, 5, both())), first);
    story.queue(ann, "mail", twice());
    let again = story.told(ann, request(1, 5, both()));
    let Told::Sent(sent) = &again else {
        panic!("{again:?}")
    };
    assert!(matches!(sent[..], [Sent::New(its), Sent::New(two)] if its == one && two > one));

    assert_eq!(
        story.told(ann, request(1, 6, vec![message("three")])),
        Told::Refused(Refusal::KeyReused)
    );
    story.at(601);
    let late = story.told(ann, request(1, 5, both()));
    assert_ne!(late, again, "ten minutes later it is another request");
}

#[test]
fn a_queue_that_was_made_again_remembers_nothing() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    story.uses(ann, "mail");
    let first = story.sends(ann, "mail", known_as(1, DedupMode::Window));
    let lease = story.leases(ann, "mail").expect("it is there");
    story.settles(ann, "mail", lease, End::Done);
    assert_eq!(story.drops(ann, "mail"), Told::Dropped);
    let set = SetQueue {
        tube: name("mail"),
        version: None,
        policy: twice(),
        salt: 8,
        notes: Bytes::new(),
    };
    story.told(ann, Command::SetQueue(Box::new(set)));
    assert!(story.sends(ann, "mail", known_as(1, DedupMode::Window)) > first);
}

#[test]
fn a_place_is_taken_before_or_behind_all_others() {
    let (mut story, ann) = cluster();
    story.queue(ann, "line", twice());
    let front = |body: &str| Message {
        order: Order::Front,
        priority: Priority(1),
        ..message(body)
    };
    let back = |body: &str| Message {
        order: Order::Back,
        ..message(body)
    };
    let c = story.sends(ann, "line", back("c"));
    let d = story.sends(ann, "line", back("d"));
    let b = story.sends(ann, "line", front("b"));
    let a = story.sends(ann, "line", front("a"));
    let order: Vec<_> = std::iter::from_fn(|| story.leases(ann, "line"))
        .map(|pulled| pulled.job)
        .collect();
    assert_eq!(order, [a, b, c, d]);
}

#[test]
fn a_document_is_replaced_only_by_who_knows_its_version() {
    use trellis_queue::managed::{DocumentKind, ReplaceDocument};
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    let write = |version, value: Option<&'static str>, send: bool| {
        Command::ReplaceDocument(Box::new(ReplaceDocument {
            kind: DocumentKind::Schedule,
            name: "nightly".to_owned(),
            version,
            value: value.map(|value| Bytes::from_static(value.as_bytes())),
            send: send.then(|| Send {
                tube: name("mail"),
                request: None,
                messages: vec![message("run")],
            }),
        }))
    };
    let Told::Replaced { version, .. } = story.told(ann, write(0, Some("a"), false)) else {
        panic!("it is new")
    };
    // Two leaders fire the same run.
    let first = story.told(ann, write(version, Some("b"), true));
    assert!(matches!(
        first,
        Told::Replaced {
            sent: Some(Sent::New(_)),
            ..
        }
    ));
    let second = story.told(ann, write(version, Some("b"), true));
    let Told::Refused(Refusal::Conflict(newest)) = second else {
        panic!("{second:?}")
    };
    assert_eq!(story.totals("mail").sent, 1);
    let gone = story.told(ann, write(newest, None, false));
    assert_eq!(
        gone,
        Told::Replaced {
            version: 0,
            sent: None
        }
    );
    assert!(
        story
            .machine
            .documents(DocumentKind::Schedule)
            .next()
            .is_none()
    );
}

#[test]
fn a_message_that_outlived_its_window_does_not_end_that_of_the_next() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    let old = story.sends(ann, "mail", known_as(1, DedupMode::Window));
    story.at(601);
    let new = story.sends(ann, "mail", known_as(1, DedupMode::Window));
    story.acts(ann, "mail", &[old], Action::Delete { held: false });
    let again = story.sends_all(ann, "mail", vec![known_as(1, DedupMode::Window)]);
    assert_eq!(again, [Sent::Duplicate(new)]);
}
