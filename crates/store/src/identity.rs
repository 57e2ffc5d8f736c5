use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use trellis_rpc::ClusterId;
use trellis_types::{Epoch, NodeId};

use crate::codec;
use crate::failure::FailureLatch;
use crate::log::{LogEngine, LogOp, LogStore};
use crate::{IdentityError, OpenError, Store, StoreOptions};

/// Who this node is, as its disk says.
///
/// Source: design 7 and 12.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredIdentity {
    /// Drawn at random and on disk before anybody is told.
    pub node: NodeId,
    /// Stable, like `trellis-0`; empty until it is set.
    pub name: String,
    /// The cluster it bound itself to.
    pub cluster: Option<ClusterId>,
    /// The highest run that was ever handed out; 0 before the first.
    pub epoch: Epoch,
    /// Whether its cluster has been formed, so that forming is over for ever.
    pub bootstrapped: bool,
    /// The peer address at which it was before it moved.
    pub former_address: Option<String>,
    /// Whether its cluster began with this node alone and takes in its initial members when they ask.
    pub admits_initial_members: bool,
    /// The cluster whose place its cluster has taken.
    pub replaced_cluster: Option<ClusterId>,
}

/// How it lies on disk.
#[derive(Clone, PartialEq, Message)]
struct IdentityRecord {
    #[prost(fixed64, tag = "1")]
    node: u64,
    #[prost(string, tag = "2")]
    name: String,
    /// Sixteen bytes, big-endian; empty while unbound.
    #[prost(bytes = "vec", tag = "3")]
    cluster: Vec<u8>,
    #[prost(uint64, tag = "4")]
    epoch: u64,
    #[prost(bool, tag = "5")]
    bootstrapped: bool,
    #[prost(string, optional, tag = "6")]
    former_address: Option<String>,
    #[prost(bool, tag = "7")]
    admits_initial_members: bool,
    /// As `cluster`.
    #[prost(bytes = "vec", tag = "8")]
    replaced_cluster: Vec<u8>,
}

const VALUE_NAME: &str = "identity";

/// Changes who this node is, on disk first. Clones are the same identity.
///
/// Every change blocks for one sync; a change that can't be written stops the process.
#[derive(Clone)]
pub struct IdentityStore {
    state: Arc<IdentityState>,
}

struct IdentityState {
    engine: Arc<dyn LogEngine>,
    log: LogStore,
    failure: FailureLatch,
    current: Mutex<StoredIdentity>,
}

impl IdentityStore {
    /// Reads the identity, or draws one and writes it down.
    pub(crate) fn open(
        engine: Arc<dyn LogEngine>,
        log: LogStore,
        failure: FailureLatch,
        to_open_error: impl Fn(io::Error) -> OpenError,
    ) -> Result<Self, OpenError> {
        let stored = engine
            .named_value(VALUE_NAME)
            .and_then(|raw| raw.map(|raw| decode(&raw)).transpose());
        let current = match stored.map_err(&to_open_error)? {
            Some(identity) => identity,
            None if !log.is_pristine() => {
                return Err(to_open_error(codec::invalid_data(
                    "the log has no node identity",
                )));
            }
            None => {
                let generated = StoredIdentity {
                    // 0 is nobody.
                    node: NodeId(rand::random_range(1..=u64::MAX)),
                    name: String::new(),
                    cluster: None,
                    epoch: Epoch(0),
                    bootstrapped: false,
                    former_address: None,
                    admits_initial_members: false,
                    replaced_cluster: None,
                };
                write(engine.as_ref(), &generated).map_err(to_open_error)?;
                generated
            }
        };
        let state = IdentityState {
            engine,
            log,
            failure,
            current: Mutex::new(current),
        };
        Ok(Self {
            state: Arc::new(state),
        })
    }

    /// Whether nobody has an identity in this log yet.
    pub(crate) fn is_new(engine: &dyn LogEngine) -> io::Result<bool> {
        Ok(engine.named_value(VALUE_NAME)?.is_none())
    }

    /// As of now.
    pub fn get(&self) -> StoredIdentity {
        self.state.current.lock().clone()
    }

    /// A run that was never used before: for a start, and for each new origin (design 7).
    ///
    /// # Errors
    ///
    /// It could not be written; the process is about to end.
    pub fn next_epoch(&self) -> io::Result<Epoch> {
        self.update(|identity| identity.epoch = Epoch(identity.epoch.0 + 1))
            .map(|identity| identity.epoch)
    }

    /// Binds this node to a cluster, once: the same one again changes nothing.
    ///
    /// # Errors
    ///
    /// [`IdentityError::OtherCluster`] if it is bound to another; [`IdentityError::Io`].
    pub fn bind(&self, cluster: ClusterId) -> Result<(), IdentityError> {
        match self.get().cluster {
            Some(bound) if bound == cluster => Ok(()),
            Some(bound) => Err(IdentityError::OtherCluster {
                bound,
                requested: cluster,
            }),
            None => {
                self.update(|identity| identity.cluster = Some(cluster))?;
                Ok(())
            }
        }
    }

