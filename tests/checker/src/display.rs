//! Formats times and operations for findings.

use crate::{
    Outcome, Run,
    history::{MILLI, Nanos, SECOND},
};

/// Formats `time` in seconds since the first request of the run.
pub(crate) fn format_time(run: &Run, time: Nanos) -> String {
    if time == Nanos::MAX {
        return "…".to_owned();
    }
    let time = time.saturating_sub(run.start_time());
    format!("{}.{:06}s", time / SECOND, time % SECOND / 1_000)
}

/// Formats one operation on one line: its start, duration, client, node, request and outcome.
pub(crate) fn format_op(run: &Run, index: usize) -> String {
    let op = &run.ops[index];
    let (client, node) = run.client_and_node(op);
    let outcome = match &op.outcome {
        Outcome::Replied(reply) => reply.to_string(),
        Outcome::Unknown(reason) => format!("unknown ({reason})"),
    };
    format!(
        "{} +{:.3}ms  #{} client {client} connection {} at {node}: {} → {outcome}",
        format_time(run, op.invoked_at),
        op.completed_at.saturating_sub(op.invoked_at) as f64 / MILLI as f64,
        op.id,
        op.connection,
        op.call
    )
}

/// Formats the operations with these indexes in order of invocation, without duplicates.
pub(crate) fn format_ops(run: &Run, ops: impl IntoIterator<Item = usize>) -> Vec<String> {
    let mut ops: Vec<_> = ops.into_iter().collect();
    ops.sort_unstable();
    ops.dedup();
    ops.into_iter().map(|index| format_op(run, index)).collect()
}
