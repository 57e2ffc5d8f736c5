//! Checks I21: a client of `trellis proxy` sees no failure while the cluster works.
//!
//! A direct client may lose its connection in any fault. A client of the proxy may do so only in an
//! *outage*, a period in which no client at all had a write acknowledged, or after a restore. The
//! other checks then also become stricter for it: its operations have known outcomes, and its
//! session lasts through the failure of its node.

use crate::{
    Coverage, Finding, Invariant, Run, display,
    history::{ClosedBy, Nanos, PROXY, Reply, SECOND},
    operation::Outcome,
    run::RESTORE,
};

/// The shortest outage that can end a session: reservations outlast a broken connection for this
/// long.
const OUTAGE_MIN: Nanos = 2 * SECOND;

pub(super) fn check(run: &Run, coverage: &mut Coverage) -> Vec<Finding> {
    let writes = run
        .ops
        .iter()
        .filter(|op| op.is_acknowledged() && !op.call.may_bypass_log());
    let mut commits: Vec<Nanos> = writes.clone().map(|op| op.completed_at).collect();
    commits.sort_unstable();

    let mut findings = Vec::new();
    let is_proxied = |connection: &u64| {
        run.connections
            .get(connection)
            .is_some_and(|connection| connection.node == PROXY)
    };
    let mut replies = 0;
    for (index, op) in run
        .ops
        .iter()
        .enumerate()
        .filter(|(_, op)| is_proxied(&op.connection))
    {
        match &op.outcome {
            // The proxy retries a command that has timed out, and no suite uses drain mode.
            Outcome::Replied(Reply::InternalError | Reply::Draining) => {
                let description =
                    "a client of the proxy got an error for a command that timed out".to_owned();
                let excerpt = display::format_ops(run, [index]);
                findings.push(Finding::new(
                    run,
                    Invariant::I21,
                    op.completed_at,
                    description,
                    excerpt,
                ));
            }
            Outcome::Replied(_) => replies += 1,
            Outcome::Unknown(_) => {}
        }
    }

    let mut excused = 0_u64;
    for (id, connection) in run.connections.iter().filter(|(id, _)| is_proxied(id)) {
        let Some((closed_at, ClosedBy::Server | ClosedBy::Timeout)) = connection.closed else {
            continue;
        };
        let last_write = writes.clone().rfind(|op| op.connection == *id);
        let working_at = last_write.map_or(connection.opened_at, |op| op.invoked_at);
        let is_excused = has_outage(&commits, working_at, closed_at)
            || run.had_fault(&[RESTORE], connection.opened_at, closed_at);
        if is_excused {
            excused += 1;
            continue;
        }
        let last_op = run.ops.iter().rposition(|op| op.connection == *id);
        let description = format!(
            "client {} of the proxy lost its connection, although the cluster has worked since {}",
            connection.client,
            display::format_time(run, working_at)
        );
        findings.push(Finding::new(
            run,
            Invariant::I21,
            closed_at,
            description,
            display::format_ops(run, last_op),
        ));
    }
    if replies > 0 {
        coverage
            .conditions
            .insert("replies through the proxy".to_owned(), replies);
        coverage.excuse("proxied connection lost in an outage", excused);
    }
    findings
}

/// Returns whether the period contains an outage. `commits` are the times of all acknowledged
/// writes, in order.
fn has_outage(commits: &[Nanos], from: Nanos, to: Nanos) -> bool {
    let first = commits.partition_point(|time| *time <= from);
    let within = commits[first..]
        .iter()
        .copied()
        .take_while(|time| *time < to);
    let mut previous = from;
    within
        .chain([to])
        .any(|time| time - std::mem::replace(&mut previous, time) >= OUTAGE_MIN)
}
