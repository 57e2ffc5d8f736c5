//! The model of one job: its states, its counters, and the changes that timers and unseen reserves
//! can cause.

use std::ops::Range;

use trellis_types::{GroupId, JobId};

use super::{Rule, Rules};
use crate::{
    Run,
    history::{JobState, JobStats, Nanos, SECOND},
    operation::SessionEnd,
    stalls::GroupStalls,
};

/// The placeholder holder of a job that an unseen reserve took. An unseen reserve is one that may
/// have reserved a job without its client learning of it.
pub(crate) const UNKNOWN_SESSION: u64 = u64::MAX;

/// This bit is set in every placeholder holder, and in no connection ID.
const PLACEHOLDER_BIT: u64 = 1 << 63;

/// Returns the placeholder holder of a job that a revoked `reserve-job` of `session` took.
pub(super) fn revoked_attempt_of(session: u64) -> u64 {
    session | PLACEHOLDER_BIT
}

fn is_placeholder(holder: u64) -> bool {
    holder & PLACEHOLDER_BIT != 0
}

/// The properties of a job that never change.
#[derive(Clone, Debug)]
pub(crate) struct JobParams {
    pub(crate) id: u64,
    pub(crate) ttr: Nanos,
}

/// The interval in which a step takes effect, given its position in the order so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeWindow {
    pub(crate) from: Nanos,
    pub(crate) to: Nanos,
    /// The operation's own interval from invocation to reply, which does not depend on the order.
    pub(crate) op_interval: (Nanos, Nanos),
}

/// A counter whose value is known only within inclusive bounds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct CountRange {
    min: u32,
    max: u32,
}

impl CountRange {
    fn increment(&mut self, raise_min: bool, raise_max: bool) {
        self.min += u32::from(raise_min);
        self.max += u32::from(raise_max);
    }

    /// Narrows the range to an observed `value`, and returns by how much that exceeds the old
    /// maximum. Returns `None` if `value` is below the minimum or the excess is above `excess_max`.
    fn observe(&mut self, value: u32, excess_max: u32) -> Option<u32> {
        let excess = value.saturating_sub(self.max);
        if value < self.min || excess > excess_max {
            return None;
        }
        *self = Self {
            min: value,
            max: value,
        };
        Some(excess)
    }
}

/// The state of a job after the steps placed so far.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Job {
    pub(crate) phase: Phase,
    pub(crate) priority: u32,
    delay: u32,
    reserves: CountRange,
    timeouts: CountRange,
    releases: u32,
    buries: u32,
    kicks: CountRange,
}

/// A job's place in its life cycle. A delay or reservation expires no earlier than `from` and no
/// later than `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    Absent,
    Ready,
    Delayed {
        from: Nanos,
        until: Nanos,
    },
    Reserved {
        holder: u64,
        from: Nanos,
        until: Nanos,
    },
    Buried {
        burial_order: u64,
    },
    Deleted,
}

/// A state that a job can be in without any operation that a client observed.
#[derive(Clone, Debug)]
pub(crate) struct PossibleState {
    pub(crate) job: Job,
    /// The earliest time in the window at which the job can be in this state.
    pub(crate) from: Nanos,
    /// Whether the state requires an unseen reserve to have taken the job.
    pub(crate) uses_unseen_reserve: bool,
}

/// The rules and the facts about the run that stay the same during one search.
#[derive(Clone, Debug)]
pub(crate) struct ModelContext<'a> {
    pub(super) run: &'a Run,
    pub(crate) rules: Rules,
    stalls: GroupStalls<'a>,
    /// The groups of the jobs in the search.
    groups: Vec<GroupId>,
    /// Whether timer bounds are narrowed by the order so far, and reserves and timeouts are
    /// counted. Only the per-job search does this. Without it, more states are equal, which keeps a
    /// tube's search small.
    pub(crate) exact: bool,
}

impl<'a> ModelContext<'a> {
    pub(crate) fn new(rules: Rules, run: &'a Run, groups: Vec<GroupId>, exact: bool) -> Self {
        Self {
            run,
            rules,
            stalls: run.stalls_of(&groups),
            groups,
            exact,
        }
    }

    fn end_of(&self, session: u64) -> SessionEnd {
        self.run.end_of(session, &self.groups)
    }

    /// Returns the earliest expiry and the latest deadline of a timer that was started within
    /// `window` and runs for `duration`.
    fn due(&self, window: TimeWindow, duration: Nanos) -> Range<Nanos> {
        let (from, to) = if self.exact {
            (window.from, window.to)
        } else {
            window.op_interval
        };
        let from = from
            .saturating_add(duration)
            .saturating_sub(self.run.early());
        from..to.saturating_add(duration)
    }

