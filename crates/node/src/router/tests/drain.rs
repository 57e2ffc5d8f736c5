//! Tests of how a stopping node closes clients that wait or have jobs in another group.

use std::time::Duration;

use trellis_types::ConnectionId;
use trellis_wire::beanstalk::Request;

use super::{HOME, REMOTE, ShardedFixture, watch_only};
use crate::{
    drain_policy::ClientDrain,
    session::tests::{put, tube},
};

impl ShardedFixture {
    /// Closes the client's home session gracefully, as a stopping node does.
    fn close_home_session(&mut self, index: usize) {
        let session = self.clients[index].sessions[&HOME].id;
        let group_fixture = self.groups.get_mut(&HOME).expect("a group");
        let now = group_fixture.now;
        group_fixture.table.close_gracefully(session, now);
        self.run_until_idle();
    }
}

#[test]
fn a_blocked_client_is_closed_at_once_and_gets_no_job() {
    for tubes in [&["here"] as &[_], &["away"], &["away", "here"]] {
        let mut fixture = ShardedFixture::new();
        let (producer, worker) = (fixture.connect(), fixture.connect());
        fixture.send(worker, watch_only(tubes));
        fixture.send(worker, [Request::Reserve]);
        fixture.take_replies(worker);
        fixture.close_home_session(worker);
        assert_eq!(
            fixture.take_replies(worker),
            ["closed: Drained"],
            "{tubes:?}"
        );
        fixture.send(producer, [Request::Use(tube(tubes[0])), put("a")]);
        assert_eq!(fixture.jobs(), (1, 0), "{tubes:?}");
    }
}

#[test]
fn puts_to_another_group_are_answered_before_the_client_is_closed() {
    let mut fixture = ShardedFixture::new();
    let producer = fixture.connect();
    fixture.send(producer, [Request::Use(tube("away"))]);
    fixture.take_replies(producer);
    fixture.remote_is_stalled = true;
    fixture.send(producer, [put("a"), put("b")]);
    fixture.close_home_session(producer);
    assert_eq!(fixture.take_replies(producer), Vec::<String>::new());
    fixture.remote_is_stalled = false;
    fixture.run_until_idle();
    let replies = fixture.take_replies(producer);
    assert_eq!(replies.len(), 3, "{replies:?}");
    assert_eq!(replies[2], "closed: Drained");
    assert_eq!(fixture.jobs(), (2, 0));
}

#[test]
fn the_router_tracks_reservations_in_other_groups() {
    let mut fixture = ShardedFixture::new();
    let (producer, worker) = (fixture.connect(), fixture.connect());
    for name in ["away", "here"] {
        fixture.send(producer, [Request::Use(tube(name)), put("a")]);
    }
    fixture.send(worker, watch_only(&["away", "here"]));
    assert!(!fixture.clients[worker].router.has_remote_jobs());
    fixture.send(worker, [Request::Reserve, Request::Reserve]);
    assert!(fixture.clients[worker].router.has_remote_jobs());
    let reserved = fixture.clients[worker].reserved_jobs.iter().copied();
    let remote_jobs: Vec<_> = reserved.filter(|job| job.group() == REMOTE).collect();
    fixture.send(worker, remote_jobs.into_iter().map(Request::Delete));
    assert!(!fixture.clients[worker].router.has_remote_jobs());
}

#[test]
fn a_draining_router_ends_its_wait_and_closes_after_three_seconds() {
    for tubes in [&["here"] as &[_], &["away"], &["away", "here"]] {
        let mut fixture = ShardedFixture::new();
        let (producer, worker) = (fixture.connect(), fixture.connect());
        fixture.send(worker, watch_only(tubes));
        fixture.send(worker, [Request::Reserve]);
        fixture.take_replies(worker);
        let since = fixture.groups[&HOME].now;
        let advance_drain = |fixture: &mut ShardedFixture, seconds| {
            let (drain, now) = (
                ClientDrain::new(since, 0),
                since + Duration::from_secs(seconds),
            );
            fixture.clients[worker]
                .router
                .advance_drain(drain, ConnectionId(1), false, now);
            fixture.run_until_idle();
        };
        advance_drain(&mut fixture, 0);
        fixture.send(producer, [Request::Use(tube(tubes[0])), put("a")]);
        advance_drain(&mut fixture, 2);
        assert_eq!(fixture.take_replies(worker), [""; 0], "{tubes:?}");
        advance_drain(&mut fixture, 3);
        assert_eq!(
            fixture.take_replies(worker),
            ["closed: Drained"],
            "{tubes:?}"
        );
        assert_eq!(fixture.jobs(), (1, 0), "{tubes:?}");
    }
}

#[test]
fn a_poll_finds_the_expired_reservation_of_a_client_that_waits_for_its_next_job() {
    let mut fixture = ShardedFixture::new();
    let (producer, worker) = (fixture.connect(), fixture.connect());
    fixture.send(producer, [Request::Use(tube("away")), put("a")]);
    fixture.send(worker, watch_only(&["away"]));
    fixture.send(worker, [Request::Reserve]);
    let job = fixture.clients[worker].reserved_jobs[0];
    fixture.advance(600_000);
    fixture.send(producer, [Request::Delete(job)]);
    fixture.send(worker, [Request::Reserve]);
    assert!(fixture.clients[worker].router.has_remote_jobs());

    let now = fixture.groups[&HOME].now;
    fixture.clients[worker].router.poll_reservations(now);
    fixture.run_until_idle();
    assert!(!fixture.clients[worker].router.has_remote_jobs());
}
