//! Tests that the checker excuses a late timer for as long as the log was stalled, and no longer.

use trellis_checker::{
    Invariant::{self, *},
    history::{Call, JobState, NodeEvent, Reply},
};
use trellis_types::Seconds;

use crate::fixture::*;

/// What other clients do from 900 ms to about 3,300 ms. The timer under test is due at 1,020 ms.
#[derive(Clone, Copy, Debug)]
enum Activity {
    /// One write gets no reply, and the next completes only at 3,300 ms.
    Stalled,
    /// A client loses its connection and cannot send its next write until 3,100 ms.
    Reconnecting,
    /// No client sends a write until 3,310 ms.
    Idle,
    /// One write gets no reply, but another client's write completes after the timer is due.
    OthersServed,
    /// One write gets no reply for 200 ms, and the clients are then idle.
    BriefStall,
}

impl Activity {
    fn record(self, fixture: &mut Fixture) {
        let (call, reply) = (delete(78), Reply::NotFound);
        match self {
            Self::Stalled => fixture
                .abandoned_op(3, 900, 2_900, delete(77))
                .op(3, 2_950, 3_300, call, reply),
            Self::Reconnecting => fixture
                .reconnected(3, 900, 4, 1_500)
                .op(4, 3_100, 3_300, call, reply),
            Self::Idle => fixture.op(3, 3_310, 3_320, call, reply),
            Self::OthersServed => fixture
                .abandoned_op(3, 900, 3_250, delete(77))
                .op(1, 1_100, 1_110, call, reply),
            Self::BriefStall => fixture
                .abandoned_op(3, 900, 1_100, delete(77))
                .op(3, 3_310, 3_320, call, reply),
        };
    }
}

/// Asserts that a timer that is still pending at 3,200 ms violates `invariant` unless the log was
/// stalled until then. `setup` starts the timer, and `observe` returns a request and a reply that
/// show it as pending.
fn assert_only_a_stall_excuses(
    setup: impl Fn(&mut Fixture),
    observe: impl Fn() -> (Call, Reply),
    invariant: Invariant,
) {
    let observed_at = |at: u64, activity: Activity| {
        println!("{activity:?}, seen at {at}");
        let mut fixture = Fixture::new();
        setup(&mut fixture);
        activity.record(&mut fixture);
        let (call, reply) = observe();
        fixture.op(2, at, at + 10, call, reply);
        fixture
    };
    observed_at(3_200, Activity::Stalled).assert_passes();
    observed_at(3_200, Activity::Reconnecting).assert_passes();
    for activity in [Activity::Idle, Activity::OthersServed, Activity::BriefStall] {
        observed_at(3_200, activity).assert_violates(invariant);
    }
    // A stall does not excuse a timer that is still pending well after the stall has ended.
    observed_at(4_100, Activity::Stalled).assert_violates(invariant);
    observed_at(4_100, Activity::Reconnecting).assert_violates(invariant);
}

fn put_delayed_job(fixture: &mut Fixture) {
    fixture.op(1, 10, 20, put("a", 1, 1, 10), inserted(1));
}

fn reserve_job(fixture: &mut Fixture) {
    fixture
        .op(1, 5, 9, put("a", 1, 0, 1), inserted(1))
        .op(2, 10, 20, reserve(0), reserved(1, "a"));
}

#[test]
fn a_stall_may_extend_a_delay() {
    let observe = || {
        let mut reported = stats(1, JobState::Delayed, 3, 0, 0);
        reported.delay = Seconds(1);
        (stats_job(1), Reply::JobStats(reported))
    };
    assert_only_a_stall_excuses(put_delayed_job, observe, I9);
}

#[test]
fn a_stall_may_freeze_the_age_of_a_job() {
    let put_job = |fixture: &mut Fixture| {
        fixture.op(1, 10, 20, put("a", 1, 0, 10), inserted(1));
    };
    let observe = || {
        let reported = stats(1, JobState::Ready, 0, 0, 0);
        (stats_job(1), Reply::JobStats(reported))
    };
    assert_only_a_stall_excuses(put_job, observe, I12);
}

#[test]
fn only_a_recovery_takes_its_downtime_off_the_age_of_an_older_job() {
    // The downtime lasts from 10 s to 18 s. A restore has the same fault number as a recovery.
    let restored = |put_at: u64, read_at: u64, age: u64| {
        let reported = Reply::JobStats(stats(1, JobState::Ready, age, 0, 0));
        let mut fixture = Fixture::new();
        fixture
            .fault_of(47, &["n3"], 10_000, 25_000)
            .node_event("n3", 10_000, NodeEvent::Killed)
            .node_event("n3", 18_000, NodeEvent::Started)
            .op(1, put_at, put_at + 10, put("a", 1, 0, 10), inserted(1))
            .op(2, read_at, read_at + 10, stats_job(1), reported);
        fixture
    };
    let recovered = |put_at: u64, read_at: u64, age: u64| {
        let mut fixture = restored(put_at, read_at, age);
        fixture.node_event("n3", 18_000, NodeEvent::Recovered);
        fixture
    };
    recovered(1_000, 31_000, 22).assert_passes();
    restored(1_000, 31_000, 22).assert_violates(I12);
    // The job has lost more than the downtime, or is older than it can be.
    recovered(1_000, 31_000, 20).assert_violates(I12);
    recovered(1_000, 31_000, 31).assert_violates(I12);
    // The job was read before the downtime, or put after it.
    recovered(1_000, 9_000, 6).assert_violates(I12);
    recovered(19_000, 31_000, 10).assert_violates(I12);
}

#[test]
fn a_stall_may_extend_a_reservation() {
    assert_only_a_stall_excuses(reserve_job, || (touch(1), Reply::Touched), I5);
}

#[test]
fn a_stall_may_hide_a_due_job_from_a_poll() {
    assert_only_a_stall_excuses(put_delayed_job, || (reserve(0), Reply::TimedOut), I17);
}

#[test]
fn a_stall_may_extend_a_pause() {
    let paused = |fixture: &mut Fixture| {
        let pause = Call::PauseTube {
            tube: tube("t"),
            delay: Seconds(1),
        };
        fixture
            .op(1, 5, 9, put("a", 1, 0, 10), inserted(1))
            .op(1, 10, 20, pause, Reply::Paused);
    };
    assert_only_a_stall_excuses(paused, || (reserve(0), Reply::TimedOut), I17);
}

#[test]
fn a_stall_may_leave_a_due_job_counted_as_delayed() {
    let counting = |ready: u64, delayed: u64| {
        let call = Call::StatsTube { tube: tube("t") };
        let counts = tube_stats(ready, 0, delayed, 0);
        move || (call.clone(), Reply::TubeStats(counts.clone()))
    };
    assert_only_a_stall_excuses(put_delayed_job, counting(0, 1), I10);
    // A stall does not excuse a job that is missing from all counters.
    let mut fixture = Fixture::new();
    put_delayed_job(&mut fixture);
    Activity::Stalled.record(&mut fixture);
    let (call, reply) = counting(0, 0)();
    fixture
        .op(2, 3_200, 3_210, call, reply)
        .assert_violates(I10);
}
