//! The queue between `apply`, which closes windows, and the threads that write and flush them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use super::window::WriteWindow;

/// The closed windows that are not written yet, and the progress of writing and flushing.
#[derive(Default)]
pub(super) struct WindowQueue {
    /// The windows, oldest first, each with the time at which it was closed.
    pub(super) windows: VecDeque<(Instant, Arc<WriteWindow>)>,
    /// The applied index of the last written window.
    pub(super) written_index: Option<u64>,
    /// The applied index up to which the state is known to be flushed.
    pub(super) durable_index: Option<u64>,
    /// The size of the windows that were written since the last flush started.
    pub(super) unflushed_bytes: u64,
    pub(super) flush_requested: bool,
    /// The number of snapshots installed since the store was opened. Work that started at a lower
    /// count refers to a state that no longer exists.
    pub(super) install_count: u64,
    /// A snapshot is being installed, and is not the current snapshot yet.
    pub(super) installing: bool,
    /// The store was dropped, so the remaining windows will not be written.
    pub(super) closed: bool,
}
