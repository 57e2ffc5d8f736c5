use std::collections::{BTreeMap, BTreeSet};

use trellis_types::{IncarnationId, JobId, Priority, Seconds, Timestamp, TubeName};

use super::{
    Machine,
    jobs::ReadyKey,
    managed::{ManagedQueue, UNKEYED},
};
use crate::{JobState, Key, TubeId, TubeRow, managed::MessageGroupId};

/// A tube that exists, with its jobs in the orders in which they are asked for. Who waits for it
/// stands with the origins, by name, because a wait outlives the tube.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Tube {
    pub(super) name: TubeName,
    /// In order; at most one of each node.
    pub(super) references: Vec<IncarnationId>,
    /// Length of the running pause; 0 if none.
    pub(super) pause: Seconds,
    pub(super) pause_until: Timestamp,
    pub(super) total_jobs: u64,
    pub(super) deletes: u64,
    pub(super) pauses: u64,
    pub(super) ready: BTreeSet<ReadyKey>,
    pub(super) urgent: u64,
    pub(super) delayed: BTreeSet<(Timestamp, JobId)>,
    /// Held jobs.
    pub(super) reserved: u64,
    /// In order of burial.
    pub(super) buried: BTreeMap<u64, JobId>,
    /// Of all its bodies.
    pub(super) bytes: u64,
    /// What makes it a queue, if it is one.
    pub(super) managed: Option<Box<ManagedQueue>>,
    pub(super) last_reserved: LastReserved,
}

/// When this process last saw a job of a tube reserved. It is not replicated state: it is neither stored nor compared, so
/// `apply` must not read it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastReserved(pub(super) Timestamp);

impl PartialEq for LastReserved {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Tube {
    pub(super) fn new(name: TubeName) -> Self {
        Self {
            name,
            references: Vec::new(),
            pause: Seconds(0),
            pause_until: Timestamp(0),
            total_jobs: 0,
            deletes: 0,
            pauses: 0,
            ready: BTreeSet::new(),
            urgent: 0,
            delayed: BTreeSet::new(),
            reserved: 0,
            buried: BTreeMap::new(),
            bytes: 0,
            managed: None,
            last_reserved: LastReserved::default(),
        }
    }

    pub(super) fn from_row(row: TubeRow) -> Self {
        Self {
            references: row.references,
            pause: row.pause,
            pause_until: row.pause_until,
            total_jobs: row.total_jobs,
            deletes: row.deletes,
            pauses: row.pauses,
            ..Self::new(row.name)
        }
    }

    pub(super) fn row(&self, id: TubeId) -> TubeRow {
        TubeRow {
            id,
            name: self.name.clone(),
            references: self.references.clone(),
            pause: self.pause,
            pause_until: self.pause_until,
            total_jobs: self.total_jobs,
            deletes: self.deletes,
            pauses: self.pauses,
        }
    }

    /// Notes that sessions of `origin` use or watch it.
    pub(super) fn add_reference(&mut self, incarnation: IncarnationId) {
        if let Err(index) = self.references.binary_search(&incarnation) {
            self.references.insert(index, incarnation);
        }
    }

    /// Notes that none of them does any more.
    pub(super) fn remove_reference(&mut self, incarnation: IncarnationId) {
        if let Ok(index) = self.references.binary_search(&incarnation) {
            self.references.remove(index);
        }
    }

    /// A running pause ends with its due event, not by itself.
    pub(super) fn is_paused(&self) -> bool {
        self.pause != Seconds(0)
    }

    /// The best ready job, unless a pause or a limit holds it back. See [`Machine::next_to_deliver`].
    pub(super) fn first_deliverable(&self) -> Option<ReadyKey> {
        let is_delivery_blocked =
            |managed: &ManagedQueue| managed.is_delivery_blocked(self.reserved);
        if self.is_paused() || self.managed.as_deref().is_some_and(is_delivery_blocked) {
            None
        } else {
            self.ready.first().copied()
        }
    }

    /// The first ready job of each priority, the most urgent one first.
    pub(super) fn priority_heads(&self) -> impl Iterator<Item = JobId> + '_ {
        let first = self.ready.first();
        let heads = std::iter::successors(first, |key| {
            let next_priority = ReadyKey {
                priority: Priority(key.priority.0.checked_add(1)?),
                order: 0,
                job: JobId(0),
            };
            self.ready.range(next_priority..).next()
        });
        heads.map(|key| key.job)
    }

    /// Its ready jobs, also those behind another one of their key.
    pub(super) fn ready_count(&self) -> u64 {
        let ready = match &self.managed {
            None => self.ready.len(),
            Some(managed) => self
                .ready
                .len()
                .saturating_sub(managed.head_count)
                .saturating_add(managed.keyed_ready.len()),
        };
        u64::try_from(ready).unwrap_or(u64::MAX)
    }

