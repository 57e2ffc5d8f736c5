use std::collections::HashMap;

use trellis_types::GroupId;

use crate::{
    Connection, Operation,
    groups::GroupMap,
    history::{Call, ClosedBy, Nanos},
};

/// Time in which nothing came through a group's log although somebody wanted it: what falls due then is
/// seen undone for as long as nobody can commit that its moment has come, however long that is.
///
/// An operation that was acknowledged shows that the cluster's time had come to the moment of its
/// question before its answer was heard. An idle cluster does not stand still, nor does one of which a
/// part goes on; and only what was carried out counts: a leader may answer reads again before its log
/// has moved.
#[derive(Debug, Default)]
pub(crate) struct LogStalls {
    /// Moments of questions, ascending, and when the first was answered that was asked then or later.
    commits: Vec<(Nanos, Nanos)>,
    /// Times in which somebody waited for an answer, or had lost a connection and not yet asked again,
    /// ascending and apart.
    waits: Vec<WaitInterval>,
}

#[derive(Clone, Copy, Debug)]
struct WaitInterval {
    from: Nanos,
    to: Nanos,
    /// How long all those before are together.
    total_before: Nanos,
}

impl LogStalls {
    /// `ops` by the moment of their questions.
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
        // A reserve may wait for a job, and what the history leaves open for anything.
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

    /// `due`, and as much later as the log stood still from then on.
    pub(crate) fn postpone(&self, due: Nanos) -> Nanos {
        let next = self.commits.partition_point(|(from, _)| *from < due);
        let until = self
            .commits
            .get(next)
            .map_or(Nanos::MAX, |(_, replied_at)| *replied_at);
        due.saturating_add(self.waited_before(until) - self.waited_before(due))
    }

    /// For how long until `moment` somebody was waiting.
    fn waited_before(&self, time: Nanos) -> Nanos {
        let next = self.waits.partition_point(|wait| wait.from < time);
        let last = next.checked_sub(1).and_then(|index| self.waits.get(index));
        last.map_or(0, |last| {
            last.total_before + (last.to.min(time) - last.from)
        })
    }
}

/// When the logs of several groups stood still, where any of them may have held something up.
#[derive(Clone, Debug)]
pub(crate) struct GroupStalls<'a>(pub(crate) Vec<&'a LogStalls>);

impl GroupStalls<'_> {
    /// As [`Standstill::put_off`], by whoever stood still longest.
    pub(crate) fn postpone(&self, due: Nanos) -> Nanos {
        let deadlines = self.0.iter().map(|stalls| stalls.postpone(due));
        deadlines.max().unwrap_or(due)
    }
}

/// From when to when clients had lost a connection and not yet asked on the next: nobody listens, or
/// nobody answers what comes before the first question.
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
