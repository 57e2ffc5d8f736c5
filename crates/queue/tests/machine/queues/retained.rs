//! Tests that history keeps failed jobs longer than successes (ADR 0040).

use trellis_queue::{FEATURE_LEVEL, Feature, managed::RetriedJob};

use super::*;

const LIMIT_BYTES: u64 = 65_536;

fn periods(history: u32, failed: Option<u32>) -> Policy {
    Policy {
        history: Some(Seconds(history)),
        history_bytes: Some(LIMIT_BYTES),
        failed_history: failed.map(Seconds),
        ..Policy::default()
    }
}

struct Queue {
    fixture: Fixture,
    client: SessionId,
}

impl Queue {
    fn new(level: u32) -> Self {
        let (mut fixture, client) = setup_at_level(level);
        let mut policy = periods(100, Some(700));
        policy.restrict_to(level);
        fixture.configure_queue(client, "q", policy);
        fixture.at(1);
        Self { fixture, client }
    }

    /// Runs `count` jobs of 1 KB. The first one fails, and then every `interval`-th. Returns the
    /// failed ones.
    fn run(&mut self, count: usize, interval: usize) -> Vec<JobId> {
        let mut failed = Vec::new();
        for number in 0..count {
            let job = self
                .fixture
                .send_message(self.client, "q", message(&"x".repeat(1_000)));
            self.fixture.reserve_job(self.client, job);
            if number.is_multiple_of(interval) {
                self.fixture.report(self.client, job, 0);
                failed.push(job);
            }
            self.fixture.delete(self.client, job);
        }
        failed
    }

    fn submit(&mut self, job: JobId, disposition: Disposition) {
        self.fixture.settle_as(self.client, job, 1, disposition);
    }

    /// Records a review two seconds later.
    fn review(&mut self) {
        let until = self.fixture.machine.now().after_ms(2_000);
        self.fixture.at_ms(until.0);
        self.submit(
            JobId(0),
            Disposition::Reviewed {
                until,
                unchecked_until: Timestamp(0),
            },
        );
    }

    /// Returns the numbers of unresolved and of expired failed jobs.
    fn counts(&self) -> (u64, u64) {
        let machine = &self.fixture.machine;
        (
            machine.failed_jobs(&name("q"), Timestamp(0)),
            machine.expired_failed_jobs(),
        )
    }

    fn bytes(&self) -> u64 {
        self.fixture.machine.history_bytes().0
    }

    /// Returns what a node finds if it now reads a job of the oldest segment.
    fn check(&self) -> CheckedExit {
        let (segment, _) = self.fixture.machine.history_segments(&name("q"))[0];
        CheckedExit {
            location: RecordLocation {
                segment,
                position: 1,
            },
            checked_at: self.fixture.machine.now(),
            bytes: 1_000,
        }
    }

    fn send_copies(&mut self, copies: Vec<Message>) -> Vec<Result<JobId, QueueError>> {
        let outcomes = self.fixture.send_messages(self.client, "q", copies);
        outcomes.into_iter().map(SendOutcome::job).collect()
    }

    fn configure(&mut self, policy: Policy) {
        self.fixture.configure_queue(self.client, "q", policy);
    }

    fn is_first_job_checked(&self) -> bool {
        self.fixture
            .machine
            .history(&name("q"))
            .unwrap()
            .checked_since
            <= Timestamp(1_000)
    }
}

#[test]
fn successes_go_first_although_failed_jobs_are_scattered() {
    let mut queue = Queue::new(FEATURE_LEVEL);
    for _ in 0..10 {
        queue.run(30, 10);
        queue.review();
        assert!(queue.bytes() <= LIMIT_BYTES);
    }
    assert_eq!(queue.counts(), (30, 0));
    assert!(queue.is_first_job_checked());
    queue.fixture.set(Setting::HistoryBytesMax(50_000));
    assert!(queue.bytes() <= 50_000);
    assert_eq!(queue.counts(), (30, 0));
}

#[test]
fn the_disk_budget_takes_failed_jobs_only_below_level_9() {
    for (level, is_kept) in [(8, false), (FEATURE_LEVEL, true)] {
        let mut queue = Queue::new(level);
        queue.run(30, 2);
        queue.fixture.set(Setting::HistoryBytesMax(1_000));
        queue.run(10, 2);
        queue.review();
        assert_eq!(queue.counts() == (20, 0), is_kept, "level {level}");
        assert!(queue.bytes() <= queue.fixture.machine.failed_job_bytes() + 1_000);
    }
}

