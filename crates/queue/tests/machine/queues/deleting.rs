//! Tests of deleting a queue together with its messages.

use trellis_queue::{LeaderCommand, managed::Purge};

use super::{super::fixture::incarnation, *};

fn purge(queue: &str, arrivals: u64) -> Command {
    Command::DropQueue(Box::new(DropQueue {
        tube: name(queue),
        version: None,
        spares_failed_jobs: true,
        purge: Some(Purge {
            arrivals: Some(arrivals),
        }),
    }))
}

#[test]
fn the_list_by_name_omits_plain_tubes_and_deleted_queues() {
    let (mut fixture, client) = setup();
    for queue in ["mail-c", "mail-a", "news", "mail-b", "billing"] {
        fixture.configure_queue(client, queue, two_retries());
    }
    fixture.managed_reply(client, purge("mail-b", 0));
    let list = |prefix, after| -> Vec<String> {
        let queues = fixture.machine.queues_by_name(prefix, after);
        queues.map(|(name, _)| name.to_string()).collect()
    };
    assert_eq!(list("", ""), ["billing", "mail-a", "mail-c", "news"]);
    assert_eq!(list("mail", "a"), ["mail-a", "mail-c"]);
    assert_eq!(list("mail", "mail-a"), ["mail-c"]);
}

#[test]
fn a_refused_deletion_changes_nothing() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "failed", two_retries());
    fixture.configure_queue(
        client,
        "q",
        Policy {
            dead_letter_queue: Some(name("failed")),
            ..two_retries()
        },
    );
    for (queue, arrivals, error) in [
        ("failed", 1, QueueError::InUse),
        ("q", 0, QueueError::NotEmpty),
    ] {
        let job = fixture.send_message(client, queue, message("kept"));
        assert_eq!(
            fixture.managed_reply(client, purge(queue, arrivals)),
            ManagedReply::Refused(error)
        );
        assert_eq!(fixture.at(1).drain(client, queue), [job]);
    }
}

#[test]
fn a_deletion_finishes_without_the_node_that_started_it() {
    let (mut fixture, client) = setup();
    let worker = fixture.new_session_on(incarnation(2, 1));
    fixture.configure_queue(client, "q", two_retries());
    fixture.send_messages(client, "q", vec![keyed_message("k"); 1_500]);
    fixture.send_message(
        client,
        "q",
        Message {
            delay_ms: 9_000,
            ..message("later")
        },
    );
    fixture.lease_one(worker, "q").unwrap();
    assert_eq!(
        fixture.managed_reply(client, purge("q", 1_501)),
        ManagedReply::QueueDropped
    );
    fixture
        .at(1)
        .apply_leader_command(LeaderCommand::ExpireIncarnation(client.incarnation));
    assert_eq!(fixture.lease_one(worker, "q"), None);
    assert_eq!(
        fixture.set_queue(worker, "q", two_retries()),
        ManagedReply::Refused(QueueError::Deleting)
    );
    assert_eq!(
        fixture.send_messages(worker, "q", vec![message("late")]),
        [SendOutcome::Refused(QueueError::Closed)]
    );
    assert!(!fixture.tick().tick().tube_exists("q"));
    assert_eq!(fixture.server().job_bytes, 0);
}
