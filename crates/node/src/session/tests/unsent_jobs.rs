//! Tests of what a reply that has not been sent learns about its reservation.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use trellis_queue::LeaderCommand;
use trellis_types::{ConnectionId, JobId, Priority, Seconds};
use trellis_wire::beanstalk::Request;

use super::{RESERVE, SessionFixture, put};
use crate::{
    CloseReason, ReplySink, Reservation, SessionReply, SessionRequest, reply_queue::ReplyQueue,
    session::SessionKind,
};

const JOB: JobId = JobId(1);

/// A frontend that never gets to write its reply.
#[derive(Default)]
struct StalledSink(Mutex<Option<Reservation>>);

impl ReplySink for StalledSink {
    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        for reply in replies.drain(..) {
            if let SessionReply::Reserved { reservation, .. } = reply {
                *self.0.lock() = Some(reservation);
            }
        }
    }

    fn close(&self, _: CloseReason) {}
}

fn execute(fixture: &mut SessionFixture, id: ConnectionId, requests: Vec<Request>) {
    let mut requests = requests
        .into_iter()
        .map(SessionRequest::Beanstalk)
        .collect();
    fixture.table.submit(id, &mut requests, fixture.now);
    fixture.run_effects();
    fixture.commit_all();
}

/// Reserves a job, with the requests `pipelined` behind the reserve.
fn reserve(pipelined: Vec<Request>) -> (SessionFixture, ConnectionId, Reservation) {
    let mut fixture = SessionFixture::new();
    let sink = Arc::new(StalledSink::default());
    let opened = fixture
        .table
        .open_session(SessionKind::Beanstalk, ReplyQueue::new(sink.clone()));
    let id = opened.expect("a session");
    execute(&mut fixture, id, vec![put("x")]);
    execute(&mut fixture, id, [vec![RESERVE], pipelined].concat());
    let reservation = sink.0.lock().take().expect("a job");
    (fixture, id, reservation)
}

#[test]
fn an_unsent_job_learns_that_the_state_machine_has_ended_its_reservation() {
    let (mut fixture, _, reservation) = reserve(Vec::new());
    assert_eq!(
        reservation.time_left(fixture.now),
        Some(Duration::from_secs(60))
    );
    // The local clock stands still, so only the entry can tell.
    fixture.cluster_time_ms += 61_000;
    fixture.apply_leader_command(LeaderCommand::Tick);
    assert_eq!(reservation.time_left(fixture.now), Some(Duration::ZERO));
}

#[test]
fn a_client_that_ends_its_reservation_in_advance_still_gets_the_job() {
    let priority = Priority(0);
    for request in [
        Request::Delete(JOB),
        Request::Bury { job: JOB, priority },
        Request::Release {
            job: JOB,
            priority,
            delay: Seconds(0),
        },
        Request::Quit,
    ] {
        let (fixture, _, reservation) = reserve(vec![request.clone()]);
        assert_ne!(
            reservation.time_left(fixture.now),
            Some(Duration::ZERO),
            "{request:?}"
        );

        let (mut fixture, id, reservation) = reserve(Vec::new());
        execute(&mut fixture, id, vec![request.clone()]);
        assert_eq!(fixture.machine.server().reserved, 0);
        assert_ne!(
            reservation.time_left(fixture.now),
            Some(Duration::ZERO),
            "{request:?}"
        );
    }
}
