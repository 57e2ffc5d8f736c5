//! Tracks whether clients renew their certificates in time.
//!
//! Only handshakes count. An open connection proves nothing, because its client may have renewed
//! the certificate since, and may have presented the new one only to another node.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::{
    ClientCertificate,
    certificates::lifetime::{Lifetime, unix_now},
};

/// A client is forgotten this long after its last successful handshake.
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
    /// Describes the expiry if the certificate was presented when its renewal was overdue.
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
}

impl ClientRenewals {
    /// Records a successful handshake.
    pub fn record(&self, holder: CertificateHolder, certificate: &ClientCertificate) {
        self.record_at(holder, &certificate.lifetime, unix_now());
    }

    /// Returns the status of each client that has connected within the last day.
    pub fn statuses(&self) -> Vec<RenewalStatus> {
        self.statuses_at(unix_now())
    }

    fn record_at(&self, holder: CertificateHolder, lifetime: &Lifetime, now: i64) {
        let mut holders = self.0.lock();
        let mut latest_expiry = lifetime.not_after;
        if let Some(known) = holders.get(&holder) {
            let is_renewal = lifetime.not_after > known.latest_expiry;
            let is_older_in_use = known.lifetime.not_after < lifetime.not_after
                && now.abs_diff(known.time) < IN_USE_SECONDS;
            if is_older_in_use && !is_renewal {
                return;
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
        };
        holders.insert(holder, presented);
    }

    fn statuses_at(&self, now: i64) -> Vec<RenewalStatus> {
        let mut holders = self.0.lock();
        holders.retain(|_, known| known.instant.elapsed() < RETENTION);
        holders
            .iter()
            .map(|(holder, known)| {
                let was_overdue = known.lifetime.overdue_renewal(known.time).is_some();
                RenewalStatus {
                    holder: holder.clone(),
                    expires_at: known.lifetime.not_after,
                    overdue_renewal: if was_overdue {
                        known.lifetime.overdue_renewal(now)
                    } else {
                        None
                    },
                }
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_certificate_that_is_presented_late_is_overdue() {
        // The renewal of `old` is overdue after 1,900.
        let old = &Lifetime::between(0, 2_000);
        let new = &Lifetime::between(1_500, 3_500);
        let mixed = [(new, 1_500), (old, 1_910), (new, 1_911)];
        for (case, handshakes, now, is_overdue) in [
            ("an old connection", vec![(old, 10)], 1_990, false),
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
                let holder = CertificateHolder {
                    name: "shop".to_owned(),
                    is_listed: true,
                };
                renewals.record_at(holder, lifetime, time);
            }
            let status = renewals.statuses_at(now).remove(0);
            assert_eq!(status.overdue_renewal.is_some(), is_overdue, "{case}");
        }
    }
}
