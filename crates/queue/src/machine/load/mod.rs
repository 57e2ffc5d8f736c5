//! Rebuilds the state machine from its rows.
//!
//! A node loads rows when it restarts or installs a snapshot. They may arrive in any order, so the
//! loader first collects them, and then builds the indexes and timers. It rejects rows that
//! contradict each other, because `apply` relies on its invariants and cannot fail.

pub(super) mod error;
mod managed;

use std::collections::BTreeSet;

use trellis_types::{IncarnationId, Seconds, SessionId, TubeName, limits};

use self::{
    error::{LoadError, ensure},
    managed::PendingQueueRows,
};
use super::{
    Machine,
    state::{
        IncarnationState, Job, Jobs, KEPT_FOR_PAUSE, PackedState, Reservation, Tube, is_lease,
    },
};
use crate::{
    BlockedReserveRow, Feature, IncarnationRow, JobRow, JobState, MetaRow, Row, SessionOwner,
    TubeId, TubeRow, WorkerRow,
};

impl Machine {
    /// Rebuilds a machine from its rows, in any order. The result has the same digest and behavior
    /// as the original.
    ///
    /// Without any rows, the result is a new machine. The row of the tube `default` may be missing
    /// if it has never changed, because only changed rows are stored.
    ///
    /// # Errors
    ///
    /// Fails if `apply` could not have produced the rows. Examples are a duplicate key, a dangling
    /// reference, an ID that its counter has not assigned, and a waiter that should have received a
    /// ready job.
    pub fn load(rows: impl IntoIterator<Item = Row>) -> Result<Self, LoadError> {
        let mut loader = Loader {
            machine: Self::empty(MetaRow::default()),
            has_meta: false,
            is_empty: true,
            blocked_reserves: Vec::new(),
            workers: Vec::new(),
            queues: PendingQueueRows::default(),
        };
        for row in rows {
            loader.is_empty = false;
            loader.add_row(row)?;
        }
        if loader.is_empty {
            return Ok(Self::new());
        }
        loader.finish()
    }
}

/// Collects rows, and then validates and indexes them.
struct Loader {
    /// Holds the rows that were added so far. [`Self::finish`] builds its indexes and timers.
    machine: Machine,
    has_meta: bool,
    is_empty: bool,
    blocked_reserves: Vec<BlockedReserveRow>,
    workers: Vec<WorkerRow>,
    queues: PendingQueueRows,
}

impl Loader {
    fn add_row(&mut self, row: Row) -> Result<(), LoadError> {
        let key = row.key();
        let is_new = match row {
            Row::Meta(meta) => {
                self.machine.meta = meta;
                !std::mem::replace(&mut self.has_meta, true)
            }
            Row::Tube(row) => self.add_tube(row)?,
            Row::Job(row) => self.add_job(&row)?,
            Row::Incarnation(row) => self.add_incarnation(&row)?,
            // `index_blocked_reserves` detects duplicates later.
            Row::BlockedReserve(row) => {
                self.blocked_reserves.push(row);
                true
            }
            Row::Worker(row) => {
                self.workers.push(row);
                true
            }
            Row::Resumable(row) => self.machine.resumable.insert(row),
            Row::Routing(table) => self.machine.routing.replace(table).is_none(),
            row => self.machine.load_queue_row(row, &mut self.queues),
        };
        ensure(is_new, || format!("duplicate row {key:?}"))
    }

    fn add_tube(&mut self, row: TubeRow) -> Result<bool, LoadError> {
        let id = row.id;
        ensure(row.references.is_sorted_by(|a, b| a < b), || {
            format!("the references of tube {} are not in order", row.name)
        })?;
        ensure(
            self.machine.tube_ids.insert(row.name.clone(), id).is_none(),
            || format!("two tubes have the name {}", row.name),
        )?;
        self.machine.tube_names.insert(row.name.clone());
        Ok(self.machine.tubes.insert(id, Tube::from_row(row)))
    }

    fn add_job(&mut self, row: &JobRow) -> Result<bool, LoadError> {
        if let Some(reservation) = Reservation::from_state(row.state) {
            self.machine.reservations.insert(row.id, reservation);
            let pull_worker = row.worker.clone().map(|worker| (row.id, worker));
            self.machine.reservation_workers.extend(pull_worker);
        }
        ensure(row.undelivered <= row.reserves, || {
            format!(
                "job {} has more undelivered reservations than reservations",
                row.id
            )
        })?;
        if row.trailer_bytes > 0 {
            ensure(row.trailer_bytes <= row.body_bytes, || {
                format!("the trailer of job {} is longer than its body", row.id)
            })?;
            self.machine.trailers.insert(row.id, row.trailer_bytes);
        }
        if row.undelivered > 0 {
            self.machine.undelivered.insert(row.id, row.undelivered);
        }
        Ok(self.machine.jobs.insert(Job::from_row(row)))
    }

