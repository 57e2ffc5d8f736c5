//! The packets of the simulated network, and the identifiers in their headers.

use bytes::Bytes;

/// Identifies the host of a node, or the one host of all clients.
pub(in crate::cluster) type HostId = u32;

pub(super) type TcpConnectionId = u64;

/// A packet in flight from one host to another.
#[derive(Clone, Debug)]
pub(super) struct Packet {
    pub(super) from: HostId,
    pub(super) to: HostId,
    pub(super) connection: TcpConnectionId,
    pub(super) kind: PacketKind,
}

/// The content of a packet. A `usize` is the index of the side that receives it.
#[derive(Clone, Debug)]
pub(super) enum PacketKind {
    Syn,
    SynAck,
    Refused,
    Data(usize, Bytes),
    Fin(usize),
    Reset(usize),
}
