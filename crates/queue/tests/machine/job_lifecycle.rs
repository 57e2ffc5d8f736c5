//! Tests of a job's life cycle: put, delay, reservation, TTR expiry and counters.

use trellis_queue::{Change, Command, CommandReply};
use trellis_types::{JobId, Priority, Seconds};

use crate::fixture::{Fixture, put};

/// Edge 36.
#[test]
fn job_ids_start_at_1_and_are_consecutive_across_tubes() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    assert_eq!(fixture.put(alice, "mail"), JobId(1));
    assert_eq!(fixture.put(alice, "fax"), JobId(2));
    assert_eq!(fixture.put(alice, "mail"), JobId(3));
}

/// Unlike in beanstalkd (edge 138), this holds even if no job is left.
#[test]
fn the_id_of_a_deleted_job_is_not_reused() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    for id in 1..=3 {
        assert_eq!(fixture.put(alice, "mail"), JobId(id));
        assert_eq!(fixture.delete(alice, JobId(id)), CommandReply::Deleted);
    }
    assert_eq!(fixture.put(alice, "mail"), JobId(4));
}

/// Edges 37, 38: a body may be empty or contain any bytes.
#[test]
fn a_put_emits_its_body_as_a_change() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.apply_batch(vec![
        (alice, put("mail", 0, 0, 1, "")),
        (alice, put("mail", 0, 0, 1, "\r\n\0")),
    ]);
    let bodies: Vec<(JobId, Vec<u8>)> = fixture
        .last_outcome
        .changes
        .iter()
        .filter_map(|change| match change {
            Change::Body { job, body } => Some((*job, body.to_vec())),
            Change::Row(_)
            | Change::HistoryRecord(_)
            | Change::FailedJobMove(_)
            | Change::ResolvedJobRemoval(_) => None,
        })
        .collect();
    assert_eq!(bodies, [(JobId(1), vec![]), (JobId(2), b"\r\n\0".to_vec())]);
    let empty = CommandReply::Reserved {
        job: JobId(1),
        attempt: 1,
        body_bytes: 0,
        trailer_bytes: 0,
    };
    assert_eq!(fixture.poll(alice, &["mail"]), empty);
    assert_eq!(fixture.job(JobId(2)).body_bytes, 3);
    assert_eq!(fixture.job(JobId(2)).body_crc, crc32c::crc32c(b"\r\n\0"));
}

/// A slice would keep the entry's whole buffer in memory for as long as the body is cached.
#[test]
fn a_body_is_copied_out_of_its_entry() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let command = put("mail", 0, 0, 1, "a letter");
    let Command::Put { body: original, .. } = command.clone() else {
        panic!()
    };
    fixture.apply_batch(vec![(alice, command)]);
    let emitted = fixture
        .last_outcome
        .changes
        .iter()
        .find_map(|change| match change {
            Change::Body { body, .. } => Some(body.clone()),
            Change::Row(_)
            | Change::HistoryRecord(_)
            | Change::FailedJobMove(_)
            | Change::ResolvedJobRemoval(_) => None,
        });
    let emitted = emitted.expect("a put emits its body");
    assert_eq!(emitted, original);
    assert_ne!(emitted.as_ptr(), original.as_ptr());
}

/// Edge 25.
#[test]
fn priority_delay_and_ttr_accept_u32_max() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put_with(alice, "mail", u32::MAX, u32::MAX, u32::MAX);
    let view = fixture.job(job);
    assert_eq!(
        (view.priority, view.ttr),
        (Priority(u32::MAX), Seconds(u32::MAX))
    );
    assert_eq!(view.time_left_seconds, u64::from(u32::MAX));
}

/// Edge 24.
#[test]
fn unassigned_job_ids_are_not_found() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    for id in [0, 1, u64::MAX].map(JobId) {
        assert_eq!(fixture.delete(alice, id), CommandReply::NotFound);
        assert_eq!(fixture.reserve_job(alice, id), CommandReply::NotFound);
        assert_eq!(fixture.release(alice, id, 0, 0), CommandReply::NotFound);
        assert_eq!(fixture.bury(alice, id, 0), CommandReply::NotFound);
        assert_eq!(fixture.touch(alice, id), CommandReply::NotFound);
        assert_eq!(fixture.kick_job(alice, id), CommandReply::NotFound);
        assert_eq!(fixture.state(id), "gone");
    }
}