    fn add_incarnation(&mut self, row: &IncarnationRow) -> Result<bool, LoadError> {
        let incarnation = IncarnationId {
            node: row.node,
            epoch: row.highest_epoch,
        };
        if row.open {
            let state = IncarnationState {
                last_seq: row.last_seq,
                suspended: row.suspended,
                lagging: row.lagging,
                lag_ms: row.lag_ms,
                ..IncarnationState::default()
            };
            self.machine.incarnations.insert(incarnation, state);
        } else {
            ensure(
                row.last_seq == 0 && !row.suspended && !row.lagging && row.lag_ms == 0,
                || format!("incarnation {incarnation} has expired but still has active state"),
            )?;
        }
        Ok(self
            .machine
            .highest_epochs
            .insert(row.node, row.highest_epoch)
            .is_none())
    }

    fn finish(mut self) -> Result<Machine, LoadError> {
        ensure(self.has_meta, || {
            "there are rows but no counters".to_owned()
        })?;
        self.check_meta()?;
        self.add_default_tube()?;
        self.index_tubes()?;
        self.machine.load_queues(std::mem::take(&mut self.queues))?;
        self.index_jobs()?;
        self.machine.finish_loading_queues()?;
        for tube in self.machine.queue_ids.clone() {
            self.machine.build_age_index(tube);
        }
        self.index_blocked_reserves()?;
        let mut machine = self.machine;
        for WorkerRow { session, worker } in self.workers {
            ensure(machine.set_worker(session, worker), || {
                format!("{session} has two workers, or its incarnation no longer exists")
            })?;
        }
        for record in machine.resumable.values() {
            if let SessionOwner::Attached(owner) = record.owner {
                ensure(
                    machine.incarnations.contains_key(&owner.incarnation),
                    || {
                        format!(
                            "{owner} owns a resumable session, but its incarnation no longer exists"
                        )
                    },
                )?;
            }
        }
        machine.check_quiescent()?;
        machine.digest = machine.compute_digest();
        Ok(machine)
    }

    fn check_meta(&self) -> Result<(), LoadError> {
        let meta = &self.machine.meta;
        // No real counter can reach half of the range.
        let valid_range = 1..=u64::MAX / 2;
        ensure(
            (1..=u64::from(limits::GROUPS_MAX) << limits::JOB_SEQUENCE_BITS)
                .contains(&meta.next_job),
            || format!("the next job id cannot be {}", meta.next_job),
        )?;
        ensure(
            valid_range.contains(&meta.next_tube) && valid_range.contains(&meta.next_sequence),
            || {
                format!(
                    "the next numbers cannot be {} and {}",
                    meta.next_tube, meta.next_sequence
                )
            },
        )?;
        ensure(meta.retired.is_sorted_by(|a, b| a < b), || {
            "the retired nodes are not in order".to_owned()
        })?;
        let open_but_retired = self
            .machine
            .incarnations
            .keys()
            .find(|incarnation| self.machine.is_retired(incarnation.node));
        ensure(open_but_retired.is_none(), || {
            format!("{open_but_retired:?} is open although its node is retired")
        })
    }

    fn add_default_tube(&mut self) -> Result<(), LoadError> {
        let name = TubeName::default_tube();
        if self.machine.tube_ids.contains(&name) {
            return Ok(());
        }
        let id = TubeId(1);
        self.machine.tube_ids.insert(name.clone(), id);
        self.machine.tube_names.insert(name.clone());
        ensure(self.machine.tubes.insert(id, Tube::new(name)), || {
            "the tube default is missing".to_owned()
        })
    }

    fn index_tubes(&mut self) -> Result<(), LoadError> {
        let machine = &mut self.machine;
        for (id, tube) in machine.tubes.iter() {
            ensure((1..machine.meta.next_tube).contains(&id.0), || {
                format!("tube {} has a number that was never assigned", tube.name)
            })?;
            for incarnation in &tube.references {
                if *incarnation == KEPT_FOR_PAUSE && tube.is_paused() {
                    continue;
                }
                let state = machine.incarnations.get_mut(incarnation).ok_or_else(|| {
                    LoadError(format!(
                        "tube {} is referenced by {incarnation}, which is not open",
                        tube.name
                    ))
                })?;
                state.references.insert(id);
            }
            if tube.is_paused() {
                machine.timers.pauses.insert((tube.pause_until, id));
            }
        }
        Ok(())
    }

