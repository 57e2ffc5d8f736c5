//! The model of a tube. It computes the possible outcomes of an operation, and applies and undoes
//! them for the search.
//!
//! Jobs are identified by their index in the model. The hash of the state is updated incrementally,
//! so that the search can recognize a state that it has visited.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    ops::Bound,
};

use super::{
    Job, JobParams, ModelOp, Phase, Rule, TimeWindow, UnseenReserves,
    job::{ModelContext, PossibleState, revoked_attempt_of},
};
use crate::history::{Nanos, SECOND};

/// One possible outcome of an operation: the new states of the jobs that it changes, and the new
/// values of the tube's other fields.
#[derive(Clone, Debug, Default)]
pub(crate) struct Change {
    pub(super) jobs: Vec<(usize, Job)>,
    pub(super) unseen_reserves_used: u32,
    pub(super) pause: Option<Pause>,
    pub(super) next_burial_order: u64,
    pub(super) last_kick: LastKick,
}

/// The jobs that the latest kick made ready, and the latest time of that kick.
///
/// A kick offers each job to blocked reserves before it moves the next one. Such a reserve may
/// therefore get the first job that was kicked instead of the best one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LastKick {
    pub(super) jobs: Vec<usize>,
    pub(super) until: Nanos,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub(super) struct Pause {
    /// The tube is certainly paused before this time.
    earliest_end: Nanos,
    /// The tube may be paused until this time.
    latest_end: Nanos,
}

impl Change {
    /// Returns the indexes of the changed jobs.
    pub(crate) fn jobs(&self) -> impl Iterator<Item = usize> + '_ {
        self.jobs.iter().map(|(job, _)| *job)
    }
}

/// The previous values that [`Tube::undo`] restores.
#[derive(Debug)]
pub(crate) struct Undo(Change);

/// The state of a tube, or of the subset of its jobs that one search covers.
#[derive(Clone, Debug)]
pub(crate) struct Tube<'a> {
    pub(super) context: ModelContext<'a>,
    pub(super) params: &'a [JobParams],
    pub(super) unseen_reserves: &'a UnseenReserves,
    /// The invocation times, in ascending order, of the puts that may have created a job that no
    /// client saw.
    pub(super) unseen_puts: &'a [Nanos],
    /// Whether this is a per-job search, which skips the checks that compare jobs with each other.
    pub(super) is_single_job: bool,
    /// The number of jobs in the whole tube. It exceeds the length of `jobs` if the model covers
    /// only a subset of a tube.
    pub(super) tube_job_count: usize,
    pub(super) jobs: Vec<Job>,
    /// The ready jobs as (priority, ID, index), in delivery order.
    pub(super) ready: BTreeSet<(u32, u64, usize)>,
    /// The delayed and reserved jobs as (latest expiry, index).
    pub(super) timers: BTreeSet<(Nanos, usize)>,
    /// The buried jobs as (burial order, index).
    pub(super) buried: BTreeSet<(u64, usize)>,
    pub(super) delayed: BTreeSet<usize>,
    pub(super) reserved: BTreeSet<usize>,
    /// How many of `unseen_reserves` the order so far has needed to explain a reply.
    pub(super) unseen_reserves_used: u32,
    pub(super) pause: Pause,
    /// A counter that increases with each step, and orders the buried jobs.
    pub(super) next_burial_order: u64,
    pub(super) last_kick: LastKick,
    /// The incremental hash of `jobs` and of the order of the buried ones.
    pub(super) hash: u128,
}

/// The possible outcomes of an operation or, if there are none, the indexes of the jobs that
/// conflict with it.
pub(super) type Outcomes = Result<Vec<Change>, Vec<usize>>;

impl<'a> Tube<'a> {
    pub(crate) fn new(
        context: ModelContext<'a>,
        params: &'a [JobParams],
        unseen_reserves: &'a UnseenReserves,
        unseen_puts: &'a [Nanos],
        is_single_job: bool,
        tube_job_count: usize,
    ) -> Self {
        Self {
            context,
            params,
            unseen_reserves,
            unseen_puts,
            is_single_job,
            tube_job_count,
            jobs: vec![Job::ABSENT; params.len()],
            ready: BTreeSet::new(),
            timers: BTreeSet::new(),
            buried: BTreeSet::new(),
            delayed: BTreeSet::new(),
            reserved: BTreeSet::new(),
            unseen_reserves_used: 0,
            pause: Pause::default(),
            next_burial_order: 0,
            last_kick: LastKick::default(),
            hash: 0,
        }
    }

