//! Sharding: how one client connection spans several Raft groups.
//!
//! A *group* (shard) is a complete cluster with its own log. The *routing table* assigns each tube to one group, and a
//! job's ID contains the number of its group. A client can connect to any node, and must see a single server. That
//! node's group is the client's *home* group.
//!
//! No log entry spans groups, so the client's node does the combining. Each connection has a *router*, which keeps the
//! used tube and the watch list. In every group that the client needs, the router opens a *group session*: an ordinary
//! session that holds the client's reservations and tube references there.
//!
//! ```text
//! client -- router --+-- group session on this node (home group)
//!                    +-- link -- group session on a node of group 1
//!                    +-- link -- group session on a node of group 2
//! ```
//!
//! Most commands go to the one group that owns their tube or job. `stats` and `list-tubes` go to all groups. A reserve
//! that involves several groups polls them and reserves from the one with the best job; if none has a job, it waits for
//! a notification.
//!
//! Invariants:
//! - Replies reach the client in request order. The router waits for the outstanding replies before it sends a command
//!   to a different group.
//! - A reserve is submitted to one group at a time, so it yields at most one job.
//! - If a session in another group is lost, the router retries through another node. It disconnects the client instead
//!   if the client had a reservation there, or if the outcome of a write is unknown.
//!
//! `router` makes these decisions without I/O, and `client` runs it in a task. `link` carries group sessions and HTTP
//! API requests between groups, and `notify` wakes the waiting reserves. `admin` changes the routing table and
//! `rollout` distributes it. See design 17 and ADR 0013.

mod admin;
mod client;
mod link;
mod notify;
mod probe;
mod rollout;
mod router;
#[cfg(test)]
mod tests;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tokio::sync::watch;
use trellis_queue::{Machine, RoutingTable};
use trellis_types::{GroupId, Priority};

pub(crate) use admin::{GroupChange, overview, submit_change};
pub use admin::{GroupsOverview, ListedGroup, ListedRule};
pub(crate) use client::{
    RECONNECT_GRACE, RouterHandle, RouterInput, close_unrouted_clients, connect,
};
use link::client::LinkPool;
pub use link::forward::{
    ForwardError, ForwardedCaller, ForwardedChunk, ForwardedRequest, ForwardedResponse,
    GrantedLeases, HttpHeader, PeerApi, RemoteWorker, WorkerDownstream, WorkerUpstream,
};
pub(crate) use link::{forward::Forwarding, grpc::LinkService, server::serve};
pub(crate) use notify::{Notifier, run_notifier};
pub(crate) use probe::probe_other_groups;
pub(crate) use rollout::run_rollout;

use crate::{CloseReason, SessionReply, SessionRequest};

/// A group's response to a poll: its ready jobs and reservations, as they concern one client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobAvailability {
    /// The priority and the age, in milliseconds, of the best ready job in the polled tubes. An age is used because the
    /// cluster times of two groups are not comparable.
    pub(crate) ready: Option<(Priority, u64)>,
    /// The client has a reservation in the group.
    pub(crate) has_reservations: bool,
    /// One of those reservations expires within a second, so a reserve may get `DEADLINE_SOON`.
    pub(crate) deadline_soon: bool,
    /// The version of the group's routing table.
    pub(crate) version: u64,
}

/// A message from a router to one of its group sessions.
#[derive(Debug)]
pub(crate) enum GroupRequest {
    /// Requests to execute, in order.
    Requests(Vec<SessionRequest>),
    /// Requests the group's [`JobAvailability`] for `tubes`. With `long_poll`, the response is delayed until a job may
    /// be ready or a reservation is about to expire. The response repeats `number`.
    Poll {
        number: u64,
        tubes: Vec<trellis_types::TubeName>,
        long_poll: bool,
    },
    /// Cancels the latest poll.
    CancelPoll,
    /// Ends a blocked reserve immediately.
    EndWait,
    /// The client has closed its sending side, so reserves no longer block.
    HalfClose,
}

/// A message from a group session to its router.
#[derive(Debug)]
pub(crate) enum GroupEvent {
    /// Replies in request order, and the version of the group's routing table.
    Replies(Vec<SessionReply>, u64),
    /// The result of the poll with this number, or `None` if no quorum confirmed it.
    PollResult(u64, Option<JobAvailability>),
    /// The group session has ended.
    Ended(GroupSessionEnd),
}

/// How a group session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupSessionEnd {
    /// The group closed the session.
    Closed(CloseReason),
    /// The link was lost, and the outcome of unanswered requests is unknown.
    Lost,
    /// No session was opened, so no request was executed.
    Unreachable,
}

/// A node's sharding state.
pub(crate) struct ShardingState {
    /// This node's group and the routing table, or `None` if the cluster is not sharded.
    table: watch::Sender<Option<(GroupId, Arc<RoutingTable>)>>,
    pub(crate) notifier: Notifier,
    links: LinkPool,
    /// The number of clients that have a router.
    routed_clients: AtomicU64,
    /// The number of those clients that are waiting for a job in several groups.
    pub(crate) multi_group_waiters: AtomicU64,
}

impl Default for ShardingState {
    fn default() -> Self {
        Self {
            table: watch::Sender::new(None),
            notifier: Notifier::default(),
            links: LinkPool::default(),
            routed_clients: AtomicU64::new(0),
            multi_group_waiters: AtomicU64::new(0),
        }
    }
}

impl ShardingState {
    /// Publishes the state machine's routing table if its version has changed. Returns true if it is the first table
    /// that this node has had.
    pub(crate) fn update_table(&self, machine: &Machine) -> bool {
        let Some(table) = machine.routing() else {
            return false;
        };
        let group = machine.group();
        let mut is_first = false;
        self.table.send_if_modified(|current| {
            let version = current.as_ref().map(|(_, table)| table.version);
            let changed = version != Some(table.version);
            if changed {
                is_first = current.is_none();
                *current = Some((group, Arc::new(table.clone())));
            }
            changed
        });
        is_first
    }

    pub(crate) fn table(&self) -> Option<(GroupId, Arc<RoutingTable>)> {
        self.table.borrow().clone()
    }

    pub(crate) fn version(&self) -> u64 {
        let table = self.table.borrow();
        table.as_ref().map_or(0, |(_, table)| table.version)
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<(GroupId, Arc<RoutingTable>)>> {
        self.table.subscribe()
    }

    /// Returns the number of clients that have a router. A router can outlive its session on this node.
    pub(crate) fn routed_clients(&self) -> u64 {
        self.routed_clients.load(Ordering::Relaxed)
    }

    pub(crate) fn multi_group_waiters(&self) -> u64 {
        self.multi_group_waiters.load(Ordering::Relaxed)
    }
}
