//! The node's persistent identity: its ID, name, cluster and epoch.
//!
//! The identity is one named value in the log's segment files, so it is written atomically and is
//! lost only together with the votes and entries. See design 7.2 and 12.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use trellis_consensus::Member;
use trellis_rpc::{ClusterId, KnownPeer, NodeSecret, pb};
use trellis_types::{Epoch, NodeId};

use crate::codec;
use crate::failure::FailureLatch;
use crate::location::Host;
use crate::log::{LogEngine, LogOp, LogStore};
use crate::{IdentityError, OpenError};

/// The identity of this node, as stored on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredIdentity {
    /// A random ID, which is synced before it is announced to any other node.
    pub node: NodeId,
    /// The node's stable name, such as `trellis-0`. It is empty until it is set.
    pub name: String,
    /// The cluster to which the node has bound itself.
    pub cluster: Option<ClusterId>,
    /// The highest epoch that any incarnation of this node has used, or 0 before the first.
    pub epoch: Epoch,
    /// Set by a restore. A normal bootstrap does not set it, and startup does not read it.
    pub bootstrapped: bool,
    /// The peer address that the node had before its address changed.
    pub former_address: Option<String>,
    /// Set after a restore or a recovery, while the cluster automatically admits its missing
    /// initial members.
    pub admits_initial_members: bool,
    /// The other members of the cluster that a recovery has replaced, while they are awaited.
    pub former_members: Vec<Member>,
    /// The cluster that this node's cluster has replaced through a restore or a recovery.
    pub replaced_cluster: Option<ClusterId>,
    /// Values that identify the directory in which the node last ran. See [`Self::has_run_in`].
    pub last_location: Vec<String>,
    /// The node's cluster before [`crate::bind_copy`] changed it, until the node runs again.
    pub unbound_from: Option<ClusterId>,
    /// Whether the node has run with a configuration that listed no other node. Releases before
    /// 0.9.0 do not record this, and drop the record.
    pub has_run_without_peers: bool,
    /// The secret that the node's requests carry. It is `None` before the first start, and after a
    /// release before 0.9.0 has run, which drops it together with `known_peers`.
    pub secret: Option<NodeSecret>,
    /// The nodes whose calls this one admits.
    pub known_peers: Vec<KnownPeer>,
}

/// The protobuf encoding of [`StoredIdentity`].
#[derive(Clone, PartialEq, Message)]
struct IdentityRecord {
    #[prost(fixed64, tag = "1")]
    node: u64,
    #[prost(string, tag = "2")]
    name: String,
    /// Sixteen big-endian bytes, or empty while the node is unbound.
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
    /// Encoded like `cluster`.
    #[prost(bytes = "vec", tag = "8")]
    replaced_cluster: Vec<u8>,
    /// Whether the release that last ran this node keeps the file `clock` up to date. This release
    /// always sets it. Releases before 0.6.0 drop the field when they rewrite the record, which
    /// they do at every start.
    #[prost(bool, tag = "9")]
    maintains_clock_file: bool,
    #[prost(string, repeated, tag = "10")]
    last_location: Vec<String>,
    /// Encoded like `cluster`.
    #[prost(bytes = "vec", tag = "11")]
    unbound_from: Vec<u8>,
    #[prost(bool, tag = "12")]
    has_run_without_peers: bool,
    /// Thirty-two bytes, or empty.
    #[prost(bytes = "vec", tag = "13")]
    secret: Vec<u8>,
    #[prost(message, repeated, tag = "14")]
    known_peers: Vec<pb::KnownPeer>,
    #[prost(message, repeated, tag = "15")]
    former_members: Vec<pb::Member>,
}

const VALUE_NAME: &str = "identity";

/// Reads and durably updates the node's identity. Clones share the same identity.
///
/// An update blocks for one sync of the log. If the write fails, the store stops.
#[derive(Clone)]
pub struct IdentityStore {
    state: Arc<IdentityState>,
}

struct IdentityState {
    location: Vec<String>,
    engine: Arc<dyn LogEngine>,
    log: LogStore,
    failure: FailureLatch,
    current: Mutex<StoredIdentity>,
    /// Serializes updates. It is separate from `current`, so that no reader waits for the disk.
    write_lock: Mutex<()>,
}