    /// Returns a hash of the model's state, for the search's cache of visited configurations.
    pub(crate) fn hash(&self) -> u128 {
        let other_fields = hash_of(&(self.unseen_reserves_used, self.pause, &self.last_kick));
        self.hash ^ other_fields
    }

    /// Returns the change that makes ready the jobs whose delay or reservation has certainly
    /// expired before `now`.
    pub(crate) fn expired_timers(&self, now: Nanos) -> Change {
        let mut change = self.unchanged();
        change.last_kick.clone_from(&self.last_kick);
        for (due, job) in &self.timers {
            if *due >= now {
                break;
            }
            let before = &self.jobs[*job];
            if before.is_certainly_ready(now, &self.context) {
                change.jobs.push((*job, before.after_expiry(&self.context)));
            }
        }
        change
    }

    pub(crate) fn apply(&mut self, change: &Change) -> Undo {
        let mut undo = Change {
            jobs: Vec::with_capacity(change.jobs.len()),
            unseen_reserves_used: self.unseen_reserves_used,
            pause: Some(self.pause),
            next_burial_order: self.next_burial_order,
            last_kick: std::mem::replace(&mut self.last_kick, change.last_kick.clone()),
        };
        for (job, after) in &change.jobs {
            undo.jobs.push((*job, self.set_job(*job, after.clone())));
        }
        self.unseen_reserves_used = change.unseen_reserves_used;
        self.next_burial_order = change.next_burial_order;
        if let Some(pause) = change.pause {
            self.pause = pause;
        }
        Undo(undo)
    }

    pub(crate) fn undo(&mut self, undo: Undo) {
        for (job, before) in undo.0.jobs.into_iter().rev() {
            self.set_job(job, before);
        }
        self.unseen_reserves_used = undo.0.unseen_reserves_used;
        self.next_burial_order = undo.0.next_burial_order;
        self.last_kick = undo.0.last_kick;
        if let Some(pause) = undo.0.pause {
            self.pause = pause;
        }
    }

    /// Replaces a job, updates the sets and the hash, and returns the job's previous state.
    fn set_job(&mut self, index: usize, after: Job) -> Job {
        let before = std::mem::replace(&mut self.jobs[index], after);
        for (job, is_insert) in [(&before, false), (&self.jobs[index], true)] {
            if let Some(due) = job.latest_ready_time() {
                insert_or_remove(&mut self.timers, (due, index), is_insert);
            }
            match job.phase {
                Phase::Ready => insert_or_remove(
                    &mut self.ready,
                    (job.priority, self.params[index].id, index),
                    is_insert,
                ),
                Phase::Buried { burial_order } => {
                    // Hash the pairs of neighbors, so that the hash depends on the order of the
                    // buried jobs but not on their absolute numbers.
                    let key = (burial_order, index);
                    let before = self
                        .buried
                        .range(..key)
                        .next_back()
                        .map(|(_, index)| *index);
                    let after = (Bound::Excluded(key), Bound::Unbounded);
                    let after = self.buried.range(after).next().map(|(_, index)| *index);
                    for pair in [(before, after), (before, Some(index)), (Some(index), after)] {
                        self.hash ^= hash_of(&pair);
                    }
                    insert_or_remove(&mut self.buried, key, is_insert);
                }
                Phase::Delayed { .. } => insert_or_remove(&mut self.delayed, index, is_insert),
                Phase::Reserved { .. } => insert_or_remove(&mut self.reserved, index, is_insert),
                Phase::Absent | Phase::Deleted => {}
            }
            if *job != Job::ABSENT {
                self.hash ^= hash_of(&(index, job.without_burial_order()));
            }
        }
        before
    }

