use std::io;

use tokio::sync::watch;
use trellis_queue::FEATURE_LEVEL;

/// The cluster speaks of things that this binary does not understand: it would misread entries, and
/// its state would differ from the others'.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses feature level {cluster_level}, but this version supports only level {FEATURE_LEVEL}; install a \
     newer version (docs/errors/feature-level.md)"
)]
pub struct UnsupportedLevelError {
    /// The level in use.
    pub cluster_level: u32,
}

impl UnsupportedLevelError {
    /// Whether this binary understands `level`.
    ///
    /// # Errors
    ///
    /// That it does not.
    pub fn check(level: u32) -> Result<(), Self> {
        match level > FEATURE_LEVEL {
            true => Err(Self {
                cluster_level: level,
            }),
            false => Ok(()),
        }
    }

    /// What a store's error says of a level, if that is what it is about.
    pub(crate) fn from_io_error(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}

impl From<UnsupportedLevelError> for io::Error {
    fn from(error: UnsupportedLevelError) -> Self {
        Self::new(io::ErrorKind::Unsupported, error)
    }
}

/// Resolves when something too new was met.
pub(crate) async fn wait_for_unsupported(
    mut receiver: watch::Receiver<Option<UnsupportedLevelError>>,
) -> UnsupportedLevelError {
    loop {
        if let Some(error) = *receiver.borrow_and_update() {
            return error;
        }
        if receiver.changed().await.is_err() {
            // Raft is gone, and will meet nothing any more.
            std::future::pending::<()>().await;
        }
    }
}
