//! Decides whether a connection may receive the body of its next put (ADR 0039).
//!
//! Only a connection's oldest unanswered command queues for a permit. A pipelined put takes one if
//! it is free, and otherwise tries again after the next reply. A deep pipeline therefore neither
//! delays other producers nor times out behind itself.

use std::time::Duration;

use trellis_limits::{Pace, Permit};
use trellis_node::{BodyPool, BodyRefusal, PutTarget};
use trellis_types::{Seconds, limits::UNBUDGETED_BYTES};
use trellis_wire::beanstalk::{DecodeStep, Decoder, Request};

/// A put asks for its permit once this much of the body has arrived, so that a client cannot hold
/// memory just by announcing a body. It is less than the smallest read.
const FIRST_BYTES: usize = 1024;

/// The commands that a connection has sent since it last had no unanswered ones.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Preceding {
    #[default]
    OnlyPuts,
    /// These may change the target of a put, or wait for another group. Puts behind them have a
    /// separate share, so that a failed group cannot use up the share of a healthy one.
    OtherCommands,
    /// A put behind such a reserve could hold its permit forever, so it gets none.
    BlockingReserve,
}

#[derive(Default)]
pub(super) struct PutAdmission {
    /// Gives each client of a shared node its own share of the pool.
    client: Option<usize>,
    preceding: Preceding,
    /// The size of the preceding puts that needed no permit.
    unbudgeted_bytes: usize,
    /// The permit for the body that is being received.
    permit: Option<Permit>,
    pace: Pace,
}

impl PutAdmission {
    pub(super) fn new(client: Option<usize>) -> Self {
        Self {
            client,
            ..Self::default()
        }
    }

    pub(super) fn client(&self) -> Option<usize> {
        self.client
    }

    pub(super) fn has_permit(&self) -> bool {
        self.permit.is_some()
    }

    pub(super) fn on_all_answered(&mut self) {
        self.preceding = Preceding::OnlyPuts;
        self.unbudgeted_bytes = 0;
    }

    /// Decodes the next request, and attaches the permit to the body of a put. Returns `None` if
    /// that request is a put that must wait.
    pub(super) fn step(
        &mut self,
        decoder: &mut Decoder,
        pool: &BodyPool,
        target: PutTarget,
    ) -> Option<DecodeStep> {
        if let Some(bytes) = decoder.start_body()
            && self.permit.is_none()
        {
            let bytes = bytes as usize;
            let is_small = bytes <= UNBUDGETED_BYTES;
            let first_bytes = if is_small { bytes + 2 } else { FIRST_BYTES };
            if decoder.buffered() < first_bytes {
                return Some(DecodeStep::NeedMore);
            }
            // The limit on connections does not bound the puts of clients that have left. Those
            // overdraw the pool, which suspends the exemption.
            if self.unbudgeted_bytes + bytes <= UNBUDGETED_BYTES && !pool.ordinary().is_overdrawn()
            {
                self.unbudgeted_bytes += bytes;
            } else if self.preceding == Preceding::BlockingReserve {
                return None;
            } else {
                let owner = (self.client, target, self.preceding);
                self.permit = Some(pool.try_reserve(&owner, bytes)?);
            }
        }
        let mut step = decoder.step();
        match &mut step {
            DecodeStep::NeedMore => return Some(DecodeStep::NeedMore),
            DecodeStep::Request(Request::Put { body, .. }) => {
                if let Some(permit) = self.permit.take() {
                    *body = permit.attach(std::mem::take(body));
                }
            }
            DecodeStep::Request(Request::Reserve | Request::ReserveWithTimeout(Seconds(1..))) => {
                self.preceding = Preceding::BlockingReserve;
            }
            DecodeStep::Request(_) => self.preceding = self.preceding.max(Preceding::OtherCommands),
            DecodeStep::Error { .. } | DecodeStep::Proxy(_) | DecodeStep::Foreign(_) => {
                self.permit = None
            }
        }
        self.pace = Pace::default();
        Some(step)
    }

    /// Waits for the permit of a put that is its connection's only unanswered command.
    pub(super) async fn reserve(
        pool: &BodyPool,
        client: Option<usize>,
        target: PutTarget,
        bytes: usize,
        is_proxied: bool,
    ) -> Result<Permit, BodyRefusal> {
        // A proxy hides a stall of this group by waiting or moving, but would pass an error on to
        // its client. It cannot detect the failure of another group.
        let limit = match target {
            _ if !is_proxied => pool.wait_max(),
            PutTarget::Local => Duration::MAX,
            PutTarget::Remote(_) | PutTarget::Moving => 3 * pool.wait_max(),
        };
        pool.reserve(&(client, target, Preceding::OnlyPuts), bytes, limit)
            .await
    }

    pub(super) fn set_permit(&mut self, permit: Option<Permit>) {
        self.permit = permit;
    }

    /// See [`Pace::stalled`].
    pub(super) async fn stalled(&mut self, decoder: &Decoder, stall_timeout: Duration) {
        let (Some(permit), Some(1..)) = (&self.permit, decoder.announced_body_bytes()) else {
            return std::future::pending().await;
        };
        self.pace
            .stalled(permit, decoder.buffered(), stall_timeout)
            .await;
    }
}
