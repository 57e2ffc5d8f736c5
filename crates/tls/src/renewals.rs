//! Tracks whether clients renew their certificates in time.
//!
//! A renewal is overdue if a client presents the old certificate late. It is also overdue if a
//! connection is still open then, and the client has presented no later certificate to this node.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::{
    ClientCertificate,
    certificates::lifetime::{Lifetime, unix_now},
};

/// A client is forgotten this long after its last successful handshake, unless it is connected.
const RETENTION: Duration = Duration::from_secs(86_400);

/// If a client uses several certificates side by side, one that has not been presented for this
/// many seconds counts as replaced. A proxy connects to each node every five seconds.
const IN_USE_SECONDS: u64 = 30;

/// Bounds the memory and the metric's series. A further client replaces the least recent one.
const HOLDERS_MAX: usize = 1_000;

/// The client to which successive certificates belong.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateHolder {
    /// Contains no character that a metric's label would have to escape.
    pub name: String,
    /// Whether `name` is that of an entry in the access file.
    pub is_listed: bool,
}

impl CertificateHolder {
    /// Names a client that the access file does not restrict after its certificate.
    pub fn of(certificate: &ClientCertificate) -> Self {
        let name = certificate
            .names()
            .first()
            .unwrap_or(&certificate.lifetime.description);
        Self {
            name: name.replace(|c: char| c.is_control() || matches!(c, '"' | '\\'), "?"),
            is_listed: false,
        }
    }
}

/// The certificate that a client currently uses for new connections.
#[derive(Debug)]
pub struct RenewalStatus {
    pub holder: CertificateHolder,
    /// The expiry in Unix seconds.
    pub expires_at: i64,
    /// Describes the expiry if the renewal is overdue.
    pub overdue_renewal: Option<String>,
}

/// The certificates that the clients of one port have presented.
#[derive(Debug, Default)]
pub struct ClientRenewals(Mutex<BTreeMap<CertificateHolder, Presented>>);

#[derive(Debug)]
struct Presented {
    /// The first certificate to expire among those in use.
    lifetime: Lifetime,
    /// When it was last presented, in Unix seconds.
    time: i64,
    /// The same moment on a clock that does not step.
    instant: Instant,
    /// The latest expiry that the client has presented. An even later one shows a renewal.
    latest_expiry: i64,
    /// Each open connection with this certificate holds a clone.
    open_guard: Arc<()>,
}

impl Presented {
    fn is_connected(&self) -> bool {
        Arc::strong_count(&self.open_guard) > 1
    }

    fn overdue_renewal(&self, now: i64) -> Option<String> {
        let was_late = self.lifetime.overdue_renewal(self.time).is_some();
        let is_latest = self.lifetime.not_after == self.latest_expiry;
        if was_late || (is_latest && self.is_connected()) {
            self.lifetime.overdue_renewal(now)
        } else {
            None
        }
    }
}

impl ClientRenewals {
    /// Records a successful handshake.
    pub fn record(&self, holder: CertificateHolder, certificate: &ClientCertificate) {
        let guard = self.record_at(holder, &certificate.lifetime, unix_now());
        certificate.open_guard.get_or_init(|| guard);
    }

    /// Returns the status of each client that is connected, or has connected within the last day.
    pub fn statuses(&self) -> Vec<RenewalStatus> {
        self.statuses_at(unix_now())
    }

    fn record_at(&self, holder: CertificateHolder, lifetime: &Lifetime, now: i64) -> Arc<()> {
        let mut holders = self.0.lock();
        let mut latest_expiry = lifetime.not_after;
        let mut open_guard = Arc::new(());
        if let Some(known) = holders.get(&holder) {
            let is_renewal = lifetime.not_after > known.latest_expiry;
            let is_older_in_use = known.lifetime.not_after < lifetime.not_after
                && now.abs_diff(known.time) < IN_USE_SECONDS;
            if is_older_in_use && !is_renewal {
                return open_guard;
            }
            if lifetime.not_after == known.lifetime.not_after {
                open_guard = Arc::clone(&known.open_guard);
            }
            latest_expiry = latest_expiry.max(known.latest_expiry);
        } else if holders.len() >= HOLDERS_MAX {
            let oldest = holders.values().map(|known| known.instant).min();
            holders.retain(|_, known| Some(known.instant) != oldest);
        }
        let presented = Presented {
            lifetime: lifetime.clone(),
            time: now,
            instant: Instant::now(),
            latest_expiry,
            open_guard: Arc::clone(&open_guard),
        };
        holders.insert(holder, presented);
        open_guard
    }

    fn statuses_at(&self, now: i64) -> Vec<RenewalStatus> {
        let mut holders = self.0.lock();
        holders.retain(|_, known| known.is_connected() || known.instant.elapsed() < RETENTION);
        holders
            .iter()
            .map(|(holder, known)| RenewalStatus {
                holder: holder.clone(),
                expires_at: known.lifetime.not_after,
                overdue_renewal: known.overdue_renewal(now),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shop() -> CertificateHolder {
        CertificateHolder {
            name: "shop".to_owned(),
            is_listed: true,
        }
    }

    #[test]
    fn an_open_connection_is_overdue_until_its_client_presents_a_later_certificate() {
        let old = Lifetime::between(0, 2_000);
        let renewals = ClientRenewals::default();
        let is_overdue = |now| renewals.statuses_at(now)[0].overdue_renewal.is_some();
        let _worker = renewals.record_at(shop(), &old, 10);
        renewals.record_at(shop(), &old, 20);
        assert!(!is_overdue(1_890));
        assert!(is_overdue(1_910));
        renewals.record_at(shop(), &Lifetime::between(1_500, 3_500), 1_500);
        let _other_worker = renewals.record_at(shop(), &old, 1_600);
        assert!(!is_overdue(1_910));
    }

    #[test]
    fn a_certificate_that_is_presented_late_is_overdue() {
        // The renewal of `old` is overdue after 1,900.
        let old = &Lifetime::between(0, 2_000);
        let new = &Lifetime::between(1_500, 3_500);
        let mixed = [(new, 1_500), (old, 1_910), (new, 1_911)];
        for (case, handshakes, now, is_overdue) in [
            ("a closed connection", vec![(old, 10)], 1_990, false),
            ("timely", vec![(old, 10), (new, 1_500)], 1_990, false),
            ("not renewed", vec![(old, 10), (old, 1_910)], 1_910, true),
            ("expired", vec![(old, 1_910)], 2_500, true),
            ("late", vec![(old, 1_910), (new, 1_911)], 1_911, false),
            ("a corrected clock", vec![(old, 1_910)], 100, false),
            ("one of two proxies", mixed.to_vec(), 1_911, true),
            ("both", [&mixed[..], &[(new, 1_950)]].concat(), 1_950, false),
        ] {
            let renewals = ClientRenewals::default();
            for (lifetime, time) in handshakes {
                renewals.record_at(shop(), lifetime, time);
            }
            let status = renewals.statuses_at(now).remove(0);
            assert_eq!(status.overdue_renewal.is_some(), is_overdue, "{case}");
        }
    }
}