    /// Returns the possible outcomes of `op` within `window`, or the jobs that make it impossible.
    pub(crate) fn outcomes(&self, op: &ModelOp, window: TimeWindow) -> Outcomes {
        if (!self.context.rules.contains(Rule::FreshReads) && op.is_read())
            || (!self.context.rules.contains(Rule::FreshNotFound) && op.is_not_found())
        {
            return Ok(vec![self.unchanged()]);
        }
        match op {
            ModelOp::Put {
                job,
                priority,
                delay,
            } => {
                if self.jobs[*job].phase != Phase::Absent {
                    return Err(vec![*job]);
                }
                let put = Job::put(*priority, *delay, window, &self.context);
                Ok(vec![self.change_job(*job, put, 0)])
            }
            ModelOp::Reserve {
                job,
                session,
                in_order,
            } => self.reserve(*job, *session, *in_order, window),
            ModelOp::RevokedReserveJob {
                job,
                session,
                replied_at,
            } => self.map_states_for(*job, Some(*session), window, |state, within| {
                let is_allowed = self.may_reserve(state, *session, false, within);
                let holder = revoked_attempt_of(*session);
                state.reserve(holder, &self.params[*job], within, &self.context);
                state.end_reservation_by(*replied_at);
                is_allowed.then_some(0)
            }),
            // The command fails if its own session holds the job. Its revoked attempt is no such
            // reason, because it is repeated only after the revocation.
            ModelOp::ReserveJobNotFound {
                job,
                session,
                must_take_over,
            } => self.map_states(*job, window, |state| {
                let is_reserved = state.is_reserved_by_other(
                    revoked_attempt_of(*session),
                    *must_take_over,
                    &self.params[*job],
                    window,
                    &self.context,
                );
                (state.is_missing() || is_reserved).then_some(0)
            }),
            ModelOp::Delete { job, session } => {
                self.map_states_for(*job, Some(*session), window, |job, _| {
                    let free = !matches!(
                        job.phase,
                        Phase::Reserved { .. } | Phase::Absent | Phase::Deleted
                    );
                    let is_allowed = free || job.may_be_settled_by(*session, window, &self.context);
                    job.phase = Phase::Deleted;
                    is_allowed.then_some(0)
                })
            }
            ModelOp::DeleteNotFound {
                job,
                session,
                must_take_over,
            } => self.not_found(*job, *session, *must_take_over, window, Job::is_missing),
            ModelOp::Release {
                job,
                session,
                priority,
                delay,
            } => self.settle(*job, *session, window, |job, window| {
                job.release(*priority, *delay, window, &self.context);
            }),
            ModelOp::Bury {
                job,
                session,
                priority,
            } => self.settle(*job, *session, window, |job, _| {
                job.bury(*priority, self.next_burial_order);
            }),
            ModelOp::Touch { job, session } => {
                let params = &self.params[*job];
                self.settle(*job, *session, window, |job, window| {
                    job.touch(*session, params, window, &self.context);
                })
            }
            ModelOp::SettleNotFound {
                job,
                session,
                must_take_over,
            } => self.not_found(*job, *session, *must_take_over, window, |job| {
                !matches!(job.phase, Phase::Reserved { .. })
            }),
            ModelOp::KickJob {
                job,
                succeeded: true,
            } => self.map_states(*job, window, |job| {
                let is_allowed = matches!(job.phase, Phase::Buried { .. } | Phase::Delayed { .. });
                job.kick();
                is_allowed.then_some(0)
            }),
            ModelOp::KickJob {
                job,
                succeeded: false,
            } => self.map_states(*job, window, |job| {
                (!matches!(job.phase, Phase::Buried { .. } | Phase::Delayed { .. })).then_some(0)
            }),
            ModelOp::Kick { bound, count } => self.kick(*bound, *count, window),
            ModelOp::Peek { job, found } => self.map_states(*job, window, |job| {
                (job.is_missing() != *found).then_some(0)
            }),
            ModelOp::PeekHead { head, job } => self.peek_head(*head, *job, window),
            ModelOp::StatsJob {
                job, stats: None, ..
            } => self.map_states(*job, window, |job| job.is_missing().then_some(0)),
            ModelOp::StatsJob {
                job,
                stats: Some(stats),
                ..
            } => {
                let spare_reserves = self.spare_unseen_reserves(window);
                self.map_states(*job, window, |job| {
                    job.observe_stats(stats, window, spare_reserves, &self.context)
                })
            }
            ModelOp::StatsTube { stats } => self.stats_tube(stats, window),
            ModelOp::TimedOut => {
                if self.may_be_paused(window) || !self.context.rules.contains(Rule::EmptyOnTimeout)
                {
                    return Ok(vec![self.unchanged()]);
                }
                self.require_none_better(None, &[], window)
            }
            ModelOp::Pause { delay, is_certain } => {
                let pause = Nanos::from(*delay) * SECOND;
                let (invoked_at, completed_at) = window.op_interval;
                let earliest_end = invoked_at
                    .saturating_add(pause)
                    .saturating_sub(self.context.run.early());
                let latest_end = self
                    .context
                    .latest_expiry(completed_at.saturating_add(pause));
                let mut change = self.unchanged();
                change.pause = Some(match (*delay, *is_certain) {
                    (0, _) => Pause::default(),
                    (_, true) => Pause {
                        earliest_end,
                        latest_end,
                    },
                    (_, false) => Pause {
                        earliest_end: 0,
                        latest_end,
                    },
                });
                Ok(vec![change])
            }
        }
    }

