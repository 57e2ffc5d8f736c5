//! The TLS metrics of a listening port.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use crate::{Reloadable, certificates::describe};

/// Tracks the certificate status and the handshake counts of one port. Clones share the counters.
#[derive(Clone)]
pub struct PortMonitor {
    port: &'static str,
    /// Returns the earliest certificate expiry, and whether a reload has failed.
    certificate_status: Arc<dyn Fn() -> (i64, bool) + Send + Sync>,
    succeeded: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
}

/// The values of a [`PortMonitor`] at one point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortMetrics {
    /// The port's label, such as `peers`, `admin` or `clients`.
    pub port: &'static str,
    /// The earliest expiry of a loaded certificate, in Unix seconds.
    pub certificate_expiry: i64,
    /// Whether the files on disk have been invalid for longer than a short grace period. An earlier
    /// version is then still in use.
    pub reload_failed: bool,
    /// The number of successful handshakes.
    pub succeeded: u64,
    /// The number of handshakes that ended with an error. Those abandoned after a timeout are
    /// deliberately not counted on any port, because a silent connection says nothing about
    /// certificates or protocol versions.
    pub failed: u64,
}

/// TLS material that contains certificates with an expiry.
pub(crate) trait Expiring: Send + Sync + 'static {
    /// Returns the earliest expiry of the certificates, in Unix seconds.
    fn expires_at(&self) -> i64;
}

impl PortMonitor {
    /// Creates the monitor, and logs an error if one of the certificates has already expired.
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