#[test]
fn from_level_9_a_failed_job_has_no_period_unless_its_queue_has_one() {
    for (level, counts) in [(8, (0, 1)), (FEATURE_LEVEL, (1, 0))] {
        let mut queue = Queue::new(8);
        queue.configure(periods(100, None));
        queue.run(1, 1);
        queue.fixture.set(Setting::FeatureLevel(level));
        queue.fixture.at(400 * 86_400).tick();
        assert_eq!(queue.counts(), counts, "level {level}");
    }
}

#[test]
fn a_new_period_spares_a_recent_job_that_shares_a_segment_with_an_old_one() {
    let mut queue = Queue::new(FEATURE_LEVEL);
    queue.configure(Policy {
        history_bytes: None,
        ..periods(100, None)
    });
    for second in [1, 5_000] {
        queue.fixture.at(second);
        queue.run(1, 1);
        queue.fixture.at(second + 200).tick();
    }
    queue.configure(periods(100, Some(700)));
    assert_eq!(queue.counts(), (2, 0));
    queue.fixture.at(5_701).tick();
    assert_eq!(queue.counts(), (0, 2));
}

#[test]
fn resolved_jobs_leave_a_retained_segment_although_another_one_stays() {
    let mut queue = Queue::new(FEATURE_LEVEL);
    queue.configure(Policy {
        history_bytes: None,
        ..periods(100, None)
    });
    let jobs = queue.run(10, 1);
    queue.fixture.at(200).tick();
    let dismissal = Disposition::Resolve(FailureResolution::Dismissed, queue.check());
    for job in &jobs[1..] {
        queue.submit(*job, dismissal.clone());
    }
    assert!(queue.bytes() < 1_500, "{}", queue.bytes());
    queue.fixture.at(300).tick();
    assert_eq!(queue.counts(), (1, 0));
    queue.submit(jobs[0], dismissal);
    queue.fixture.at(400).tick();
    assert_eq!((queue.counts(), queue.bytes()), ((0, 0), 0));
}

fn copy_of(job: JobId, exit: CheckedExit, must_be_unresolved: bool) -> Message {
    let retried = RetriedJob {
        job,
        attempt: 1,
        exit,
        must_be_unresolved,
    };
    Message {
        resolves: Some(Box::new(retried)),
        ..keyed_message("ann")
    }
}

#[test]
fn a_copy_resolves_its_failed_job_if_and_only_if_it_is_stored() {
    let mut queue = Queue::new(FEATURE_LEVEL);
    let jobs = queue.run(2, 1);
    let exit = queue.check();
    let mut policy = periods(1_000, None);
    policy.per_key.ordered = true;
    queue.configure(Policy {
        closed: true,
        ..policy.clone()
    });
    let retry = |index: usize| copy_of(jobs[index], exit, true);
    assert_eq!(queue.send_copies(vec![retry(0)]), [Err(QueueError::Closed)]);
    assert_eq!(queue.counts(), (2, 0));

    queue.configure(policy);
    assert_eq!(
        queue.send_copies(vec![retry(0), retry(0), retry(1)]),
        [Ok(JobId(3)), Err(QueueError::Resolved), Ok(JobId(4))]
    );
    assert_eq!(queue.counts(), (0, 0));
    assert_eq!(
        queue.send_copies(vec![copy_of(jobs[0], exit, false)]),
        [Ok(JobId(5))]
    );
    // The state no longer remembers the resolution.
    queue.fixture.at(500);
    assert_eq!(
        queue.send_copies(vec![retry(0)]),
        [Err(QueueError::StaleCheck)]
    );
}

#[test]
fn below_level_9_a_copy_resolves_nothing_and_failed_jobs_do_not_keep_their_queue() {
    let mut queue = Queue::new(8);
    let job = queue.run(1, 1)[0];
    assert_eq!(
        queue.send_copies(vec![copy_of(job, queue.check(), true)]),
        [Ok(JobId(2))]
    );
    assert_eq!(queue.counts(), (1, 0));
    queue.fixture.delete(queue.client, JobId(2));
    assert_eq!(
        queue.fixture.drop_queue(queue.client, "q"),
        ManagedReply::QueueDropped
    );
}

