//! The tubes that a session has asked for jobs. A poll that finds no job writes nothing to the log,
//! so only the session's own node knows of it.
//!
//! A worker with `--queue=high,default,low` watches one tube at a time, and starts again at `high`
//! after each job. While `default` is flooded it never asks `low`, but it is still a worker of
//! `low`. Time alone therefore does not end a session's interest in a tube. An *idle round* does:
//! the session asks one tube twice, receives no job in between, and does not ask the other.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use trellis_types::{JobId, Seconds, TubeName};

use crate::stats::census::WORKER_GAP;

/// How long a session counts as polling after a poll.
const POLLING_FOR: Duration = Duration::from_secs(60);
/// The maximum number of tubes remembered per session. It limits memory and the work for each poll.
const TUBES_MAX: usize = 64;

/// A session's latest request for a job of one tube.
#[derive(Clone, Copy)]
struct LastRequest {
    at: Instant,
    /// The latest request that did not wait.
    polled_at: Option<Instant>,
    /// The value of [`RecentPolls::jobs`] at the request.
    jobs: u64,
}

/// When a session last asked each tube for jobs.
#[derive(Clone, Default)]
pub(crate) struct RecentPolls {
    tubes: BTreeMap<TubeName, LastRequest>,
    /// The time of the latest reserve.
    asked_at: Option<Instant>,
    /// The tube of the latest reserve, if it had only one.
    asked_tube: Option<TubeName>,
    /// The start of the latest idle round.
    idle_round: Option<Instant>,
    /// The number of jobs that the session has received.
    jobs: u64,
    /// The latest of these jobs, and its tube if that is known.
    last_job: Option<(JobId, Option<TubeName>)>,
}

impl RecentPolls {
    /// Records a reserve.
    pub(crate) fn record(&mut self, tubes: &[TubeName], timeout: Option<Seconds>, now: Instant) {
        let is_poll = timeout == Some(Seconds(0));
        self.asked_at = Some(now);
        self.asked_tube = match tubes {
            [tube] => Some(tube.clone()),
            _ => None,
        };
        // Such a worker does not take tubes in turn, so its watch list shows all of them.
        if tubes.len() > 1 || timeout.is_none() {
            self.idle_round = Some(now);
            if !is_poll {
                return;
            }
        }
        if self.tubes.len() == TUBES_MAX {
            self.tubes
                .retain(|_, last| is_within(POLLING_FOR, last.at, now));
        }
        let request = LastRequest {
            at: now,
            polled_at: is_poll.then_some(now),
            jobs: self.jobs,
        };
        for tube in tubes.iter().take(TUBES_MAX) {
            if let Some(last) = self.tubes.get_mut(tube) {
                if last.jobs == self.jobs {
                    self.idle_round = self.idle_round.max(Some(last.at));
                }
                *last = LastRequest {
                    polled_at: request.polled_at.or(last.polled_at),
                    ..request
                };
            } else if self.tubes.len() < TUBES_MAX {
                self.tubes.insert(tube.clone(), request);
            }
        }
    }

    /// Records that the session has reserved `job`.
    pub(crate) fn record_job(&mut self, job: JobId) {
        self.jobs += 1;
        self.last_job = Some((job, self.asked_tube.clone()));
    }

    /// Returns the session's latest job, and its tube if that is known.
    pub(crate) fn last_job(&self) -> Option<&(JobId, Option<TubeName>)> {
        self.last_job.as_ref()
    }

    /// Returns the tubes that the session has asked and still serves. With shards, a round that
    /// looks idle may have included a job of another group, so it does not count.
    pub(crate) fn tubes(&self, is_sharded: bool, now: Instant) -> impl Iterator<Item = &TubeName> {
        self.tubes.iter().filter_map(move |(tube, last)| {
            let was_left_out = !is_sharded && Some(last.at) < self.idle_round;
            (!was_left_out || is_within(POLLING_FOR, last.at, now)).then_some(tube)
        })
    }

