//! The verified certificate of a connected client, and the waits for its expiry.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use rustls::pki_types::CertificateDer;
use tokio::time::sleep;

use crate::certificates::{
    describe,
    lifetime::{Lifetime, unix_now},
};

/// Timers do not follow a step of the system clock, so a wait reads that clock at this interval.
const CLOCK_CHECK_SECONDS: i64 = 5;

/// A move to another connection needs some time, however short the certificate's lifetime is.
const REPLACEMENT_SECONDS_MIN: i64 = 2;

/// The certificate that a client has presented in a successful handshake.
#[derive(Debug)]
pub struct ClientCertificate {
    names: Vec<String>,
    /// The lifetime of the chain's first certificate to expire.
    pub(crate) lifetime: Lifetime,
    /// Shows the record of renewals that this connection is open.
    pub(crate) open_guard: OnceLock<Arc<()>>,
}

impl ClientCertificate {
    /// Reads the chain of a handshake that began at `started_at`, in Unix seconds.
    pub(crate) fn new(chain: &[CertificateDer<'_>], started_at: i64) -> Option<Self> {
        let (leaf, issuers) = chain.split_first()?;
        // A bundle may contain an expired CA, which the verification cannot have used.
        let lifetime = issuers
            .iter()
            .filter_map(Lifetime::of)
            .filter(|issuer| issuer.not_after >= started_at)
            .chain(Lifetime::of(leaf))
            .min_by_key(|lifetime| lifetime.not_after)?;
        Some(Self {
            names: describe::client_names(leaf),
            lifetime,
            open_guard: OnceLock::new(),
        })
    }

    /// Returns the DNS and URI names.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Resolves once a new handshake with this certificate would fail because of its age.
    pub async fn expired(&self) {
        wait_for_clock(self.lifetime.not_after + 1, unix_now).await;
    }

    /// Resolves when a connection that has just been opened should be replaced, so that the client
    /// can present a renewed certificate. Never resolves if too little time is left for that.
    pub async fn replacement_due(&self) {
        match replacement_time(&self.lifetime, unix_now()) {
            Some(time) => wait_for_clock(time, unix_now).await,
            None => std::future::pending().await,
        }
    }
}

impl fmt::Display for ClientCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lifetime.description)
    }
}

/// A connection lasts for at least half of the remaining time, so that a client without a renewed
/// certificate does not reconnect in a loop. With a one-day certificate, it reconnects 72 minutes
/// before the expiry, then 36 minutes before, and so on.
fn replacement_time(lifetime: &Lifetime, now: i64) -> Option<i64> {
    let half = (lifetime.not_after - now) / 2;
    if half < REPLACEMENT_SECONDS_MIN {
        return None;
    }
    Some(
        lifetime.not_after
            - lifetime
                .overdue_margin()
                .clamp(REPLACEMENT_SECONDS_MIN, half),
    )
}

async fn wait_for_clock(time: i64, clock: impl Fn() -> i64) {
    loop {
        let seconds = (time - clock()).min(CLOCK_CHECK_SECONDS);
        if seconds <= 0 {
            return;
        }
        sleep(Duration::from_secs(seconds.unsigned_abs())).await;
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin};

    use rcgen::{CertificateParams, KeyPair, date_time_ymd};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_follows_steps_of_the_clock() {
        let clock = Cell::new(0);
        let mut wait = pin!(wait_for_clock(30, || clock.get()));
        assert!(timeout(Duration::from_secs(1), &mut wait).await.is_err());
        clock.set(-86_400);
        assert!(timeout(Duration::from_secs(60), &mut wait).await.is_err());
        clock.set(30);
        assert!(timeout(Duration::from_secs(6), &mut wait).await.is_ok());
    }

    #[test]
    fn a_client_that_does_not_renew_reconnects_only_a_few_times() {
        let lifetime = Lifetime::between(0, 600);
        let times: Vec<_> =
            std::iter::successors(Some(0), |now| replacement_time(&lifetime, *now)).collect();
        assert_eq!(times, [0, 570, 585, 593, 597]);
    }

    #[test]
    fn a_chain_ends_with_its_first_usable_certificate() {
        let chain = [2040, 2001, 2030].map(|year| {
            let mut params = CertificateParams::default();
            params.not_after = date_time_ymd(year, 1, 1);
            params
                .self_signed(&KeyPair::generate().unwrap())
                .unwrap()
                .der()
                .clone()
        });
        let start_of = |year| date_time_ymd(year, 1, 1).unix_timestamp();
        let certificate = ClientCertificate::new(&chain, start_of(2020)).unwrap();
        assert_eq!(certificate.lifetime.not_after, start_of(2030));
    }
}
