//! A limit on the bandwidth or packet size of one host's peer connections.

use std::collections::{BTreeMap, VecDeque};

use super::packet::{Packet, PacketKind, TcpConnectionId};

/// A bottleneck is congested if a packet has waited in it for longer than this.
const CONGESTED_MS: u64 = 200;

/// Whether a host receives or sends the packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cluster) enum Direction {
    In,
    Out,
}

impl Direction {
    /// Returns the bottlenecks that a packet can still meet after this one. A packet passes the
    /// sender's outgoing bottleneck first, and then the receiver's incoming bottleneck.
    pub(super) fn rest_of_path(self) -> &'static [Self] {
        match self {
            Self::Out => &[Self::In],
            Self::In => &[],
        }
    }
}

/// What a bottleneck lets through.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster) struct Capacity {
    pub(in crate::cluster) bytes_per_ms: usize,
    /// A larger packet never passes, and so blocks the rest of its connection.
    pub(in crate::cluster) packet_bytes_max: usize,
}

/// The packets that wait at a bottleneck. Connections share its bandwidth equally, as they do with
/// TCP. In a single queue, heartbeats would wait behind entries, and the link would look cut.
pub(super) struct Bottleneck {
    pub(super) capacity: Capacity,
    queues: BTreeMap<TcpConnectionId, VecDeque<Waiting>>,
}

struct Waiting {
    since_ms: u64,
    bytes_left: usize,
    packet: Packet,
}

impl Bottleneck {
    pub(super) fn new(capacity: Capacity) -> Self {
        Self {
            capacity,
            queues: BTreeMap::new(),
        }
    }

    pub(super) fn push(&mut self, now: u64, packet: Packet) {
        let bytes_left = match &packet.kind {
            PacketKind::Data(_, bytes) => bytes.len(),
            _ => 0,
        };
        let queue = self.queues.entry(packet.connection).or_default();
        queue.push_back(Waiting {
            since_ms: now,
            bytes_left,
            packet,
        });
    }

    pub(super) fn is_congested(&self, now: u64) -> bool {
        let mut oldest = self.queues.values().filter_map(VecDeque::front);
        oldest.any(|waiting| now - waiting.since_ms > CONGESTED_MS)
    }

    /// Transmits for one millisecond, and returns the packets that are complete. Those of a reset
    /// connection take no bandwidth.
    pub(super) fn transmit(&mut self, is_reset: impl Fn(TcpConnectionId) -> bool) -> Vec<Packet> {
        let mut passed = Vec::new();
        let share = self
            .capacity
            .bytes_per_ms
            .div_ceil(self.queues.len().max(1));
        self.queues.retain(|connection, queue| {
            let mut budget = share;
            while let Some(next) = queue.front_mut() {
                if next.bytes_left <= self.capacity.packet_bytes_max {
                    let sent = budget.min(next.bytes_left);
                    (budget, next.bytes_left) = (budget - sent, next.bytes_left - sent);
                }
                if next.bytes_left > 0 && !is_reset(*connection) {
                    break;
                }
                passed.extend(queue.pop_front().map(|waiting| waiting.packet));
            }
            !queue.is_empty()
        });
        passed
    }

    pub(super) fn into_packets(self) -> impl Iterator<Item = Packet> {
        let waiting = self.queues.into_values().flatten();
        waiting.map(|waiting| waiting.packet)
    }
}
