//! Measures delays in time instead of entries, from the recent history of this node's log.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use trellis_consensus::HeartbeatReply;
use trellis_rpc::pb::slow_node::Symptom;

use super::verdicts::Lateness;
use crate::health::stall::STALL_TIMEOUT;

/// The longest delay that can be measured. It bounds the history.
const HISTORY_AGE_MAX: Duration = Duration::from_secs(600);

/// The position of this node's log at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogSample {
    pub(crate) at: Instant,
    pub(crate) last: u64,
    pub(crate) committed: u64,
    /// A running total of the size of the committed entries. It cannot be derived from `committed`
    /// later, because those entries may have been purged.
    pub(crate) committed_bytes: u64,
    /// The number of client commands that this process has applied.
    pub(crate) commands: u64,
}

/// Samples of the log, oldest first. Their indexes never decrease.
#[derive(Debug, Default)]
pub(crate) struct LogHistory(VecDeque<LogSample>);

impl LogHistory {
    pub(crate) fn record(&mut self, sample: LogSample) {
        // A new leader may have truncated this log.
        for earlier in self.0.iter_mut().rev() {
            if earlier.last <= sample.last {
                break;
            }
            earlier.last = sample.last;
        }
        self.0.push_back(sample);
        let is_old = |oldest: &mut LogSample| oldest.at + HISTORY_AGE_MAX < sample.at;
        while self.0.pop_front_if(is_old).is_some() {}
    }

    /// Returns the oldest sample that was taken at most `age` before `now`.
    pub(crate) fn oldest_within(&self, age: Duration, now: Instant) -> Option<&LogSample> {
        self.0
            .get(self.0.partition_point(|sample| sample.at + age < now))
    }

    /// Returns for how long, at the time `at`, this log had had an entry after `index`.
    pub(crate) fn appended_for(&self, index: u64, at: Instant) -> Duration {
        self.age_of_first(at, |sample| sample.last > index)
    }

    /// Returns the time from the commit of entry `index + 1` until `at`, or `None` if that entry
    /// was committed before the oldest recorded sample.
    pub(crate) fn commit_age(&self, index: u64, at: Instant) -> Option<Duration> {
        (self.0.front()?.committed <= index).then(|| self.committed_for(index, at))
    }

    fn committed_for(&self, index: u64, at: Instant) -> Duration {
        self.age_of_first(at, |sample| sample.committed > index)
    }

    fn age_of_first(&self, at: Instant, is_after: impl Fn(&LogSample) -> bool) -> Duration {
        let first = self
            .0
            .get(self.0.partition_point(|sample| !is_after(sample)));
        first.map_or(Duration::ZERO, |first| {
            at.saturating_duration_since(first.at)
        })
    }

    /// Returns how far a follower's entries trailed this leader's when it answered a heartbeat.
    /// Neither the distance between them nor a slow commit adds to this.
    pub(crate) fn lag(&self, reply: &HeartbeatReply) -> Lateness {
        let receiving = self.appended_for(reply.received, reply.sent_at);
        let applying = self.committed_for(reply.applied, reply.sent_at);
        let symptom = if receiving * 2 >= applying {
            Symptom::Receiving
        } else {
            Symptom::Applying
        };
        let delay = receiving.max(applying);
        Lateness { delay, symptom }
    }

    /// Returns how long ago a majority synced the entries after `matched`, if that amounts to a
    /// stall. A shorter delay is harmless, because a follower applies entries before it syncs them.
    pub(crate) fn sync_stall(&self, matched: u64, now: Instant) -> Option<Lateness> {
        let (delay, symptom) = (self.committed_for(matched, now), Symptom::Syncing);
        (delay > STALL_TIMEOUT).then_some(Lateness { delay, symptom })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(100);

    /// The leader appends one entry per step, and commits it five steps later.
    #[test]
    fn a_lag_is_the_age_of_the_first_missing_entry() {
        let (start, mut history) = (Instant::now(), LogHistory::default());
        let sample = |step: u32, last: u64| LogSample {
            at: start + STEP * step,
            last,
            committed: u64::from(step).saturating_sub(5),
            committed_bytes: 0,
            commands: 0,
        };
        (0..=40).for_each(|step| history.record(sample(step, step.into())));
        let now = start + STEP * 40;
        let lag = |received, applied| {
            let reply = HeartbeatReply {
                sent_at: now,
                round_trip: STEP * 2,
                received,
                applied,
                snapshot: Default::default(),
            };
            history.lag(&reply).to_string()
        };
        assert_eq!(lag(40, 35), "it receives entries 0 ms late");
        assert_eq!(lag(29, 29), "it receives entries 1000 ms late");
        assert_eq!(lag(40, 24), "it applies entries 1000 ms late");
        assert_eq!(history.sync_stall(14, now), None);
        assert!(history.sync_stall(13, now).is_some());

        assert_eq!(history.appended_for(35, now), STEP * 4);
        history.record(sample(40, 35));
        assert_eq!(
            history.appended_for(35, now),
            Duration::ZERO,
            "those entries were truncated"
        );
    }
}
