//! Tests that a draining node lets its clients finish their jobs.

use trellis_types::{JobId, SessionId};
use trellis_wire::beanstalk::Request;

use super::{POLL, RESERVE, SessionFixture, put};
use crate::{
    CloseReason,
    session::{SessionKind, SessionTable},
};

impl SessionFixture {
    /// Runs a drain for `ms` milliseconds. Returns whether it must still wait for a session.
    fn drain_for(&mut self, ms: u64) -> bool {
        self.table.begin_drain(self.now);
        let mut must_wait = false;
        for step in 0..=ms / 100 {
            self.advance(if step == 0 { 0 } else { 100 });
            self.commit_all();
            must_wait = false;
            for connection in self.table.session_ids() {
                let has_jobs = self.machine.has_reservations(SessionId {
                    incarnation: Self::incarnation(1),
                    connection,
                });
                must_wait |= self.table.advance_drain(connection, has_jobs, self.now);
            }
            self.run_effects();
        }
        must_wait
    }
}

#[test]
fn a_waiting_worker_gets_no_job_and_is_closed_after_three_seconds() {
    let mut fixture = SessionFixture::new();
    let (worker, producer) = (fixture.connect(), fixture.connect());
    fixture.send(&worker, [RESERVE]);
    fixture.drain_for(2_500);
    fixture.send(&producer, [put("x")]);
    assert!(fixture.drain_for(400));
    assert_eq!(worker.take_replies(), [""; 0]);
    assert!(fixture.drain_for(200));
    assert_eq!(worker.take_replies(), ["closed: Drained"]);
    assert_eq!(producer.take_replies(), ["inserted 1"]);
    assert!(!fixture.drain_for(2_000));
    assert_eq!(producer.take_replies(), ["closed: Drained"]);
}

#[test]
fn a_busy_worker_finishes_its_job_and_gets_no_other() {
    let mut fixture = SessionFixture::new();
    let worker = fixture.connect();
    fixture.send(&worker, [put("a"), put("b"), RESERVE]);
    fixture.commit_all();
    worker.take_replies();
    assert!(fixture.drain_for(20_000));
    fixture.send(&worker, [POLL, RESERVE, Request::Delete(JobId(1))]);
    assert!(fixture.drain_for(2_500));
    assert_eq!(
        worker.take_replies(),
        ["TimedOut", "DeadlineSoon", "Deleted"]
    );
    assert!(!fixture.drain_for(2_000));
    assert_eq!(worker.take_replies(), ["closed: Drained"]);
}

#[test]
fn a_refused_poll_gets_no_false_timeout_when_the_drain_ends() {
    let mut fixture = SessionFixture::new();
    let worker = fixture.connect();
    fixture.send(&worker, [put("a")]);
    fixture.drain_for(0);
    fixture.send(&worker, [POLL]);
    fixture.drain_for(500);
    fixture.table.begin_shutdown(fixture.now);
    fixture.run_effects();
    assert_eq!(worker.take_replies(), ["inserted 1", "closed: Drained"]);
}

#[test]
fn a_stop_lets_a_router_repeat_only_requests_that_cannot_have_taken_effect() {
    let stops: [fn(&mut SessionTable, CloseReason); 2] =
        [SessionTable::close_all, SessionTable::fence];
    for stop in stops {
        for (request, close) in [
            (put("x"), "closed: OutcomeUnknown"),
            (RESERVE, "closed: Drained"),
        ] {
            let mut fixture = SessionFixture::new();
            let router = fixture.connect_as(SessionKind::Remote);
            fixture.send(&router, [request]);
            fixture.send_batches();
            stop(&mut fixture.table, CloseReason::Drained);
            fixture.run_effects();
            assert_eq!(router.take_replies(), [close]);
        }
    }
}

#[test]
fn a_worker_gets_jobs_again_after_a_canceled_drain_but_no_false_timeout() {
    let mut fixture = SessionFixture::new();
    let producer = fixture.connect();
    let worker = fixture.connect();
    fixture.send(&worker, [RESERVE]);
    fixture.send(&producer, [put("a"), put("b")]);
    fixture.commit_all();
    worker.take_replies();
    producer.take_replies();
    fixture.drain_for(100);
    fixture.send(&worker, [RESERVE]);
    fixture.commit_all();

    let drain = fixture.table.cancel_drain().expect("a drain");
    let resume_all = |fixture: &mut SessionFixture| {
        let now = fixture.now;
        let ids = fixture.table.session_ids().into_iter();
        let resumed = ids.filter(|id| fixture.table.try_resume(drain, *id, true, now));
        let count = resumed.count();
        fixture.run_effects();
        count
    };
    assert_eq!(resume_all(&mut fixture), 1);
    assert_eq!(worker.take_replies(), [""; 0]);
    fixture.advance(1_000);
    assert_eq!(resume_all(&mut fixture), 2);
    assert_eq!(worker.take_replies(), ["DeadlineSoon"]);
    fixture.send(&worker, [RESERVE]);
    fixture.commit_all();
    assert_eq!(worker.take_replies(), ["reserved 2"]);
}
