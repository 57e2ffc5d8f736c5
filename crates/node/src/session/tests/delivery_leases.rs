//! Tests of delivery leases, revoked reservations and the delayed close after `quit`.

use bytes::Bytes;
use trellis_queue::{
    Batch, BatchItem, Command, EntryContent, LeaderCommand,
    managed::{IdempotencyKey, Policy, PullCommand, SetQueue},
};
use trellis_types::{
    ConnectionId, Epoch, IncarnationId, JobId, NodeId, Priority, Seconds, Timestamp, TubeName,
};
use trellis_wire::beanstalk::Request;

use super::{COMMIT_TIMEOUT, Client, POLL, RESERVE, SessionFixture, put};
use crate::{
    CloseReason, SessionRequest,
    session::{DeliveryLease, SessionKind},
};

impl SessionFixture {
    /// Extends the node's delivery lease to 750 ms from now, as a ping would.
    fn renew_lease(&mut self) {
        let lease = DeliveryLease {
            term: 1,
            expiry: Timestamp(self.cluster_time_ms + 750),
        };
        self.table
            .extend_delivery_lease(Self::incarnation(1), lease, self.now);
        self.run_effects();
    }

    /// Suspends the node, and revokes the reservations made in the last `ms` milliseconds.
    pub(super) fn suspend_and_revoke(&mut self, ms: u64) {
        let incarnation = Self::incarnation(1);
        let after = Timestamp(self.cluster_time_ms - ms);
        self.apply_leader_command(LeaderCommand::SuspendIncarnation(incarnation));
        self.apply_leader_command(LeaderCommand::RevokeReservations { incarnation, after });
    }

    /// Ends the suspension of the node, and renews its lease.
    pub(super) fn resume(&mut self) {
        self.apply_leader_command(LeaderCommand::ResumeIncarnation(Self::incarnation(1)));
        self.renew_lease();
    }

    /// Applies command number `seq`, counted from 1, of a client on another node.
    pub(super) fn apply_on_other_node(&mut self, seq: u64, command: Command) {
        let incarnation = IncarnationId {
            node: NodeId(2),
            epoch: Epoch(1),
        };
        if seq == 1 {
            self.apply_leader_command(LeaderCommand::OpenIncarnation(incarnation));
        }
        let item = BatchItem {
            connection: ConnectionId(1),
            command,
        };
        self.apply(EntryContent::Batches(vec![Batch {
            incarnation,
            seq,
            items: vec![item],
        }]));
    }

    fn reserve_count(&self, job: u64) -> u32 {
        let view = self
            .machine
            .job(JobId(job), Timestamp(self.cluster_time_ms));
        view.expect("the job exists").reserves
    }
}

#[test]
fn a_reservation_is_withheld_until_the_delivery_lease_covers_it() {
    let mut fixture = SessionFixture::without_lease();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.renew_lease();
    fixture.send(&ann, [RESERVE]);
    fixture.send(&bob, [put("x"), put("y")]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["reserved 1"]);

    fixture.advance(1_000);
    fixture.send(&ann, [RESERVE]);
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        [""; 0],
        "the reservation is after the lease and could be revoked"
    );
    fixture.renew_lease();
    assert_eq!(ann.take_replies(), ["reserved 2"]);
    assert_eq!(bob.take_replies(), ["inserted 1", "inserted 2"]);
}

#[test]
fn a_revoked_reserve_is_resubmitted_with_its_remaining_timeout() {
    let mut fixture = SessionFixture::without_lease();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    let reserve_with_timeout = |seconds| Request::ReserveWithTimeout(Seconds(seconds));
    fixture.renew_lease();
    fixture.send(&ann, [reserve_with_timeout(5)]);
    fixture.commit_all();
    fixture.advance(2_000);
    fixture.send(&bob, [put("x")]);
    fixture.commit_all();
    fixture.suspend_and_revoke(1_000);
    assert_eq!((ann.take_replies().len(), fixture.reserve_count(1)), (0, 0));
    // The resubmitted reserve gets no job while the node is suspended.
    fixture.commit_all();
    fixture.advance(2_900);
    fixture.tick();
    assert_eq!(ann.take_replies(), [""; 0]);
    fixture.resume();
    assert_eq!(
        (ann.take_replies(), fixture.reserve_count(1)),
        (vec!["reserved 1".into()], 1)
    );
}

