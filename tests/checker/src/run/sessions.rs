//! Answers what may have happened to a session and its reservations, given the
//! [exposures](super::exposure) of its node. A session is named by its connection.

use std::collections::{BTreeSet, HashMap};

use trellis_types::{GroupId, JobId, TubeName, limits::RESUMABLE_GRACE_MS};

use super::{
    DRAIN_FAULTS, Run,
    fault::{Effect, Exposure},
};
use crate::{
    Connection, Operation,
    history::{BALANCER, Call, ClosedBy, MILLI, Nanos, NodeEvent, PROXY, Reply, SECOND},
    operation::SessionEnd,
};

/// The node lease counts from the node's last reply to a ping, which may precede a fault by this.
const LAST_CONTACT_AGE_MAX: Nanos = SECOND / 2;

/// A loss of contact that is shorter than this does not end a delivery lease.
const REVOCATION_DELAY_MIN: Nanos = SECOND / 2;

/// Another group ends the link of a silent node after this time at the earliest (ADR 0013).
const LINK_TIMEOUT_MIN: Nanos = 2 * SECOND;

/// A claim gets `NOT_FOUND` after `commit_timeout_ms` (5 s), which only a fault of its own node or
/// a stalled log can use up.
const CLAIM_TIMEOUT: Nanos = 4_500 * MILLI;

impl Run {
    /// Sets [`Operation::has_jobs`] and [`Operation::is_claim`].
    pub(super) fn track_held_jobs(&mut self) {
        let mut held: HashMap<u64, BTreeSet<JobId>> = HashMap::new();
        for op in &mut self.ops {
            let jobs = held.entry(op.connection).or_default();
            op.has_jobs = !jobs.is_empty();
            op.is_claim = op
                .call
                .claimed_job()
                .is_some_and(|job| !jobs.contains(&job));
            match (&op.call, op.call.claimed_job(), op.reply()) {
                (_, _, Some(&Reply::Reserved { job, .. }))
                | (_, Some(job), Some(Reply::Touched)) => {
                    jobs.insert(job);
                }
                (Call::ReserveJob { .. }, ..) => {}
                (_, Some(job), _) if op.is_acknowledged() => drop(jobs.remove(&job)),
                _ => {}
            }
        }
    }

    /// Sets [`Connection::ends`].
    ///
    /// A session lasts at least until the invocation of its last acknowledged command that went
    /// through the log. A fault can end it in one group alone, and other groups still execute its
    /// commands until its node notices that. A command of an exposed session therefore proves
    /// nothing about other groups.
    pub(super) fn find_session_ends(&mut self) {
        let mut alive_at = HashMap::new();
        // The operations are in order of invocation.
        for op in &self.ops {
            if op.is_acknowledged() && !op.call.may_bypass_log() {
                let groups = if self.is_exposed(op.connection, op.invoked_at, op.completed_at) {
                    Vec::from_iter(self.groups.committed_by(op))
                } else {
                    self.groups.all().to_vec()
                };
                let groups = groups.into_iter();
                alive_at.extend(groups.map(|group| ((op.connection, group), op.invoked_at)));
            }
        }
        let mut connections = std::mem::take(&mut self.connections);
        for (id, connection) in &mut connections {
            let end_in = |group: &GroupId| {
                let alive_at = alive_at.get(&(*id, *group)).copied();
                let alive_at = alive_at.unwrap_or(connection.opened_at);
                (*group, self.session_end(connection, alive_at))
            };
            connection.ends = self.groups.all().iter().map(end_in).collect();
        }
        self.connections = connections;
    }

