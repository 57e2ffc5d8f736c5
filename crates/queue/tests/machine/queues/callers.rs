//! What one caller cannot do to another.

use trellis_queue::managed::Request;

use super::*;

fn send_as(story: &mut Story, who: SessionId, caller: u64) -> Told {
    let request = Request {
        hash: [1, 0],
        scoped: Some([1, caller]),
        fingerprint: 0,
    };
    let send = Send {
        tube: name("mail"),
        request: Some(request),
        messages: vec![message("body")],
    };
    story.told(who, Command::Send(Box::new(send)))
}

#[test]
fn idempotency_keys_belong_to_their_caller_once_earlier_ones_have_expired() {
    let (mut story, ann) = cluster_at(2);
    story.queue(ann, "mail", twice());
    let first = send_as(&mut story, ann, 1);
    assert_eq!(send_as(&mut story, ann, 2), first, "level 2 shares keys");
    story.set(Setting::FeatureLevel(3));
    assert_eq!(
        send_as(&mut story, ann, 1),
        first,
        "a retry across the upgrade"
    );

    story.at(601);
    let second = send_as(&mut story, ann, 1);
    assert_ne!(second, first);
    assert_ne!(send_as(&mut story, ann, 2), second);
    assert_eq!(send_as(&mut story, ann, 1), second);
}

#[test]
fn a_delivery_of_the_dead_letter_queue_is_not_settled_through_its_source() {
    for (level, expected) in [(2, Settled::Done), (3, Settled::Unknown)] {
        let (mut story, ann) = cluster_at(level);
        story.queue(ann, "dead", twice());
        let policy = Policy {
            dead_letter_queue: Some(name("dead")),
            ..twice()
        };
        story.queue(ann, "mail", policy);
        let job = story.sends(ann, "mail", message("body"));
        story.rejects_next(ann, "mail");
        let lease = story.leases(ann, "dead").expect("the dead letter");
        assert_eq!(story.settles(ann, "mail", lease, End::Done), expected);
        if level == 3 {
            let deleted = story.acts(ann, "mail", &[job], Action::Delete { held: true });
            assert_eq!(deleted, Told::Acted(0));
            story.fails(ann, "dead", lease);
            assert_eq!(
                story.settles(ann, "mail", lease, End::Done),
                Settled::Unknown
            );
            assert_eq!(story.settles(ann, "dead", lease, End::Done), Settled::Late);
        }
    }
}
