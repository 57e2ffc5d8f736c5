//! Idempotency keys. The hashes are replicated state, so their inputs must not change.

use http::HeaderMap;
use trellis_api::{IDEMPOTENCY_KEY, Problem, RawRequest};
use trellis_queue::managed;
use trellis_tls::sha256;
use trellis_types::limits;

/// Identifies a request by its `Idempotency-Key`. A retry must have the same `content`.
pub(crate) fn request_id(
    headers: &HeaderMap,
    kind: &str,
    content: &[u8],
) -> Result<Option<managed::Request>, Problem> {
    let Some(key) = headers.get(IDEMPOTENCY_KEY) else {
        return Ok(None);
    };
    let key = key.as_bytes();
    let max = limits::IDEMPOTENCY_KEY_BYTES_MAX;
    if !(1..=max).contains(&key.len()) || !key.iter().all(u8::is_ascii_graphic) {
        let detail =
            format!("the key must have 1 to {max} printable ASCII characters and no spaces");
        return Err(Problem::malformed("Idempotency-Key", detail));
    }
    Ok(Some(managed::Request {
        hash: hash(kind, key),
        fingerprint: hash("content", content)[0],
    }))
}

/// As [`request_id`], for routes on which earlier releases ignored the key. Their clients may send any key, or the same
/// key with different requests, so nothing is refused: only an identical request to the same resource is a retry.
pub(crate) fn lenient_request_id(
    raw: &RawRequest,
    kind: &str,
    resource: &str,
) -> Option<managed::Request> {
    let key = raw
        .headers
        .get(IDEMPOTENCY_KEY)
        .filter(|key| !key.is_empty())?;
    let identity = [key.as_bytes(), resource.as_bytes(), &raw.body].join(&0);
    Some(managed::Request {
        hash: hash(kind, &identity),
        fingerprint: 0,
    })
}

/// Hashes a client-chosen identifier within the namespace `kind`.
pub fn hash(kind: &str, text: &[u8]) -> [u64; 2] {
    let hash = sha256(&[kind.as_bytes(), &[0], text].concat());
    let word = |at: usize| {
        let bytes = hash.iter().skip(at).take(8);
        bytes.fold(0, |word, byte| word << 8 | u64::from(*byte))
    };
    [word(0), word(8)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_different_kinds_do_not_collide() {
        assert_eq!(hash("send", b"a"), hash("send", b"a"));
        assert_ne!(hash("send", b"a"), hash("pull", b"a"));
        assert_ne!(hash("send", b"a"), hash("send", b"b"));
    }
}
