//! Signs webhooks according to the Standard Webhooks specification, so that receivers can verify
//! the sender.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use trellis_types::limits::IDEMPOTENCY_WINDOW_MS;

/// The prefix of every secret.
const PREFIX: &str = "whsec_";
/// The allowed length of a decoded key.
const KEY_BYTES: std::ops::RangeInclusive<usize> = 24..=64;

/// A signing secret. It is shown to the user only once, when it is created.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    secret: String,
    /// The Unix time in seconds at which a rotated secret expires. `None` until a newer secret
    /// replaces it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    until: Option<u64>,
    /// The idempotent request that generated the secret, so that a retry of it returns the same
    /// secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    request: Option<GeneratedBy>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct GeneratedBy {
    hash: [u64; 2],
    /// When the request was made, in seconds since 1970.
    at: i64,
}

impl Secret {
    /// Records the idempotent request, if any, that generates this secret at `now` (seconds since
    /// 1970).
    pub fn generated_by(self, request: Option<[u64; 2]>, now: i64) -> Self {
        Self {
            request: request.map(|hash| GeneratedBy { hash, at: now }),
            ..self
        }
    }

    /// Finds the secret in `stored` that an earlier attempt of the same idempotent request
    /// generated.
    pub fn find_original<'a>(&self, stored: &'a [Self]) -> Option<&'a Self> {
        let retry = self.request?;
        stored.iter().find(|secret| {
            secret.request.is_some_and(|first| {
                first.hash == retry.hash
                    && first.at.abs_diff(retry.at) <= IDEMPOTENCY_WINDOW_MS / 1_000
            })
        })
    }

    /// Generates a random secret.
    pub fn random() -> Self {
        // This generator is cryptographically secure. The system seeds it, or the simulation does.
        let key: [u8; 32] = rand::random();
        Self {
            secret: format!("{PREFIX}{}", STANDARD.encode(key)),
            until: None,
            request: None,
        }
    }

    /// Parses a secret that the receiver already has.
    ///
    /// # Errors
    ///
    /// Returns a description of the expected format.
    pub fn parse(text: &str) -> Result<Self, String> {
        let is_secret = decode_key(text).is_some_and(|key| KEY_BYTES.contains(&key.len()));
        if is_secret {
            Ok(Self {
                secret: text.to_owned(),
                until: None,
                request: None,
            })
        } else {
            Err(format!(
                "a secret must be {PREFIX} followed by {} to {} random bytes in base64",
                KEY_BYTES.start(),
                KEY_BYTES.end()
            ))
        }
    }

    /// Returns the secret in clear text, to be shown once for configuring the receiver.
    pub fn text(&self) -> &str {
        &self.secret
    }

    /// Makes the secret expire no later than `until`.
    #[must_use]
    pub fn expiring_at(mut self, until: u64) -> Self {
        self.until = Some(self.until.map_or(until, |before| before.min(until)));
        self
    }

    /// Whether the secret is still used for signing at `now`.
    pub fn is_valid(&self, now: u64) -> bool {
        self.until.is_none_or(|until| now < until)
    }
}

/// Redacts the secret, so that it never appears in logs or test output.
impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Secret({PREFIX}…, until {:?})", self.until)
    }
}

fn decode_key(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text.strip_prefix(PREFIX)?).ok()
}

/// Builds the `webhook-signature` header, with one signature for each secret that is valid at
/// `now`.
pub(crate) fn sign(secrets: &[Secret], id: &str, now: u64, body: &[u8]) -> String {
    let head = format!("{id}.{now}.");
    let valid = secrets.iter().filter(|secret| secret.is_valid(now));
    let signatures = valid.filter_map(|secret| {
        let key = decode_key(&secret.secret)?;
        let code = trellis_tls::hmac_sha256(&key, &[head.as_bytes(), body]);
        Some(format!("v1,{}", STANDARD.encode(code)))
    });
    signatures.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values come from the example in the specification.
    #[test]
    fn the_signature_matches_the_specification() {
        let secret = Secret::parse("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").expect("a secret");
        let body = br#"{"test": 2432232314}"#;
        let signature = sign(
            &[secret],
            "msg_p5jXN8AQM9LWM0D4loKWxJek",
            1_614_265_330,
            body,
        );
        assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn a_rotated_secret_keeps_signing_until_it_expires() {
        let old = Secret::random().expiring_at(100);
        let new = Secret::random();
        let count = |now| {
            sign(&[new.clone(), old.clone()], "msg_1", now, b"")
                .split(' ')
                .count()
        };
        assert_eq!((count(99), count(100)), (2, 1));
        assert!(!format!("{old:?}").contains(&old.text()[10..]), "{old:?}");
    }

    #[test]
    fn malformed_secrets_are_rejected() {
        for invalid in [
            "",
            "whsec_",
            "whsec_c2hvcnQ=",
            "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
            "whsec_%%%%",
        ] {
            assert!(Secret::parse(invalid).is_err(), "{invalid}");
        }
    }
}
