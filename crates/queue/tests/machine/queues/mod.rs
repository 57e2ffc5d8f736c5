//! Tests of managed queues in the state machine, and the fixture methods that they share.

mod body_rules;
mod bulk;
mod callers;
mod cluster_faults;
mod controls;
mod deleting;
mod history;
mod isolation;
mod keys;
mod latest;
mod level_4;
mod limits;
mod memory;
mod ordering;
mod orphans;
mod provisional;
mod pulling;
mod random;
mod receipt_handles;
mod reindexing;
mod reports;
mod retained;
mod retention;
mod retrying;
mod sending;
mod sqs;
mod statistics;
mod status;
mod timing;

use bytes::Bytes;
use trellis_queue::{
    Command, CommandReply, CommandStatus, Setting, UndeliveredJobs,
    managed::{
        BulkCommand, BulkOperation, CheckedExit, Cutoff, Disposition, DropQueue, FailureReport,
        FailureResolution, ManagedReply, Message, MessageView, Phase, Policy, PullCommand,
        PulledMessage, QueueError, QueuePosition, RecordLocation, SendCommand, SendOutcome,
        SetQueue, SettleCommand, SettleOutcome, Settlement, Totals,
    },
};
use trellis_types::{JobId, Priority, Seconds, SessionId, Timestamp};

use super::fixture::{Fixture, name};

/// Returns a state machine at the newest feature level, and a client session.
fn setup() -> (Fixture, SessionId) {
    setup_at_level(trellis_queue::FEATURE_LEVEL)
}

fn setup_at_level(level: u32) -> (Fixture, SessionId) {
    let mut fixture = Fixture::at_level(level);
    let client = fixture.new_session();
    (fixture, client)
}

/// Returns a policy with two retries and an initial backoff of 10 s.
fn two_retries() -> Policy {
    Policy {
        max_retries: Some(2),
        retry_delay: Seconds(10),
        ..Policy::default()
    }
}

fn message(body: &str) -> Message {
    Message::new(Bytes::copy_from_slice(body.as_bytes()), Priority(1024), 0)
}

fn keyed_message(key: &str) -> Message {
    Message {
        key: Some(key.to_owned()),
        ..message(key)
    }
}

fn pull(queue: &str, messages_max: u32) -> PullCommand {
    PullCommand {
        tube: name(queue),
        messages_max,
        bytes_max: 1_000_000,
        timeout: None,
        wait: Some(Seconds(0)),
        lease: true,
        idempotency_key: None,
        provisional_after: None,
        only_message: None,
        consecutive: false,
        worker: None,
    }
}

impl Fixture {
    fn managed_reply(&mut self, session: SessionId, command: Command) -> ManagedReply {
        match self.request(session, command) {
            CommandReply::Managed(reply) => *reply,
            other => panic!("not a managed-queue reply: {other:?}"),
        }
    }

    fn configure_queue(&mut self, session: SessionId, queue: &str, policy: Policy) {
        let reply = self.set_queue(session, queue, policy);
        assert!(matches!(reply, ManagedReply::QueueSet { .. }), "{reply:?}");
    }

    fn set_queue(&mut self, session: SessionId, queue: &str, policy: Policy) -> ManagedReply {
        let set = SetQueue {
            tube: name(queue),
            version: None,
            policy,
            salt: 7,
            queues_max: None,
            annotations: Bytes::new(),
        };
        self.managed_reply(session, Command::SetQueue(Box::new(set)))
    }

    fn drop_queue(&mut self, session: SessionId, queue: &str) -> ManagedReply {
        let command = DropQueue {
            tube: name(queue),
            version: None,
            purge: None,
            spares_failed_jobs: true,
        };
        self.managed_reply(session, Command::DropQueue(Box::new(command)))
    }

    fn send_messages(
        &mut self,
        session: SessionId,
        queue: &str,
        messages: Vec<Message>,
    ) -> Vec<SendOutcome> {
        let send = SendCommand {
            tube: name(queue),
            idempotency_key: None,
            messages,
        };
        match self.managed_reply(session, Command::Send(Box::new(send))) {
            ManagedReply::Sent(sent) => sent,
            other => panic!("not sent: {other:?}"),
        }
    }

