//! Sharding: tubes are distributed over several Raft groups. Each client connection has a *router*, which
//! sends every command to the group that owns its tube or job through a *leg*, the client's session in that
//! group. The group of the node that the client is connected to is its *home* group.
//!
//! `router` makes the decisions and does no I/O; `client` runs it. `link` carries legs and HTTP requests
//! between groups. `admin` changes the routing table and `rollout` distributes it. Source: design 17.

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
    /// The priority and age in milliseconds of the best ready job in the polled tubes. An age is used so that
    /// the clocks of two groups are never compared.
    pub(crate) ready: Option<(Priority, u64)>,
    /// The client has a reservation in the group.
    pub(crate) has_reservations: bool,
    /// One of those reservations expires within a second.
    pub(crate) deadline_soon: bool,
    /// The version of the group's routing table.
    pub(crate) version: u64,
}

/// A message from a router to a leg.
#[derive(Debug)]
pub(crate) enum GroupRequest {
    /// Commands, in order.
    Requests(Vec<SessionRequest>),
    /// Requests the group's [`JobAvailability`]. If `waits` is set, the response is delayed until there is
    /// something to report.
    Poll {
        number: u64,
        tubes: Vec<trellis_types::TubeName>,
        long_poll: bool,
    },
    /// Cancels the latest poll.
    CancelPoll,
    /// Ends a waiting reserve immediately.
    EndWait,
    /// The client has closed its sending side, so reserves no longer wait.
    HalfClose,
}

/// A message from a leg to its router.
#[derive(Debug)]
pub(crate) enum GroupEvent {
    /// Answers in the order of the calls, and the version of the group's routing table.
    Replies(Vec<SessionReply>, u64),
    /// The result of the poll with this number, or `None` if no quorum confirmed it.
    PollResult(u64, Option<JobAvailability>),
    /// The leg has ended. No further event follows.
    Ended(GroupSessionEnd),
}

/// How a leg ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupSessionEnd {
    /// The group closed the session.
    Closed(CloseReason),
    /// The connection was lost, and the outcome of unanswered calls is unknown.
    Lost,
    /// No session was opened, so no call was executed.
    Unreachable,
}

/// A node's sharding state.
pub(crate) struct ShardingState {
    /// This node's group and the routing table, or `None` while there is only one group.
    table: watch::Sender<Option<(GroupId, Arc<RoutingTable>)>>,
    pub(crate) notifier: Notifier,
    links: LinkPool,
    /// The number of clients that have a router.
    routed_clients: AtomicU64,
    /// The number of those that are waiting for a job in several groups.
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
    /// Updates the routing table after every log entry. Returns true the first time that there is one.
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

    /// Counts the clients that have a router. They can outlive their local sessions.
    pub(crate) fn routed_clients(&self) -> u64 {
        self.routed_clients.load(Ordering::Relaxed)
    }

    pub(crate) fn multi_group_waiters(&self) -> u64 {
        self.multi_group_waiters.load(Ordering::Relaxed)
    }
}
