//! Gives each connection the rights and the connection limit of its client, and follows changes of
//! the access file (ADR 0035). The sessions enforce the rights.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::watch;
use trellis_node::ClientRights;
use trellis_service::{ClientAccess, ClientOrigin, ListedClient};

/// Identifies this node's restricted clients, whose rights come from the access file, and counts
/// their connections.
pub(crate) struct Clients {
    access: ClientAccess,
    /// The number of connections by client name. A client without connections has no entry.
    connections: Mutex<BTreeMap<String, usize>>,
}

#[derive(Debug, thiserror::Error)]
#[error("{0} has reached its connections_max")]
pub(crate) struct TooManyConnections(Arc<ClientRights>);

impl Clients {
    pub(crate) fn new(access: ClientAccess) -> Arc<Self> {
        Arc::new(Self {
            access,
            connections: Mutex::default(),
        })
    }

    /// Identifies the client of a new connection, and counts the connection toward that client's
    /// limit. Returns `None` if the client is not restricted.
    pub(crate) fn admit(
        self: &Arc<Self>,
        origin: ClientOrigin,
    ) -> Result<Option<Box<Identity>>, TooManyConnections> {
        if self.access.trusts(&origin) {
            return Ok(None);
        }
        // Subscribe before identifying the client, so that no reload of the access file is missed.
        let reloads = self.access.subscribe();
        let client = self.access.identify(&origin);
        let count = self.count_connections(&client.name, 1);
        let is_over_limit = client.connections_max.is_some_and(|max| count > max.get());
        let identity = Identity {
            clients: Arc::clone(self),
            rights: rights_of(client, &origin),
            origin,
            reloads,
        };
        if is_over_limit {
            return Err(TooManyConnections(identity.rights()));
        }
        Ok(Some(Box::new(identity)))
    }

    /// Adds `change` to a client's connection count, and returns the new count.
    fn count_connections(&self, name: &str, change: isize) -> usize {
        let mut connections = self.connections.lock();
        let count = connections
            .remove(name)
            .unwrap_or(0)
            .saturating_add_signed(change);
        if count > 0 {
            connections.insert(name.to_owned(), count);
        }
        count
    }
}

/// The client of one restricted connection. The connection counts toward the client's connection
/// limit until this value is dropped.
pub(crate) struct Identity {
    clients: Arc<Clients>,
    origin: ClientOrigin,
    rights: Arc<ClientRights>,
    reloads: watch::Receiver<()>,
}

impl Identity {
    pub(crate) fn rights(&self) -> Arc<ClientRights> {
        Arc::clone(&self.rights)
    }

    /// Calls `apply` whenever the client's rights change. Lowering the client's connection limit
    /// does not close existing connections.
    pub(crate) async fn follow(mut self: Box<Self>, apply: impl Fn(Arc<ClientRights>)) {
        while self.reloads.changed().await.is_ok() {
            let rights = rights_of(self.clients.access.identify(&self.origin), &self.origin);
            if rights != self.rights {
                self.clients.count_connections(&self.rights.name, -1);
                self.clients.count_connections(&rights.name, 1);
                self.rights = rights;
                apply(self.rights());
            }
        }
    }
}

impl Drop for Identity {
    fn drop(&mut self) {
        self.clients.count_connections(&self.rights.name, -1);
    }
}

fn rights_of(client: ListedClient, origin: &ClientOrigin) -> Arc<ClientRights> {
    Arc::new(ClientRights {
        name: client.name,
        origin: origin.to_string(),
        permissions: client.permissions,
    })
}