    /// All its jobs.
    pub(super) fn job_count(&self) -> u64 {
        let others = self.delayed.len().saturating_add(self.buried.len());
        self.ready_count()
            .saturating_add(u64::try_from(others).unwrap_or(u64::MAX))
            .saturating_add(self.reserved)
    }

    pub(super) fn has_jobs(&self) -> bool {
        !self.ready.is_empty()
            || !self.delayed.is_empty()
            || self.reserved > 0
            || !self.buried.is_empty()
            || self
                .managed
                .as_ref()
                .is_some_and(|managed| !managed.keyed_ready.is_empty())
    }

    /// Whether it exists of its own right (protocol 4.2): it has jobs or references, or is
    /// `default`, or a queue.
    pub(super) fn is_in_use(&self) -> bool {
        self.name.is_default()
            || !self.references.is_empty()
            || self.managed.is_some()
            || self.has_jobs()
    }

    /// Whether its ready messages without a key share one turn.
    pub(super) fn shares_turn(&self) -> bool {
        self.managed
            .as_ref()
            .is_some_and(|managed| managed.shares_turn)
    }

    /// `lane` is that of its key, if the job has one.
    pub(super) fn index_job(
        &mut self,
        key: ReadyKey,
        state: JobState,
        message_group: Option<MessageGroupId>,
    ) {
        if let (Some(message_group), Some(managed)) = (message_group, &mut self.managed) {
            managed
                .arrival_order
                .set_for_state(state)
                .insert((message_group, key.order, key.job));
        }
        let message_group = message_group.or(self.shares_turn().then_some(UNKEYED));
        match state {
            JobState::Ready => {
                match (message_group, &mut self.managed) {
                    (Some(message_group), Some(managed)) => {
                        managed.keyed_ready.insert((message_group, key))
                    }
                    _ => self.ready.insert(key),
                };
                if key.priority.is_urgent() {
                    self.urgent = self.urgent.saturating_add(1);
                }
            }
            JobState::Delayed { until } => {
                self.delayed.insert((until, key.job));
            }
            JobState::Reserved { .. } => self.reserved = self.reserved.saturating_add(1),
            JobState::Buried { sequence } => {
                self.buried.insert(sequence, key.job);
            }
        }
    }

    pub(super) fn unindex_job(
        &mut self,
        key: ReadyKey,
        state: JobState,
        message_group: Option<MessageGroupId>,
    ) {
        if let (Some(message_group), Some(managed)) = (message_group, &mut self.managed) {
            managed
                .arrival_order
                .set_for_state(state)
                .remove(&(message_group, key.order, key.job));
        }
        let message_group = message_group.or(self.shares_turn().then_some(UNKEYED));
        match state {
            JobState::Ready => {
                match (message_group, &mut self.managed) {
                    (Some(message_group), Some(managed)) => {
                        managed.keyed_ready.remove(&(message_group, key))
                    }
                    _ => self.ready.remove(&key),
                };
                if key.priority.is_urgent() {
                    self.urgent = self.urgent.saturating_sub(1);
                }
            }
            JobState::Delayed { until } => {
                self.delayed.remove(&(until, key.job));
            }
            JobState::Reserved { .. } => self.reserved = self.reserved.saturating_sub(1),
            JobState::Buried { sequence } => {
                self.buried.remove(&sequence);
            }
        }
    }
}

impl Machine {
    pub(super) fn tube_by_name(&self, name: &TubeName) -> Option<&Tube> {
        self.tubes.get(*self.tube_ids.get(name)?)
    }

    /// The tube of this name, created if need be; `None` if that would be one too many.
    pub(super) fn get_or_create_tube(&mut self, name: &TubeName) -> Option<TubeId> {
        if let Some(id) = self.tube_ids.get(name) {
            return Some(*id);
        }
        let tubes = u64::try_from(self.tubes.len()).unwrap_or(u64::MAX);
        (tubes < self.meta.tubes_max).then(|| self.create_tube(name.clone()))
    }

    pub(super) fn create_tube(&mut self, name: TubeName) -> TubeId {
        let id = TubeId(self.meta.next_tube);
        self.meta.next_tube = id.0.saturating_add(1);
        self.mark_dirty(Key::Tube(id));
        self.tube_ids.insert(name.clone(), id);
        self.tubes.insert(id, Tube::new(name));
        id
    }

    /// Ends the tube if nothing keeps it any more; its counters and its pause go with it.
    ///
    /// Source: design 7.8; protocol 4.2.
    pub(super) fn remove_tube_if_unused(&mut self, id: TubeId) {
        if self.tubes.get(id).is_none_or(Tube::is_in_use) {
            return;
        }
        self.mark_dirty(Key::Tube(id));
        if let Some(tube) = self.tubes.remove(id) {
            self.tube_ids.remove(&tube.name);
            self.timers.pauses.remove(&(tube.pause_until, id));
        }
    }
}
