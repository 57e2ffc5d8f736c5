//! The owner of leases on their way from a session to a response (design 16.3).
//!
//! A pull that ends before its reply has left the session is handled in `session/failed_pulls.rs`.

use trellis_types::{JobId, TubeName};

use super::DataPlane;
use crate::DeliveredMessage;

/// Leases that no client has received yet. Dropping this returns their messages to the queue
/// without counting a failure. The node keeps trying until that release commits.
///
/// The leases of a pull with an idempotency key have no such owner, because a retry may have
/// delivered them. That pull gets the default value, which releases nothing.
#[derive(Default)]
#[must_use]
pub struct UndeliveredLeases(Option<Release>);

struct Release {
    data_plane: DataPlane,
    queue: TubeName,
    leases: Vec<(JobId, u32)>,
}

impl UndeliveredLeases {
    /// Takes over leases of `queue`. Each is a message and its attempt number.
    pub fn new(data_plane: &DataPlane, queue: TubeName, leases: Vec<(JobId, u32)>) -> Self {
        Self(Some(Release {
            data_plane: data_plane.clone(),
            queue,
            leases,
        }))
    }

    pub(super) fn of(data_plane: &DataPlane, delivered: &[DeliveredMessage]) -> Self {
        match DeliveredMessage::leases(delivered) {
            Some((queue, leases)) => Self::new(data_plane, queue, leases),
            None => Self::default(),
        }
    }

    /// Leaves the leases as they are, because a response has them or they end in another way.
    pub fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for UndeliveredLeases {
    fn drop(&mut self) {
        if let Some(release) = self.0.take() {
            let context = &release.data_plane.0;
            context
                .with_sessions(|sessions| sessions.release_leases(release.queue, release.leases));
        }
    }
}
