//! Decides whether an earlier handshake may stand for a new one.

use tokio::sync::watch;

use crate::certificates::lifetime::unix_now;

/// Tells whether the certificate files that this side used for a handshake are still current.
/// Create this value before the handshake starts, so that it also notices a reload during it.
#[derive(Debug)]
pub struct HandshakeValidity {
    pub(crate) reloads: watch::Receiver<()>,
    /// In Unix seconds.
    pub(crate) expires_at: i64,
}

impl HandshakeValidity {
    /// Returns false once the files have changed or expired.
    pub fn is_current(&self) -> bool {
        matches!(self.reloads.has_changed(), Ok(false)) && unix_now() <= self.expires_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_or_an_expiry_ends_the_validity() {
        let reloads = watch::Sender::new(());
        let until = |expires_at| HandshakeValidity {
            reloads: reloads.subscribe(),
            expires_at,
        };
        assert!(!until(unix_now() - 1).is_current());
        let validity = until(i64::MAX);
        assert!(validity.is_current());
        reloads.send_replace(());
        assert!(!validity.is_current());
    }
}