impl IdentityStore {
    /// Reads the identity. In a new log, it generates one and stores it.
    pub(crate) fn open(
        dir: &Path,
        engine: Arc<dyn LogEngine>,
        log: LogStore,
        failure: FailureLatch,
        to_open_error: impl Fn(io::Error) -> OpenError,
    ) -> Result<Self, OpenError> {
        let current = match Self::read(engine.as_ref()).map_err(&to_open_error)? {
            Some(identity) => identity,
            None if !log.is_pristine() => {
                return Err(to_open_error(codec::invalid_data(
                    "the log has no node identity",
                )));
            }
            None => {
                let generated = StoredIdentity {
                    // 0 is not a valid node ID.
                    node: NodeId(rand::random_range(1..=u64::MAX)),
                    name: String::new(),
                    cluster: None,
                    epoch: Epoch(0),
                    bootstrapped: false,
                    former_address: None,
                    admits_initial_members: false,
                    former_members: Vec::new(),
                    replaced_cluster: None,
                    last_location: Vec::new(),
                    unbound_from: None,
                    has_run_without_peers: false,
                    secret: None,
                    known_peers: Vec::new(),
                };
                write(engine.as_ref(), &generated).map_err(to_open_error)?;
                generated
            }
        };
        let state = IdentityState {
            location: Host::current().locate(dir),
            engine,
            log,
            failure,
            current: Mutex::new(current),
            write_lock: Mutex::new(()),
        };
        Ok(Self {
            state: Arc::new(state),
        })
    }

    /// Reads the identity without generating one.
    pub(crate) fn read(engine: &dyn LogEngine) -> io::Result<Option<StoredIdentity>> {
        let raw = engine.named_value(VALUE_NAME)?;
        raw.map(|raw| decode(&raw)).transpose()
    }

    /// Whether the log has no identity yet.
    pub(crate) fn is_new(engine: &dyn LogEngine) -> io::Result<bool> {
        Ok(engine.named_value(VALUE_NAME)?.is_none())
    }

    /// Whether the release that last ran this node keeps the file `clock` up to date.
    pub(crate) fn maintains_clock_file(engine: &dyn LogEngine) -> io::Result<bool> {
        let raw = engine.named_value(VALUE_NAME)?.unwrap_or_default();
        let record = IdentityRecord::decode(&raw[..]).map_err(codec::invalid_data)?;
        Ok(record.maintains_clock_file)
    }

    pub fn get(&self) -> StoredIdentity {
        self.state.current.lock().clone()
    }

    /// Durably increments the epoch and returns it. Each incarnation of the node needs a new epoch
    /// (design 7.2).
    pub fn next_epoch(&self) -> io::Result<Epoch> {
        self.update(|identity| {
            identity.epoch = Epoch(identity.epoch.0 + 1);
            // A copy that its peers have rejected does not get this far.
            identity.last_location.clone_from(&self.state.location);
            identity.unbound_from = None;
        })
        .map(|identity| identity.epoch)
    }

    /// Binds this node to a cluster. Binding it to the same cluster again has no effect.
    ///
    /// # Errors
    ///
    /// [`IdentityError::OtherCluster`] if the node is bound to a different cluster.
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

    /// Removes the binding, so that a node whose bootstrap never completed can join another
    /// cluster.
    ///
    /// # Errors
    ///
    /// [`IdentityError::HasLog`] if the node's log has entries or a purge point.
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

    /// Binds the node to `cluster` regardless of its current binding. See [`crate::bind_copy`].
    pub(crate) fn rebind(&self, cluster: ClusterId) -> io::Result<()> {
        self.update(|identity| {
            identity.unbound_from = identity.original_cluster();
            identity.cluster = Some(cluster);
            identity.former_address = None;
            identity.former_members.clear();
        })?;
        Ok(())
    }

    /// Stores the name under which the configuration and the other nodes know this node.
    pub fn set_name(&self, name: &str) -> io::Result<()> {
        if self.get().name != name {
            self.update(|identity| name.clone_into(&mut identity.name))?;
        }
        Ok(())
    }

    /// Stores the node's previous peer address, or clears it.
    pub fn set_former_address(&self, address: Option<String>) -> io::Result<()> {
        if self.get().former_address != address {
            self.update(|identity| identity.former_address = address)?;
        }
        Ok(())
    }

    /// Records that all initial members have joined the restored or recovered cluster.
    pub fn stop_admitting_members(&self) -> io::Result<()> {
        self.update(|identity| identity.admits_initial_members = false)
            .map(drop)
    }

    /// Removes `name` from [`StoredIdentity::former_members`].
    pub fn forget_former_member(&self, name: &str) -> io::Result<()> {
        self.update(|identity| identity.former_members.retain(|member| member.name != name))
            .map(drop)
    }