#[test]
fn a_reservation_that_has_ended_on_the_way_is_not_reported() {
    for (late_ms, replies, reserves) in [
        (59_000, vec!["reserved 1"], 1),
        (61_000, vec!["closed: Fenced"], 0),
    ] {
        let mut fixture = SessionFixture::new();
        let (ann, bob) = (fixture.connect(), fixture.connect());
        fixture.send(&ann, [RESERVE]);
        fixture.commit_all();
        let leader_time = Timestamp(fixture.cluster_time_ms + late_ms);
        fixture.table.on_behind(fixture.now, leader_time);
        fixture.send(&bob, [put("x")]);
        fixture.commit_all();
        assert_eq!(ann.take_replies(), replies);
        assert_eq!(fixture.reserve_count(1), reserves);
    }
}

#[test]
fn a_worker_that_has_another_job_gets_no_ended_reservation_either() {
    let mut fixture = SessionFixture::new();
    let (worker, producer) = (fixture.connect(), fixture.connect());
    fixture.send(&worker, [put("x"), RESERVE, RESERVE]);
    fixture.commit_all();
    assert_eq!(worker.take_replies(), ["inserted 1", "reserved 1"]);
    let leader_time = Timestamp(fixture.cluster_time_ms + 61_000);
    fixture.table.on_behind(fixture.now, leader_time);
    fixture.send(&producer, [put("y")]);
    fixture.commit_all();
    assert_eq!(worker.take_replies(), ["closed: Fenced"]);
}

#[test]
fn a_worker_with_a_job_waits_for_a_node_that_is_behind() {
    let mut fixture = SessionFixture::new();
    let (worker, producer) = (fixture.connect(), fixture.connect());
    fixture.send(&worker, [put("x"), RESERVE]);
    fixture.commit_all();
    worker.take_replies();
    fixture.send(&worker, [Request::Touch(JobId(1))]);
    fixture.send(&producer, [put("y")]);
    fixture.send_batches();
    for _ in 0..10 {
        fixture.table.on_behind(fixture.now, Timestamp(0));
        fixture.advance(1_000);
    }
    assert_eq!(worker.take_replies(), [""; 0]);
    let timed_out = ["InternalError", "closed: OutcomeUnknown"];
    assert_eq!(producer.take_replies(), timed_out);
    fixture.advance(1_000);
    assert_eq!(
        worker.take_replies(),
        timed_out,
        "the node has stopped applying entries"
    );
}

