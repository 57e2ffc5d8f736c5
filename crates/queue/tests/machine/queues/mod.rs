//! Managed queues: stories for each rule, and many random ones.

mod callers;
mod choosing;
mod cluster_faults;
mod deleting;
mod history;
mod keys;
mod level_4;
mod limits;
mod memory;
mod numbers;
mod ordering;
mod pulling;
mod random;
mod retention;
mod retrying;
mod sending;
mod sqs;
mod timing;

use bytes::Bytes;
use trellis_queue::{
    Answer, Command, Setting, Unseen, Verdict,
    managed::{
        Act, Action, Before, DropQueue, End, Message, MessageView, Order, Phase, Policy, Pull,
        Pulled, Refusal, Send, Sent, SetQueue, Settle, Settled, Settling, Told, Totals,
    },
};
use trellis_types::{JobId, Priority, Seconds, SessionId, Timestamp};

use super::story::{Story, name};

/// A cluster at the newest level, and somebody in it.
fn cluster() -> (Story, SessionId) {
    cluster_at(trellis_queue::FEATURE_LEVEL)
}

fn cluster_at(level: u32) -> (Story, SessionId) {
    let mut story = Story::begins();
    story.set(Setting::FeatureLevel(level));
    let ann = story.person();
    (story, ann)
}

/// The policy of a queue that tries a message again after 10 s, twice.
fn twice() -> Policy {
    Policy {
        max_retries: Some(2),
        retry_delay: Seconds(10),
        ..Policy::default()
    }
}

fn message(body: &str) -> Message {
    Message {
        body: Bytes::copy_from_slice(body.as_bytes()),
        priority: Priority(1024),
        delay_ms: 0,
        order: Order::Own,
        key: None,
        labels: Vec::new(),
        dedup: None,
        imported: None,
        trailer_bytes: 0,
        in_turn: false,
        ttr: None,
    }
}

fn of_key(key: &str) -> Message {
    Message {
        key: Some(key.to_owned()),
        ..message(key)
    }
}

fn pull(queue: &str, max: u32) -> Pull {
    Pull {
        tube: name(queue),
        max,
        bytes_max: 1_000_000,
        timeout: None,
        wait: Some(Seconds(0)),
        lease: true,
        request: None,
        only: None,
        runs: false,
        worker: None,
    }
}

impl Story {
    fn told(&mut self, who: SessionId, command: Command) -> Told {
        match self.answer(who, command) {
            Answer::Told(told) => *told,
            other => panic!("not what a queue answers: {other:?}"),
        }
    }

    fn queue(&mut self, who: SessionId, queue: &str, policy: Policy) {
        let told = self.sets(who, queue, policy);
        assert!(matches!(told, Told::Set { .. }), "{told:?}");
    }

    fn sets(&mut self, who: SessionId, queue: &str, policy: Policy) -> Told {
        let set = SetQueue {
            tube: name(queue),
            version: None,
            policy,
            salt: 7,
            notes: Bytes::new(),
        };
        self.told(who, Command::SetQueue(Box::new(set)))
    }

    fn drops(&mut self, who: SessionId, queue: &str) -> Told {
        let drop = DropQueue {
            tube: name(queue),
            version: None,
            purge: None,
        };
        self.told(who, Command::DropQueue(Box::new(drop)))
    }

    fn sends_all(&mut self, who: SessionId, queue: &str, messages: Vec<Message>) -> Vec<Sent> {
        let send = Send {
            tube: name(queue),
            request: None,
            messages,
        };
        match self.told(who, Command::Send(Box::new(send))) {
            Told::Sent(sent) => sent,
            other => panic!("not sent: {other:?}"),
        }
    }

    fn sends(&mut self, who: SessionId, queue: &str, message: Message) -> JobId {
        match self.sends_all(who, queue, vec![message])[..] {
            [Sent::New(job)] => job,
            ref other => panic!("not one new message: {other:?}"),
        }
    }

    fn pulls(&mut self, who: SessionId, pull: Pull) -> Vec<Pulled> {
        match self.told(who, Command::Pull(Box::new(pull))) {
            Told::Pulled(pulled) => pulled,
            other => panic!("not pulled: {other:?}"),
        }
    }

    /// The one message that a lease gets, if there is one.
    fn leases(&mut self, who: SessionId, queue: &str) -> Option<Pulled> {
        let pulled = self.pulls(who, pull(queue, 1));
        assert!(pulled.len() <= 1);
        pulled.first().copied()
    }

    fn settles(&mut self, who: SessionId, queue: &str, lease: Pulled, end: End) -> Settled {
        let settle = Settle {
            tube: name(queue),
            items: vec![Settling {
                response: None,
                job: lease.job,
                attempt: lease.attempt,
                end,
            }],
        };
        match self.told(who, Command::Settle(Box::new(settle))) {
            Told::Settled(settled) => settled[0],
            other => panic!("not settled: {other:?}"),
        }
    }

    /// Processes messages one at a time until none is deliverable.
    fn drains(&mut self, who: SessionId, queue: &str) -> Vec<JobId> {
        std::iter::from_fn(|| {
            let lease = self.leases(who, queue)?;
            self.settles(who, queue, lease, End::Done);
            Some(lease.job)
        })
        .collect()
    }

    fn rejects_next(&mut self, who: SessionId, queue: &str) {
        let lease = self.leases(who, queue).unwrap();
        self.settles(
            who,
            queue,
            lease,
            End::Dead {
                error: String::new(),
            },
        );
    }

    fn fails(&mut self, who: SessionId, queue: &str, lease: Pulled) -> Settled {
        let end = End::Fail {
            delay_ms: 0,
            error: "no".to_owned(),
        };
        self.settles(who, queue, lease, end)
    }

    fn acts(&mut self, who: SessionId, queue: &str, jobs: &[JobId], action: Action) -> Told {
        let act = Act {
            tube: name(queue),
            jobs: jobs.to_vec(),
            phase: None,
            before: self.machine.before(),
            action,
        };
        self.told(who, Command::Act(Box::new(act)))
    }

    /// The client's connection breaks while its node goes on.
    fn is_lost(&mut self, who: SessionId) {
        let unseen = Unseen::default();
        let close = Command::CloseSession {
            unseen,
            lost: true,
            keep_ms: 0,
        };
        assert_eq!(self.says(who, close), Verdict::Silent);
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