    /// Returns a reservation that was started or extended within `window`.
    fn reservation(&self, holder: u64, window: TimeWindow, ttr: Nanos) -> Phase {
        let due = self.due(window, ttr);
        Phase::Reserved {
            holder,
            from: due.start,
            until: self.run.latest_reservation_end(&self.groups, due, ttr),
        }
    }

    /// Returns the time by which a timer with this deadline has certainly fired.
    pub(super) fn latest_expiry(&self, deadline: Nanos) -> Nanos {
        self.stalls
            .postpone(deadline)
            .saturating_add(self.run.late())
    }
}

impl Job {
    pub(crate) const ABSENT: Self = Self {
        phase: Phase::Absent,
        priority: 0,
        delay: 0,
        reserves: CountRange { min: 0, max: 0 },
        timeouts: CountRange { min: 0, max: 0 },
        releases: 0,
        buries: 0,
        kicks: CountRange { min: 0, max: 0 },
    };

    pub(crate) fn put(
        priority: u32,
        delay: u32,
        window: TimeWindow,
        context: &ModelContext<'_>,
    ) -> Self {
        let mut job = Self {
            priority,
            ..Self::ABSENT
        };
        job.enqueue(delay, window, context);
        job
    }

    /// Makes the job ready, or delayed if `delay` is not zero.
    fn enqueue(&mut self, delay: u32, window: TimeWindow, context: &ModelContext<'_>) {
        self.delay = delay;
        self.phase = if delay == 0 {
            Phase::Ready
        } else {
            let due = context.due(window, Nanos::from(delay) * SECOND);
            Phase::Delayed {
                from: due.start,
                until: context.latest_expiry(due.end),
            }
        };
    }

    /// Returns the states that the job can be in during `window`, with the more likely ones first.
    ///
    /// A delay or reservation may have expired, the holder's session may have ended, or an unseen
    /// reserve may have taken the job, and keep it until `unseen_until`. The session `requester` is
    /// sending the current operation, so it has not ended.
    pub(crate) fn possible_states(
        &self,
        params: &JobParams,
        window: TimeWindow,
        unseen_until: Option<Nanos>,
        requester: Option<u64>,
        context: &ModelContext<'_>,
    ) -> Vec<PossibleState> {
        let mut states = Vec::with_capacity(2);
        let mut candidate = |job: Job, from: Nanos| {
            states.push(PossibleState {
                job,
                from: from.max(window.from),
                uses_unseen_reserve: false,
            });
        };
        match self.phase {
            Phase::Delayed { from, until } => {
                if window.from <= until || !context.rules.contains(Rule::DelayNotLate) {
                    candidate(self.clone(), window.from);
                }
                if window.to >= from || !context.rules.contains(Rule::DelayNotEarly) {
                    let job = Self {
                        phase: Phase::Ready,
                        ..self.clone()
                    };
                    candidate(job, from);
                }
            }
            Phase::Reserved {
                holder,
                from,
                until,
            } => {
                if window.from <= until || !context.rules.contains(Rule::TtrNotLate) {
                    candidate(self.clone(), window.from);
                }
                let from = match (
                    context.rules.contains(Rule::TtrNotEarly),
                    context.rules.contains(Rule::ReservationLasts),
                ) {
                    (true, true) => from,
                    (false, true) => from.saturating_sub(params.ttr / 2),
                    (_, false) => 0,
                };
                let (ended_at, released_at) = if requester == Some(holder) {
                    (Nanos::MAX, Nanos::MAX)
                } else {
                    let end = context.end_of(holder);
                    let has_grace = context.rules.contains(Rule::OrphanLasts);
                    (
                        end.ended_at(),
                        if has_grace {
                            end.released_at
                        } else {
                            end.ended_at()
                        },
                    )
                };
                let (may_have_expired, may_have_ended) = (window.to >= from, window.to >= ended_at);
                if may_have_expired || window.to >= released_at {
                    let mut job = self.clone();
                    job.phase = Phase::Ready;
                    let may_be_moving =
                        context
                            .run
                            .may_be_moving(holder, from, until.min(window.to));
                    job.timeouts.increment(
                        !may_have_ended && !may_be_moving && context.exact,
                        may_have_expired && context.exact,
                    );
                    candidate(job, released_at.min(from));
                }
            }
            _ => candidate(self.clone(), window.from),
        }
        if !context.rules.contains(Rule::StaysDeleted) && self.phase == Phase::Deleted {
            let job = Self {
                phase: Phase::Ready,
                ..self.clone()
            };
            candidate(job, window.from);
        }
        if !context.rules.contains(Rule::NoLoss) && self.phase != Phase::Absent {
            let job = Self {
                phase: Phase::Deleted,
                ..self.clone()
            };
            candidate(job, window.from);
        }
        if let Some(unseen_until) = unseen_until
            && let Some(ready) = states
                .iter()
                .find(|candidate| candidate.job.phase == Phase::Ready)
        {
            // The unseen reservation may have begun at any earlier time.
            let reserve_window = TimeWindow {
                from: 0,
                to: window.to,
                op_interval: (0, Nanos::MAX),
            };
            let mut job = ready.job.clone();
            job.reserve(UNKNOWN_SESSION, params, reserve_window, context);
            job.end_reservation_by(unseen_until);
            let from = ready.from;
            states.push(PossibleState {
                job,
                from,
                uses_unseen_reserve: true,
            });
        }
        states
    }