    fn session_end(&self, connection: &Connection, alive_at: Nanos) -> SessionEnd {
        let (closed_at, closed_by) = connection.closed.unwrap_or((Nanos::MAX, ClosedBy::Client));
        let ended_by = |effect, began_at: Nanos, from: Nanos| {
            let grace_ms = match (effect, connection.node.as_str()) {
                // A load balancer disconnects from a failed node, which may be alive to notice.
                (Effect::Restore, _) | (_, BALANCER) => 0,
                (_, PROXY) => RESUMABLE_GRACE_MS.min(self.header.bounds.lease_ms),
                (Effect::Disconnection, _) => 0,
                _ => self.header.bounds.lease_ms,
            };
            // A draining node is in contact with the leader when it closes the session.
            let began_at = match effect {
                Effect::Drain => began_at.max(alive_at),
                _ => began_at,
            };
            let grace_end = began_at.saturating_add(grace_ms.saturating_mul(MILLI));
            let orphaned_at = from.max(alive_at);
            let grace_end = grace_end.saturating_sub(LAST_CONTACT_AGE_MAX + self.early());
            SessionEnd {
                orphaned_at,
                released_at: grace_end.max(orphaned_at),
            }
        };
        // A fault can also keep the node from submitting a close.
        let last = match closed_by {
            ClosedBy::Server => closed_at,
            ClosedBy::Client | ClosedBy::Timeout => closed_at.saturating_add(self.late()),
        };
        let exposures = self.exposures_of(connection);
        let exposures = exposures.filter(|exposure| exposure.overlaps(alive_at, last));
        let ends =
            exposures.map(|exposure| ended_by(exposure.effect, exposure.began_at, exposure.from));
        match (ends.reduce(SessionEnd::earliest), closed_by) {
            (Some(end), ClosedBy::Server) => end,
            // A node may close a connection for reasons of its own, but must keep its jobs.
            (None, ClosedBy::Server) => ended_by(Effect::Drain, alive_at, alive_at),
            (end, ClosedBy::Client | ClosedBy::Timeout) => SessionEnd {
                orphaned_at: end.map_or(Nanos::MAX, |end| end.orphaned_at),
                released_at: end.map_or(closed_at, |end| end.released_at.min(closed_at)),
            },
        }
    }

