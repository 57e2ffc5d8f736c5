//! What became of deliveries. Whoever names the newest attempt of a message is heard, over whatever
//! connection and node; an older one never changes anything.

use trellis_types::{
    JobId, limits,
    seeded::{Bug, planted},
};

use super::{
    super::{Machine, jobs::Standing},
    counters::operations,
    fail::Failure,
};
use crate::{
    Outcome, TubeId,
    managed::{
        AttemptOutcome, DedupMode, End, ExitReason, Reason, Refusal, Settle, Settled, Settling,
        Told,
    },
};

/// How a message leaves for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Departure {
    /// A worker has done it.
    Done,
    /// Somebody deleted it who did not hold it.
    Deleted,
    /// It was too old.
    Expired,
}

impl Machine {
    pub(in super::super) fn settle(&mut self, settle: &Settle, out: &mut Outcome) -> Told {
        let Some(tube) = self.queue_named(&settle.tube) else {
            return Told::Refused(Refusal::NoQueue);
        };
        let settled = settle
            .items
            .iter()
            .map(|item| self.settle_one(tube, item, out))
            .collect();
        Told::Settled(settled)
    }

    fn settle_one(&mut self, queue: TubeId, item: &Settling, out: &mut Outcome) -> Settled {
        let id = item.job;
        let Some(tube) = self.reachable(queue, id) else {
            return Settled::Unknown;
        };
        let Some(job) = self.jobs.get(id) else {
            return Settled::Unknown;
        };
        let (newest, is_held) = (job.reserves, job.standing == Standing::Reserved);
        if item.attempt == 0 || item.attempt > newest {
            return Settled::Unknown;
        }
        // The caller's permission covers only the deliveries of `queue`, not those of its dead-letter queue.
        if tube != queue && self.at_level_3() {
            let death = self.attributes.get(&id).and_then(|it| it.death.as_ref());
            let is_own = match death.map_or(0, |death| death.attempt) {
                0 => !is_held || item.attempt < newest,
                last => item.attempt <= last,
            };
            if !is_own {
                return Settled::Unknown;
            }
        }
        if item.attempt < newest && !planted(Bug::OldLeaseSettles) {
            return Settled::Stale(newest);
        }
        let bytes = job.body_bytes;
        if !is_held {
            // The work is done, so nobody repeats it, also if the message has died meanwhile.
            if item.end != End::Done {
                return Settled::Stale(newest);
            }
            self.meter(tube, bytes);
            self.depart(id, Departure::Done);
            return Settled::Late;
        }
        if !matches!(item.end, End::Extend(_)) {
            self.meter(tube, bytes);
        }
        self.record_settlement(item);
        match &item.end {
            End::Done => self.depart(id, Departure::Done),
            End::Fail { delay_ms, error } => {
                let failure = Failure {
                    delay_ms: *delay_ms,
                    error,
                };
                self.fail(id, failure, |_| {}, out);
            }
            End::Dead { error } => {
                error.clone_into(&mut self.attributes_mut(id).error);
                self.die(id, Reason::Rejected, |_| {}, out);
            }
            End::Extend(timeout) => {
                let timeout = timeout.0.min(limits::LEASE_SECONDS_MAX);
                let timeout = match timeout {
                    0 => self.hold_length(id).unwrap_or_default(),
                    seconds => trellis_types::Seconds(seconds),
                };
                self.extend(id, timeout);
            }
            End::Release {
                delay_ms,
                order,
                priority,
            } => {
                let keeps_place = self.is_fifo(tube) && self.lane_of(id).is_some();
                let order = match keeps_place {
                    true => None,
                    false => self.order_number(tube, *order),
                };
                let change = |job: &mut super::super::jobs::Job| {
                    job.releases = job.releases.saturating_add(1);
                    job.priority = priority.unwrap_or(job.priority);
                    job.order = order.unwrap_or(job.order);
                };
                self.give_back(id, *delay_ms, change, out);
            }
        }
        Settled::Done
    }

    fn record_settlement(&mut self, item: &Settling) {
        let response = item.response.as_ref();
        let (outcome, error) = match &item.end {
            End::Extend(_) => return,
            End::Done => (AttemptOutcome::Done, None),
            End::Fail { error, .. } => (AttemptOutcome::Failed, Some(error)),
            End::Dead { error } => (AttemptOutcome::Rejected, Some(error)),
            End::Release { .. } => (AttemptOutcome::Released, response.map(|it| &it.error)),
        };
        let status = response.and_then(|response| response.status);
        self.record_response(item.job, outcome, error.map_or("", String::as_str), status);
    }

    /// The tube in which a message of `queue` lies: that queue, or the one that it fell into when it died
    /// there.
    pub(super) fn reachable(&self, queue: TubeId, job: JobId) -> Option<TubeId> {
        let tube = self.jobs.get(job)?.tube;
        (tube == queue || self.died_in(job) == Some(queue)).then_some(tube)
    }

    /// Ends a message of a queue, and counts how.
    pub(in super::super) fn depart(&mut self, id: JobId, how: Departure) {
        let Some(tube) = self.jobs.get(id).map(|job| job.tube) else {
            return;
        };
        let reason = match how {
            Departure::Done => ExitReason::Done,
            Departure::Expired => ExitReason::Expired,
            Departure::Deleted => {
                self.record_attempt(id, AttemptOutcome::Cancelled);
                ExitReason::Deleted
            }
        };
        self.record_exit(id, reason);
        self.count(tube, |totals| {
            let count = match how {
                Departure::Done => &mut totals.done,
                Departure::Deleted => &mut totals.deleted,
                Departure::Expired => &mut totals.expired,
            };
            *count = count.saturating_add(1);
        });
        let window = self
            .attributes
            .get(&id)
            .and_then(|attributes| attributes.dedup)
            .is_some_and(|(_, mode)| mode == DedupMode::Window);
        // What was done is remembered for its time; what was not may be sent again.
        if how == Departure::Deleted {
            self.clear_dedup(id);
        } else if how != Departure::Done || !window {
            self.forget_dedup(id);
        }
        self.dismiss(id);
    }

    /// One operation for every 64 KiB begun.
    pub(in super::super) fn meter(&mut self, tube: TubeId, body_bytes: u32) {
        self.count(tube, |totals| {
            totals.operations = totals.operations.saturating_add(operations(body_bytes));
        });
    }
}