    pub(crate) fn is_missing(&self) -> bool {
        matches!(self.phase, Phase::Absent | Phase::Deleted)
    }

    /// Whether the job is ready at `now`, or has a delay or reservation that has certainly expired.
    pub(crate) fn is_certainly_ready(&self, now: Nanos, context: &ModelContext<'_>) -> bool {
        match self.phase {
            Phase::Ready => true,
            Phase::Delayed { until, .. } => {
                until < now && context.rules.contains(Rule::DelayNotLate)
            }
            Phase::Reserved { until, .. } => {
                until < now && context.rules.contains(Rule::TtrNotLate)
            }
            _ => false,
        }
    }

    /// Returns the latest expiry of the job's delay or reservation, if it has one.
    pub(crate) fn latest_ready_time(&self) -> Option<Nanos> {
        match self.phase {
            Phase::Delayed { until, .. } | Phase::Reserved { until, .. } => Some(until),
            _ => None,
        }
    }

    /// Returns the job as it is after its delay or reservation has expired.
    pub(crate) fn after_expiry(&self, context: &ModelContext<'_>) -> Self {
        let mut job = self.clone();
        if let Phase::Reserved {
            holder,
            from,
            until,
        } = self.phase
        {
            let may_be_moving = context.run.may_be_moving(holder, from, until);
            // A reservation that is revoked before its TTR ends is no timeout.
            let may_have_expired = from <= until;
            job.timeouts.increment(
                until < context.end_of(holder).ended_at() && !may_be_moving && context.exact,
                may_have_expired && context.exact,
            );
        }
        job.phase = Phase::Ready;
        job
    }

    /// Starts a reservation for `holder`.
    pub(crate) fn reserve(
        &mut self,
        holder: u64,
        params: &JobParams,
        window: TimeWindow,
        context: &ModelContext<'_>,
    ) {
        self.phase = context.reservation(holder, window, params.ttr);
        // An unseen reservation raises only the maximum, because the cluster may revoke it without
        // counting it (design 7.9).
        let is_counted = !is_placeholder(holder);
        self.reserves
            .increment(is_counted && context.exact, context.exact);
    }

    /// Makes the job's reservation end at `time`, unless it expires earlier.
    pub(crate) fn end_reservation_by(&mut self, time: Nanos) {
        if let Phase::Reserved { until, .. } = &mut self.phase {
            *until = time.min(*until);
        }
    }

    /// Whether `session` may take over the reservation of a failed node.
    pub(crate) fn may_be_taken_over(
        &self,
        session: u64,
        window: TimeWindow,
        context: &ModelContext<'_>,
    ) -> bool {
        matches!(self.phase, Phase::Reserved { holder, .. }
            if holder != session && context.run.may_take_over(holder, session, &context.groups, window.from, window.to))
    }

    /// Whether an operation that needs the reservation may get `NOT_FOUND` because another session
    /// has it. `own_holder` is no reason, and if `must_take_over` is set, neither is a holder that
    /// has ended.
    pub(crate) fn is_reserved_by_other(
        &self,
        own_holder: u64,
        must_take_over: bool,
        params: &JobParams,
        window: TimeWindow,
        context: &ModelContext<'_>,
    ) -> bool {
        let Phase::Reserved { holder, .. } = self.phase else {
            return false;
        };
        let is_claimable = must_take_over
            && context.rules.contains(Rule::OrphanClaimable)
            && context
                .run
                .has_ended(holder, JobId(params.id), window.op_interval.0);
        holder != own_holder && !is_claimable
    }

    /// Whether `session` may release, bury or touch the job, or delete it while it is reserved.
    pub(crate) fn may_be_settled_by(
        &self,
        session: u64,
        window: TimeWindow,
        context: &ModelContext<'_>,
    ) -> bool {
        let rules = context.rules;
        match self.phase {
            _ if self.may_be_taken_over(session, window, context) => true,
            Phase::Reserved { holder, .. } => {
                holder == session
                    || !rules.contains(Rule::SingleReservation)
                    || !rules.contains(Rule::HolderOnly)
            }
            Phase::Absent | Phase::Deleted => false,
            _ => !rules.contains(Rule::HolderOnly),
        }
    }

