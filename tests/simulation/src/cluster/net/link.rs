//! The delay, loss and partition state of a simulated network link.

use rand::{RngExt, rngs::StdRng};

use super::packet::Packet;

/// The link from one host to another. The opposite direction is a separate link.
#[derive(Default)]
pub(super) struct Link {
    pub(super) quality: LinkQuality,
    pub(super) cut: bool,
    /// The data and FIN packets that arrived while the link was cut. They are retransmitted when it
    /// is healed.
    pub(super) held: Vec<Packet>,
}

/// The latency and loss rate of a link.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster) struct LinkQuality {
    /// The minimum latency.
    pub(in crate::cluster) base_ms: u64,
    /// The maximum extra latency, chosen separately for each packet.
    pub(in crate::cluster) jitter_ms: u64,
    /// The probability of losing a packet, per thousand. A loss appears as the delay of a TCP
    /// retransmission.
    pub(in crate::cluster) lost_permille: u32,
}

/// TCP's minimum retransmission timeout. It doubles with each further loss of a packet.
const RETRANSMIT_TIMEOUT_MS: u64 = 200;

impl Default for LinkQuality {
    /// A healthy local network.
    fn default() -> Self {
        Self {
            base_ms: 1,
            jitter_ms: 1,
            lost_permille: 0,
        }
    }
}

impl LinkQuality {
    /// Returns a random delay for one packet, including retransmissions. It is at least 1 ms.
    pub(super) fn delay_ms(&self, random: &mut StdRng) -> u64 {
        let mut delay = self.base_ms + random.random_range(0..=self.jitter_ms);
        let mut timeout = RETRANSMIT_TIMEOUT_MS;
        while random.random_range(0..1_000) < self.lost_permille && timeout < 2_000 {
            delay += timeout;
            timeout *= 2;
        }
        delay.max(1)
    }
}