    fn index_jobs(&mut self) -> Result<(), LoadError> {
        let machine = &mut self.machine;
        let next_sequence = machine.meta.next_sequence;
        let jobs: Jobs = std::mem::take(&mut machine.jobs);
        let reservations = std::mem::take(&mut machine.reservations);
        for job in jobs.iter() {
            let id = job.id;
            ensure((1..machine.meta.next_job).contains(&id.0), || {
                format!("job {id} has an ID that was never assigned")
            })?;
            let tube = machine
                .tubes
                .get(job.tube)
                .ok_or_else(|| LoadError(format!("job {id} does not belong to a tube")))?;
            let may_follow_queue = machine.has(Feature::CurrentTimeout) && tube.managed.is_some();
            ensure(job.ttr >= Seconds(1) || may_follow_queue, || {
                format!("job {id} has no TTR")
            })?;
            let state = match (job.state, reservations.get(&id)) {
                (PackedState::Ready(_), _) => JobState::Ready,
                (PackedState::Delayed(until), _) => JobState::Delayed { until },
                (PackedState::Buried(sequence), _) => {
                    ensure(
                        sequence < next_sequence && !tube.buried.contains_key(&sequence),
                        || format!("job {id} has an invalid position among the buried jobs"),
                    )?;
                    JobState::Buried { sequence }
                }
                (PackedState::Reserved, Some(reservation))
                    if (is_lease(reservation.holder) && tube.managed.is_some())
                        || (reservation.holder == SessionId::ORPHAN
                            && machine.has(Feature::OrphanedReservations)) =>
                {
                    reservation.state()
                }
                (PackedState::Reserved, Some(reservation)) => {
                    let Reservation {
                        holder, sequence, ..
                    } = *reservation;
                    let incarnation_state = machine
                        .incarnations
                        .get(&holder.incarnation)
                        .ok_or_else(|| {
                            LoadError(format!(
                                "job {id} is reserved by {holder}, which no longer exists"
                            ))
                        })?;
                    let session = incarnation_state.sessions.get(&holder.connection);
                    ensure(
                        sequence < next_sequence
                            && !session.is_some_and(|session_state| {
                                session_state.reservations.contains_key(&sequence)
                            }),
                        || {
                            format!(
                                "job {id} has an invalid position among the reservations of {holder}"
                            )
                        },
                    )?;
                    reservation.state()
                }
                (PackedState::Reserved, None) => {
                    return Err(LoadError(format!("job {id} is reserved but has no owner")));
                }
            };
            let bytes = u64::from(job.body_bytes);
            machine.counts.job_bytes = machine.counts.job_bytes.saturating_add(bytes);
            machine.index_job(job.tube, job.ready_key(), state, job.reserves > 0);
            if let Some(tube) = machine.tubes.get_mut(job.tube) {
                tube.bytes = tube.bytes.saturating_add(bytes);
                tube.ready_times.add(job);
                if let JobState::Reserved { reserved_at, .. } = state {
                    tube.progress.reserved = tube.progress.reserved.max(reserved_at);
                }
            }
        }
        machine.jobs = jobs;
        machine.recount_memory();
        Ok(())
    }

    fn index_blocked_reserves(&mut self) -> Result<(), LoadError> {
        let machine = &mut self.machine;
        let mut sequences = BTreeSet::new();
        for row in &self.blocked_reserves {
            let session = row.session;
            ensure(
                machine.incarnations.contains_key(&session.incarnation),
                || format!("{session} is waiting, but its incarnation no longer exists"),
            )?;
            ensure(!machine.is_blocked(session), || {
                format!("{session} waits twice")
            })?;
            ensure(
                row.sequence < machine.meta.next_sequence && sequences.insert(row.sequence),
                || format!("{session} has an invalid position in the wait list"),
            )?;
            let names: BTreeSet<&TubeName> = row.tubes.iter().collect();
            ensure(names.len() == row.tubes.len(), || {
                format!("{session} waits twice for one tube")
            })?;
            let pull = row.pull.clone();
            machine.enqueue_waiter(session, row.sequence, &row.tubes, row.timeout_at, pull);
        }
        Ok(())
    }
}
