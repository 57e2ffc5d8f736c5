//! Creates queues, converts tubes to queues, and changes their policies.

use bytes::Bytes;
use trellis_types::{Timestamp, TubeName, limits};

use crate::{
    Feature, Key, Outcome, TubeId,
    machine::{
        Machine,
        state::{
            ManagedQueue, reduce,
            sizes::{FAILURE_BYTES, queue_bytes},
        },
    },
    managed::{
        ExhaustedAction, ManagedReply, Policy, QueueConfig, QueueError, Resolution, SetQueue,
    },
};

impl Machine {
    /// Validates a command without applying it. Returns the memory that the queue is charged before
    /// and after the change, or the error with which the command would fail now.
    pub fn check_set_queue(&self, command: &SetQueue) -> Result<(u64, u64), QueueError> {
        let existing = self.tube_ids.get(&command.tube).copied();
        let queue = existing.and_then(|tube| self.managed(tube));
        let version = queue.map_or(0, |managed| managed.config.version);
        if command.version.is_some_and(|expected| expected != version) {
            return Err(QueueError::Conflict(version));
        }
        if queue.is_some_and(|managed| managed.config.deleting) {
            return Err(QueueError::Deleting);
        }
        if let Some(dead_letter_queue) = &command.policy.dead_letter_queue
            && let Err(error) = self.check_dead_letter_chain(&command.tube, dead_letter_queue)
        {
            return Err(error);
        }
        let is_new = queue.is_none();
        if is_new && self.rejects_puts_to(&command.tube) {
            return Err(QueueError::WrongGroup);
        }
        let queues_max = match command.queues_max {
            Some(max) if self.has(Feature::AutomaticConversion) => max.min(limits::QUEUES_MAX),
            _ => limits::QUEUES_MAX,
        };
        if is_new && self.queue_count() >= queues_max {
            return Err(QueueError::TooMany);
        }
        let size_before = queue.map_or(0, |managed| {
            queue_bytes(&managed.config.policy, &managed.config.annotations)
        });
        let jobs = existing
            .and_then(|tube| self.tubes.get(tube))
            .map_or(0, |tube| tube.job_count());
        // A converted job reserves its memory when it first fails. Otherwise the tubes that most
        // need a limit could not get one.
        let (failure_bytes, backlog) = if is_new && !self.has(Feature::LazyConversion) {
            (jobs.saturating_mul(FAILURE_BYTES), 0)
        } else {
            (0, jobs)
        };
        let size = queue_bytes(
            &self.policy_at_current_level(&command.policy),
            &command.annotations,
        )
        .saturating_add(failure_bytes);
        if !self.may_grow(size_before, size) && !self.may_grow_to_drain(size_before, size, backlog)
        {
            return Err(QueueError::MemoryFull);
        }
        Ok((size_before, size))
    }

    /// Creates a queue, converts a tube to one, or replaces a queue's configuration.
    ///
    /// The messages stay where they are. Changing the per-key policy or enabling retention takes
    /// time that grows with the backlog. This does only the first step.
    pub(crate) fn set_queue(&mut self, command: &SetQueue, out: &mut Outcome) -> ManagedReply {
        let (size_before, size) = match self.check_set_queue(command) {
            Ok(sizes) => sizes,
            Err(error) => return ManagedReply::Refused(error),
        };
        let Some(tube) = self.get_or_create_tube(&command.tube) else {
            return ManagedReply::Refused(QueueError::TooMany);
        };

        let old_config = self.managed(tube).map(|managed| managed.config.clone());
        let mut policy = self.policy_at_current_level(&command.policy);
        policy.exhausted = policy.exhausted.or(match &old_config {
            Some(config) => config.policy.exhausted,
            None => Some(self.default_exhausted_action(tube)),
        });
        if let Some(config) = &old_config
            && config.policy == policy
            && config.annotations == command.annotations
        {
            return ManagedReply::QueueSet {
                version: config.version,
            };
        }

        self.mark_dirty(Key::Queue(tube));
        self.account_memory(size_before, size);
        let version = self.allocate_sequence();
        let config = QueueConfig {
            version,
            salt: old_config
                .as_ref()
                .map_or(command.salt, |config| config.salt),
            policy,
            // Copy the annotations, because a slice would keep the whole log entry in memory.
            annotations: Bytes::copy_from_slice(&command.annotations),
            deleting: false,
        };
        if config.may_have_consumer() {
            self.queues_with_consumers.insert(tube)
        } else {
            self.queues_with_consumers.remove(&tube)
        };
        let dead_letter_queue = config.policy.dead_letter_queue.clone();
        if old_config.is_none() {
            self.convert_to_queue(tube, config);
        } else if let Some(managed) = self.managed_mut(tube) {
            managed.config = config;
        }
        if old_config
            .as_ref()
            .is_some_and(|old| old.annotations != command.annotations)
        {
            self.reset_failure_streak(tube);
        }
        let old_policy = old_config.map(|config| config.policy);
        let old_dead_letter_queue = old_policy
            .as_ref()
            .and_then(|policy| policy.dead_letter_queue.as_ref());
        self.update_dead_letter_sources(old_dead_letter_queue, false);
        self.update_dead_letter_sources(dead_letter_queue.as_ref(), true);

        if old_policy.as_ref().is_none_or(|old| old.history.is_none()) && self.keeps_history(tube) {
            self.record_history_gap(tube, self.meta.now);
        }
        self.trim_history(tube);
        if let Some(old_policy) = old_policy {
            if old_policy.rate != command.policy.rate {
                self.reset_token_bucket(tube);
            }
            if old_policy.from_body != command.policy.from_body {
                self.mark_dirty(Key::Counters(tube));
                if let Some(managed) = self.managed_mut(tube) {
                    managed.counters.keyless_streak = 0;
                    managed.counters.key_unread_at = Timestamp(0);
                }
            }
            if old_policy.per_key != command.policy.per_key {
                if self.has(Feature::SteppedChanges) {
                    self.redirect_key_change(tube, old_policy.per_key);
                } else {
                    self.invalidate_all_heads(tube);
                }
            }
        }
        self.update_shared_turn(tube);
        self.schedule_sampled_retention(tube);
        self.reindex_ages(tube, out);
        if self.reindexing_of(tube).steps == 0 {
            self.reindex_step(tube, limits::REINDEXED_PER_STEP_MAX);
        }
        self.refresh_heads();
        self.dispatch(tube, out);
        ManagedReply::QueueSet { version }
    }

