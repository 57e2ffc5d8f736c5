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
    /// How long a message may be kept before it returns to the left end.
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
    /// When the records of expired pulls were last deleted.
    pub(super) last_sweep: Arc<Mutex<Option<Instant>>>,
}
