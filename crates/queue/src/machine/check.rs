//! Consistency checks of the state machine.

use trellis_types::Timestamp;

use super::{
    Machine,
    load::error::{LoadError, ensure},
};

impl Machine {
    /// Verifies that the rows are valid, and that the indexes, counts, timers and digest match
    /// them. The error describes the first violation.
    ///
    /// This rebuilds a second machine from the rows, so it is as expensive as loading one. It is
    /// meant for tests.
    pub fn check(&self) -> Result<(), String> {
        let rebuilt = Self::load(self.rows()).map_err(|error| error.0)?;
        let checks = [
            ("rows were modified between applies", self.dirty.is_empty()),
            (
                "the counters differ from their row",
                self.meta == rebuilt.meta,
            ),
            (
                "the pages of jobs are out of order",
                self.jobs == rebuilt.jobs,
            ),
            (
                "the reservations differ from the reserved jobs",
                self.reservations == rebuilt.reservations
                    && self.reservation_workers == rebuilt.reservation_workers,
            ),
            (
                "the undelivered reservations differ from those of the jobs",
                self.undelivered == rebuilt.undelivered,
            ),
            (
                "the trailers differ from those of the jobs",
                self.trailers == rebuilt.trailers,
            ),
            (
                "the indexes of a tube differ from its jobs",
                self.tubes == rebuilt.tubes,
            ),
            (
                "the names differ from the tubes",
                self.tube_ids == rebuilt.tube_ids && self.tube_names == rebuilt.tube_names,
            ),
            (
                "the sets of queues differ from the tubes",
                self.queue_ids == rebuilt.queue_ids
                    && self.queue_names == rebuilt.queue_names
                    && self.reindexing == rebuilt.reindexing,
            ),
            (
                "the highest epochs differ from their rows",
                self.highest_epochs == rebuilt.highest_epochs,
            ),
            (
                "sessions, wait queues or references differ",
                self.incarnations == rebuilt.incarnations,
            ),
            (
                "the indexes of the resumable sessions differ from their records",
                self.resumable == rebuilt.resumable,
            ),
            (
                "the timers differ from the state that they are derived from",
                self.timers == rebuilt.timers,
            ),
            (
                "the routing table differs from its row",
                self.routing == rebuilt.routing,
            ),
            (
                "the message metadata differs from its rows",
                self.attributes == rebuilt.attributes && self.dead_letters == rebuilt.dead_letters,
            ),
            (
                "the message groups differ from their messages",
                self.message_groups == rebuilt.message_groups,
            ),
            (
                "deduplication records or documents differ from their rows",
                self.dedup_records == rebuilt.dedup_records && self.documents == rebuilt.documents,
            ),
            (
                "the history segments differ from their rows",
                self.history_segments == rebuilt.history_segments
                    && self.retained_segments == rebuilt.retained_segments,
            ),
            (
                "work is pending between applies",
                self.changed_message_groups.is_empty()
                    && self.changed_shared_turns.is_empty()
                    && self.queues_to_dispatch.is_empty()
                    && self.returned_expired.is_empty()
                    && self.extra_pulled == 0
                    && self.report == rebuilt.report,
            ),
            (
                "a counter differs from the actual count",
                self.counts == rebuilt.counts,
            ),
            (
                "the digest is not the sum of the rows",
                self.digest == rebuilt.digest,
            ),
        ];
        match checks.iter().find(|(_, is_ok)| !is_ok) {
            Some((violation, _)) => Err((*violation).to_owned()),
            None => self.check_queues().map_err(|error| error.0),
        }
    }

    /// Checks two conditions that hold between entries: every tube is in use, and only sessions of
    /// suspended or lagging nodes are blocked on a tube that has a deliverable job.
    pub(super) fn check_quiescent(&self) -> Result<(), LoadError> {
        for tube in self.tubes.values() {
            ensure(tube.is_in_use(), || {
                format!("the tube {} is unused but was not removed", tube.name)
            })?;
        }
        for (incarnation, state) in &self.incarnations {
            for name in state.wait_queues.names() {
                let deliverable = self
                    .tube_by_name(name)
                    .and_then(|tube| self.next_to_deliver(tube));
                ensure(state.is_skipped() || deliverable.is_none(), || {
                    format!("a session of {incarnation} waits for {name} although a job is ready")
                })?;
            }
        }
        Ok(())
    }

    /// Checks two invariants that hold between log entries: a queue's totals account for all its
    /// messages, and only a queue with a rate limit has an empty token bucket.
    fn check_queues(&self) -> Result<(), LoadError> {
        for (_, tube) in self.tubes.iter() {
            let Some(managed) = &tube.managed else {
                continue;
            };
            let totals = managed.counters.totals;
            let arrivals = totals.arrivals();
            let accounted_for = [
                totals.done,
                totals.dropped,
                totals.expired,
                totals.deleted,
                totals.moved_out,
                tube.job_count(),
            ]
            .into_iter()
            .fold(0, u64::saturating_add);
            ensure(arrivals == accounted_for, || {
                format!(
                    "{arrivals} messages entered {}, but {accounted_for} are accounted for",
                    tube.name
                )
            })?;
            let bucket = managed.counters.token_bucket;
            ensure(
                bucket.empty_until == Timestamp(0) || managed.config.policy.rate.is_some(),
                || {
                    format!(
                        "the queue {} waits for rate-limit tokens but has no rate limit",
                        tube.name
                    )
                },
            )?;
        }
        Ok(())
    }
}