/// The commands after the reserve may have run, so the reserve cannot be repeated in order.
#[test]
fn revoking_a_pipelined_reserve_closes_the_session() {
    let mut fixture = SessionFixture::without_lease();
    let ann = fixture.connect();
    fixture.send(&ann, [put("x"), POLL, put("y")]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1"]);
    fixture.suspend_and_revoke(1_000);
    assert_eq!(ann.take_replies(), ["closed: Fenced"]);
    fixture.commit_all();
    assert_eq!(
        (fixture.machine.server().ready, fixture.reserve_count(1)),
        (2, 0)
    );
}

#[test]
fn a_waiting_claim_is_submitted_again_after_a_repeated_reserve() {
    let mut fixture = SessionFixture::without_lease();
    let producer = fixture.connect();
    fixture.send(&producer, [put("x"), put("y")]);
    fixture.commit_all();
    let job = JobId(1);
    fixture.apply_on_other_node(1, Command::ReserveJob { job });
    let worker = fixture.connect();
    fixture.send(&worker, [RESERVE, Request::Delete(job)]);
    fixture.commit_all();
    fixture.suspend_and_revoke(1_000);

    // The repeated reserve gets the job for which the delete had found another holder.
    let release = Command::Release {
        job,
        priority: Priority(0),
        delay: Seconds(0),
    };
    fixture.apply_on_other_node(2, release);
    fixture.resume();
    fixture.commit_all();
    assert_eq!(worker.take_replies(), ["reserved 1", "Deleted"]);
}

#[test]
fn a_job_assigned_to_a_disconnected_worker_uses_no_attempt() {
    let mut fixture = SessionFixture::without_lease();
    fixture.renew_lease();
    let endings: [fn(&mut SessionFixture, &Client); 2] =
        [SessionFixture::disconnect, SessionFixture::half_close];
    for (job, end_connection) in (1..).zip(endings) {
        let (ann, bob) = (fixture.connect(), fixture.connect());
        fixture.send(&ann, [RESERVE]);
        fixture.commit_all();
        // The put is already in flight when the worker disconnects.
        fixture.send(&bob, [put("x")]);
        fixture.send_batches();
        end_connection(&mut fixture, &ann);
        fixture.commit();
        fixture.commit_all();
        assert!(!ann.take_replies().contains(&format!("reserved {job}")));
        assert_eq!(
            (fixture.machine.server().ready, fixture.reserve_count(job)),
            (job, 0)
        );
    }
}

/// A client that polls any node after the connection has closed must find the released jobs.
#[test]
fn quit_closes_the_connection_after_its_jobs_are_released() {
    let mut fixture = SessionFixture::without_lease();
    fixture.renew_lease();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [put("x"), POLL]);
    fixture.commit_all();
    ann.take_replies();
    fixture.send(&ann, [Request::Quit]);
    assert_eq!(ann.take_replies(), [""; 0]);
    fixture.commit_all();
    assert_eq!(
        (ann.take_replies(), fixture.machine.server().ready),
        (vec!["closed: Quit".into()], 1)
    );
    fixture.send(&bob, [Request::Quit]);
    assert_eq!(
        bob.take_replies(),
        ["closed: Quit"],
        "a session that never reserved closes at once"
    );
}

#[test]
fn quit_waits_no_longer_than_the_commit_timeout() {
    let mut fixture = SessionFixture::without_lease();
    fixture.renew_lease();
    let ann = fixture.connect();
    fixture.send(&ann, [put("x"), POLL]);
    fixture.commit_all();
    ann.take_replies();
    fixture.send(&ann, [Request::Quit]);
    fixture.advance(COMMIT_TIMEOUT.as_millis() as u64);
    assert_eq!(ann.take_replies(), ["closed: Quit"]);
}

/// Webhooks and WebSocket workers receive messages through pulls like this one.
#[test]
fn pulled_messages_are_withheld_and_revoked_like_jobs() {
    let mut fixture = SessionFixture::without_lease();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    let set = SetQueue {
        tube: TubeName::default_tube(),
        version: None,
        policy: Policy::default(),
        salt: 0,
        queues_max: None,
        annotations: Bytes::new(),
    };
    let pull = PullCommand {
        tube: TubeName::default_tube(),
        messages_max: 10,
        bytes_max: 1_000,
        timeout: None,
        wait: None,
        lease: false,
        idempotency_key: None,
        provisional_after: None,
        only_message: None,
        consecutive: false,
        worker: None,
    };
    fixture.send(
        &bob,
        [SessionRequest::Command(Box::new(Command::SetQueue(
            Box::new(set),
        )))],
    );
    fixture.commit_all();
    bob.take_replies();
    fixture.send(
        &ann,
        [SessionRequest::Command(Box::new(Command::Pull(Box::new(
            pull,
        ))))],
    );
    fixture.commit_all();
    fixture.send(&bob, [put("x")]);
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        [""; 0],
        "the reservation is after the lease and could be revoked"
    );
    fixture.suspend_and_revoke(1_000);
    assert_eq!((ann.take_replies().len(), fixture.reserve_count(1)), (0, 0));
    fixture.apply_leader_command(LeaderCommand::ResumeIncarnation(
        SessionFixture::incarnation(1),
    ));
    fixture.renew_lease();
    fixture.commit_all();
    let replies = ann.take_replies();
    assert!(
        replies.len() == 1 && replies[0].starts_with("Pulled"),
        "{replies:?}"
    );
    assert_eq!(fixture.reserve_count(1), 1);
}

