//! The state of the Adf port.

use std::{collections::HashSet, sync::Arc, time::Instant};

use parking_lot::Mutex;
use trellis_service::LocalQueues;
use trellis_types::Seconds;

use crate::api::admission::Admission;

/// Time limits of pulls over HTTP. WebSocket pulls have none.
#[derive(Clone, Copy, Debug)]
pub struct AdfSettings {
    /// How long a pull waits for a message.
    pub wait: Seconds,
    /// How long a client has to settle a message before it is delivered again.
    pub timeout: Seconds,
}

/// The state that all routes share.
#[derive(Clone)]
pub(super) struct AdfState {
    pub(super) admission: Admission,
    pub(super) local: LocalQueues,
    pub(super) settings: AdfSettings,
    /// The request IDs of HTTP pulls that are waiting at this node.
    pub(super) waiting_ids: Arc<Mutex<HashSet<String>>>,
    /// When this node last started a sweep of stale pull records.
    pub(super) last_sweep: Arc<Mutex<Option<Instant>>>,
}
