//! Logs the messages that queues drop or expire, at a bounded rate.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tracing::warn;
use trellis_queue::DiscardReason;
use trellis_types::{JobId, TubeName};

const LOG_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of log lines per interval. The remaining queues wait for the next one.
const LINES_MAX: usize = 20;

type DiscardKey = (TubeName, DiscardReason);

/// The discarded messages that have not been logged yet.
#[derive(Debug, Default)]
pub(crate) struct DiscardLog {
    /// For each queue and reason, the ID of the first message and the number of messages.
    pending: BTreeMap<DiscardKey, (JobId, u64)>,
    /// The keys of `pending`, oldest first.
    order: Vec<DiscardKey>,
    last_logged: Option<Instant>,
}

impl DiscardLog {
    pub(crate) fn add(&mut self, queue: TubeName, job: JobId, reason: DiscardReason) {
        let (_, count) = self
            .pending
            .entry((queue, reason))
            .or_insert_with_key(|key| {
                self.order.push(key.clone());
                (job, 0)
            });
        *count += 1;
    }

    pub(crate) fn flush(&mut self, now: Instant) {
        for ((queue, reason), (first, count)) in self.take_due(now) {
            let (action, reason) = match reason {
                DiscardReason::RetriesExhausted => ("dropped", "retries exhausted"),
                DiscardReason::Rejected => ("dropped", "rejected by the worker"),
                DiscardReason::Expired => ("expired", "retention period exceeded"),
            };
            warn!(%queue, reason, count, first = %format_args!("msg_{first}"), "messages {action}");
        }
    }

    fn take_due(&mut self, now: Instant) -> Vec<(DiscardKey, (JobId, u64))> {
        if self.order.is_empty()
            || self
                .last_logged
                .is_some_and(|last_logged| now < last_logged + LOG_INTERVAL)
        {
            return Vec::new();
        }
        self.last_logged = Some(now);
        let due = self.order.drain(..self.order.len().min(LINES_MAX));
        due.filter_map(|key| self.pending.remove_entry(&key))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_discard_is_logged_in_a_bounded_number_of_lines() {
        let (mut log, now) = (DiscardLog::default(), Instant::now());
        for job in 0..300 {
            let queue = TubeName::parse(format!("q{}", job % 30).as_bytes()).unwrap();
            log.add(queue, JobId(job), DiscardReason::Expired);
        }
        let mut counts = |at| {
            log.take_due(at)
                .into_iter()
                .map(|(_, (_, count))| count)
                .collect::<Vec<_>>()
        };
        assert_eq!(counts(now), [10; 20]);
        assert!(counts(now + LOG_INTERVAL / 2).is_empty());
        assert_eq!(counts(now + LOG_INTERVAL), [10; 10]);
    }
}
