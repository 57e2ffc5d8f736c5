//! Tests of SQS receipt handles whose delivery has ended, and of repeated receives.

use trellis_queue::{
    Protocol, WorkerInfo,
    managed::{IdempotencyKey, PerKeyPolicy},
};

use super::*;

const HIDE: Disposition = Disposition::Extend(Seconds(100));

fn standard() -> Policy {
    Policy {
        max_retries: None,
        retry_delay: Seconds(0),
        ..Policy::default()
    }
}

fn sqs_pull(queue: &str) -> PullCommand {
    PullCommand {
        timeout: Some(Seconds(1)),
        worker: Some(WorkerInfo::from_address(Protocol::Sqs, "worker".to_owned())),
        ..pull(queue, 1)
    }
}

/// A queue `q` with one message, whose dead-letter queue is `dead`.
struct Scenario {
    fixture: Fixture,
    client: SessionId,
    job: JobId,
    seconds: u64,
}

impl Scenario {
    fn new(level: u32, policy: Policy) -> Self {
        let (mut fixture, client) = setup_at_level(level);
        fixture.configure_queue(client, "dead", standard());
        fixture.configure_queue(
            client,
            "q",
            Policy {
                dead_letter_queue: Some(name("dead")),
                ..policy
            },
        );
        let job = fixture.send_message(client, "q", keyed_message("k"));
        Self {
            fixture,
            client,
            job,
            seconds: 0,
        }
    }

    fn pull(&mut self, pull: PullCommand) -> PulledMessage {
        self.fixture.pull_messages(self.client, pull)[0]
    }

    fn wait(&mut self, seconds: u64) {
        self.seconds += seconds;
        self.fixture.at(self.seconds).tick();
    }

    /// Receives the message, and lets its visibility timeout expire.
    fn expired_handle(&mut self, queue: &str) -> PulledMessage {
        let handle = self.pull(sqs_pull(queue));
        self.wait(10);
        handle
    }

    fn settle(&mut self, handle: PulledMessage, disposition: Disposition) -> SettleOutcome {
        let item = Settlement {
            job: handle.job,
            attempt: handle.attempt,
            disposition,
            response: None,
        };
        let command = SettleCommand {
            tube: name("q"),
            items: vec![item],
            receipt_handles: true,
        };
        match self
            .fixture
            .managed_reply(self.client, Command::Settle(Box::new(command)))
        {
            ManagedReply::Settled(outcomes) => outcomes[0],
            other => panic!("not settled: {other:?}"),
        }
    }

    fn state_after_delete(&mut self, handle: PulledMessage) -> &'static str {
        self.settle(handle, Disposition::Ack);
        self.fixture.state(self.job)
    }
}

#[test]
fn any_handle_deletes_the_message_from_level_4() {
    for (level, expected) in [(3, "reserved"), (4, "gone")] {
        let mut scenario = Scenario::new(level, standard());
        let first = scenario.expired_handle("q");
        scenario.expired_handle("q");
        scenario.pull(sqs_pull("q"));
        let lease_outcome = scenario
            .fixture
            .settle(scenario.client, "q", first, Disposition::Ack);
        assert_eq!(lease_outcome, SettleOutcome::Stale(3));
        assert_eq!(scenario.state_after_delete(first), expected);
    }
}

#[test]
fn a_delivery_over_another_protocol_invalidates_earlier_handles() {
    let mut scenario = Scenario::new(4, standard());
    let before = scenario.expired_handle("q");
    scenario.expired_handle("q");
    scenario.pull(PullCommand {
        worker: None,
        ..sqs_pull("q")
    });
    assert_eq!(scenario.state_after_delete(before), "reserved");
    scenario.wait(10);
    let after = scenario.expired_handle("q");
    scenario.expired_handle("q");
    assert_eq!(scenario.state_after_delete(before), "ready");
    assert_eq!(scenario.state_after_delete(after), "gone");
}

#[test]
fn a_handle_deletes_a_dead_letter_until_its_new_queue_delivers_it() {
    for (is_delivered, expected) in [(false, "gone"), (true, "ready")] {
        let mut scenario = Scenario::new(
            4,
            Policy {
                max_retries: Some(1),
                ..standard()
            },
        );
        let first = scenario.expired_handle("q");
        let last = scenario.expired_handle("q");
        assert_eq!(scenario.settle(last, HIDE), SettleOutcome::Late);
        if is_delivered {
            scenario.expired_handle("dead");
        }
        assert_eq!(scenario.state_after_delete(first), expected);
    }
}

#[test]
fn with_ordered_keys_only_the_latest_handle_deletes() {
    let per_key = PerKeyPolicy {
        ordered: true,
        ..PerKeyPolicy::default()
    };
    let mut scenario = Scenario::new(
        4,
        Policy {
            per_key,
            ..standard()
        },
    );
    let (first, latest) = (scenario.expired_handle("q"), scenario.expired_handle("q"));
    assert_eq!(scenario.state_after_delete(first), "ready");
    assert_eq!(scenario.state_after_delete(latest), "gone");
}

#[test]
fn a_late_visibility_change_hides_only_a_message_that_nobody_has_received_since() {
    let mut scenario = Scenario::new(4, standard());
    let first = scenario.expired_handle("q");
    assert_eq!(scenario.settle(first, HIDE), SettleOutcome::Late);
    scenario.wait(99);
    let view = scenario
        .fixture
        .machine
        .queue(&name("q"), Timestamp(0))
        .unwrap();
    assert_eq!((view.ready, view.delayed_retries), (0, 1));
    scenario.wait(2);
    assert_eq!(scenario.fixture.message(scenario.job).failures, 1);
    scenario.expired_handle("q");
    assert_eq!(scenario.settle(first, HIDE), SettleOutcome::Late);
    assert_eq!(scenario.fixture.state(scenario.job), "ready");
}

#[test]
fn below_level_4_a_late_visibility_change_is_stale() {
    let mut scenario = Scenario::new(3, standard());
    let handle = scenario.expired_handle("q");
    assert_eq!(scenario.settle(handle, HIDE), SettleOutcome::Stale(1));
    assert_eq!(scenario.fixture.state(scenario.job), "ready");
}

#[test]
fn a_receive_with_a_finished_attempt_id_is_a_new_receive_from_level_4() {
    for (level, expected) in [(3, 0), (4, 1)] {
        let mut scenario = Scenario::new(level, standard());
        scenario
            .fixture
            .send_message(scenario.client, "q", message("second"));
        let key = IdempotencyKey {
            hash: [1, 2],
            scoped_hash: None,
            fingerprint: 0,
        };
        let receive = PullCommand {
            idempotency_key: Some(key),
            ..sqs_pull("q")
        };
        let first = scenario.pull(receive.clone());
        scenario.settle(first, Disposition::Ack);
        assert_eq!(
            scenario
                .fixture
                .pull_messages(scenario.client, receive)
                .len(),
            expected
        );
    }
}
