//! The access rules of the beanstalkd port: the setting `listen_auth`, and the access file.

use tokio::sync::watch;
use trellis_api::permissions::Permissions;

use super::{
    access::TokenPolicy,
    client_list::{ClientOrigin, ListedClient},
    token_file::AccessFile,
};

/// Decides which beanstalkd clients are restricted, and looks up their permissions in the access
/// file.
#[derive(Clone, Debug)]
pub struct ClientAccess {
    trusts_local_clients: bool,
    file: AccessFile,
}

impl ClientAccess {
    /// Returns `None` if `policy` restricts no client.
    pub fn new(policy: TokenPolicy, file: AccessFile) -> Option<Self> {
        (policy != TokenPolicy::Nobody).then_some(Self {
            trusts_local_clients: policy == TokenPolicy::Remote,
            file,
        })
    }

    /// Whether this client has all permissions, regardless of the access file.
    pub fn trusts(&self, origin: &ClientOrigin) -> bool {
        self.trusts_local_clients && origin.is_local
    }

    /// Returns what the file currently grants to this client.
    pub fn identify(&self, origin: &ClientOrigin) -> ListedClient {
        self.file.client(origin).unwrap_or_default()
    }

    /// Returns the percentage of a node's connections and watches that this client may hold, or
    /// `None` if it needs to leave nothing to others.
    ///
    /// The file decides, and not who is connected, because nothing can be taken back from a worker
    /// when another client arrives.
    pub fn share_percent(&self, client: &ListedClient) -> Option<usize> {
        if !self.file.grants_rights_to(|name| name != client.name) {
            None
        } else if client.permissions == Permissions::default() {
            // Such a client can only finish its jobs and read `stats`.
            Some(10)
        } else {
            Some(50)
        }
    }

    /// Returns a receiver that is notified after each later change of the file.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.file.subscribe()
    }
}
