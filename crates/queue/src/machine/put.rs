use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, TubeName, limits};

use super::{
    Machine,
    jobs::{Job, Standing},
};
use crate::{Answer, Change, JobState, Key, Outcome, TubeId};

/// What a new job begins with.
pub(super) struct NewJob<'a> {
    pub(super) tube: TubeId,
    pub(super) priority: Priority,
    /// Its place among equal priorities; `None` is by its id.
    pub(super) order: Option<u64>,
    pub(super) state: JobState,
    pub(super) delay: Seconds,
    pub(super) ttr: Seconds,
    pub(super) reserves: u32,
    pub(super) body: &'a Bytes,
}

impl Machine {
    /// A new job. It gets the next id, becomes delayed or ready, and goes to a waiter at once if
    /// there is one. `ttr` 0 becomes 1 s.
    ///
    /// Refused with [`Answer::OutOfMemory`], without burning an id, at the bounds for jobs, body
    /// bytes and tubes, and while puts are refused for want of disk; with [`Answer::Elsewhere`] if another
    /// group takes this tube's jobs.
    ///
    /// Source: protocol 5.1; design 11.
    pub(super) fn put(
        &mut self,
        tube: &TubeName,
        priority: Priority,
        delay: Seconds,
        ttr: Seconds,
        body: &Bytes,
        out: &mut Outcome,
    ) -> Answer {
        if self.is_elsewhere(tube) {
            return Answer::Elsewhere;
        }
        let body_bytes = u32::try_from(body.len()).unwrap_or(u32::MAX);
        // Otherwise only sends and pulls free expired records, and there may be none.
        if self.is_memory_full() || !self.has_memory_for_job() {
            self.forget_ended(4);
        }
        if !self.has_room(body_bytes) {
            return Answer::OutOfMemory;
        }
        let Some(tube) = self.open_tube(tube) else {
            return Answer::OutOfMemory;
        };
        if self.admits(tube, body_bytes).is_err() {
            return Answer::OutOfMemory;
        }
        let state = self.ready_or_delayed(delay.as_ms());
        let id = self.take_in(
            NewJob {
                tube,
                priority,
                order: None,
                state,
                delay,
                ttr: ttr.max(Seconds(1)),
                reserves: 0,
                body,
            },
            out,
        );
        Answer::Inserted(id)
    }

    /// A new job that was admitted.
    pub(super) fn take_in(&mut self, new: NewJob<'_>, out: &mut Outcome) -> JobId {
        let NewJob { tube, state, .. } = new;
        let body_bytes = u32::try_from(new.body.len()).unwrap_or(u32::MAX);
        let id = JobId(self.meta.next_job);
        self.meta.next_job = id.0.saturating_add(1);
        self.meta.total_jobs = self.meta.total_jobs.saturating_add(1);
        self.touch(Key::Tube(tube));
        if let Some(tube) = self.tubes.get_mut(tube) {
            tube.total_jobs = tube.total_jobs.saturating_add(1);
            tube.bytes = tube.bytes.saturating_add(u64::from(body_bytes));
        }
        self.resize(0, self.reservation_in(tube));
        let order = self.sent(tube, id, new.order, body_bytes);

        let job = Job {
            id,
            order,
            tube,
            created: self.meta.now,
            standing: Standing::of(state),
            priority: new.priority,
            delay: new.delay,
            ttr: new.ttr,
            reserves: new.reserves,
            timeouts: 0,
            releases: 0,
            buries: 0,
            kicks: 0,
            body_bytes,
            body_crc: crc32c::crc32c(new.body),
        };
        self.admit(job, state);
        // A copy: a slice would keep the whole entry in memory for as long as the body is known.
        out.changes.push(Change::Body {
            job: id,
            body: Bytes::copy_from_slice(new.body),
        });
        if state == JobState::Ready {
            self.offer(tube, out);
        }
        id
    }

    /// Where a job goes that was put or released with this delay in milliseconds, counted from now.
    pub(super) fn ready_or_delayed(&self, delay_ms: u64) -> JobState {
        match delay_ms {
            0 => JobState::Ready,
            delay => JobState::Delayed {
                until: self.meta.now.after_ms(delay),
            },
        }
    }

    pub(super) fn has_room(&self, body_bytes: u32) -> bool {
        let bytes = self.counts.job_bytes.saturating_add(u64::from(body_bytes));
        !self.meta.puts_refused
            // Behind the last one stands the first number of the next group, which is no job.
            && self.meta.next_job & limits::JOB_ID_MAX != 0
            && self.jobs.len() < self.meta.jobs_max
            && self.has_memory_for_job()
            && bytes <= self.meta.job_bytes_max
    }
}
