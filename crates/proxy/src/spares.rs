//! The connections to nodes whose session has ended, and which wait for a client (ADR 0022).
//!
//! A spare connection takes the place of a client that has left, and a new client takes or closes
//! at least one. The limit on clients therefore also covers their memory and descriptors.

use std::{sync::Arc, time::Duration};

use futures::FutureExt as _;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::{io::AsyncReadExt as _, time::Instant};
use trellis_tls::HandshakeValidity;
use trellis_wire::beanstalk::proxy::SPARE_TIMEOUT_MS;

use crate::nodes::{Node, NodeStream, Nodes};

/// Enough for the processes of a web server on one machine.
const SPARES_MAX: usize = 64;

/// A connection is not reused if its node has more than this many connections above the best
/// node's. Workers that restart would otherwise never return to a node that has been down.
const IMBALANCE_MAX: i64 = 2;

pub(crate) struct Spare {
    pub(crate) stream: Box<dyn NodeStream>,
    pub(crate) node: Arc<Node>,
    pub(crate) handshake: Option<HandshakeValidity>,
    pub(crate) idle_since: Instant,
}

impl Spare {
    fn check_usable(&mut self) -> bool {
        // A node sends nothing on a spare connection, so any result means that it has ended.
        let is_open = self.stream.read_u8().now_or_never().is_none();
        is_open
            && self.node.is_working()
            && self.idle_since.elapsed() < Duration::from_millis(SPARE_TIMEOUT_MS)
            && self
                .handshake
                .as_ref()
                .is_none_or(HandshakeValidity::is_current)
    }
}

pub(crate) struct Spares {
    /// The oldest comes first.
    idle: Mutex<Vec<Spare>>,
    count: Gauge,
}

impl Spares {
    pub(crate) fn new(count: Gauge) -> Self {
        Self {
            idle: Mutex::default(),
            count,
        }
    }

    pub(crate) fn has_room(&self) -> bool {
        self.idle.lock().len() < SPARES_MAX
    }

    pub(crate) fn add(&self, spare: Spare) {
        self.update(|idle| {
            if idle.len() < SPARES_MAX {
                idle.push(spare);
            }
        });
    }

    /// Takes a connection to the best node that has one. It takes the newest, so that those that
    /// are not needed time out.
    pub(crate) fn take(&self, nodes: &Nodes) -> Option<Spare> {
        self.update(|idle| {
            if idle.is_empty() {
                return None;
            }
            let candidates = nodes.candidates(Instant::now());
            let connections_max = candidates
                .iter()
                .find(|node| node.is_working())
                .map_or(0, |best| best.connections() + IMBALANCE_MAX);
            for node in candidates {
                while let Some(index) = idle
                    .iter()
                    .rposition(|spare| Arc::ptr_eq(&spare.node, &node))
                {
                    let mut spare = idle.remove(index);
                    if node.connections() > connections_max {
                        return None;
                    }
                    if spare.check_usable() {
                        return Some(spare);
                    }
                }
            }
            // The remaining addresses are no longer listed.
            idle.clear();
            None
        })
    }

    /// Closes the connections that cannot be used any more.
    pub(crate) fn prune(&self) {
        self.update(|idle| idle.retain_mut(Spare::check_usable));
    }

    pub(crate) fn close_all_to(&self, node: &Arc<Node>) {
        self.update(|idle| idle.retain(|spare| !Arc::ptr_eq(&spare.node, node)));
    }

    fn update<T>(&self, change: impl FnOnce(&mut Vec<Spare>) -> T) -> T {
        let mut idle = self.idle.lock();
        let result = change(&mut idle);
        self.count.set(idle.len() as i64);
        result
    }
}