    /// Checks a `NOT_FOUND` reply, which the job's state explains if `is_unavailable`, or if
    /// another session has reserved it.
    fn not_found(
        &self,
        index: usize,
        session: u64,
        must_take_over: bool,
        window: TimeWindow,
        is_unavailable: impl Fn(&Job) -> bool,
    ) -> Outcomes {
        self.map_states_for(index, Some(session), window, |job, _| {
            let params = &self.params[index];
            (is_unavailable(job)
                || job.is_reserved_by_other(session, must_take_over, params, window, &self.context))
            .then_some(0)
        })
    }

    pub(super) fn unchanged(&self) -> Change {
        Change {
            unseen_reserves_used: self.unseen_reserves_used,
            next_burial_order: self.next_burial_order + 1,
            ..Change::default()
        }
    }

    pub(super) fn change_job(&self, index: usize, job: Job, unseen_reserves: u32) -> Change {
        let mut change = self.unchanged();
        if self.jobs[index] != job {
            change.jobs.push((index, job));
        }
        change.unseen_reserves_used += unseen_reserves;
        change
    }

    /// Returns how many unseen reserves were invoked by the end of `window` and have not been used
    /// yet.
    pub(super) fn spare_unseen_reserves(&self, window: TimeWindow) -> u32 {
        let invoked = self.unseen_reserves.invoked_by(window.to);
        invoked.saturating_sub(self.unseen_reserves_used)
    }

    /// Returns how many of the spare unseen reserves may hold a job during `window`.
    pub(super) fn active_unseen_reserves(&self, window: TimeWindow) -> u32 {
        let is_active = self
            .unseen_reserves
            .held_until(window.to, window.op_interval.0)
            >= window.from;
        let active = self.unseen_reserves.active_during(window.from, window.to);
        active.min(self.spare_unseen_reserves(window)) * u32::from(is_active)
    }

    pub(super) fn possible_states(
        &self,
        index: usize,
        window: TimeWindow,
        requester: Option<u64>,
    ) -> Vec<PossibleState> {
        let unseen_until = (self.active_unseen_reserves(window) > 0).then(|| {
            self.unseen_reserves
                .held_until(window.to, window.op_interval.0)
        });
        self.jobs[index].possible_states(
            &self.params[index],
            window,
            unseen_until,
            requester,
            &self.context,
        )
    }

    /// Applies `effect` to each possible state of the job, and returns the outcomes. `effect`
    /// returns how many more unseen reserves it needs, or `None` if the operation is impossible in
    /// that state.
    pub(super) fn map_states(
        &self,
        index: usize,
        window: TimeWindow,
        effect: impl Fn(&mut Job) -> Option<u32>,
    ) -> Outcomes {
        self.map_states_for(index, None, window, |job, _| effect(job))
    }

    /// Like [`Self::map_states`], for an operation of the session `requester`. `effect` also gets
    /// the part of `window` in which the state is possible.
    fn map_states_for(
        &self,
        index: usize,
        requester: Option<u64>,
        window: TimeWindow,
        effect: impl Fn(&mut Job, TimeWindow) -> Option<u32>,
    ) -> Outcomes {
        let mut outcomes = Vec::new();
        for state in self.possible_states(index, window, requester) {
            let mut job = state.job;
            let within = TimeWindow {
                from: state.from.min(window.to),
                ..window
            };
            if let Some(unseen_reserves) = effect(&mut job, within) {
                outcomes.push(self.change_job(
                    index,
                    job,
                    unseen_reserves + u32::from(state.uses_unseen_reserve),
                ));
            }
        }
        non_empty_or(outcomes, || vec![index])
    }

    fn settle(
        &self,
        index: usize,
        session: u64,
        window: TimeWindow,
        effect: impl Fn(&mut Job, TimeWindow),
    ) -> Outcomes {
        self.map_states_for(index, Some(session), window, |job, window| {
            let is_allowed = job.may_be_settled_by(session, window, &self.context);
            effect(job, window);
            is_allowed.then_some(0)
        })
    }

