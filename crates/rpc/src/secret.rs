//! The secret with which a node proves its ID to its peers, and what they remember of it. See
//! ADR 0057.

use std::fmt;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use trellis_types::NodeId;

use crate::pb;

/// The random value that a node sends with its requests. Only its own data directory stores it.
#[derive(Clone, Copy)]
pub struct NodeSecret(pub [u8; 32]);

impl NodeSecret {
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint(Sha256::digest(self.0).into())
    }

    /// Returns the form that requests carry.
    pub fn to_hex(self) -> String {
        hex::encode(self.0)
    }

    /// Parses the format that [`Self::to_hex`] writes.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let mut bytes = [0_u8; 32];
        hex::decode_to_slice(text, &mut bytes).ok()?;
        Some(Self(bytes))
    }
}

/// Hides the value, so that no log can contain it.
impl fmt::Debug for NodeSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeSecret(..)")
    }
}

/// Compares in constant time.
impl PartialEq for NodeSecret {
    fn eq(&self, other: &Self) -> bool {
        self.0[..].ct_eq(&other.0[..]).into()
    }
}

impl Eq for NodeSecret {}

/// The SHA-256 hash of a [`NodeSecret`]. It is public.
#[derive(Clone, Copy, Debug)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }

    /// Returns `None` unless `bytes` has the length of a fingerprint.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }
}

/// Compares in constant time.
impl PartialEq for Fingerprint {
    fn eq(&self, other: &Self) -> bool {
        self.0[..].ct_eq(&other.0[..]).into()
    }
}

impl Eq for Fingerprint {}

/// Another node whose calls this one admits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownPeer {
    pub node: NodeId,
    /// `None` for a member that is known only from a data directory without secrets. Any secret is
    /// accepted for it until its fingerprint is found.
    pub fingerprint: Option<Fingerprint>,
    /// The peer address at which the node was found or is listed.
    pub address: String,
    /// Whether an operator has named the node, and no membership or routing table lists it yet.
    pub is_named: bool,
}

impl From<&KnownPeer> for pb::KnownPeer {
    fn from(peer: &KnownPeer) -> Self {
        Self {
            node: peer.node.0,
            fingerprint: peer
                .fingerprint
                .map(Fingerprint::to_bytes)
                .unwrap_or_default(),
            address: peer.address.clone(),
            is_named: peer.is_named,
        }
    }
}

impl From<pb::KnownPeer> for KnownPeer {
    fn from(peer: pb::KnownPeer) -> Self {
        Self {
            node: NodeId(peer.node),
            fingerprint: Fingerprint::from_bytes(&peer.fingerprint),
            address: peer.address,
            is_named: peer.is_named,
        }
    }
}
