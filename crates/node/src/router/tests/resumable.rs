//! Tests of the writes that a proxy numbers, and may repeat through another router.

use trellis_queue::{Command, Protocol, ResumeCommand, WorkerInfo};
use trellis_types::{Priority, ResumeRequest, Seconds, SessionKey, WriteNumber};

use super::*;
use crate::WriteTag;

const KEY: SessionKey = SessionKey([1, 1]);

impl ShardedFixture {
    fn producer(&mut self, name: &str) -> usize {
        let client = self.connect();
        self.send(client, [Request::Use(tube(name))]);
        self.take_replies(client);
        client
    }

    fn request(&mut self, client: usize, request: SessionRequest) -> Vec<String> {
        let now = self.groups[&HOME].now;
        self.clients[client].router.enqueue(vec![request], now);
        self.run_until_idle();
        self.take_replies(client)
    }

    /// Like [`Self::first_put_replies`], but returns whether the job was stored.
    fn first_put(&mut self, client: usize, is_repeated: bool) -> bool {
        let replies = self.first_put_replies(client, is_repeated);
        replies.concat().to_lowercase().starts_with("inserted")
    }

    /// Sends the first write of the session, from a proxy that knows the first routing table.
    fn first_put_replies(&mut self, client: usize, is_repeated: bool) -> Vec<String> {
        let put = Request::Put {
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(9),
            body: "job".into(),
        };
        self.first_write(client, is_repeated, put.into())
    }

    fn first_write(
        &mut self,
        client: usize,
        is_repeated: bool,
        request: SessionRequest,
    ) -> Vec<String> {
        let time = self.groups[&HOME].machine.now();
        let write = WriteNumber {
            number: 1,
            first_unanswered: 1,
            time,
        };
        let tag = WriteTag {
            key: KEY,
            write,
            routing_version: 1,
            is_repeated,
        };
        self.request(
            client,
            SessionRequest::Numbered(Box::new(tag), Box::new(request)),
        )
    }

    fn resume(&mut self, client: usize) {
        let time = self.groups[&HOME].machine.now();
        let request = ResumeRequest {
            generation: 1,
            first_unanswered: 1,
            time,
            has_jobs: false,
            has_hung_up: false,
        };
        let worker = WorkerInfo::from_address(Protocol::Beanstalk, String::new());
        let resume = Command::Resume(Box::new(ResumeCommand {
            key: KEY,
            request,
            worker,
        }));
        self.request(client, SessionRequest::Command(Box::new(resume)));
    }

    fn total_jobs(&self) -> [u64; 2] {
        [HOME, REMOTE].map(|group| self.groups[&group].machine.server().total_jobs)
    }
}

#[test]
fn a_write_is_repeated_only_if_no_other_group_can_have_executed_it() {
    for (name, has_moved, jobs) in [
        ("home", false, [1, 0]),
        ("away", false, [0, 0]),
        ("away", true, [0, 0]),
    ] {
        let mut fixture = ShardedFixture::new();
        if has_moved {
            fixture.set_rules(&[]);
        }
        let client = fixture.producer(name);
        fixture.resume(client);
        assert_eq!(fixture.first_put(client, true), jobs != [0, 0], "{name}");
        assert_eq!(fixture.total_jobs(), jobs, "{name}");
    }
}

#[test]
fn drain_mode_does_not_deny_a_put_that_another_group_may_have_stored() {
    let mut fixture = ShardedFixture::new();
    let client = fixture.producer("away");
    fixture.clients[client].router.draining = true;
    let replies = fixture.first_put_replies(client, true);
    assert!(replies.concat().contains("OtherGroup"), "{replies:?}");
}

#[test]
fn a_delayed_write_does_not_follow_its_tube_to_another_group_after_a_resume() {
    for is_resumed in [false, true] {
        let mut fixture = ShardedFixture::new();
        let (old, new) = (fixture.producer("mail"), fixture.producer("mail"));
        if is_resumed {
            fixture.resume(new);
            assert!(fixture.first_put(new, true));
        }
        fixture.set_rules(&[("mail", REMOTE)]);
        assert_eq!(fixture.first_put(old, false), !is_resumed);
        assert_eq!(
            fixture.total_jobs(),
            [is_resumed, !is_resumed].map(u64::from)
        );
    }
}

#[test]
fn a_lack_of_memory_does_not_deny_a_put_that_another_group_may_have_stored() {
    for (name, is_repeated, expected) in [
        ("home", true, "Draining"),
        ("away", false, "Draining"),
        ("away", true, "OtherGroup"),
    ] {
        let mut fixture = ShardedFixture::new();
        let client = fixture.producer(name);
        let refused = SessionRequest::Invalid {
            error: crate::BodyRefusal::LowMemory.into(),
            counter: None,
        };
        let replies = fixture.first_write(client, is_repeated, refused);
        assert!(replies.concat().contains(expected), "{name}: {replies:?}");
    }
}