    /// Takes the binding back, so that the node can be bound to another cluster: the way out for a
    /// node whose cluster was never formed.
    ///
    /// # Errors
    ///
    /// [`IdentityError::HasLog`] once it has or had a log entry; [`IdentityError::Io`].
    pub fn unbind(&self) -> Result<(), IdentityError> {
        if !self.state.log.is_pristine() {
            return Err(IdentityError::HasLog);
        }
        self.update(|identity| {
            identity.cluster = None;
            identity.bootstrapped = false;
        })?;
        Ok(())
    }

    /// Makes the node a member of `cluster` whatever it was bound to: for a copied folder whose
    /// cluster goes on elsewhere. The same has to be done to its other members.
    fn rebind(&self, cluster: ClusterId) -> io::Result<()> {
        self.update(|identity| {
            identity.cluster = Some(cluster);
            identity.former_address = None;
        })?;
        Ok(())
    }

    /// The name by which configuration and other nodes know it.
    ///
    /// # Errors
    ///
    /// It could not be written; the process is about to end.
    pub fn set_name(&self, name: &str) -> io::Result<()> {
        if self.get().name != name {
            self.update(|identity| name.clone_into(&mut identity.name))?;
        }
        Ok(())
    }

    /// Where it was before it moved; `None`: that matters no more.
    ///
    /// # Errors
    ///
    /// It could not be written; the process is about to end.
    pub fn set_former_address(&self, address: Option<String>) -> io::Result<()> {
        if self.get().former_address != address {
            self.update(|identity| identity.former_address = address)?;
        }
        Ok(())
    }

    /// The cluster is formed: this node has seen its first membership.
    ///
    /// # Errors
    ///
    /// It could not be written; the process is about to end.
    pub fn set_bootstrapped(&self) -> io::Result<()> {
        if !self.get().bootstrapped {
            self.update(|identity| identity.bootstrapped = true)?;
        }
        Ok(())
    }

    /// All initial members are in the cluster.
    ///
    /// # Errors
    ///
    /// It could not be written; the process is about to end.
    pub fn stop_admitting_members(&self) -> io::Result<()> {
        self.update(|identity| identity.admits_initial_members = false)
            .map(drop)
    }

    fn update(&self, modify: impl FnOnce(&mut StoredIdentity)) -> io::Result<StoredIdentity> {
        self.state.failure.check()?;
        let mut current = self.state.current.lock();
        let mut updated = current.clone();
        modify(&mut updated);
        if let Err(error) = write(self.state.engine.as_ref(), &updated) {
            let context = "cannot write the node's identity";
            return Err(self.state.failure.stop_on_error(context, &error));
        }
        *current = updated.clone();
        Ok(updated)
    }
}

/// Makes the node of the data folder `dir`, which nobody may have open, a member of `cluster`, with all
/// that it has. For copied folders whose cluster goes on elsewhere: done to all of them, they are a
/// cluster of their own.
///
/// # Errors
///
/// [`OpenError`]: the folder holds no node, or can't be opened or written.
pub fn bind_copy(dir: &Path, cluster: ClusterId) -> Result<(), OpenError> {
    if !dir.join("log").exists() {
        return Err(OpenError::NoNode {
            dir: dir.to_owned(),
        });
    }
    let store = Store::open(dir, StoreOptions::default())?;
    store
        .identity_store
        .rebind(cluster)
        .map_err(|source| OpenError::Io {
            action: "cannot bind the node in",
            dir: dir.to_owned(),
            source,
        })
}

fn write(engine: &dyn LogEngine, identity: &StoredIdentity) -> io::Result<()> {
    engine.write(&[identity.to_log_op()])
}

impl StoredIdentity {
    /// Writes it down.
    pub(crate) fn to_log_op(&self) -> LogOp<'static> {
        LogOp::SetValue {
            name: VALUE_NAME,
            value: encode(self),
        }
    }
}

fn encode(identity: &StoredIdentity) -> Vec<u8> {
    let bytes = |cluster: Option<ClusterId>| {
        let bytes = cluster.map(|cluster| cluster.0.to_be_bytes().to_vec());
        bytes.unwrap_or_default()
    };
    IdentityRecord {
        node: identity.node.0,
        name: identity.name.clone(),
        cluster: bytes(identity.cluster),
        epoch: identity.epoch.0,
        bootstrapped: identity.bootstrapped,
        former_address: identity.former_address.clone(),
        admits_initial_members: identity.admits_initial_members,
        replaced_cluster: bytes(identity.replaced_cluster),
    }
    .encode_to_vec()
}

fn decode(raw: &[u8]) -> io::Result<StoredIdentity> {
    let record = IdentityRecord::decode(raw).map_err(codec::invalid_data)?;
    let cluster = |bytes: &[u8]| match bytes {
        [] => Ok(None),
        bytes => match bytes.try_into() {
            Ok(bytes) => Ok(Some(ClusterId(u128::from_be_bytes(bytes)))),
            Err(_) => Err(codec::invalid_data("the cluster ID has an invalid length")),
        },
    };
    if record.node == 0 {
        return Err(codec::invalid_data("the identity has no node ID"));
    }
    Ok(StoredIdentity {
        node: NodeId(record.node),
        name: record.name,
        cluster: cluster(&record.cluster)?,
        epoch: Epoch(record.epoch),
        bootstrapped: record.bootstrapped,
        former_address: record.former_address,
        admits_initial_members: record.admits_initial_members,
        replaced_cluster: cluster(&record.replaced_cluster)?,
    })
}
