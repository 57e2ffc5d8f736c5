//! Tests that history keeps failed jobs longer than successes (ADR 0040).

use trellis_queue::{FEATURE_LEVEL, Feature};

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
    queue.fixture.set(Setting::HistoryBytesMax(0));
    queue.run(1, 1);
    assert_eq!(queue.counts(), (0, 31));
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
        .configure_queue(queue.client, "q", periods(150, None));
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