    fn send_message(&mut self, session: SessionId, queue: &str, message: Message) -> JobId {
        match self.send_messages(session, queue, vec![message])[..] {
            [SendOutcome::New(job)] => job,
            ref other => panic!("not one new message: {other:?}"),
        }
    }

    fn pull_messages(&mut self, session: SessionId, pull: PullCommand) -> Vec<PulledMessage> {
        match self.managed_reply(session, Command::Pull(Box::new(pull))) {
            ManagedReply::Pulled(pulled) => pulled,
            other => panic!("not pulled: {other:?}"),
        }
    }

    /// Pulls one message without waiting, and returns its lease.
    fn lease_one(&mut self, session: SessionId, queue: &str) -> Option<PulledMessage> {
        let pulled = self.pull_messages(session, pull(queue, 1));
        assert!(pulled.len() <= 1);
        pulled.first().copied()
    }

    fn settle(
        &mut self,
        session: SessionId,
        queue: &str,
        lease: PulledMessage,
        disposition: Disposition,
    ) -> SettleOutcome {
        let command = SettleCommand {
            tube: name(queue),
            items: vec![Settlement {
                response: None,
                job: lease.job,
                attempt: lease.attempt,
                disposition,
            }],
            receipt_handles: false,
        };
        match self.managed_reply(session, Command::Settle(Box::new(command))) {
            ManagedReply::Settled(settled) => settled[0],
            other => panic!("not settled: {other:?}"),
        }
    }

    /// Pulls and acknowledges messages one at a time until none can be delivered, and returns their
    /// IDs.
    fn drain(&mut self, session: SessionId, queue: &str) -> Vec<JobId> {
        std::iter::from_fn(|| {
            let lease = self.lease_one(session, queue)?;
            self.settle(session, queue, lease, Disposition::Ack);
            Some(lease.job)
        })
        .collect()
    }

    fn reject_next(&mut self, session: SessionId, queue: &str) {
        let lease = self.lease_one(session, queue).unwrap();
        self.settle(
            session,
            queue,
            lease,
            Disposition::Reject {
                error: String::new(),
            },
        );
    }

    fn fail_lease(
        &mut self,
        session: SessionId,
        queue: &str,
        lease: PulledMessage,
    ) -> SettleOutcome {
        let disposition = Disposition::Fail {
            delay_ms: 0,
            error: "no".to_owned(),
        };
        self.settle(session, queue, lease, disposition)
    }

    fn apply_bulk(
        &mut self,
        session: SessionId,
        queue: &str,
        jobs: &[JobId],
        action: BulkOperation,
    ) -> ManagedReply {
        let command = BulkCommand {
            tube: name(queue),
            jobs: jobs.to_vec(),
            phase: None,
            cutoff: self.machine.cutoff(),
            action,
        };
        self.managed_reply(session, Command::Bulk(Box::new(command)))
    }

    /// Closes a session whose client has received none of its jobs.
    fn close_undelivered(&mut self, session: SessionId) {
        let undelivered = UndeliveredJobs {
            from_sequence: Some(0),
            ..UndeliveredJobs::default()
        };
        self.submit(
            session,
            Command::CloseSession {
                undelivered,
                lost: true,
                keep_ms: 0,
                unconfirmed: None,
            },
        );
    }

    /// Breaks the client's connection. Its node stays healthy.
    fn disconnect(&mut self, session: SessionId) {
        let undelivered = UndeliveredJobs::default();
        let close = Command::CloseSession {
            undelivered,
            lost: true,
            keep_ms: 0,
            unconfirmed: None,
        };
        assert_eq!(self.submit(session, close), CommandStatus::NoReply);
    }

    fn message(&self, job: JobId) -> MessageView {
        self.machine.message(job).expect("the message exists")
    }

    fn totals(&self, queue: &str) -> Totals {
        let view = self.machine.queue(&name(queue), Timestamp(0));
        let managed = view.and_then(|view| view.managed);
        managed.expect("a queue").totals
    }
}
