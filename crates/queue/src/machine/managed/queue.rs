//! How a tube becomes a queue, and how its policy changes.

use bytes::Bytes;
use trellis_types::{
    TubeName, limits,
    seeded::{Bug, planted},
};

use super::{
    super::Machine,
    Managed,
    memory::{FAILURE_BYTES, queue_bytes},
};
use crate::{
    Key, Outcome, TubeId,
    managed::{Exhausted, Policy, Queue, Refusal, SetQueue, Span, Told},
};

impl Machine {
    /// Checks a change without making it. Returns the queue's size in memory before and after it.
    ///
    /// # Errors
    ///
    /// The reason why the change would be refused now.
    pub fn check_set_queue(&self, set: &SetQueue) -> Result<(u64, u64), Refusal> {
        let known = self.names.get(&set.tube).copied();
        let queue = known.and_then(|tube| self.managed(tube));
        let version = queue.map_or(0, |managed| managed.queue.version);
        if set.version.is_some_and(|expected| expected != version) {
            return Err(Refusal::Conflict(version));
        }
        if queue.is_some_and(|managed| managed.queue.deleting) {
            return Err(Refusal::Deleting);
        }
        if let Some(dead_letters) = &set.policy.dead_letter_queue
            && let Err(refusal) = self.check_dead_letters(&set.tube, dead_letters)
        {
            return Err(refusal);
        }
        let is_new = queue.is_none();
        if is_new && self.is_elsewhere(&set.tube) {
            return Err(Refusal::Elsewhere);
        }
        if is_new && self.counts.queues >= limits::QUEUES_MAX {
            return Err(Refusal::TooMany);
        }
        let size_before = queue.map_or(0, |managed| {
            queue_bytes(&managed.queue.policy, &managed.queue.notes)
        });
        let converted = known
            .filter(|_| is_new)
            .and_then(|tube| self.tubes.get(tube));
        let reserved = converted.map_or(0, |tube| tube.jobs().saturating_mul(FAILURE_BYTES));
        let size = queue_bytes(&self.supported(&set.policy), &set.notes).saturating_add(reserved);
        let backlog = known
            .filter(|_| !is_new)
            .and_then(|tube| self.tubes.get(tube))
            .map_or(0, |tube| tube.jobs());
        if !self.may_grow(size_before, size) && !self.may_grow_to_drain(size_before, size, backlog)
        {
            return Err(Refusal::MemoryFull);
        }
        Ok((size_before, size))
    }

    /// Gives a tube a policy, or another one. Costs the same whatever is in it, but for a look at each
    /// key.
    pub(in super::super) fn set_queue(&mut self, set: &SetQueue, out: &mut Outcome) -> Told {
        let (size_before, size) = match self.check_set_queue(set) {
            Ok(sizes) => sizes,
            Err(refusal) => return Told::Refused(refusal),
        };
        let Some(tube) = self.open_tube(&set.tube) else {
            return Told::Refused(Refusal::TooMany);
        };

        let had = self.managed(tube).map(|managed| managed.queue.clone());
        let mut policy = self.supported(&set.policy);
        policy.exhausted = policy.exhausted.or(match &had {
            Some(queue) => queue.policy.exhausted,
            None => Some(self.exhausted_for(tube)),
        });
        if let Some(queue) = &had
            && queue.policy == policy
            && queue.notes == set.notes
        {
            return Told::Set {
                version: queue.version,
            };
        }

        self.touch(Key::Queue(tube));
        self.resize(size_before, size);
        let version = self.take_sequence();
        let queue = Queue {
            version,
            salt: had.as_ref().map_or(set.salt, |queue| queue.salt),
            policy,
            // A slice would keep the whole log entry in memory.
            notes: Bytes::copy_from_slice(&set.notes),
            deleting: false,
        };
        match queue.may_have_consumer() {
            true => self.noted.insert(tube),
            false => self.noted.remove(&tube),
        };
        let dead_letters = queue.policy.dead_letter_queue.clone();
        if had.is_none() {
            self.make_queue(tube, queue);
        } else if let Some(managed) = self.managed_mut(tube) {
            managed.queue = queue;
        }
        let before = had.map(|queue| queue.policy);
        let left = before
            .as_ref()
            .and_then(|policy| policy.dead_letter_queue.as_ref());
        self.count_feeder(left, false);
        self.count_feeder(dead_letters.as_ref(), true);

        if before.as_ref().is_none_or(|it| it.history.is_none()) && self.keeps_history(tube) {
            self.note_gap(tube, self.meta.now);
        }
        self.trim_archive(tube);
        if let Some(before) = before {
            if before.rate != set.policy.rate {
                self.fill_bucket(tube);
            }
            // Of a queue with very many keys that takes seconds.
            if before.per_key != set.policy.per_key {
                self.look_at_all_lanes(tube);
            }
        }
        self.reindex_unkeyed(tube);
        self.look_at_age(tube);
        self.reindex_ages(tube);
        self.show_lanes();
        self.offer(tube, out);
        Told::Set { version }
    }