    /// Returns whether the session's latest poll of `tube` is recent, or `None` if it made none.
    pub(crate) fn is_polling(&self, tube: &TubeName, now: Instant) -> Option<bool> {
        Some(is_within(
            POLLING_FOR,
            self.tubes.get(tube)?.polled_at?,
            now,
        ))
    }

    /// Whether the session has ever sent a reserve.
    pub(crate) fn has_asked(&self) -> bool {
        self.asked_at.is_some()
    }

    /// Whether the session has recently sent a reserve.
    pub(crate) fn is_active(&self, now: Instant) -> bool {
        self.asked_at
            .is_some_and(|at| is_within(WORKER_GAP, at, now))
    }

    /// Whether the session has recently asked `tube` for a job. The caller passes only tubes that
    /// the session is a worker of.
    pub(crate) fn is_asking(&self, tube: &TubeName, now: Instant) -> bool {
        match self.tubes.get(tube) {
            Some(last) => is_within(WORKER_GAP, last.at, now),
            None => self.is_active(now),
        }
    }

    /// Whether the session has taken `tube` in turn since its latest job.
    pub(crate) fn has_returned_to(&self, tube: &TubeName) -> bool {
        let last = self.tubes.get(tube);
        self.asked_tube.is_some() && last.is_some_and(|last| last.jobs == self.jobs)
    }

    /// Returns the number of tubes that the session has reached, or 0 after its first idle round.
    /// Until then, it may serve further tubes. One of those is counted if the session polls,
    /// because a worker of several tubes polls so as not to block on the first.
    pub(crate) fn first_round_tubes(&self) -> u64 {
        if self.idle_round.is_some() {
            return 0;
        }
        let has_polled = self.tubes.values().any(|last| last.polled_at.is_some());
        self.tubes.len() as u64 + u64::from(has_polled)
    }
}

fn is_within(period: Duration, at: Instant, now: Instant) -> bool {
    now.saturating_duration_since(at) < period
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLL: Option<Seconds> = Some(Seconds(0));

    fn tube(number: usize) -> TubeName {
        TubeName::parse(number.to_string().as_bytes()).expect("a name")
    }

    #[test]
    fn old_polls_make_room_for_new_ones() {
        let (mut polls, start) = (RecentPolls::default(), trellis_consensus::time::now());
        (0..100).for_each(|number| polls.record(&[tube(number)], POLL, start));
        assert_eq!(polls.tubes(false, start).count(), TUBES_MAX);
        let later = start + POLLING_FOR;
        polls.record(&[tube(99)], POLL, later);
        assert!(polls.tubes(false, later).eq([&tube(99)]));
    }

    #[test]
    fn a_poller_may_serve_another_tube_until_its_first_idle_round() {
        let now = trellis_consensus::time::now();
        for (timeout, expected) in [(POLL, 2), (Some(Seconds(5)), 1), (None, 0)] {
            let mut polls = RecentPolls::default();
            polls.record(&[tube(0)], timeout, now);
            polls.record_job(JobId(1));
            polls.record(&[tube(0)], timeout, now);
            assert_eq!(polls.first_round_tubes(), expected);
            polls.record(&[tube(0)], timeout, now);
            assert_eq!(polls.first_round_tubes(), 0);
        }
    }

    #[test]
    fn only_an_idle_round_ends_the_interest_in_a_tube() {
        let mut polls = RecentPolls::default();
        let mut now = trellis_consensus::time::now();
        (0..3).for_each(|number| polls.record(&[tube(number)], POLL, now));
        for job in 0..100 {
            now += POLLING_FOR;
            (0..2).for_each(|number| polls.record(&[tube(number)], POLL, now));
            polls.record_job(JobId(job));
        }
        assert_eq!(polls.tubes(false, now).count(), 3);
        assert_eq!(polls.is_polling(&tube(2), now), Some(false));

        for number in [0, 1, 0] {
            polls.record(&[tube(number)], POLL, now);
        }
        assert_eq!(polls.tubes(false, now).count(), 2);
        assert_eq!(polls.tubes(true, now).count(), 3);
    }
}
