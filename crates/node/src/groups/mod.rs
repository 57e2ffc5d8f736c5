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
mod stories;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tokio::sync::watch;
use trellis_queue::{Machine, RoutingTable};
use trellis_types::{GroupId, Priority};

pub use admin::{GroupsOverview, ListedGroup, ListedRule};
pub(crate) use admin::{Order, overview, submit_change};
pub(crate) use client::{Event, RECONNECT, Routing, connect, let_go_of_plain_clients};
use link::client::Links;
pub use link::forward::{
    ForwardError, ForwardedResponse, GrantedLeases, HttpHeader, PassedAnswer, PassedCaller,
    PassedRequest, PeerApi, RemoteWorker, WorkerHears, WorkerSays,
};
pub(crate) use link::{forward::Forwarding, grpc::LinkService, server::serve};
pub(crate) use notify::{Notifier, notify};
pub(crate) use probe::probe_other_groups;
pub(crate) use rollout::keep_routing;

use crate::{Answer, Call, CloseReason};

/// A group's response to a poll: its ready jobs and reservations, as they concern one client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobAvailability {
    /// The priority and age in milliseconds of the best ready job in the polled tubes. An age is used so that
    /// the clocks of two groups are never compared.
    pub(crate) ready: Option<(Priority, u64)>,
    /// The client has a reservation in the group.
    pub(crate) holds: bool,
    /// One of those reservations expires within a second.
    pub(crate) soon: bool,
    /// The version of the group's routing table.
    pub(crate) version: u64,
}

/// A message from a router to a leg.
#[derive(Debug)]
pub(crate) enum LegRequest {
    /// Commands, in order.
    Calls(Vec<Call>),
    /// Requests the group's [`JobAvailability`]. If `waits` is set, the response is delayed until there is
    /// something to report.
    Poll {
        number: u64,
        tubes: Vec<trellis_types::TubeName>,
        waits: bool,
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
pub(crate) enum LegEvent {
    /// Answers in the order of the calls, and the version of the group's routing table.
    Answers(Vec<Answer>, u64),
    /// The result of the poll with this number, or `None` if no quorum confirmed it.
    Polled(u64, Option<JobAvailability>),
    /// The leg has ended. No further event follows.
    Ended(LegEnd),
}

/// How a leg ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LegEnd {
    /// The group closed the session.
    Closed(CloseReason),
    /// The connection was lost, and the outcome of unanswered calls is unknown.
    Lost,
    /// No session was opened, so no call was executed.
    Unreached,
}

/// A node's sharding state.
pub(crate) struct Groups {
    /// This node's group and the routing table, or `None` while there is only one group.
    table: watch::Sender<Option<(GroupId, Arc<RoutingTable>)>>,
    pub(crate) notifier: Notifier,
    links: Links,
    /// The number of clients that have a router.
    clients: AtomicU64,
    /// The number of those that are waiting for a job in several groups.
    pub(crate) spanning: AtomicU64,
}

impl Default for Groups {
    fn default() -> Self {
        Self {
            table: watch::Sender::new(None),
            notifier: Notifier::default(),
            links: Links::default(),
            clients: AtomicU64::new(0),
            spanning: AtomicU64::new(0),
        }
    }
}

impl Groups {
    /// Updates the routing table after every log entry. Returns true the first time that there is one.
    pub(crate) fn learn(&self, machine: &Machine) -> bool {
        let Some(table) = machine.routing() else {
            return false;
        };
        let group = machine.group();
        let mut first = false;
        self.table.send_if_modified(|known| {
            let version = known.as_ref().map(|(_, table)| table.version);
            let news = version != Some(table.version);
            if news {
                first = known.is_none();
                *known = Some((group, Arc::new(table.clone())));
            }
            news
        });
        first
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
    pub(crate) fn clients(&self) -> u64 {
        self.clients.load(Ordering::Relaxed)
    }

    pub(crate) fn spanning(&self) -> u64 {
        self.spanning.load(Ordering::Relaxed)
    }
}
