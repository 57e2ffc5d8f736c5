use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use crate::{Reloadable, describe};

/// How the certificates of one port are, and what became of handshakes there. Clones are the same.
#[derive(Clone)]
pub struct PortMonitor {
    port: &'static str,
    certificate_status: Arc<dyn Fn() -> (i64, bool) + Send + Sync>,
    succeeded: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
}

/// The same at one moment, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortMetrics {
    /// `peers`, `admin`, `clients`.
    pub port: &'static str,
    /// When the first certificate in use expires, in seconds since 1970.
    pub certificate_expiry: i64,
    /// Whether the files on disk are no good, so that older ones are in use.
    pub reload_failed: bool,
    /// Handshakes that came about.
    pub succeeded: u64,
    /// Those that did not.
    pub failed: u64,
}

/// What was made of a folder's certificates.
pub(crate) trait Expiring: Send + Sync + 'static {
    /// When the first of them expires, in seconds since 1970.
    fn expires_at(&self) -> i64;
}

impl PortMonitor {
    pub(crate) fn new<T: Expiring>(
        port: &'static str,
        dir: &Path,
        material: &Reloadable<T>,
    ) -> Self {
        let expires_at = material.get().expires_at();
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        if expires_at <= i64::try_from(now).unwrap_or_default() {
            tracing::error!(
                "a certificate in {} has expired: it was valid until {}",
                dir.display(),
                describe::format_time(expires_at)
            );
        }
        let material = material.clone();
        Self {
            port,
            certificate_status: Arc::new(move || {
                (
                    material.get().expires_at(),
                    material.reload_error().is_some(),
                )
            }),
            succeeded: Arc::default(),
            failed: Arc::default(),
        }
    }

    pub(crate) fn record_handshake(&self, succeeded: bool) {
        let counter = if succeeded {
            &self.succeeded
        } else {
            &self.failed
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// As it is now.
    pub fn metrics(&self) -> PortMetrics {
        let (certificate_expiry, reload_failed) = (self.certificate_status)();
        PortMetrics {
            port: self.port,
            certificate_expiry,
            reload_failed,
            succeeded: self.succeeded.load(Ordering::Relaxed),
            failed: self.failed.load(Ordering::Relaxed),
        }
    }
}

impl std::fmt::Debug for PortMonitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.metrics().fmt(f)
    }
}
