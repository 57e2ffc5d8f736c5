//! Tests that a client waits for another group only if it has to. The clock stands still, so each
//! reply here is immediate.

use trellis_types::{JobId, Seconds, TubeName};
use trellis_wire::beanstalk::Request;

use super::{HOME, REMOTE, ShardedFixture, watch_only};
use crate::session::tests::{put, tube};

const POLL: Request = Request::ReserveWithTimeout(Seconds(0));

fn take_down_remote(fixture: &mut ShardedFixture) {
    fixture.remote_is_stalled = true;
    for client in &mut fixture.clients {
        client.router.down_groups.insert(REMOTE);
    }
}

#[test]
fn only_a_command_opens_a_session_in_the_owner_of_default() {
    let mut fixture = ShardedFixture::new();
    let early = fixture.connect();
    fixture.set_rules(&[("default", REMOTE)]);
    let late = fixture.connect();
    for client in [early, late] {
        fixture.send(client, [Request::Use(tube("here")), put("x")]);
        fixture.send(client, watch_only(&["here"]));
        let default = TubeName::default_tube();
        fixture.send(
            client,
            [Request::Use(default.clone()), Request::Watch(default)],
        );
        assert_eq!(fixture.take_replies(client).len(), 6);
        assert!(fixture.clients[client].sessions.keys().eq([&HOME]));
    }

    fixture.send(late, [put("y"), POLL, POLL, POLL]);
    assert_eq!(fixture.jobs(), (0, 3));
    fixture.send(early, [Request::PeekReady]);
    fixture.break_session(early, REMOTE);
    fixture.advance(2_000);
    assert!(fixture.clients[early].sessions.keys().eq([&HOME]));
}

#[test]
fn commands_for_a_group_that_is_down_are_refused_at_once() {
    let mut fixture = ShardedFixture::new();
    let client = fixture.connect();
    take_down_remote(&mut fixture);
    let remote_job = JobId((1 << 44) + 1);
    fixture.send(
        client,
        [
            Request::Use(tube("away")),
            put("x"),
            Request::PeekReady,
            Request::Delete(remote_job),
            Request::ListTubes,
            Request::Use(tube("here")),
            put("y"),
        ],
    );
    let refused = "InternalError";
    assert_eq!(
        fixture.take_replies(client),
        [
            "using away",
            "Draining",
            refused,
            refused,
            refused,
            "using here",
            "inserted 1"
        ]
    );

    fixture.send(client, watch_only(&["here", "away"]));
    assert_eq!(fixture.take_replies(client).len(), 3);
    fixture.send(client, [POLL, POLL]);
    assert_eq!(fixture.take_replies(client), ["reserved 1", refused]);
    fixture.advance(3_000);
    assert!(fixture.clients[client].sessions.keys().eq([&HOME]));

    // The tube is empty, so only the client's reference creates it.
    fixture.remote_is_stalled = false;
    fixture.clients[client].router.down_groups.clear();
    fixture.advance(1_000);
    let observer = fixture.connect();
    fixture.send(observer, [Request::ListTubes]);
    assert_eq!(fixture.take_replies(observer), ["default,here,away"]);
}

#[test]
fn blocking_reserves_and_commands_for_a_held_job_wait_for_a_group_that_is_down() {
    let mut fixture = ShardedFixture::new();
    let [holder, waiter, two_group_waiter] = [(); 3].map(|()| fixture.connect());
    fixture.send(holder, watch_only(&["away"]));
    fixture.send(
        holder,
        [
            Request::Use(tube("away")),
            put("a"),
            POLL,
            put("b"),
            put("c"),
        ],
    );
    fixture.send(waiter, watch_only(&["away"]));
    fixture.send(two_group_waiter, watch_only(&["away", "here"]));
    let clients = [holder, waiter, two_group_waiter];
    for client in clients {
        fixture.take_replies(client);
    }
    take_down_remote(&mut fixture);
    let job = fixture.clients[holder].reserved_jobs[0];
    fixture.send(holder, [Request::Delete(job)]);
    fixture.send(waiter, [Request::Reserve]);
    fixture.send(two_group_waiter, [Request::ReserveWithTimeout(Seconds(30))]);
    assert!(
        clients
            .iter()
            .all(|client| fixture.take_replies(*client).is_empty())
    );

    fixture.remote_is_stalled = false;
    for client in clients {
        fixture.clients[client].router.down_groups.clear();
    }
    fixture.advance(1_000);
    assert_eq!(fixture.take_replies(holder), ["Deleted"]);
    for client in [waiter, two_group_waiter] {
        assert_eq!(fixture.clients[client].reserved_jobs.len(), 1);
    }
}
