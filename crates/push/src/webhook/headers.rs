//! The request headers of a webhook.

use std::{collections::BTreeMap, fmt};

use http::{HeaderMap, HeaderName};
use reqwest::Url;
use serde::{Deserialize, Serialize};

/// The header that identifies the message, as in the Standard Webhooks specification.
pub(super) const WEBHOOK_ID: &str = "webhook-id";
/// The header that counts the deliveries of the message.
pub(super) const QUEUE_ATTEMPT: &str = "queue-attempt";

/// The maximum number of custom headers.
const COUNT_MAX: usize = 16;
/// The limit for all names and values together.
const BYTES_MAX: usize = 8 * 1024;
/// Headers that Trellis sets, or that control the connection or the encoding of the body.
const RESERVED: [&str; 18] = [
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "expect",
    "host",
    "keep-alive",
    "proxy-connection",
    QUEUE_ATTEMPT,
    "queue-name",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "user-agent",
    WEBHOOK_ID,
    "webhook-signature",
    "webhook-timestamp",
];

/// Whether a request is a webhook delivery from a Trellis node.
///
/// Every release sends `webhook-id` and `queue-attempt`, and users cannot override either. Both are
/// required here, because other webhook senders also use `webhook-id`.
pub fn is_webhook_delivery(headers: &HeaderMap) -> bool {
    headers.contains_key(WEBHOOK_ID) && headers.contains_key(QUEUE_ATTEMPT)
}

/// The scheme, host and port of a URL, or nothing if it is invalid.
pub fn url_origin(url: &str) -> String {
    Url::parse(url)
        .map(|url| url.origin().ascii_serialization())
        .unwrap_or_default()
}

/// Custom header values by lowercase name. The values are secrets, so `Debug` omits them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Headers(BTreeMap<String, String>);

impl Headers {
    /// Validates headers.
    ///
    /// # Errors
    ///
    /// The reason for the refusal, which never contains a value.
    pub fn parse(given: &BTreeMap<String, String>) -> Result<Self, String> {
        let bytes: usize = given
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        if given.len() > COUNT_MAX || bytes > BYTES_MAX {
            return Err(format!(
                "a webhook may have at most {COUNT_MAX} custom headers, with {BYTES_MAX} bytes in total"
            ));
        }
        let mut headers = BTreeMap::new();
        for (name, value) in given {
            let name = HeaderName::from_bytes(name.as_bytes())
                .map_err(|_| format!("invalid header name {name:?}"))?;
            if RESERVED.contains(&name.as_str()) {
                return Err(format!(
                    "the header {name} is controlled by Trellis and cannot be set"
                ));
            }
            if !value
                .bytes()
                .all(|byte| byte.is_ascii_graphic() || byte == b' ')
            {
                return Err(format!(
                    "the value of the header {name} may contain only printable ASCII characters"
                ));
            }
            if headers
                .insert(name.as_str().to_owned(), value.trim().to_owned())
                .is_some()
            {
                return Err(format!("the header {name} is specified more than once"));
            }
        }
        Ok(Self(headers))
    }

    /// Whether there are no headers.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether headers that were set for the URL `from` may be sent to the URL `to`. They are often
    /// credentials, which belong to one scheme, host and port.
    pub fn may_follow(&self, from: &str, to: &str) -> bool {
        self.is_empty() || url_origin(from) == url_origin(to)
    }

    /// The names, sorted.
    pub fn names(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// The names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<Headers, String> {
        Headers::parse(
            &pairs
                .iter()
                .map(|&(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        )
    }

    #[test]
    fn names_are_lowercased_and_values_are_not_printed() {
        let headers = parse(&[("X-Key", " private ")]).expect("valid headers");
        assert_eq!(headers.iter().collect::<Vec<_>>(), [("x-key", "private")]);
        assert_eq!(format!("{headers:?}"), r#"{"x-key"}"#);
    }

    #[test]
    fn headers_follow_a_url_only_within_its_origin() {
        let headers = parse(&[("X-Key", "private")]).expect("valid headers");
        let from = "https://a.example/in";
        assert!(headers.may_follow(from, "https://A.example:443/other?b=1"));
        for to in [
            "https://b.example/in",
            "https://b.a.example/in",
            "https://a.example:8443/in",
            "http://a.example:443/in",
        ] {
            assert!(!headers.may_follow(from, to), "{to}");
            assert!(Headers::default().may_follow(from, to), "{to}");
        }
    }

    #[test]
    fn refusals_name_the_cause_without_the_value() {
        let long = "private".repeat(BYTES_MAX);
        for (pairs, cause) in [
            (vec![("", "private")], "invalid header name"),
            (vec![("x key", "private")], "invalid header name"),
            (vec![("Webhook-ID", "private")], "controlled by Trellis"),
            (vec![("x-key", "private\r\nhost: a")], "printable ASCII"),
            (vec![("x-key", "private"), ("X-Key", "b")], "more than once"),
            (vec![("x-key", long.as_str())], "in total"),
        ] {
            let error = parse(&pairs).expect_err(cause);
            assert!(
                error.contains(cause) && !error.contains("private"),
                "{error}"
            );
        }
    }
}
