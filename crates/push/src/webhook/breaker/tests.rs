//! Tests of the circuit breaker.

use super::{FailureKind::*, *};

const DAY: u64 = 86_400;

/// A breaker on a clock that counts seconds.
struct Fixture {
    breaker: CircuitBreaker,
    start: Instant,
    grace: u64,
    counted: BTreeSet<u64>,
}

impl Fixture {
    fn new(grace: u64) -> Self {
        Self {
            breaker: CircuitBreaker::default(),
            start: Instant::now(),
            grace,
            counted: BTreeSet::new(),
        }
    }

    fn at(&self, second: u64) -> Instant {
        self.start + Duration::from_secs(second)
    }

    /// Records a failure of `job`, and returns whether it counts against the message's retries.
    fn failure_counts(&mut self, job: u64, kind: FailureKind, second: u64) -> bool {
        let failure = Failure {
            job: JobId(job),
            sent_at: self.at(second),
            is_retry: self.counted.contains(&job),
            kind,
            retry_after: None,
            done: 0,
        };
        let counts = self
            .breaker
            .record_failure(failure, Duration::from_secs(self.grace), self.at(second))
            .is_none();
        self.counted.extend(counts.then_some(job));
        counts
    }

    /// Returns the start second and size of each round of trials in the next two minutes.
    fn rounds(&mut self) -> Vec<(u64, usize)> {
        let mut rounds = Vec::new();
        for second in 0..120 {
            if let Permission::Trials(round) = self.breaker.permission(self.at(second)) {
                self.breaker.start_round(self.at(second));
                rounds.push((second, round));
            }
        }
        rounds
    }
}

#[test]
fn an_outage_costs_a_lone_message_nothing_until_the_grace_period_ends() {
    for kind in [Unreachable, Unavailable, Throttled] {
        let mut fixture = Fixture::new(DAY);
        assert!(
            (0..DAY)
                .step_by(30)
                .all(|second| !fixture.failure_counts(1, kind, second))
        );
        assert!(fixture.failure_counts(1, kind, DAY));
        assert!(
            fixture.failure_counts(1, kind, DAY + 3_600),
            "after a long backoff"
        );
        assert!(
            !fixture.failure_counts(2, kind, 3 * DAY),
            "a later outage has its own grace period"
        );
    }
}

#[test]
fn without_a_grace_period_every_failure_counts() {
    let mut fixture = Fixture::new(0);
    assert!((0..20).all(|job| fixture.failure_counts(job, Unavailable, 0)));
}

#[test]
fn other_failures_count_until_five_messages_open_the_breaker() {
    let mut fixture = Fixture::new(DAY);
    assert!((0..20).all(|job| fixture.failure_counts(job, Declined, 0)));
    assert!((0..20).all(|_| fixture.failure_counts(0, ServerError, 0)));
    assert!((1..5).all(|job| fixture.failure_counts(job, ServerError, 0)));
    assert!((5..20).all(|job| !fixture.failure_counts(job, ServerError, 0)));
    fixture.breaker.record_success(JobId(99), fixture.at(0));
    assert_eq!(fixture.breaker.permission(fixture.at(0)), Permission::All);
}

#[test]
fn a_message_that_keeps_failing_between_successes_uses_up_its_retries() {
    let mut fixture = Fixture::new(DAY);
    let counted = [0, 1, 2, 3].map(|second| {
        fixture
            .breaker
            .record_success(JobId(99), fixture.at(second));
        fixture.failure_counts(1, Unavailable, second)
    });
    assert_eq!(counted, [false, false, true, true]);
    assert!(
        !fixture.failure_counts(1, Unavailable, 4),
        "no other message has succeeded since"
    );
}

#[test]
fn a_429_between_successes_costs_nothing_until_the_grace_period_ends() {
    let mut fixture = Fixture::new(100);
    for second in 0..=100 {
        fixture
            .breaker
            .record_success(JobId(99), fixture.at(second));
        assert_eq!(fixture.failure_counts(1, Throttled, second), second == 100);
    }
}

#[test]
fn untried_messages_get_a_trial_every_half_minute_unless_there_is_no_connection() {
    for (kind, later) in [
        (ServerError, usize::MAX),
        (Unavailable, 200),
        (Unreachable, 1),
    ] {
        let mut fixture = Fixture::new(DAY);
        for job in 0..5 {
            fixture.failure_counts(job, kind, 0);
        }
        assert_eq!(
            fixture.rounds(),
            [(5, 1), (15, later), (35, later), (65, later), (95, later)]
        );
    }
}

#[test]
fn retry_after_lengthens_the_pause() {
    let mut fixture = Fixture::new(DAY);
    fixture
        .breaker
        .open(Duration::from_secs(115), fixture.at(0));
    assert_eq!(fixture.rounds(), [(115, 1)]);
}

#[test]
fn an_earlier_failure_does_not_use_up_the_grace_period() {
    for (kind, later) in [(ServerError, 20), (Unavailable, 1_000)] {
        let mut fixture = Fixture::new(10);
        fixture.failure_counts(1, kind, 0);
        assert!(!fixture.failure_counts(1, Unavailable, later));
    }
}

#[test]
fn trials_take_untried_messages_from_both_ends_and_then_rotate_through_the_others() {
    let mut fixture = Fixture::new(DAY);
    for (second, job) in [(0, 2), (1, 0), (2, 1)] {
        fixture.failure_counts(job, Unavailable, second);
    }
    let candidates = (0..6).map(|job| (JobId(job), 1)).collect();
    let chosen = fixture.breaker.choose_trials(candidates, 5);
    assert_eq!(
        chosen.iter().map(|(job, _)| job.0).collect::<Vec<_>>(),
        [5, 3, 4, 2, 0]
    );
}

#[test]
fn requests_that_finish_during_a_graceful_shutdown_are_no_evidence() {
    let mut fixture = Fixture::new(DAY);
    for second in 1..10 {
        assert!(!fixture.failure_counts(1, Unavailable, second));
        fixture
            .breaker
            .record_success(JobId(100 + second), fixture.at(0));
    }
}

#[test]
fn after_a_failure_batches_grow_with_the_requests_that_succeed_since() {
    let mut fixture = Fixture::new(DAY);
    assert_eq!(fixture.breaker.batch_max(), 1);
    fixture.breaker.record_success(JobId(1), fixture.at(0));
    assert_eq!(fixture.breaker.batch_max(), u64::MAX);

    fixture.failure_counts(2, Unavailable, 5);
    // These were in flight during the failure.
    for job in 10..20 {
        fixture.breaker.record_success(JobId(job), fixture.at(4));
    }
    assert_eq!(fixture.breaker.batch_max(), 1);
    for job in 20..24 {
        fixture.breaker.record_success(JobId(job), fixture.at(6));
    }
    assert_eq!(fixture.breaker.batch_max(), 4);
}