    /// A policy as the nodes of the current feature level read it.
    fn supported(&self, policy: &Policy) -> Policy {
        Policy {
            history: policy.history.filter(|_| self.at_level_3()),
            history_bytes: policy.history_bytes.filter(|_| self.at_level_3()),
            ..policy.clone()
        }
    }

    /// A tube that took jobs without a policy must not begin to lose them.
    fn exhausted_for(&self, tube: TubeId) -> Exhausted {
        match self.tubes.get(tube).is_some_and(|tube| tube.total_jobs > 0) {
            true => Exhausted::Bury,
            false => Exhausted::Drop,
        }
    }

    fn make_queue(&mut self, tube: TubeId, queue: Queue) {
        self.touch(Key::Counters(tube));
        for span in Span::ALL {
            self.touch(Key::History(tube, span));
        }
        let now = self.meta.now;
        if let Some(tube) = self.tubes.get_mut(tube) {
            let mut managed = Managed::new(queue);
            managed.counters.totals.moved_in = tube.jobs();
            for span in Span::ALL {
                let past = managed.past.of_mut(span);
                past.now = span.step_at(now);
                past.before = managed.counters.totals;
            }
            tube.managed = Some(Box::new(managed));
        }
        self.counts.queues = self.counts.queues.saturating_add(1);
        if self.tubes.get(tube).is_some_and(|tube| tube.reserved > 0) {
            self.reindex_deadlines();
        }
    }

    /// A dead-letter queue exists, and no way leads from it back to `queue`.
    fn check_dead_letters(&self, queue: &TubeName, first: &TubeName) -> Result<(), Refusal> {
        let mut next = Some(first.clone());
        for _ in 0..=self.counts.queues {
            let Some(name) = next else { return Ok(()) };
            if name == *queue {
                return Err(Refusal::DeadLetterLoop);
            }
            let tube = self.names.get(&name).copied();
            let managed = tube.and_then(|tube| self.managed(tube));
            let managed = managed.filter(|managed| !managed.queue.deleting);
            let managed = managed.ok_or(Refusal::NoDeadLetterQueue)?;
            next = managed.queue.policy.dead_letter_queue.clone();
            if planted(Bug::LoopUnseen) {
                return Ok(());
            }
        }
        // A loop elsewhere, which cannot be.
        Err(Refusal::DeadLetterLoop)
    }

    pub(super) fn count_feeder(&mut self, dead_letters: Option<&TubeName>, more: bool) {
        let tube = dead_letters.and_then(|name| self.names.get(name).copied());
        if let Some(managed) = tube.and_then(|tube| self.managed_mut(tube)) {
            managed.feeders = match more {
                true => managed.feeders.saturating_add(1),
                false => managed.feeders.saturating_sub(1),
            };
        }
    }
}