    /// Sets [`StoredIdentity::has_run_without_peers`].
    pub fn record_run_without_peers(&self) -> io::Result<()> {
        self.update(|identity| identity.has_run_without_peers = true)
            .map(drop)
    }

    /// Stores the node's secret and the nodes that it admits, in one write.
    pub fn set_admission(&self, secret: NodeSecret, known_peers: Vec<KnownPeer>) -> io::Result<()> {
        self.update(|identity| {
            identity.secret = Some(secret);
            identity.known_peers = known_peers;
        })
        .map(drop)
    }

    fn update(&self, modify: impl FnOnce(&mut StoredIdentity)) -> io::Result<StoredIdentity> {
        self.state.failure.check()?;
        let _guard = self.state.write_lock.lock();
        let mut updated = self.get();
        modify(&mut updated);
        if let Err(error) = write(self.state.engine.as_ref(), &updated) {
            let context = "cannot write the node's identity";
            return Err(self.state.failure.stop_on_error(context, &error));
        }
        *self.state.current.lock() = updated.clone();
        Ok(updated)
    }
}

fn write(engine: &dyn LogEngine, identity: &StoredIdentity) -> io::Result<()> {
    engine.write(&[identity.to_log_op()])
}

impl StoredIdentity {
    /// Whether the node last ran in `dir` itself, so that `dir` is not a copy. Returns false if the
    /// node ran a release before 0.6.0, or if a machine without a machine ID has restarted since.
    pub fn has_run_in(&self, dir: &Path) -> bool {
        Host::current().is_at(dir, &self.last_location)
    }

    /// Returns the cluster that undoes every [`crate::bind_copy`] since the node last ran.
    pub fn original_cluster(&self) -> Option<ClusterId> {
        self.unbound_from.or(self.cluster)
    }

    /// Returns the operation that stores this identity in the log.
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
        former_members: identity.former_members.iter().map(Into::into).collect(),
        replaced_cluster: bytes(identity.replaced_cluster),
        maintains_clock_file: true,
        last_location: identity.last_location.clone(),
        unbound_from: bytes(identity.unbound_from),
        has_run_without_peers: identity.has_run_without_peers,
        secret: identity
            .secret
            .map(|secret| secret.0.to_vec())
            .unwrap_or_default(),
        known_peers: identity.known_peers.iter().map(Into::into).collect(),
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
        former_members: record.former_members.into_iter().map(Into::into).collect(),
        replaced_cluster: cluster(&record.replaced_cluster)?,
        last_location: record.last_location,
        unbound_from: cluster(&record.unbound_from)?,
        has_run_without_peers: record.has_run_without_peers,
        secret: record.secret.try_into().ok().map(NodeSecret),
        known_peers: record.known_peers.into_iter().map(Into::into).collect(),
    })
}

#[cfg(test)]
mod tests {
    use trellis_rpc::pb::ClockCheckpoint;

    use super::*;
    use crate::{Store, StoreOptions, read_clock_checkpoint, write_clock_checkpoint};

    #[test]
    fn the_secret_and_the_known_peers_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Store::open(dir.path(), StoreOptions::default()).unwrap();
        let secret = NodeSecret([1; 32]);
        let peer = |node, fingerprint| KnownPeer {
            node: NodeId(node),
            fingerprint,
            address: format!("n{node}:1"),
            is_named: node == 2,
        };
        let peers = vec![peer(2, Some(secret.fingerprint())), peer(3, None)];
        let store = open();
        assert_eq!(store.identity.secret, None);
        store
            .identity_store
            .set_admission(secret, peers.clone())
            .unwrap();
        drop(store);
        let store = open();
        assert_eq!(store.identity.secret, Some(secret));
        assert_eq!(store.identity.known_peers, peers);
    }

    #[test]
    fn a_start_of_an_earlier_release_invalidates_the_clock_checkpoint() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Store::open(dir.path(), StoreOptions::default()).unwrap();
        drop(open());
        let checkpoint = ClockCheckpoint {
            cluster_time: 5,
            wall_ms: 9,
        };
        write_clock_checkpoint(dir.path(), checkpoint).unwrap();
        let store = open();
        assert_eq!(read_clock_checkpoint(dir.path()), Some(checkpoint));

        let earlier = IdentityRecord {
            node: store.identity.node.0,
            ..IdentityRecord::default()
        };
        let rewrite = LogOp::SetValue {
            name: VALUE_NAME,
            value: earlier.encode_to_vec(),
        };
        store.identity_store.state.engine.write(&[rewrite]).unwrap();
        drop(store);
        drop(open());
        assert_eq!(read_clock_checkpoint(dir.path()), None);
    }
}
