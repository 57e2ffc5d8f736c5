//! Tests that a slow node closes each of its sessions once, without losing anything.

use trellis_types::JobId;
use trellis_wire::beanstalk::Request;

use super::{POLL, RESERVE, SessionFixture, put};

const CLOSED: &str = "closed: Drained";

impl SessionFixture {
    fn become_slow(&mut self) {
        self.table.set_dismissal(Some(self.now));
        self.close_dismissed();
    }

    fn close_dismissed(&mut self) {
        self.advance(100);
        self.table.close_dismissed(&self.machine, self.now);
        self.run_effects();
    }
}

#[test]
fn a_producer_is_closed_behind_its_last_reply_and_a_later_connection_is_kept() {
    let mut fixture = SessionFixture::new();
    let (idle, producer) = (fixture.connect(), fixture.connect());
    fixture.send(&producer, [put("a"), put("b")]);
    fixture.become_slow();
    assert_eq!(idle.take_replies(), [CLOSED]);
    assert_eq!(producer.take_replies(), [""; 0]);
    fixture.commit_all();
    fixture.send(&producer, [put("too late")]);
    assert_eq!(
        producer.take_replies(),
        ["inserted 1", "inserted 2", CLOSED]
    );

    let later = fixture.connect();
    fixture.send(&later, [put("c")]);
    fixture.commit_all();
    fixture.close_dismissed();
    assert_eq!(later.take_replies(), ["inserted 3"]);
}

#[test]
fn a_worker_is_served_until_its_last_job_is_finished() {
    let mut fixture = SessionFixture::new();
    let worker = fixture.connect();
    fixture.send(&worker, [put("a"), put("b"), RESERVE]);
    fixture.commit_all();
    worker.take_replies();
    fixture.become_slow();
    for request in [POLL, Request::Delete(JobId(1)), Request::Delete(JobId(2))] {
        fixture.send(&worker, [request]);
        fixture.serve_reads();
        fixture.commit_all();
        fixture.close_dismissed();
    }
    assert_eq!(
        worker.take_replies(),
        ["reserved 2", "Deleted", "Deleted", CLOSED]
    );
}

#[test]
fn a_reserve_is_closed_before_it_is_applied_and_its_job_is_not_counted() {
    let mut fixture = SessionFixture::new();
    let worker = fixture.connect();
    fixture.table.orphan_periods.interrupted_ms = 10_000;
    fixture.send(&worker, [put("a")]);
    fixture.commit_all();
    fixture.send(&worker, [RESERVE]);
    fixture.become_slow();
    assert_eq!(worker.take_replies(), ["inserted 1", CLOSED]);
    fixture.commit_all();
    let job = fixture.machine.job(JobId(1), fixture.machine.now());
    let job = job.expect("the job");
    assert_eq!((job.holder, job.reserves), (None, 0));
    assert_eq!(fixture.machine.server().ready, 1);
}

#[test]
fn nobody_is_closed_after_a_recovery() {
    let mut fixture = SessionFixture::new();
    let producer = fixture.connect();
    fixture.send(&producer, [put("a")]);
    fixture.become_slow();
    fixture.table.set_dismissal(None);
    fixture.commit_all();
    assert_eq!(producer.take_replies(), ["inserted 1"]);
}
