//! Tests that callers are isolated from each other: idempotency keys are scoped, and a dead-letter
//! queue's deliveries cannot be settled through its source.

use trellis_queue::managed::IdempotencyKey;

use super::*;

fn send_as(fixture: &mut Fixture, session: SessionId, caller: u64) -> ManagedReply {
    let request = IdempotencyKey {
        hash: [1, 0],
        scoped_hash: Some([1, caller]),
        fingerprint: 0,
    };
    let send = SendCommand {
        tube: name("mail"),
        idempotency_key: Some(request),
        messages: vec![message("body")],
    };
    fixture.managed_reply(session, Command::Send(Box::new(send)))
}

#[test]
fn idempotency_keys_are_scoped_to_the_caller_once_unscoped_records_expire() {
    let (mut fixture, client) = setup_at_level(2);
    fixture.configure_queue(client, "mail", two_retries());
    let first = send_as(&mut fixture, client, 1);
    assert_eq!(
        send_as(&mut fixture, client, 2),
        first,
        "level 2 shares keys"
    );
    fixture.set(Setting::FeatureLevel(3));
    assert_eq!(
        send_as(&mut fixture, client, 1),
        first,
        "a retry across the upgrade"
    );

    fixture.at(601);
    let second = send_as(&mut fixture, client, 1);
    assert_ne!(second, first);
    assert_ne!(send_as(&mut fixture, client, 2), second);
    assert_eq!(send_as(&mut fixture, client, 1), second);
}

#[test]
fn a_delivery_of_the_dead_letter_queue_is_not_settled_through_its_source() {
    for (level, expected) in [(2, SettleOutcome::Applied), (3, SettleOutcome::Unknown)] {
        let (mut fixture, client) = setup_at_level(level);
        fixture.configure_queue(client, "dead", two_retries());
        let policy = Policy {
            dead_letter_queue: Some(name("dead")),
            ..two_retries()
        };
        fixture.configure_queue(client, "mail", policy);
        let job = fixture.send_message(client, "mail", message("body"));
        fixture.reject_next(client, "mail");
        let lease = fixture.lease_one(client, "dead").expect("the dead letter");
        assert_eq!(
            fixture.settle(client, "mail", lease, Disposition::Ack),
            expected
        );
        if level == 3 {
            let deleted = fixture.apply_bulk(
                client,
                "mail",
                &[job],
                BulkOperation::Delete {
                    include_in_flight: true,
                },
            );
            assert_eq!(deleted, ManagedReply::BulkApplied(0));
            fixture.fail_lease(client, "dead", lease);
            assert_eq!(
                fixture.settle(client, "mail", lease, Disposition::Ack),
                SettleOutcome::Unknown
            );
            assert_eq!(
                fixture.settle(client, "dead", lease, Disposition::Ack),
                SettleOutcome::Late
            );
        }
    }
}
