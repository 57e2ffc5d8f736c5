//! Checks I26: a healthy cluster replies without `INTERNAL_ERROR`, and ends each reserve at its
//! timeout. It remains healthy during a planned operation.

use trellis_types::GroupId;

use crate::{
    Coverage, Finding, Invariant, Operation, Run, display,
    history::{Call, Nanos, Reply, SECOND},
    operation::Outcome,
    run::{Disturbance, DisturbanceKind},
};

/// How long a planned stop may delay the end of a reserve. A draining node withholds `TIMED_OUT`
/// until it closes the connection.
const PLANNED_PAUSE_MAX: Nanos = 5 * SECOND;

/// An overload shows as a stall of the log. One that explains an error lasts for at least half of
/// the commit timeout before it.
const OVERLOAD_MIN: Nanos = 5 * SECOND / 2;

pub(super) fn check(run: &Run, coverage: &mut Coverage) -> Vec<Finding> {
    let all_disturbances = run.disturbances();
    let last_request_at = run.ops.last().map_or(0, |op| op.invoked_at);
    let mut findings = Vec::new();
    let mut excused_errors = 0_u64;
    for (index, op) in run.ops.iter().enumerate() {
        let has_failed = op.outcome == Outcome::Replied(Reply::InternalError);
        if !has_failed && !matches!(op.call, Call::Reserve { .. }) {
            continue;
        }
        let groups = run.groups_needed_by(op);
        let disturbances = all_disturbances.iter().filter(|it| it.affects(&groups));
        let context = Context {
            run,
            op,
            groups: &groups,
            disturbances: disturbances.collect(),
        };
        let mut report = |time, description: &str| {
            let excerpt = display::format_ops(run, [index]);
            findings.push(Finding::new(
                run,
                Invariant::I26,
                time,
                description.to_owned(),
                excerpt,
            ));
        };
        if has_failed && context.excuses_error() {
            excused_errors += 1;
        } else if has_failed {
            report(op.completed_at, "a healthy cluster replied INTERNAL_ERROR");
        }
        let was_open_at = if op.completed_at == Nanos::MAX {
            last_request_at
        } else {
            op.completed_at
        };
        if let Some(bound) = context.latest_end()
            && was_open_at > bound
            && !context.has_no_server(bound)
        {
            report(bound, "a reserve did not end at its timeout");
        }
    }
    coverage.excuse("error near a fault or an overload", excused_errors);
    findings
}

/// An operation, the groups that it needs, and their disturbances.
struct Context<'a> {
    run: &'a Run,
    op: &'a Operation,
    groups: &'a [GroupId],
    disturbances: Vec<&'a Disturbance>,
}

impl Context<'_> {
    fn had(&self, kind: DisturbanceKind, from: Nanos, to: Nanos) -> bool {
        let mut disturbances = self.disturbances.iter();
        disturbances.any(|it| it.kind == kind && it.overlaps(from, to))
    }

    /// A stalled log is no excuse if a planned stop may have caused it, or in the simulation, whose
    /// nodes need no CPU time.
    fn excuses_error(&self) -> bool {
        let failed_at = self.op.completed_at;
        let stalled_from = failed_at.saturating_sub(OVERLOAD_MIN);
        let is_overloaded = self.run.has_real_processes()
            && !self.had(DisturbanceKind::PlannedStop, stalled_from, failed_at)
            && self.run.stalls_of(self.groups).postpone(stalled_from) >= failed_at;
        is_overloaded || self.had(DisturbanceKind::Fault, failed_at, failed_at)
    }

    /// Whether the request got no reply because its node's machine had lost power by `time`.
    fn has_no_server(&self, time: Nanos) -> bool {
        let connection = &self.run.connections[&self.op.connection];
        matches!(self.op.outcome, Outcome::Unknown(_)) && self.run.has_lost_power(connection, time)
    }

    /// Returns when a reserve with a timeout must have ended. A fault at that time postpones it
    /// until the cluster has recovered.
    fn latest_end(&self) -> Option<Nanos> {
        let Call::Reserve {
            timeout: Some(timeout),
            ..
        } = &self.op.call
        else {
            return None;
        };
        let late = self.run.late();
        let mut due = self.op.invoked_at + Nanos::from(timeout.0) * SECOND;
        if self.had(DisturbanceKind::PlannedStop, self.op.invoked_at, due + late) {
            due += PLANNED_PAUSE_MAX;
        }
        for disturbance in &self.disturbances {
            if disturbance.kind != DisturbanceKind::PlannedStop
                && disturbance.from <= due.saturating_add(late)
            {
                due = due.max(disturbance.to);
            }
        }
        Some(
            self.run
                .stalls_of(self.groups)
                .postpone(due)
                .saturating_add(late),
        )
    }
}
