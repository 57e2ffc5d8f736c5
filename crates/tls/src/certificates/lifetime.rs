//! The validity period of a loaded certificate, and when its renewal is overdue.

use std::path::Path;

use rustls::pki_types::{CertificateDer, UnixTime};

use super::describe;

/// A renewal is overdue in the last twentieth of the lifetime: 72 minutes of a day, or 4.5 days of
/// 90. cert-manager renews with a third left, and some other tools with only a tenth.
const OVERDUE_DIVISOR: i64 = 20;
/// Long-lived certificates are renewed a fixed time ahead, such as 15 or 30 days.
const OVERDUE_SECONDS_MAX: i64 = 7 * 86_400;

/// The validity period of one certificate, in Unix seconds.
#[derive(Clone, Debug)]
pub(crate) struct Lifetime {
    /// Names the certificate and, if it was loaded from one, its file.
    pub description: String,
    subject: Vec<u8>,
    not_before: i64,
    pub not_after: i64,
}

impl Lifetime {
    /// Returns the lifetime of each readable certificate of the file at `path`.
    pub(crate) fn of_all(path: &Path, certificates: &[CertificateDer<'_>]) -> Vec<Self> {
        certificates
            .iter()
            .filter_map(Self::of)
            .map(|lifetime| Self {
                description: format!("{} in {}", lifetime.description, path.display()),
                ..lifetime
            })
            .collect()
    }

    /// Returns `None` if the certificate is unreadable.
    pub(crate) fn of(der: &CertificateDer<'_>) -> Option<Self> {
        let (not_before, not_after) = describe::validity(der)?;
        Some(Self {
            description: describe::summary(der),
            subject: describe::subject_and_issuer(der)?.0,
            not_before,
            not_after,
        })
    }

    #[cfg(test)]
    pub(crate) fn between(not_before: i64, not_after: i64) -> Self {
        Self {
            description: String::new(),
            subject: Vec::new(),
            not_before,
            not_after,
        }
    }

    /// How many seconds before the expiry a renewal becomes overdue.
    pub(crate) fn overdue_margin(&self) -> i64 {
        ((self.not_after - self.not_before) / OVERDUE_DIVISOR).clamp(0, OVERDUE_SECONDS_MAX)
    }

    pub(crate) fn contains(&self, now: i64) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }

    /// Whether this certificate has the same subject as `other`, and expires later.
    pub(crate) fn renews(&self, other: &Self) -> bool {
        self.subject == other.subject && self.not_after > other.not_after
    }

    /// Describes the expiry if the certificate should have been renewed by `now`.
    pub(crate) fn overdue_renewal(&self, now: i64) -> Option<String> {
        if self.not_after - now >= self.overdue_margin() {
            return None;
        }
        let verb = if now > self.not_after {
            "expired"
        } else {
            "expires"
        };
        let time = describe::format_time(self.not_after);
        Some(format!("{} {verb} on {time}", self.description))
    }
}

/// Returns the system time in Unix seconds.
pub(crate) fn unix_now() -> i64 {
    i64::try_from(UnixTime::now().as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_late_renewal_is_overdue() {
        for (days, hours_left, is_overdue) in [
            (1, 8, false),
            (1, 2, false),
            (1, 1, true),
            (90, 7 * 24, false),
            (90, 4 * 24, true),
            (3_650, 15 * 24, false),
            (3_650, 6 * 24, true),
            (3_650, -1, true),
        ] {
            let lifetime = Lifetime::between(0, days * 86_400);
            let found = lifetime.overdue_renewal(lifetime.not_after - hours_left * 3_600);
            assert_eq!(found.is_some(), is_overdue, "{hours_left} h of {days} days");
        }
    }
}
