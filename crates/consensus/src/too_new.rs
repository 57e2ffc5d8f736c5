use std::io;

use tokio::sync::watch;
use trellis_queue::FEATURE_LEVEL;

/// The cluster speaks of things that this binary does not understand: it would misread entries, and
/// its state would differ from the others'.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses feature level {cluster}, but this version supports only level {FEATURE_LEVEL}; install a \
     newer version (docs/errors/feature-level.md)"
)]
pub struct TooNew {
    /// The level in use.
    pub cluster: u32,
}

impl TooNew {
    /// Whether this binary understands `level`.
    ///
    /// # Errors
    ///
    /// That it does not.
    pub fn check(level: u32) -> Result<(), Self> {
        match level > FEATURE_LEVEL {
            true => Err(Self { cluster: level }),
            false => Ok(()),
        }
    }

    /// What a store's error says of a level, if that is what it is about.
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}

impl From<TooNew> for io::Error {
    fn from(error: TooNew) -> Self {
        Self::new(io::ErrorKind::Unsupported, error)
    }
}

/// Resolves when something too new was met.
pub(crate) async fn met(mut told: watch::Receiver<Option<TooNew>>) -> TooNew {
    loop {
        if let Some(too_new) = *told.borrow_and_update() {
            return too_new;
        }
        if told.changed().await.is_err() {
            // Raft is gone, and will meet nothing any more.
            std::future::pending::<()>().await;
        }
    }
}
