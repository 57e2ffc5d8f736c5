//! The TLS metrics and the certificate status of a listening port.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use crate::{
    ClientRenewals, Reloadable,
    certificates::{
        describe,
        lifetime::{Lifetime, unix_now},
    },
};

/// Tracks the certificate status and the handshake counts of one port. Clones share the counters.
#[derive(Clone)]
pub struct PortMonitor {
    port: &'static str,
    files: Arc<dyn CertificateFiles>,
    succeeded: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
    client_renewals: Arc<ClientRenewals>,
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

    /// Returns the lifetimes of the certificates that need renewal before they expire.
    fn lifetimes(&self) -> &[Lifetime];
}

/// A [`Reloadable`] with any kind of TLS material.
trait CertificateFiles: Send + Sync {
    fn loaded(&self) -> Arc<dyn Expiring>;
    fn error(&self) -> Option<String>;
    fn read_again(&self);
}

impl<T: Expiring> CertificateFiles for Reloadable<T> {
    fn loaded(&self) -> Arc<dyn Expiring> {
        self.get()
    }

    fn error(&self) -> Option<String> {
        self.reload_error()
    }

    fn read_again(&self) {
        self.refresh();
    }
}

impl PortMonitor {
    /// Creates the monitor, and logs an error if one of the certificates has already expired.
    pub(crate) fn new<T: Expiring>(
        port: &'static str,
        dir: &Path,
        material: &Reloadable<T>,
    ) -> Self {
        let expires_at = material.get().expires_at();
        if expires_at <= unix_now() {
            tracing::error!(
                "a certificate in {} has expired: it was valid until {}",
                dir.display(),
                describe::format_time(expires_at)
            );
        }
        Self {
            port,
            files: Arc::new(material.clone()),
            succeeded: Arc::default(),
            failed: Arc::default(),
            client_renewals: Arc::default(),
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

    /// Describes a loaded certificate or CA whose renewal is overdue, if there is one.
    pub fn overdue_renewal(&self) -> Option<String> {
        let now = unix_now();
        let material = self.files.loaded();
        material
            .lifetimes()
            .iter()
            .find_map(|lifetime| lifetime.overdue_renewal(now))
    }

    /// Returns the record of the certificates that this port's clients use.
    pub fn client_renewals(&self) -> &ClientRenewals {
        &self.client_renewals
    }

    /// See [`Reloadable::reload_error`].
    pub fn reload_error(&self) -> Option<String> {
        self.files.error()
    }

    /// See [`Reloadable::refresh`].
    pub fn refresh(&self) {
        self.files.read_again();
    }

    pub fn metrics(&self) -> PortMetrics {
        PortMetrics {
            port: self.port,
            certificate_expiry: self.files.loaded().expires_at(),
            reload_failed: self.reload_error().is_some(),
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
