//! Estimates when a group's log was stalled, so that the checker can excuse timers that fired late.
//!
//! A timer fires only when an entry with a later timestamp is committed. While a group cannot
//! commit, a due timer therefore stays pending, however long that takes.
//!
//! An acknowledged write that was invoked at or after a deadline proves that cluster time had
//! passed the deadline when its reply arrived. Between the deadline and the first such reply, the
//! log counts as stalled whenever a client was waiting for a write or was reconnecting. An idle
//! cluster is thus not stalled, and neither is one that still serves some clients. Reads prove
//! nothing, because a leader may serve them before its log advances again.

use std::{collections::HashMap, ops::Range};

use trellis_types::GroupId;

use crate::{
    Connection, Operation,
    groups::GroupMap,
    history::{Call, ClosedBy, Nanos},
};

/// The evidence of stalls in one group's log.
#[derive(Debug, Default)]
pub(crate) struct LogStalls {
    /// One pair per acknowledged write, in order of invocation: its invocation time, and the
    /// earliest reply to it or to a later write.
    commits: Vec<(Nanos, Nanos)>,
    /// The intervals in which some client was waiting for a write or was reconnecting. They are
    /// sorted and disjoint.
    waits: Vec<WaitInterval>,
}

#[derive(Clone, Copy, Debug)]
struct WaitInterval {
    from: Nanos,
    to: Nanos,
    /// The total length of all earlier intervals.
    total_before: Nanos,
}

impl LogStalls {
    /// `ops` must be in order of invocation.
    pub(crate) fn new(
        ops: &[Operation],
        connections: &HashMap<u64, Connection>,
        group: GroupId,
        groups: &GroupMap,
    ) -> Self {
        let logged = || ops.iter().filter(|op| !op.call.may_bypass_log());
        let mut commits: Vec<_> = logged()
            .filter(|op| op.is_acknowledged() && groups.committed_by(op) == Some(group))
            .map(|op| (op.invoked_at, op.completed_at))
            .collect();
        let mut earliest_reply = Nanos::MAX;
        for (_, completed_at) in commits.iter_mut().rev() {
            earliest_reply = earliest_reply.min(*completed_at);
            *completed_at = earliest_reply;
        }
        // Exclude reserves, which may be waiting for a job, and operations that were still open
        // when the history ended.
        let mut intervals: Vec<_> = logged()
            .filter(|op| !matches!(op.call, Call::Reserve { .. }) && op.completed_at < Nanos::MAX)
            .filter(|op| groups.involved(op).contains(&group))
            .map(|op| (op.invoked_at, op.completed_at))
            .collect();
        intervals.extend(reconnect_intervals(ops, connections));
        intervals.sort_unstable();
        let mut waits: Vec<WaitInterval> = Vec::new();
        for (from, to) in intervals {
            match waits.last_mut() {
                Some(last) if from <= last.to => last.to = last.to.max(to),
                last => {
                    let total_before =
                        last.map_or(0, |last| last.total_before + (last.to - last.from));
                    waits.push(WaitInterval {
                        from,
                        to,
                        total_before,
                    });
                }
            }
        }
        Self { commits, waits }
    }

    /// Returns the deadline `due`, postponed by the time for which the log was stalled after it.
    pub(crate) fn postpone(&self, due: Nanos) -> Nanos {
        let next = self.commits.partition_point(|(from, _)| *from < due);
        let until = self
            .commits
            .get(next)
            .map_or(Nanos::MAX, |(_, replied_at)| *replied_at);
        due.saturating_add(self.waited_before(until) - self.waited_before(due))
    }

    /// Returns the intervals of at least `length` in which no write was both sent and acknowledged,
    /// although clients waited for at least half of that time.
    pub(crate) fn gaps(&self, length: Nanos) -> impl Iterator<Item = Range<Nanos>> {
        let starts = [0]
            .into_iter()
            .chain(self.commits.iter().map(|(from, _)| *from));
        let ends = self.commits.iter().map(|(_, to)| *to).chain([Nanos::MAX]);
        let gaps = starts.zip(ends).map(|(from, to)| from..to);
        gaps.filter(move |gap| {
            gap.end.saturating_sub(gap.start) >= length
                && self.waited_before(gap.end) - self.waited_before(gap.start) >= length / 2
        })
    }

    /// Returns the total time before `time` during which some client was waiting.
    fn waited_before(&self, time: Nanos) -> Nanos {
        let next = self.waits.partition_point(|wait| wait.from < time);
        let last = next.checked_sub(1).and_then(|index| self.waits.get(index));
        last.map_or(0, |last| {
            last.total_before + (last.to.min(time) - last.from)
        })
    }
}

/// The stalls of several groups, any of which may have delayed a timer.
#[derive(Clone, Debug)]
pub(crate) struct GroupStalls<'a>(pub(crate) Vec<&'a LogStalls>);

impl GroupStalls<'_> {
    /// Returns the latest result of [`LogStalls::postpone`] among the groups.
    pub(crate) fn postpone(&self, due: Nanos) -> Nanos {
        let deadlines = self.0.iter().map(|stalls| stalls.postpone(due));
        deadlines.max().unwrap_or(due)
    }
}

/// Returns the intervals from the loss of a connection to that client's next request. In such an
/// interval, the client may have found no node that accepts connections or completes their setup.
fn reconnect_intervals(
    ops: &[Operation],
    connections: &HashMap<u64, Connection>,
) -> Vec<(Nanos, Nanos)> {
    let mut request_times: HashMap<u32, Vec<Nanos>> = HashMap::new();
    for op in ops {
        if let Some(connection) = connections.get(&op.connection) {
            request_times
                .entry(connection.client)
                .or_default()
                .push(op.invoked_at);
        }
    }
    let interval = |connection: &Connection| {
        let (lost_at, closed_by) = connection.closed?;
        let request_times = request_times.get(&connection.client)?;
        let next_request =
            request_times.get(request_times.partition_point(|from| *from < lost_at))?;
        (closed_by != ClosedBy::Client).then_some((lost_at, *next_request))
    };
    connections.values().filter_map(interval).collect()
}
