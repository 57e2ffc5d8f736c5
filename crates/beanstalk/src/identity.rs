//! Gives each connection the rights of its client and that client's share of the node's
//! connections and watches, and follows changes of the access file (ADR 0035). The sessions enforce
//! the rights.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::watch;
use trellis_limits::ClientLog;
use trellis_node::ClientRights;
use trellis_service::{ClientAccess, ClientOrigin, ListedClient};

use crate::allowance::{Allowance, AllowancePool};

/// Identifies this node's restricted clients, whose rights come from the access file, and counts
/// what they hold.
pub struct Clients {
    access: ClientAccess,
    connections_max: usize,
    /// The node's limit on watches. Each client counts its own in an empty copy of this pool.
    watches: Arc<AllowancePool>,
    /// The keys are names from the access file. All clients without an entry have the empty name.
    usage: Mutex<BTreeMap<String, Arc<Usage>>>,
    refusal_log: ClientLog,
    watch_log: ClientLog,
}

/// What one client holds on this node.
struct Usage {
    /// Numbers the clients from 1.
    number: usize,
    connections: AtomicUsize,
    refused_connections: AtomicU64,
    watches: Arc<AllowancePool>,
}

/// Whether a client had room for a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    Available,
    OnlyToResume,
    ShareFull,
    /// The client has reached the `connections_max` of its entry.
    LimitReached,
}

/// Sessions that move here may exceed a share by half, so that a share closes no worker. If one of
/// three nodes fails, each of the others receives that much.
fn with_resumed_sessions(share: usize) -> usize {
    share + share.div_ceil(2)
}

impl Clients {
    pub(crate) fn new(
        access: ClientAccess,
        connections_max: usize,
        watches: Arc<AllowancePool>,
    ) -> Arc<Self> {
        Arc::new(Self {
            access,
            connections_max,
            watches,
            usage: Mutex::default(),
            refusal_log: ClientLog::new("refusing connections"),
            watch_log: ClientLog::for_commands("refusing beanstalkd commands"),
        })
    }

    /// Returns each client's name, and how many connections were refused at its limit or share.
    pub fn refused_connections(&self) -> Vec<(String, u64)> {
        let usage = self.usage.lock();
        usage
            .iter()
            .map(|(name, usage)| {
                (
                    name.clone(),
                    usage.refused_connections.load(Ordering::Relaxed),
                )
            })
            .collect()
    }

    /// Identifies the client of a new connection, and counts the connection toward that client's
    /// limit. Returns `None` if the client is not restricted.
    pub(crate) fn identify(self: &Arc<Self>, origin: ClientOrigin) -> Option<Arc<Identity>> {
        if self.access.trusts(&origin) {
            return None;
        }
        // Subscribe before identifying the client, so that no reload of the access file is missed.
        let reloads = self.access.subscribe();
        let client = self.access.identify(&origin);
        let share_percent = self.access.share_percent(&client);
        let share = share_percent
            .map(|percent| (self.connections_max.saturating_mul(percent) / 100).max(1));
        let usage = self.usage_of(&client.name);
        let held = usage.connections.fetch_add(1, Ordering::Relaxed);
        let room = match (client.connections_max, share) {
            (Some(max), _) if held >= max.get() => Room::LimitReached,
            (None, Some(share)) if held >= with_resumed_sessions(share) => Room::ShareFull,
            (None, Some(share)) if held >= share => Room::OnlyToResume,
            _ => Room::Available,
        };
        let state = State {
            rights: rights_of(client, &origin),
            share_percent,
            watches: usage.watches.allowance(),
            usage,
            is_resuming: false,
        };
        Some(Arc::new(Identity {
            clients: Arc::clone(self),
            origin,
            reloads,
            room,
            state: Mutex::new(state),
        }))
    }

    fn usage_of(&self, name: &str) -> Arc<Usage> {
        let mut usage = self.usage.lock();
        let number = usage.len() + 1;
        Arc::clone(usage.entry(name.to_owned()).or_insert_with(|| {
            Arc::new(Usage {
                number,
                connections: AtomicUsize::new(0),
                refused_connections: AtomicU64::new(0),
                watches: self.watches.empty_copy(),
            })
        }))
    }
}