/// Edge 52.
#[test]
fn a_ttr_of_0_becomes_1() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put_with(alice, "mail", 0, 0, 0);
    assert_eq!(fixture.job(job).ttr, Seconds(1));
}

/// Edge 46.
#[test]
fn total_jobs_counts_accepted_puts_ready_or_delayed() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.put(alice, "mail");
    fixture.put_with(alice, "mail", 0, 9, 60);
    fixture.put(alice, "fax");
    assert_eq!(fixture.tube("mail").total_jobs, 2);
    assert_eq!(fixture.server().total_jobs, 3);
    fixture.try_reserve(alice, &["fax"]);
    fixture.release(alice, JobId(3), 0, 0);
    assert_eq!(fixture.server().total_jobs, 3, "a release is not a put");
}

/// Edges 54, 55.
#[test]
fn the_smaller_priority_number_comes_first_then_the_older_job() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let last = fixture.put_with(alice, "mail", u32::MAX, 0, 60);
    let second_last = fixture.put_with(alice, "mail", 1 << 31, 0, 60);
    let older = fixture.put_with(alice, "mail", 5, 0, 60);
    let newer = fixture.put_with(alice, "mail", 5, 0, 60);
    let urgent = fixture.put_with(alice, "mail", 0, 0, 60);
    for job in [urgent, older, newer, second_last, last] {
        assert_eq!(fixture.try_reserve(alice, &["mail"]), Some(job));
    }
}

/// Edge 56.
#[test]
fn the_order_of_the_watch_list_does_not_affect_which_job_is_reserved() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let low_priority = fixture.put_with(alice, "a", 9, 0, 60);
    let best = fixture.put_with(alice, "c", 1, 0, 60);
    let tied = fixture.put_with(alice, "b", 1, 0, 60);
    assert_eq!(fixture.try_reserve(alice, &["a", "b", "c"]), Some(best));
    assert_eq!(
        fixture.try_reserve(alice, &["a", "b", "c"]),
        Some(tied),
        "the priority is equal, but the ID is higher"
    );
    assert_eq!(fixture.try_reserve(alice, &["c", "a"]), Some(low_priority));
}

/// Edge 57.
#[test]
fn a_released_job_goes_back_ahead_of_younger_ones() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let old = fixture.put(alice, "mail");
    fixture.put(alice, "mail");
    assert_eq!(fixture.try_reserve(alice, &["mail"]), Some(old));
    assert_eq!(fixture.release(alice, old, 0, 0), CommandReply::Released);
    assert_eq!(fixture.try_reserve(alice, &["mail"]), Some(old));
}

/// P2. Each reservation also has a higher attempt number than the previous one.
#[test]
fn a_job_has_one_reservation_at_a_time() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let job = fixture.put_with(alice, "mail", 0, 0, 10);
    let first = CommandReply::Reserved {
        job,
        attempt: 1,
        body_bytes: 4,
        trailer_bytes: 0,
    };
    assert_eq!(fixture.at(0).poll(alice, &["mail"]), first);
    assert_eq!(fixture.poll(bob, &["mail"]), CommandReply::TimedOut);
    assert_eq!(
        fixture.at_ms(10_000).poll(bob, &["mail"]),
        CommandReply::TimedOut,
        "the reservation lasts through its deadline"
    );
    let second = CommandReply::Reserved {
        job,
        attempt: 2,
        body_bytes: 4,
        trailer_bytes: 0,
    };
    assert_eq!(fixture.at_ms(10_001).poll(bob, &["mail"]), second);
    assert_eq!(
        fixture.delete(alice, job),
        CommandReply::NotFound,
        "the job now has another holder"
    );
    assert_eq!(fixture.delete(bob, job), CommandReply::Deleted);
}

