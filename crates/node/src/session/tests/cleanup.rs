//! Tests of idle tube references and deferred closes.

use trellis_queue::Setting;

use super::*;
use crate::session::tube_refs::{IDLE_REFS_MAX, IDLE_TIMEOUT};

const IDLE_TIMEOUT_MS: u64 = IDLE_TIMEOUT.as_millis() as u64;

impl SessionFixture {
    fn has_tube(&self, name: &str) -> bool {
        self.machine.tubes().any(|other| *other == tube(name))
    }

    /// Connects, sends the requests, waits for their replies and disconnects. Returns the replies.
    fn visit(&mut self, requests: impl IntoIterator<Item = Request>) -> Vec<String> {
        let client = self.connect();
        for request in requests {
            self.send(&client, [request]);
            self.commit_all();
        }
        let replies = client.take_replies();
        self.disconnect(&client);
        self.commit_all();
        replies
    }

    /// Runs the timers now and again after `ms`, and commits what they submit.
    fn wait(&mut self, ms: u64) {
        self.advance(0);
        self.advance(ms);
        self.commit_all();
    }
}

#[test]
fn a_tube_that_was_used_recently_is_used_again_without_a_command() {
    let mut fixture = SessionFixture::new();
    fixture.visit([Request::Use(tube("mail"))]);
    let logged = fixture.logged_commands;
    for _ in 0..5 {
        fixture.wait(IDLE_TIMEOUT_MS - 1);
        let replies = fixture.visit([
            Request::Use(tube("mail")),
            Request::Watch(tube("mail")),
            Request::Ignore(tube("mail")),
        ]);
        assert_eq!(replies, ["using mail", "watching 2", "watching 1"]);
    }
    assert_eq!(fixture.logged_commands, logged);
}

#[test]
fn an_idle_reference_is_cleared_after_its_timeout() {
    let mut fixture = SessionFixture::new();
    fixture.visit([Request::Use(tube("mail"))]);
    fixture.wait(IDLE_TIMEOUT_MS - 1);
    assert!(fixture.has_tube("mail"));
    fixture.wait(1);
    assert!(!fixture.has_tube("mail"));
    assert_eq!(fixture.table.outbound.tubes.idle().count(), 0);
}

#[test]
fn a_paused_tube_ends_with_its_last_user() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [Request::Use(tube("mail"))]);
    fixture.commit_all();
    fixture.table.on_tube_paused(&tube("mail"));
    fixture.disconnect(&ann);
    fixture.commit_all();
    assert!(!fixture.has_tube("mail"));

    fixture.visit([Request::Use(tube("mail"))]);
    assert!(fixture.has_tube("mail"), "the new tube was never paused");
}

#[test]
fn idle_references_never_make_a_new_tube_exceed_the_limit() {
    let mut fixture = SessionFixture::new();
    fixture.apply_leader_command(LeaderCommand::Set(Setting::TubesMax(32)));
    let names = (0..100).map(|nth| format!("tube-{nth}"));
    let ann = fixture.connect();
    fixture.send(&ann, names.clone().map(|name| Request::Use(tube(&name))));
    fixture.commit_all();
    let expected: Vec<_> = names.map(|name| format!("using {name}")).collect();
    assert_eq!(ann.take_replies(), expected);
}

#[test]
fn the_number_of_idle_references_is_bounded() {
    let mut fixture = SessionFixture::new();
    for nth in 0..IDLE_REFS_MAX + 10 {
        fixture.visit([Request::Use(tube(&format!("tube-{nth}")))]);
    }
    assert_eq!(fixture.machine.tubes().count(), 1 + IDLE_REFS_MAX);
}

#[test]
fn a_shutdown_clears_the_idle_references() {
    let mut fixture = SessionFixture::new();
    fixture.visit([Request::Use(tube("mail"))]);
    fixture.table.begin_shutdown(fixture.now);
    fixture.commit_all();
    assert!(!fixture.has_tube("mail"));
}

#[test]
fn the_close_of_a_session_without_jobs_joins_the_next_batch() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [put("x"), RESERVE]);
    fixture.commit_all();
    fixture.send(&ann, [Request::Delete(JobId(1))]);
    fixture.commit_all();
    fixture.disconnect(&ann);
    assert_eq!(fixture.send_batches(), 0);

    let logged = fixture.logged_commands;
    fixture.send(&bob, [put("y")]);
    assert_eq!(fixture.send_batches(), 1);
    fixture.commit();
    assert_eq!(bob.take_replies(), ["inserted 2"]);
    assert_eq!(fixture.logged_commands, logged + 2);
}

#[test]
fn a_deferred_close_is_submitted_after_the_timeout() {
    let mut fixture = SessionFixture::new();
    fixture.visit([put("x"), RESERVE, Request::Delete(JobId(1))]);
    let logged = fixture.logged_commands;
    fixture.wait(IDLE_TIMEOUT_MS - 1);
    assert_eq!(fixture.logged_commands, logged);
    fixture.wait(1);
    assert_eq!(fixture.logged_commands, logged + 1);
}

#[test]
fn a_close_with_a_job_or_a_blocked_reserve_is_submitted_at_once() {
    let mut fixture = SessionFixture::new();
    fixture.visit([RESERVE]);
    assert_eq!(
        fixture.visit([put("x"), RESERVE]),
        ["inserted 1", "reserved 1"],
        "the first reserve has ended"
    );
    assert_eq!(fixture.visit([RESERVE]), ["reserved 1"], "released");
}