    /// Removes the settings that the current feature level does not support, as the releases of
    /// that level did.
    fn policy_at_current_level(&self, policy: &Policy) -> Policy {
        let mut policy = policy.clone();
        policy.restrict_to(self.meta.feature_level);
        policy
    }

    /// A tube that has had jobs buries exhausted messages, so that converting it loses none. A new
    /// queue drops them.
    fn default_exhausted_action(&self, tube: TubeId) -> ExhaustedAction {
        if self.tubes.get(tube).is_some_and(|tube| tube.total_jobs > 0) {
            ExhaustedAction::Bury
        } else {
            ExhaustedAction::Drop
        }
    }

    fn convert_to_queue(&mut self, tube: TubeId, config: QueueConfig) {
        self.mark_dirty(Key::Counters(tube));
        for resolution in Resolution::ALL {
            self.mark_dirty(Key::TimeSeries(tube, resolution));
        }
        let (now, is_lazy) = (self.meta.now, self.has(Feature::LazyConversion));
        if let Some(tube) = self.tubes.get_mut(tube) {
            let mut managed = ManagedQueue::new(config);
            if is_lazy && tube.has_jobs() {
                managed.counters.converted_before = self.meta.next_job;
            } else {
                managed.unused_failure_reserves = tube.job_count();
            }
            managed.counters.totals.moved_in = tube.job_count();
            for resolution in Resolution::ALL {
                let series = managed.stats.series_mut(resolution);
                series.current_bucket = resolution.bucket_at(now);
                series.totals_at_start = managed.counters.totals;
            }
            tube.managed = Some(Box::new(managed));
            self.queue_names.insert(tube.name.clone());
        }
        self.queue_ids.insert(tube);
        if self.tubes.get(tube).is_some_and(|tube| tube.reserved > 0) {
            self.reindex_deadlines();
        }
    }

    /// Checks that the chain of dead-letter queues that starts at `first` exists and does not lead
    /// back to `queue`.
    fn check_dead_letter_chain(
        &self,
        queue: &TubeName,
        first: &TubeName,
    ) -> Result<(), QueueError> {
        let mut next = Some(first.clone());
        for _ in 0..=self.queue_count() {
            let Some(name) = next else { return Ok(()) };
            if name == *queue {
                return Err(QueueError::DeadLetterLoop);
            }
            let tube = self.tube_ids.get(&name).copied();
            let managed = tube.and_then(|tube| self.managed(tube));
            let managed = managed.filter(|managed| !managed.config.deleting);
            let managed = managed.ok_or(QueueError::NoDeadLetterQueue)?;
            next = managed.config.policy.dead_letter_queue.clone();
        }
        // The chain is longer than the number of queues, so it has a loop elsewhere. This check
        // prevents such loops, so this is unreachable.
        Err(QueueError::DeadLetterLoop)
    }

    pub(super) fn update_dead_letter_sources(
        &mut self,
        dead_letter_queue: Option<&TubeName>,
        is_added: bool,
    ) {
        let tube = dead_letter_queue.and_then(|name| self.tube_ids.get(name).copied());
        if let Some(managed) = tube.and_then(|tube| self.managed_mut(tube)) {
            if is_added {
                managed.dead_letter_sources = managed.dead_letter_sources.saturating_add(1);
            } else {
                reduce(&mut managed.dead_letter_sources, 1);
            }
        }
    }
}
