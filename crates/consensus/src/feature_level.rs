//! Detects that the cluster uses a feature level that this binary does not support (design 13.2).

use std::io;

use tokio::sync::watch;
use trellis_queue::FEATURE_LEVEL;
use trellis_types::manual_link;

/// The cluster's feature level is higher than this binary supports. If the node continued, it would
/// misinterpret entries and its state would diverge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses feature level {cluster_level}, but this version supports only level {FEATURE_LEVEL}; install a \
     newer version ({})",
    manual_link("docs/operations/troubleshooting.md#the-binary-is-too-old")
)]
pub struct UnsupportedLevelError {
    pub cluster_level: u32,
}

impl UnsupportedLevelError {
    /// Fails if this binary does not support `level`.
    pub fn check(level: u32) -> Result<(), Self> {
        if level > FEATURE_LEVEL {
            Err(Self {
                cluster_level: level,
            })
        } else {
            Ok(())
        }
    }

    /// Extracts this error from a store's I/O error, if that wraps one.
    pub(crate) fn from_io_error(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}

impl From<UnsupportedLevelError> for io::Error {
    fn from(error: UnsupportedLevelError) -> Self {
        Self::new(io::ErrorKind::Unsupported, error)
    }
}

/// Resolves once the node has encountered an unsupported feature level.
pub(crate) async fn wait_for_unsupported(
    mut receiver: watch::Receiver<Option<UnsupportedLevelError>>,
) -> UnsupportedLevelError {
    loop {
        if let Some(error) = *receiver.borrow_and_update() {
            return error;
        }
        if receiver.changed().await.is_err() {
            // The sender is gone because Raft has stopped, so no error can arrive anymore.
            std::future::pending::<()>().await;
        }
    }
}