/// The client of one restricted connection. The connection and its watches count toward the
/// client's limits until this value is dropped.
pub(crate) struct Identity {
    clients: Arc<Clients>,
    origin: ClientOrigin,
    reloads: watch::Receiver<()>,
    pub room: Room,
    state: Mutex<State>,
}

struct State {
    rights: Arc<ClientRights>,
    /// See [`ClientAccess::share_percent`].
    share_percent: Option<usize>,
    usage: Arc<Usage>,
    watches: Allowance,
    is_resuming: bool,
}

impl Identity {
    pub(crate) fn origin(&self) -> &ClientOrigin {
        &self.origin
    }

    pub(crate) fn rights(&self) -> Arc<ClientRights> {
        Arc::clone(&self.state.lock().rights)
    }

    /// Returns the client's key in the budgets for bodies, if it shares the node with others.
    pub(crate) fn budget_owner(&self) -> Option<usize> {
        let state = self.state.lock();
        state.share_percent.and(Some(state.usage.number))
    }

    /// Logs and counts the refusal of this connection, which then no longer counts as held.
    pub(crate) fn refuse(self: Arc<Self>) {
        let limit = if self.room == Room::LimitReached {
            "its connections_max"
        } else {
            "its share of the connections; connections_max in its entry overrides the share"
        };
        let state = self.state.lock();
        state
            .usage
            .refused_connections
            .fetch_add(1, Ordering::Relaxed);
        self.clients.refusal_log.record_for(
            &state.rights.name,
            &format_args!("{} has reached {limit}", state.rights),
        );
    }

    /// Records whether a proxy is restoring the tubes of a session that already exists.
    pub(crate) fn set_resuming(&self, is_resuming: bool) {
        self.state.lock().is_resuming = is_resuming;
    }

    /// Returns whether the connection may watch another tube, and logs a refusal.
    pub(crate) fn may_watch(&self, node_has_room: bool) -> bool {
        let state = self.state.lock();
        let is_within_share = match state.share_percent {
            None => true,
            Some(percent) if state.is_resuming => state
                .watches
                .has_room_within(with_resumed_sessions(percent)),
            Some(percent) => state.watches.has_room_within(percent),
        };
        let limit = match (is_within_share, node_has_room) {
            (true, true) => return true,
            (true, false) => "this node's limit on watches",
            (false, _) => "its share of this node's watches",
        };
        self.clients.watch_log.record_for(
            &state.rights.name,
            &format_args!("{} has reached {limit}", state.rights),
        );
        false
    }

    pub(crate) fn set_watches(&self, count: usize) {
        self.state.lock().watches.set(count);
    }

    /// Calls `apply` whenever the client's rights change. Lowering the client's connection limit
    /// or share does not close existing connections.
    pub(crate) async fn follow(&self, apply: impl Fn(Arc<ClientRights>)) {
        let mut reloads = self.reloads.clone();
        while reloads.changed().await.is_ok() {
            if let Some(rights) = self.reload() {
                apply(rights);
            }
        }
    }

    /// Looks the client up again, and returns its rights if they have changed.
    fn reload(&self) -> Option<Arc<ClientRights>> {
        let client = self.clients.access.identify(&self.origin);
        let usage = self.clients.usage_of(&client.name);
        let share_percent = self.clients.access.share_percent(&client);
        let rights = rights_of(client, &self.origin);
        let mut state = self.state.lock();
        state.share_percent = share_percent;
        if rights == state.rights {
            return None;
        }
        state.usage.connections.fetch_sub(1, Ordering::Relaxed);
        usage.connections.fetch_add(1, Ordering::Relaxed);
        let watched = state.watches.count();
        state.watches = usage.watches.allowance();
        state.watches.set(watched);
        state.usage = usage;
        state.rights = Arc::clone(&rights);
        Some(rights)
    }
}

impl Drop for Identity {
    fn drop(&mut self) {
        let usage = &self.state.get_mut().usage;
        usage.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

fn rights_of(client: ListedClient, origin: &ClientOrigin) -> Arc<ClientRights> {
    Arc::new(ClientRights {
        name: client.name,
        origin: origin.to_string(),
        permissions: client.permissions,
    })
}