    pub(crate) fn release(
        &mut self,
        priority: u32,
        delay: u32,
        window: TimeWindow,
        context: &ModelContext<'_>,
    ) {
        self.priority = priority;
        self.releases += 1;
        self.enqueue(delay, window, context);
    }

    pub(crate) fn bury(&mut self, priority: u32, burial_order: u64) {
        self.priority = priority;
        self.buries += 1;
        self.phase = Phase::Buried { burial_order };
    }

    pub(crate) fn kick(&mut self) {
        self.kicks.increment(true, true);
        self.phase = Phase::Ready;
    }

    /// Records that a kick may have moved this job. If it is delayed, it may now become ready at
    /// any time.
    pub(crate) fn maybe_kick(&mut self) {
        if let Phase::Delayed { from, .. } = &mut self.phase {
            *from = 0;
            self.kicks.increment(false, true);
        }
    }

    /// Restarts the TTR, with `holder` as the holder of the reservation.
    pub(crate) fn touch(
        &mut self,
        holder: u64,
        params: &JobParams,
        window: TimeWindow,
        context: &ModelContext<'_>,
    ) {
        self.phase = context.reservation(holder, window, params.ttr);
    }

    /// Returns the job in the form that is hashed. The tube hashes the relative order of buried
    /// jobs separately.
    pub(crate) fn without_burial_order(&self) -> Self {
        let mut job = self.clone();
        if let Phase::Buried { burial_order } = &mut job.phase {
            *burial_order = 0;
        }
        job
    }

    /// Checks a `stats-job` reply against the job, and narrows the job's counters to the reported
    /// values.
    ///
    /// Returns how many unseen reserves are needed to explain the counters. Returns `None` if the
    /// reply does not match, or needs more than `spare_reserves`.
    pub(crate) fn observe_stats(
        &mut self,
        stats: &JobStats,
        window: TimeWindow,
        spare_reserves: u32,
        context: &ModelContext<'_>,
    ) -> Option<u32> {
        let rules = context.rules;
        let (state, time_left_min, time_left_max) = match self.phase {
            Phase::Absent | Phase::Deleted => return None,
            Phase::Ready => (JobState::Ready, 0, 0),
            Phase::Buried { .. } => (JobState::Buried, 0, 0),
            Phase::Delayed { from, until } => (
                JobState::Delayed,
                from.saturating_sub(window.to),
                until.saturating_sub(window.from),
            ),
            Phase::Reserved {
                holder,
                from,
                until,
            } => {
                // An unseen reservation shows its whole TTR until it is revoked.
                let until = if is_placeholder(holder) {
                    window.to.saturating_add(Nanos::from(stats.ttr.0) * SECOND)
                } else {
                    until
                };
                // An orphaned reservation ends with its grace period.
                let end = context.end_of(holder);
                let from = if context.run.may_be_moving(holder, window.from, window.to) {
                    0
                } else if end.orphaned_at <= window.to {
                    let has_grace = rules.contains(Rule::OrphanLasts);
                    from.min(if has_grace { end.released_at } else { 0 })
                } else {
                    from
                };
                (
                    JobState::Reserved,
                    from.saturating_sub(window.to),
                    until.saturating_sub(window.from),
                )
            }
        };
        if state != stats.state || self.priority != stats.priority.0 || self.delay != stats.delay.0
        {
            return None;
        }
        let time_left = stats.time_left.saturating_mul(SECOND);
        let (early, late) = match state {
            JobState::Delayed => (Rule::DelayNotEarly, Rule::DelayNotLate),
            _ => (Rule::TtrNotEarly, Rule::TtrNotLate),
        };
        if (time_left > time_left_max && rules.contains(late))
            || (time_left.saturating_add(SECOND) < time_left_min && rules.contains(early))
        {
            return None;
        }
        if !rules.contains(Rule::JobCounters) {
            return Some(0);
        }
        if self.releases != stats.releases || self.buries != stats.buries {
            return None;
        }
        // Keep the old minimum. The reported count may include an unseen reservation, which no
        // longer counts once it is revoked.
        let reserves_min = self.reserves.min;
        let unseen_reserves = self.reserves.observe(stats.reserves, spare_reserves)?;
        self.reserves.min = reserves_min;
        self.timeouts.observe(stats.timeouts, unseen_reserves)?;
        self.kicks.observe(stats.kicks, 0)?;
        Some(unseen_reserves)
    }
}