/// Edge 77.
#[test]
fn an_expired_ttr_makes_the_job_ready_and_counts_a_timeout() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let job = fixture.put_with(alice, "mail", 7, 0, 1);
    fixture.at(5).try_reserve(alice, &["mail"]);
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.at_ms(6_000).tick();
    assert_eq!(
        fixture.take_received_job(bob),
        None,
        "the reservation lasts through its deadline"
    );
    fixture.at_ms(6_001).tick();
    assert_eq!(fixture.take_received_job(bob), Some(job));
    let view = fixture.job(job);
    assert_eq!((view.timeouts, view.releases, view.reserves), (1, 0, 2));
    assert_eq!(view.priority, Priority(7));
    assert_eq!(fixture.server().job_timeouts, 1);
}

/// Edge 78.
#[test]
fn after_its_ttr_the_former_holder_can_only_delete_the_job() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put_with(alice, "mail", 0, 0, 1);
    fixture.try_reserve(alice, &["mail"]);
    fixture.at(2);
    assert_eq!(fixture.touch(alice, job), CommandReply::NotFound);
    assert_eq!(fixture.release(alice, job, 0, 0), CommandReply::NotFound);
    assert_eq!(fixture.bury(alice, job, 0), CommandReply::NotFound);
    assert_eq!(fixture.delete(alice, job), CommandReply::Deleted);
}

/// Edges 79, 80.
#[test]
fn a_touch_restarts_the_ttr_and_time_left_is_truncated() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let job = fixture.put_with(alice, "mail", 0, 0, 3);
    fixture.try_reserve(alice, &["mail"]);
    assert_eq!(fixture.at_ms(1).job(job).time_left_seconds, 2, "2.999 s");
    assert_eq!(fixture.at_ms(1_200).job(job).time_left_seconds, 1);
    assert_eq!(fixture.touch(bob, job), CommandReply::NotFound);
    assert_eq!(fixture.touch(alice, job), CommandReply::Touched);
    assert_eq!(fixture.at_ms(1_300).job(job).time_left_seconds, 2);
    fixture.at_ms(4_200).tick();
    assert_eq!(fixture.state(job), "reserved", "3 s from the touch");
    fixture.at_ms(4_201).tick();
    assert_eq!(fixture.state(job), "ready");
    assert_eq!(fixture.job(job).time_left_seconds, 0);
}

/// Edges 51, 81.
#[test]
fn a_delayed_job_is_delivered_exactly_when_its_delay_ends() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.reserve_blocking(bob, &["mail"]);
    let job = fixture.at_ms(500).put_with(alice, "mail", 0, 1, 60);
    assert_eq!(fixture.job(job).time_left_seconds, 1);
    fixture.at_ms(1_499).tick();
    assert_eq!(
        (fixture.take_received_job(bob), fixture.state(job)),
        (None, "delayed")
    );
    fixture.at_ms(1_500).tick();
    assert_eq!(fixture.take_received_job(bob), Some(job));
    assert_eq!(fixture.at_ms(2_499).job(job).age_seconds, 1);
}

/// Edge 82: the waiter gets the job whose delay ends first, although the other job is more urgent.
#[test]
fn delays_that_end_in_one_entry_are_dispatched_in_time_order() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.reserve_blocking(bob, &["mail"]);
    fixture.at_ms(0).put_with(alice, "mail", 0, 2, 60);
    let sooner = fixture.at_ms(500).put_with(alice, "mail", 9, 1, 60);
    fixture.at(10).tick();
    assert_eq!(fixture.take_received_job(bob), Some(sooner));
}

/// Edge 96.
#[test]
fn reserve_job_takes_ready_delayed_and_buried_jobs_of_any_tube() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let ready = fixture.put(alice, "a");
    let delayed = fixture.put_with(alice, "b", 0, 9, 60);
    let buried = fixture.put(alice, "c");
    fixture.try_reserve(alice, &["c"]);
    fixture.bury(alice, buried, 0);
    fixture.pause(alice, "a", 60);
    for (job, attempt) in [(ready, 1), (delayed, 1), (buried, 2)] {
        let reserved = CommandReply::Reserved {
            job,
            attempt,
            body_bytes: 4,
            trailer_bytes: 0,
        };
        assert_eq!(fixture.reserve_job(bob, job), reserved);
        assert_eq!(fixture.job(job).holder, Some(bob));
    }
    assert_eq!(fixture.server().reserved, 3);
    assert_eq!(
        fixture.machine.next_due().map(|at| at.0),
        Some(60_000),
        "the delay's timer was removed"
    );
}

