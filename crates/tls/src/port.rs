use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use crate::{Watched, describe};

/// How the certificates of one port are, and what became of handshakes there. Clones are the same.
#[derive(Clone)]
pub struct PortState {
    port: &'static str,
    look: Arc<dyn Fn() -> (i64, bool) + Send + Sync>,
    done: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
}

/// The same at one moment, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortFigures {
    /// `peers`, `admin`, `clients`.
    pub port: &'static str,
    /// When the first certificate in use expires, in seconds since 1970.
    pub certificate_end: i64,
    /// Whether the files on disk are no good, so that older ones are in use.
    pub reload_failed: bool,
    /// Handshakes that came about.
    pub done: u64,
    /// Those that did not.
    pub failed: u64,
}

/// What was made of a folder's certificates.
pub(crate) trait Ends: Send + Sync + 'static {
    /// When the first of them expires, in seconds since 1970.
    fn ends(&self) -> i64;
}

impl PortState {
    pub(crate) fn new<T: Ends>(port: &'static str, folder: &Path, watched: &Watched<T>) -> Self {
        let ends = watched.get().ends();
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        if ends <= i64::try_from(now).unwrap_or_default() {
            tracing::error!(
                "a certificate in {} has expired: it was valid until {}",
                folder.display(),
                describe::moment(ends)
            );
        }
        let watched = watched.clone();
        Self {
            port,
            look: Arc::new(move || (watched.get().ends(), watched.trouble().is_some())),
            done: Arc::default(),
            failed: Arc::default(),
        }
    }

    pub(crate) fn count(&self, came_about: bool) {
        let counter = if came_about { &self.done } else { &self.failed };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// As it is now.
    pub fn figures(&self) -> PortFigures {
        let (certificate_end, reload_failed) = (self.look)();
        PortFigures {
            port: self.port,
            certificate_end,
            reload_failed,
            done: self.done.load(Ordering::Relaxed),
            failed: self.failed.load(Ordering::Relaxed),
        }
    }
}

impl std::fmt::Debug for PortState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.figures().fmt(f)
    }
}
