//! The command `put`, and the creation of jobs.

use std::borrow::Cow;

use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, Timestamp, TubeName, limits};

use crate::{
    Change, CommandReply, JobState, Key, Outcome, TubeId,
    machine::{
        Machine,
        state::{Job, PackedState},
    },
    managed::Message,
};

/// The initial values of a job that is about to be created.
pub(crate) struct NewJob<'a> {
    pub(crate) tube: TubeId,
    pub(crate) priority: Priority,
    /// Orders the job among those of equal priority. `None` puts it last, normally by using its ID.
    pub(crate) order: Option<u64>,
    pub(crate) state: JobState,
    /// When the job that this one replaces became ready. The new job's wait is measured from that
    /// time. `None` if there is no such time to inherit.
    pub(crate) ready_since: Option<Timestamp>,
    pub(crate) delay: Seconds,
    pub(crate) ttr: Seconds,
    pub(crate) reserves: u32,
    pub(crate) body: &'a Bytes,
    /// Whether it replaces a pending message, and therefore counts as a duplicate.
    pub(crate) is_replacement: bool,
    /// Whether the job counts toward the queue's metered operations. False for an imported job,
    /// which was counted when it was first sent.
    pub(crate) is_metered: bool,
}

impl Machine {
    /// Creates a ready or delayed job, and assigns a ready one to the first waiter. A `ttr` of 0
    /// becomes 1 s (protocol 5.1).
    ///
    /// The reply is [`CommandReply::OutOfMemory`] at a limit of the cluster or the queue, and while
    /// puts are refused for lack of disk space (design 11). It is [`CommandReply::WrongGroup`] if
    /// this group does not accept puts to the tube. A rejected put uses up no ID.
    pub(super) fn put(
        &mut self,
        tube: &TubeName,
        priority: Priority,
        delay: Seconds,
        ttr: Seconds,
        body: &Bytes,
        out: &mut Outcome,
    ) -> CommandReply {
        if self.rejects_puts_to(tube) {
            return CommandReply::WrongGroup;
        }
        let body_bytes = u32::try_from(body.len()).unwrap_or(u32::MAX);
        // Expired deduplication records use memory. Below feature level 4, only sends and pulls
        // would remove them otherwise, and there may be none.
        if self.is_memory_full() || !self.has_memory_for_job() {
            self.remove_expired_dedup(4);
        }
        let existing = self.tube_ids.get(tube).copied();
        if let Some(tube) = existing.filter(|tube| self.body_rule(*tube).is_some()) {
            let mut message = Message::new(body.clone(), priority, delay.as_ms());
            message.ttr = Some(ttr.max(Seconds(1)));
            message.is_copy = delay.0 == limits::IMPORT_BURY_DELAY_SECONDS;
            let (message, is_matched) = self.apply_body_rule(tube, Cow::Owned(message));
            let sent = self.send_one(tube, &message, is_matched, out).job();
            return sent.map_or(CommandReply::OutOfMemory, CommandReply::Inserted);
        }
        if !self.can_accept_job(body_bytes) {
            return CommandReply::OutOfMemory;
        }
        let Some(tube) = existing.or_else(|| self.get_or_create_tube(tube)) else {
            return CommandReply::OutOfMemory;
        };
        if self.check_admission(tube, body_bytes).is_err() {
            return CommandReply::OutOfMemory;
        }
        let state = self.ready_or_delayed(delay.as_ms());
        let id = self.create_job(
            NewJob {
                tube,
                priority,
                order: None,
                ready_since: None,
                state,
                delay,
                ttr: ttr.max(Seconds(1)),
                reserves: 0,
                body,
                is_replacement: false,
                is_metered: true,
            },
            out,
        );
        CommandReply::Inserted(id)
    }

    /// Creates a job and returns its ID. The caller has already checked the limits.
    pub(super) fn create_job(&mut self, new_job: NewJob<'_>, out: &mut Outcome) -> JobId {
        let NewJob { tube, state, .. } = new_job;
        let body_bytes = u32::try_from(new_job.body.len()).unwrap_or(u32::MAX);
        let id = JobId(self.meta.next_job);
        self.meta.next_job = id.0.saturating_add(1);
        self.meta.total_jobs = self.meta.total_jobs.saturating_add(1);
        self.mark_dirty(Key::Tube(tube));
        if let Some(tube) = self.tubes.get_mut(tube) {
            tube.total_jobs = tube.total_jobs.saturating_add(1);
            tube.bytes = tube.bytes.saturating_add(u64::from(body_bytes));
        }
        self.reserve_failure_memory(id, tube);
        let order = self.on_job_inserted(id, &new_job, body_bytes);

        let job = Job {
            id,
            order,
            tube,
            created: self.meta.now,
            state: PackedState::from_state(state, new_job.ready_since.unwrap_or_default()),
            priority: new_job.priority,
            delay: new_job.delay,
            ttr: new_job.ttr,
            reserves: new_job.reserves,
            timeouts: 0,
            releases: 0,
            buries: 0,
            kicks: 0,
            body_bytes,
            body_crc: crc32c::crc32c(new_job.body),
        };
        self.insert_job(job, state);
        // Copy the body. A slice would keep the entry's whole buffer in memory for as long as the
        // body is cached.
        out.changes.push(Change::Body {
            job: id,
            body: Bytes::copy_from_slice(new_job.body),
        });
        if state == JobState::Ready {
            self.dispatch(tube, out);
        }
        id
    }

    /// Returns the state of a job that is put or released now with this delay.
    pub(super) fn ready_or_delayed(&self, delay_ms: u64) -> JobState {
        match delay_ms {
            0 => JobState::Ready,
            delay => JobState::Delayed {
                until: self.meta.now.after_ms(delay),
            },
        }
    }

    pub(super) fn can_accept_job(&self, body_bytes: u32) -> bool {
        let bytes = self.counts.job_bytes.saturating_add(u64::from(body_bytes));
        !self.meta.puts_refused
            // The sequence bits wrap to 0 once this group has used up its IDs.
            && self.meta.next_job & limits::JOB_ID_MAX != 0
            && self.jobs.len() < self.meta.jobs_max
            && self.has_memory_for_job()
            && bytes <= self.meta.job_bytes_max
    }
}