const KEY: IdempotencyKey = IdempotencyKey {
    hash: [1, 1],
    scoped_hash: None,
    fingerprint: 1,
};

/// Creates a queue with one message, and a pull that the leader has received but not committed.
fn pull_in_flight(lease: bool, has_key: bool) -> (SessionFixture, Client) {
    let mut fixture = SessionFixture::without_lease();
    let client = fixture.connect_as(SessionKind::Api);
    let queue = Command::SetQueue(Box::new(SetQueue {
        tube: TubeName::default_tube(),
        version: None,
        policy: Policy::default(),
        salt: 1,
        queues_max: None,
        annotations: Bytes::new(),
    }));
    fixture.send(
        &client,
        [SessionRequest::Command(Box::new(queue)), put("x").into()],
    );
    fixture.commit_all();
    let pull = Command::Pull(Box::new(PullCommand {
        tube: TubeName::default_tube(),
        messages_max: 1,
        bytes_max: 100,
        timeout: None,
        wait: Some(Seconds(10)),
        lease,
        idempotency_key: has_key.then_some(KEY),
        provisional_after: None,
        only_message: None,
        consecutive: false,
        worker: None,
    }));
    fixture.send(&client, [SessionRequest::Command(Box::new(pull))]);
    fixture.send_batches();
    (fixture, client)
}

#[test]
fn a_lease_that_commits_after_its_request_timed_out_is_released_unless_a_retry_can_get_it() {
    // Without a message lease, closing the session returns the message to its queue.
    for (lease, has_key) in [(true, true), (true, false), (false, false)] {
        let (mut fixture, _) = pull_in_flight(lease, has_key);
        fixture.advance(COMMIT_TIMEOUT.as_millis() as u64);
        fixture.commit_all();
        assert_eq!(fixture.machine.server().reserved, u64::from(has_key));
        let incidents = fixture.table.undelivered_message_queues.len();
        assert_eq!(incidents, usize::from(has_key));
        assert!(fixture.table.failed_pulls.sessions.is_empty());
    }
}

#[test]
fn a_lease_that_is_still_withheld_when_its_request_ends_is_released_unless_a_retry_can_get_it() {
    for (is_withheld, has_key) in [(true, true), (true, false), (false, false)] {
        let (mut fixture, client) = pull_in_flight(true, has_key);
        fixture.commit_all();
        if !is_withheld {
            fixture.renew_lease();
        }
        fixture.disconnect(&client);
        fixture.commit_all();
        let stays_leased = has_key || !is_withheld;
        assert_eq!(fixture.machine.server().reserved, u64::from(stays_leased));
        let incidents = fixture.table.undelivered_message_queues.len();
        assert_eq!(incidents, usize::from(has_key));
    }
}

#[test]
fn a_lease_that_commits_after_fencing_is_released_by_a_later_incarnation() {
    for has_key in [true, false] {
        let (mut fixture, _) = pull_in_flight(true, has_key);
        fixture.table.fence(CloseReason::Fenced);
        fixture.commit();
        assert_eq!(fixture.machine.server().reserved, 1);

        // The second incarnation ends before its release reaches a leader.
        fixture.open_incarnation(2);
        fixture.table.fence(CloseReason::Fenced);
        fixture.open_incarnation(3);
        fixture.commit_all();
        assert_eq!(fixture.machine.server().reserved, u64::from(has_key));
    }
}