    /// Whether `session` may get `job` with a `reserve` if `in_order` is set, and otherwise with a
    /// `reserve-job`.
    fn may_reserve(&self, job: &Job, session: u64, in_order: bool, window: TimeWindow) -> bool {
        match job.phase {
            Phase::Ready => true,
            Phase::Delayed { .. } | Phase::Buried { .. } => !in_order,
            Phase::Reserved { .. } => {
                !self.context.rules.contains(Rule::SingleReservation)
                    || (!in_order && job.may_be_taken_over(session, window, &self.context))
            }
            Phase::Absent | Phase::Deleted => false,
        }
    }

    fn reserve(&self, index: usize, session: u64, in_order: bool, window: TimeWindow) -> Outcomes {
        if in_order
            && window.to < self.pause.earliest_end
            && self.context.rules.contains(Rule::Pauses)
        {
            return Err(vec![index]);
        }
        let reserve_outcomes =
            self.map_states_for(index, Some(session), window, |job, within| {
                let is_allowed = self.may_reserve(job, session, in_order, within);
                job.reserve(session, &self.params[index], within, &self.context);
                is_allowed.then_some(0)
            })?;
        if !in_order || !self.context.rules.contains(Rule::DeliveryOrder) {
            return Ok(reserve_outcomes);
        }
        let sort_key = (self.jobs[index].priority, self.params[index].id);
        let was_blocked =
            self.last_kick.jobs.contains(&index) && window.from <= self.last_kick.until;
        let exempt = if was_blocked {
            self.last_kick.jobs.as_slice()
        } else {
            &[]
        };
        let order_outcomes = self.require_none_better(Some(sort_key), exempt, window)?;
        let mut outcomes = Vec::new();
        for order_outcome in &order_outcomes {
            for reserve_outcome in &reserve_outcomes {
                let mut combined = order_outcome.clone();
                combined.last_kick.clone_from(&self.last_kick);
                combined.jobs.extend(reserve_outcome.jobs.iter().cloned());
                combined.unseen_reserves_used +=
                    reserve_outcome.unseen_reserves_used - self.unseen_reserves_used;
                outcomes.push(combined);
            }
        }
        Ok(outcomes)
    }

    /// Requires that no ready job sorts before `sort_key` or, if that is `None`, that no job is
    /// ready. The jobs in `exempt` are ignored. Each other such job must have been taken by an
    /// unseen reserve.
    pub(super) fn require_none_better(
        &self,
        sort_key: Option<(u32, u64)>,
        exempt: &[usize],
        window: TimeWindow,
    ) -> Outcomes {
        if self.is_single_job {
            return Ok(vec![self.unchanged()]);
        }
        let better: Vec<_> = self
            .ready
            .iter()
            .take_while(|(priority, id, _)| {
                sort_key.is_none_or(|sort_key| (*priority, *id) < sort_key)
            })
            .map(|(_, _, index)| *index)
            .filter(|index| !exempt.contains(index))
            .take(1 + self.active_unseen_reserves(window) as usize)
            .collect();
        if better.len() > self.active_unseen_reserves(window) as usize {
            return Err(better);
        }
        let mut change = self.unchanged();
        for index in better {
            if let Some(taken) = self
                .possible_states(index, window, None)
                .into_iter()
                .find(|state| state.uses_unseen_reserve)
            {
                change.jobs.push((index, taken.job));
                change.unseen_reserves_used += 1;
            }
        }
        Ok(vec![change])
    }

    fn may_be_paused(&self, window: TimeWindow) -> bool {
        window.from <= self.pause.latest_end
    }
}

fn insert_or_remove<T: Ord>(set: &mut BTreeSet<T>, member: T, is_insert: bool) {
    if is_insert {
        set.insert(member);
    } else {
        set.remove(&member);
    }
}

pub(super) fn non_empty_or(
    outcomes: Vec<Change>,
    conflicts: impl FnOnce() -> Vec<usize>,
) -> Outcomes {
    if outcomes.is_empty() {
        Err(conflicts())
    } else {
        Ok(outcomes)
    }
}

/// Returns a 128-bit hash made of two salted 64-bit hashes, so that a collision between states is
/// negligible.
fn hash_of(value: &impl Hash) -> u128 {
    let half = |salt: u64| {
        let mut hasher = DefaultHasher::new();
        salt.hash(&mut hasher);
        value.hash(&mut hasher);
        u128::from(hasher.finish())
    };
    (half(1) << 64) | half(2)
}
