//! A draining node lets its clients finish.

use trellis_types::{JobId, SessionId};
use trellis_wire::beanstalk::Request;

use super::{POLL, RESERVE, Story, put};

impl Story {
    /// Lets time pass in a drain. Returns whether the drain has to wait for a session.
    fn sheds(&mut self, ms: u64) -> bool {
        self.origin.begin_shedding(self.now);
        let mut must_wait = false;
        for step in 0..=ms / 100 {
            self.wait(if step == 0 { 0 } else { 100 });
            self.run();
            must_wait = false;
            for connection in self.origin.session_ids() {
                let has_jobs = self.machine.holds_any(SessionId {
                    origin: Self::own(1),
                    connection,
                });
                must_wait |= self.origin.shed(connection, has_jobs, self.now);
            }
            self.settles();
        }
        must_wait
    }
}

#[test]
fn a_waiting_worker_gets_no_job_and_is_closed_after_two_seconds() {
    let mut story = Story::begins();
    let (worker, producer) = (story.client(), story.client());
    story.say(&worker, [RESERVE]);
    story.sheds(1_500);
    story.say(&producer, [put("x")]);
    assert!(story.sheds(400));
    assert_eq!(worker.hears(), [""; 0]);
    assert!(story.sheds(200));
    assert_eq!(worker.hears(), ["closed: Drained"]);
    assert_eq!(producer.hears(), ["inserted 1"]);
    assert!(!story.sheds(2_000));
    assert_eq!(producer.hears(), ["closed: Drained"]);
}

#[test]
fn a_busy_worker_finishes_its_job_and_gets_no_other() {
    let mut story = Story::begins();
    let worker = story.client();
    story.say(&worker, [put("a"), put("b"), RESERVE]);
    story.run();
    worker.hears();
    assert!(story.sheds(20_000));
    story.say(&worker, [POLL, RESERVE, Request::Delete(JobId(1))]);
    assert!(story.sheds(2_500));
    assert_eq!(worker.hears(), ["TimedOut", "DeadlineSoon", "Deleted"]);
    assert!(!story.sheds(2_000));
    assert_eq!(worker.hears(), ["closed: Drained"]);
}