#[test]
fn a_retry_in_a_full_history_evicts_none_of_its_jobs() {
    let mut queue = Queue::new(FEATURE_LEVEL);
    let jobs = queue.run(100, 1);
    queue.review();
    queue.fixture.at(200).tick();
    let (kept, expired) = queue.counts();
    queue.configure(Policy {
        history_bytes: Some(queue.bytes()),
        ..periods(100, None)
    });
    for (segment, summary) in queue.fixture.machine.history_segments(&name("q")) {
        let mut exit = queue.check();
        exit.location.segment = segment;
        for job in jobs.iter().filter(|job| summary.covers(**job)) {
            queue.send_copies(vec![copy_of(*job, exit, true)]);
        }
    }
    assert_eq!(queue.counts(), (0, expired));
    assert_eq!(queue.fixture.totals("q").sent, 100 + kept);
}

#[test]
fn below_level_7_failed_jobs_go_with_their_segment() {
    let mut queue = Queue::new(Feature::FailedJobs.level());
    queue.run(100, 100);
    assert_eq!(queue.counts(), (0, 0));
}

#[test]
fn a_failed_job_is_unchecked_if_successes_go_before_their_review() {
    let mut queue = Queue::new(FEATURE_LEVEL);
    queue.run(100, 100);
    assert!(queue.bytes() > LIMIT_BYTES && queue.is_first_job_checked());
    queue.fixture.at(101).tick();
    queue.review();
    assert_eq!(queue.counts(), (1, 0));
    assert!(!queue.is_first_job_checked());
}

#[test]
fn expired_failed_jobs_are_counted_until_they_are_dismissed() {
    let mut queue = Queue::new(FEATURE_LEVEL);
    queue.run(100, 1);
    queue.review();
    let (kept, expired) = queue.counts();
    assert!(kept >= 45 && queue.bytes() <= LIMIT_BYTES, "{kept}");
    assert_eq!(kept + expired, 100);
    queue.fixture.at(700).tick();
    assert_eq!(queue.counts(), (kept, expired));
    queue.fixture.at(701).tick();
    for _ in 0..2 {
        queue.submit(JobId(0), Disposition::DismissExpired(expired));
        assert_eq!(queue.counts(), (0, kept));
    }
}

#[test]
fn a_shorter_period_applies_to_retained_jobs() {
    let mut queue = Queue::new(FEATURE_LEVEL);
    queue.run(1, 1);
    queue.fixture.at(200).tick();
    assert_eq!(queue.counts(), (1, 0));
    queue
        .fixture
        .configure_queue(queue.client, "q", periods(100, Some(150)));
    assert_eq!((queue.counts(), queue.bytes()), ((0, 1), 0));
}

#[test]
fn a_later_failure_does_not_prolong_the_period_of_a_retained_job() {
    let mut queue = Queue::new(FEATURE_LEVEL);
    queue.run(1, 1);
    queue.fixture.at(10);
    queue.run(1, 1);
    queue.fixture.at(700).tick();
    assert_eq!(queue.counts(), (2, 0));
    queue.fixture.at(701).tick();
    assert_eq!(queue.counts(), (0, 2));
}

#[test]
fn resolved_jobs_do_not_shorten_the_period_of_later_ones() {
    let mut queue = Queue::new(FEATURE_LEVEL);
    let policy = Policy {
        history_bytes: None,
        ..periods(1, Some(700))
    };
    queue.fixture.configure_queue(queue.client, "q", policy);
    for second in 2..70 {
        let job = queue.run(1, 1)[0];
        queue.fixture.at(second).tick();
        let (segment, _) = queue
            .fixture
            .machine
            .history_segments(&name("q"))
            .pop()
            .unwrap();
        let exit = CheckedExit {
            location: RecordLocation {
                segment,
                position: 1,
            },
            checked_at: queue.fixture.machine.now(),
            bytes: 1_000,
        };
        queue.submit(
            job,
            Disposition::Resolve(FailureResolution::Dismissed, exit),
        );
    }
    queue.fixture.at(600);
    queue.run(1, 1);
    queue.fixture.at(601).tick();
    queue.fixture.at(1_299).tick();
    assert_eq!(queue.counts(), (1, 0));
}

#[test]
fn a_resolution_finds_a_job_that_has_moved_since_the_check() {
    let mut queue = Queue::new(FEATURE_LEVEL);
    let job = queue.run(100, 100)[0];
    let (segment, _) = queue.fixture.machine.history_segments(&name("q"))[0];
    let exit = CheckedExit {
        location: RecordLocation {
            segment,
            position: 1,
        },
        checked_at: queue.fixture.machine.now(),
        bytes: 1_000,
    };
    queue.review();
    queue.submit(job, Disposition::Resolve(FailureResolution::Resent, exit));
    assert_eq!(queue.counts(), (0, 0));
}