/// Edge 97.
#[test]
fn reserve_job_fails_on_a_reserved_job_and_cancels_a_delay() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    let job = fixture.put_with(alice, "mail", 0, 9, 60);
    fixture.reserve_job(bob, job);
    assert_eq!(
        fixture.reserve_job(bob, job),
        CommandReply::NotFound,
        "it fails even for the holder"
    );
    assert_eq!(fixture.reserve_job(alice, job), CommandReply::NotFound);
    fixture.close(bob);
    assert_eq!(fixture.state(job), "ready");
    assert_eq!(fixture.job(job).delay, Seconds(9));
}

/// Edge 100.
#[test]
fn a_peek_shows_the_best_ready_the_soonest_delayed_and_the_first_buried() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let mail = crate::fixture::name("mail");
    assert_eq!(
        fixture.machine.peek_ready(&mail),
        None,
        "the tube does not exist"
    );
    fixture.put_with(alice, "mail", 5, 0, 60);
    let best = fixture.put_with(alice, "mail", 1, 0, 60);
    fixture.put_with(alice, "mail", 0, 9, 60);
    let soonest = fixture.put_with(alice, "mail", 9, 3, 60);
    fixture.put_with(alice, "fax", 0, 0, 60);
    fixture.pause(alice, "mail", 60);
    let before = fixture.machine.clone();
    assert_eq!(
        fixture.machine.peek_ready(&mail),
        Some(best),
        "a pause is ignored"
    );
    assert_eq!(fixture.machine.peek_delayed(&mail), Some(soonest));
    assert_eq!(fixture.machine.peek_buried(&mail), None);
    assert_eq!(fixture.machine, before);
}

/// Edge 127.
#[test]
fn urgent_means_ready_with_a_priority_below_1024() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let urgent = fixture.put_with(alice, "mail", 1023, 0, 60);
    fixture.put_with(alice, "mail", 1024, 0, 60);
    fixture.put_with(alice, "mail", 0, 9, 60);
    assert_eq!(
        (fixture.tube("mail").urgent, fixture.server().urgent),
        (1, 1)
    );
    assert_eq!(fixture.try_reserve(alice, &["mail"]), Some(urgent));
    assert_eq!(
        (fixture.tube("mail").urgent, fixture.server().urgent),
        (0, 0)
    );
    fixture.release(alice, urgent, 5_000, 0);
    assert_eq!(fixture.server().urgent, 0, "the new priority applies");
    fixture.delete(alice, urgent);
    assert_eq!((fixture.server().urgent, fixture.server().ready), (0, 1));
}

#[test]
fn every_job_is_counted_in_exactly_one_state() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.put(alice, "mail");
    fixture.put_with(alice, "mail", 0, 9, 60);
    for _ in 0..2 {
        let job = fixture.put(alice, "mail");
        fixture.reserve_job(alice, job);
    }
    fixture.bury(alice, JobId(3), 0);
    let tube = fixture.tube("mail");
    assert_eq!(
        (tube.ready, tube.delayed, tube.reserved, tube.buried),
        (1, 1, 1, 1)
    );
    let server = fixture.server();
    assert_eq!(
        (server.ready, server.delayed, server.reserved, server.buried),
        (1, 1, 1, 1)
    );
    assert_eq!(server.job_bytes, 16);
}

/// P8: an entry from a leader with a lagging clock does not move cluster time back.
#[test]
fn time_never_runs_backwards() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.at(100).tick();
    let job = fixture.at(40).put_with(alice, "mail", 0, 10, 60);
    assert_eq!(fixture.machine.now().0, 100_000);
    fixture.at(109).tick();
    assert_eq!(
        fixture.state(job),
        "delayed",
        "the delay started at the highest timestamp so far"
    );
    fixture.at(110).tick();
    assert_eq!(fixture.state(job), "ready");
}