    /// Returns the exposures that can end the connection's session. With several groups, a node
    /// closes a connection whose session in another group has ended, on whichever node.
    fn exposures_of<'a>(
        &'a self,
        connection: &'a Connection,
    ) -> impl Iterator<Item = &'a Exposure> {
        let node = connection.direct_node();
        let home = node.and_then(|node| self.groups.group_of(node));
        self.exposures.iter().filter(move |exposure| {
            exposure.group != home || may_be_same(node, exposure.node.as_deref())
        })
    }

    /// Whether a fault may have ended or moved this session in this period.
    pub(crate) fn is_exposed(&self, session: u64, from: Nanos, to: Nanos) -> bool {
        let mut exposures = self.exposures_of(&self.connections[&session]);
        exposures.any(|exposure| exposure.overlaps(from, to))
    }

    /// Whether a node may have seen this connection break in this period, although the client did
    /// not close it: its network was cut, or a balancer has disconnected from a running node that
    /// failed its health check.
    pub(crate) fn may_have_broken(&self, session: u64, from: Nanos, to: Nanos) -> bool {
        let connection = &self.connections[&session];
        self.exposures.iter().any(|exposure| {
            let may_break = match exposure.effect {
                Effect::Disconnection => {
                    may_be_same(connection.direct_node(), exposure.node.as_deref())
                }
                Effect::Silence | Effect::BadLink | Effect::Failure => {
                    connection.node == BALANCER && !self.is_kill(exposure)
                }
                Effect::Drain | Effect::Restore | Effect::GroupPartition => false,
            };
            may_break && exposure.overlaps(from, to)
        })
    }

    /// Whether the reserve got its job during a failure or in the last moment before it, so that
    /// its node may not have confirmed the reservation (ADR 0021).
    pub(crate) fn may_be_unconfirmed(&self, op: &Operation) -> bool {
        let mut exposures = self.exposures_of(&self.connections[&op.connection]);
        exposures.any(|exposure| {
            // A node without a process delivers no job.
            let delivers_until = if self.is_kill(exposure) {
                exposure.began_at.saturating_add(self.early())
            } else {
                exposure.ended_at
            };
            (exposure.effect.suspends() || exposure.effect == Effect::GroupPartition)
                && exposure.began_at.min(exposure.from)
                    <= op.completed_at.saturating_add(LAST_CONTACT_AGE_MAX)
                && op.invoked_at <= delivers_until
        })
    }

    /// Whether the exposure began with the end of its node's process.
    fn is_kill(&self, exposure: &Exposure) -> bool {
        self.node_events.iter().any(|(time, node, event)| {
            *event == NodeEvent::Killed
                && exposure.node.as_ref() == Some(node)
                && time.abs_diff(exposure.began_at) <= self.early()
        })
    }

    /// Returns the first time from `time` on at which the session is not exposed.
    pub(crate) fn exposed_until(&self, session: u64, time: Nanos) -> Nanos {
        let exposures = self.exposures_of(&self.connections[&session]);
        exposures.fold(time, |time, exposure| {
            let has_begun = exposure.began_at.min(exposure.from) <= time;
            if has_begun {
                time.max(exposure.to)
            } else {
                time
            }
        })
    }

    /// Whether a fault may have come between a commit of `node` after `from` and its response. A
    /// node that had fallen silent before cannot have made that commit until it had recovered.
    pub(crate) fn may_lose_response(&self, node: &str, from: Nanos, to: Nanos) -> bool {
        self.exposures.iter().any(|exposure| {
            let was_silent = exposure.effect == Effect::Silence && exposure.from < from;
            exposure.began_at <= to
                && from <= exposure.to
                && !was_silent
                && may_be_same(Some(node), exposure.node.as_deref())
        })
    }

    /// Whether some node of each of `groups` certainly kept its sessions throughout this period.
    pub(crate) fn has_unexposed_node(&self, groups: &[GroupId], from: Nanos, to: Nanos) -> bool {
        groups.iter().all(|group| {
            let mut exposures = self
                .exposures
                .iter()
                .filter(|exposure| exposure.group == Some(*group) && exposure.overlaps(from, to));
            let is_exposed = |node: &&str| {
                (exposures.clone())
                    .any(|exposure| may_be_same(Some(node), exposure.node.as_deref()))
            };
            !self.members(*group).iter().all(is_exposed) || exposures.next().is_none()
        })
    }

    /// Returns the earliest end of this session in any of `groups`. The session of an unseen
    /// reserve is unknown, and may end at any time.
    pub(crate) fn end_of(&self, session: u64, groups: &[GroupId]) -> SessionEnd {
        let connection = self.connections.get(&session);
        let ends = groups
            .iter()
            .filter_map(|group| connection?.ends.get(group).copied());
        ends.reduce(SessionEnd::earliest).unwrap_or_default()
    }

    /// Whether the proxy may have been moving this session to another node in this period. Its
    /// reservations are orphaned meanwhile, so a TTR that expires is not counted as a timeout.
    pub(crate) fn may_be_moving(&self, session: u64, from: Nanos, to: Nanos) -> bool {
        let connection = self.connections.get(&session);
        connection.is_some_and(|connection| connection.node == PROXY)
            && self.is_exposed(session, from, to)
    }

    /// Returns the node that has the connection's session in `group`, if that is known.
    fn node_in<'a>(&self, connection: &'a Connection, group: GroupId) -> Option<&'a str> {
        let node = connection.direct_node();
        node.filter(|node| self.groups.group_of(node) == Some(group))
    }

    /// Whether the session `taker` may take over a reservation of `holder` in this period (design
    /// 7.10). The reservation must be orphaned, or the holder's node must be suspended and not be
    /// that of the taker.
    pub(crate) fn may_take_over(
        &self,
        holder: u64,
        taker: u64,
        groups: &[GroupId],
        from: Nanos,
        to: Nanos,
    ) -> bool {
        let Some(connection) = self.connections.get(&holder) else {
            // An unseen reserve can be on any node.
            let from = from.saturating_sub(self.node_lease());
            return self
                .exposures
                .iter()
                .any(|exposure| exposure.overlaps(from, to));
        };
        let taker = self.connections.get(&taker);
        let may_be_suspended_in = |group: &GroupId| {
            let node = self.node_in(connection, *group);
            let is_own_node = node.is_some() && node == taker.and_then(Connection::direct_node);
            !is_own_node && self.may_be_suspended(node, *group, from, to)
        };
        self.end_of(holder, groups).orphaned_at <= to
            || self.may_be_moving(holder, from, to)
            || groups.iter().any(may_be_suspended_in)
    }

    /// Whether a fault may have suspended `node` or, if that is `None`, any node of the group.
    pub(crate) fn may_be_suspended(
        &self,
        node: Option<&str>,
        group: GroupId,
        from: Nanos,
        to: Nanos,
    ) -> bool {
        self.exposures.iter().any(|exposure| {
            exposure.effect.suspends()
                && exposure.overlaps(from, to)
                && exposure.group == Some(group)
                && may_be_same(node, exposure.node.as_deref())
        })
    }

    /// Whether the session `holder` had certainly ended before `time`: its node was killed, or had
    /// closed the connection.
    ///
    /// The history does not show that for a session behind a proxy or in another group.
    pub(crate) fn has_ended(&self, holder: u64, job: JobId, time: Nanos) -> bool {
        let Some(connection) = self.connections.get(&holder) else {
            return false;
        };
        let Some(node) = self.node_in(connection, job.group()) else {
            return false;
        };
        let was_killed = self.node_events.iter().any(|(at, name, event)| {
            *event == NodeEvent::Killed && name == node && (connection.opened_at..time).contains(at)
        });
        // The clients' network can break a connection without the node's knowledge.
        let was_closed = connection.closed.is_some_and(|(at, by)| {
            let mut exposures = self.exposures_of(connection);
            by == ClosedBy::Server
                && at < time
                && !exposures.any(|exposure| {
                    exposure.effect == Effect::Disconnection && exposure.overlaps(at, at)
                })
        });
        was_killed || was_closed
    }

    /// Whether `op` must take over the reservation of a session that has ended.
    pub(crate) fn must_take_over(&self, op: &Operation) -> bool {
        let (from, to) = (op.invoked_at, op.completed_at);
        let may_time_out = || {
            let stalls = self.stalls_of(&self.groups.involved(op));
            self.is_exposed(op.connection, from, to) || stalls.postpone(from) - from > SECOND
        };
        op.is_claim && !(to - from >= CLAIM_TIMEOUT && may_time_out())
    }

    /// Whether the cluster may have revoked a reservation of this reserve before it completed. That
    /// takes a suspension and some time, unless the session can move to another node.
    pub(crate) fn may_be_revoked(&self, op: &Operation) -> bool {
        let (from, to) = (op.invoked_at, op.completed_at);
        if !self.is_group_local(op) {
            return self.is_exposed(op.connection, from, to);
        }
        let node = self.connections[&op.connection].direct_node();
        let may_be_suspended = |group: &GroupId| self.may_be_suspended(node, *group, from, to);
        to - from >= REVOCATION_DELAY_MIN
            && (self.may_be_moving(op.connection, from, to)
                || self.groups.all().iter().any(may_be_suspended))
    }

    /// Whether `op` is a `reserve-job` whose reply may be that of a second attempt, after the
    /// cluster has revoked the first.
    pub(crate) fn may_repeat_reserve_job(&self, op: &Operation) -> bool {
        let (Call::ReserveJob { job }, Some(Reply::Reserved { .. } | Reply::NotFound)) =
            (&op.call, op.reply())
        else {
            return false;
        };
        let (from, to) = (op.invoked_at, op.completed_at);
        // Only the suspension of a node in the job's own group revokes it.
        let node = self.node_in(&self.connections[&op.connection], job.group());
        self.may_be_revoked(op) && self.may_be_suspended(node, job.group(), from, to)
    }

    /// Returns until when an attempt of this reserve may take effect in another group, which owns
    /// `tube`, if the client's node may have lost its reply and repeated it.
    pub(crate) fn lost_attempt_until(&self, op: &Operation, tube: &TubeName) -> Option<Nanos> {
        let (from, to) = (op.invoked_at, op.completed_at);
        let connection = &self.connections[&op.connection];
        let is_remote = |group: GroupId| {
            self.groups.is_sharded()
                && self.groups.owners(tube).contains(&group)
                && self.node_in(connection, group).is_none()
        };
        let has_remote_owner = self.groups.all().iter().copied().any(is_remote);
        // The end of a process is recorded after it has happened.
        let has_died = self.node_events.iter().any(|(at, node, event)| {
            *event == NodeEvent::Killed
                && (from..=to.saturating_add(self.early())).contains(at)
                && self.groups.group_of(node).is_some_and(is_remote)
        });
        // For example, the client's node freezes for 4 s while the reserve waits. The other group
        // reserves a job and ends the link. The node then repeats the reserve on a new link.
        let silences_own_node = |exposure: &Exposure| {
            exposure.effect == Effect::Silence
                && may_be_same(connection.direct_node(), exposure.node.as_deref())
                && from <= exposure.from
                && exposure.began_at.saturating_add(LINK_TIMEOUT_MIN) <= exposure.ended_at.min(to)
        };
        let has_stalled = has_remote_owner && self.exposures.iter().any(silences_own_node);
        let breaks_link = |exposure: &&Exposure| match exposure.effect {
            Effect::GroupPartition => has_remote_owner,
            Effect::Silence | Effect::BadLink => exposure.group.is_some_and(is_remote),
            _ => false,
        };
        let breaks = self.exposures.iter().filter(breaks_link);
        let breaks = breaks.filter(|exposure| exposure.overlaps(from, to));
        let ends = breaks.map(|exposure| exposure.to.max(to));
        ends.chain((has_died || has_stalled).then_some(to)).max()
    }

    /// Whether a draining node may have refused this reserve. It then replies `TIMED_OUT` within a
    /// second to a client that holds a job, so that the client can finish it.
    pub(crate) fn may_be_refused(&self, op: &Operation) -> bool {
        let node = self.connections[&op.connection].direct_node();
        let node = node.filter(|_| self.is_group_local(op));
        op.has_jobs
            && self.faults.iter().any(|fault| {
                DRAIN_FAULTS.contains(&fault.number)
                    && fault.overlaps(op.invoked_at, op.completed_at)
                    && (fault.nodes.iter()).any(|other| may_be_same(node, Some(other)))
            })
    }
}

/// `None` stands for any node.
fn may_be_same(one: Option<&str>, other: Option<&str>) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other)
}
