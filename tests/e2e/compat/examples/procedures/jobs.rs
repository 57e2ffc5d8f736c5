//! The test's own record of the acknowledged jobs.

use std::collections::BTreeSet;

use trellis_testkit::{Client, wait_until_within};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::machine::{Machine, TIMEOUT};

const HOUR_SECONDS: u32 = 3600;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Ready,
    Delayed,
    Buried,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Job {
    tube: String,
    state: State,
    priority: Priority,
    /// The remaining delay, rounded to hours so that it does not change while a test runs.
    delay_hours: u32,
    /// Unique, so that it identifies a job that has got another ID.
    body: String,
}

#[derive(Default)]
pub(super) struct Jobs {
    acknowledged: Vec<(JobId, Job)>,
}

impl Jobs {
    /// Puts a ready, a delayed and a buried job.
    #[track_caller]
    pub(super) fn put_each_state(&mut self, machine: &Machine, tube: &str) {
        self.put_many(machine, tube, 1);
    }

    /// Puts `count` jobs in each state.
    #[track_caller]
    pub(super) fn put_many(&mut self, machine: &Machine, tube: &str, count: usize) {
        let mut client = connect(machine, tube);
        for state in [State::Ready, State::Delayed, State::Buried].repeat(count) {
            let body = format!("job {} of {tube}", self.acknowledged.len());
            self.put_with(&mut client, tube, state, &body);
        }
    }

    #[track_caller]
    pub(super) fn put(&mut self, machine: &Machine, tube: &str, state: State, body: &str) -> JobId {
        self.put_with(&mut connect(machine, tube), tube, state, body)
    }

    #[track_caller]
    fn put_with(&mut self, client: &mut Client, tube: &str, state: State, body: &str) -> JobId {
        let number = u32::try_from(self.acknowledged.len()).expect("few jobs");
        let priority = Priority(1024 + number);
        let delay_hours = if state == State::Delayed {
            24 + number % 20
        } else {
            0
        };
        let put = Request::Put {
            priority,
            delay: Seconds(delay_hours * HOUR_SECONDS),
            ttr: Seconds(HOUR_SECONDS),
            body: body.to_owned().into(),
        };
        let id = match client.request(&put).expect("a reply") {
            Reply::Inserted(id) => id,
            other => panic!("the put was refused: {other:?}"),
        };
        if state == State::Buried {
            client.request(&Request::ReserveJob(id)).expect("a reply");
            let bury = Request::Bury { job: id, priority };
            client
                .expect_reply(&bury, &Reply::Buried)
                .expect("a burial");
        }
        let job = Job {
            tube: tube.to_owned(),
            state,
            priority,
            delay_hours,
            body: body.to_owned(),
        };
        self.acknowledged.push((id, job));
        id
    }

    pub(super) fn count(&self) -> usize {
        self.acknowledged.len()
    }

    /// Asserts that every job can be read by its ID through `machine`.
    #[track_caller]
    pub(super) fn assert_kept(&self, machine: &Machine) {
        let mut client = connect(machine, "default");
        for (id, job) in &self.acknowledged {
            let found = Reply::Found {
                job: *id,
                body: job.body.clone().into(),
            };
            assert_eq!(client.request(&Request::Peek(*id)).expect("a reply"), found);
        }
    }

    /// Deletes all jobs of the recorded tubes through `machine`, and asserts that each recorded job
    /// was among them, with its tube, state, priority and delay. Returns the number of further
    /// jobs.
    #[track_caller]
    pub(super) fn take_at_least_once(&self, machine: &Machine) -> usize {
        let tubes: BTreeSet<_> = self.acknowledged.iter().map(|(_, job)| &job.tube).collect();
        let taken: Vec<_> = tubes
            .into_iter()
            .flat_map(|tube| take_all(machine, tube))
            .collect();
        let missing = self
            .acknowledged
            .iter()
            .filter(|(_, job)| !taken.contains(job));
        let missing: Vec<_> = missing.collect();
        assert!(!taken.is_empty() && missing.is_empty(), "lost: {missing:?}");
        taken.len() - self.acknowledged.len()
    }

    /// Like [`Self::take_at_least_once`], but allows no further job.
    #[track_caller]
    pub(super) fn take_once(&self, machine: &Machine) {
        assert_eq!(
            self.take_at_least_once(machine),
            0,
            "some jobs are repeated"
        );
    }
}

/// Returns a client that uses `tube`, once the tube's shard answers through `machine`.
#[track_caller]
fn connect(machine: &Machine, tube: &str) -> Client {
    let tube = TubeName::parse(tube.as_bytes()).expect("a valid name");
    wait_until_within(TIMEOUT, "a connection", || {
        let mut client = Client::connect(machine.address())?;
        client.expect_reply(&Request::Use(tube.clone()), &Reply::Using(tube.clone()))?;
        client.statistics(&Request::StatsTube(tube.clone()))?;
        Ok::<_, std::io::Error>(client)
    })
}

fn take_all(machine: &Machine, tube: &str) -> Vec<Job> {
    let mut client = connect(machine, tube);
    let mut taken = Vec::new();
    for (state, peek) in [
        (State::Ready, Request::PeekReady),
        (State::Delayed, Request::PeekDelayed),
        (State::Buried, Request::PeekBuried),
    ] {
        while let Reply::Found { job, body } = client.request(&peek).expect("a reply") {
            let stats = client.statistics(&Request::StatsJob(job));
            let stats = stats.expect("the job's statistics");
            let number = |name: &str| stats[name].parse::<u32>().expect("a number");
            let delay_hours = if state == State::Delayed {
                // An interrupted import can leave a buried job's copy with the longest delay.
                number("time-left").saturating_add(HOUR_SECONDS / 2) / HOUR_SECONDS
            } else {
                0
            };
            client
                .expect_reply(&Request::Delete(job), &Reply::Deleted)
                .expect("a deletion");
            let body = String::from_utf8_lossy(&body).into_owned();
            taken.push(Job {
                tube: tube.to_owned(),
                state,
                priority: Priority(number("pri")),
                delay_hours,
                body,
            });
        }
    }
    taken
}
