//! Hashes of idempotency keys. They are stored in the replicated state, so the way they are
//! computed must not change.

use trellis_api::{IDEMPOTENCY_KEY, Problem};
use trellis_queue::managed;
pub use trellis_queue::managed::hash;
use trellis_types::limits;

use crate::context::Context;

/// Identifies a request by its caller and `Idempotency-Key`, within the namespace `kind`. A retry
/// must have the same `content`. Returns `None` without the header.
pub(crate) fn request_id(
    cx: &Context<'_>,
    kind: &str,
    content: &[u8],
) -> Result<Option<managed::IdempotencyKey>, Problem> {
    let Some(header) = cx.raw.headers.get(IDEMPOTENCY_KEY) else {
        return Ok(None);
    };
    let key = check_key(header.as_bytes())?;
    Ok(Some(identify(cx, kind, header.as_bytes(), &key, content)))
}

/// Fails if the request has an `Idempotency-Key`, because `action` cannot honor one.
pub(crate) fn refuse_key(cx: &Context<'_>, action: &str) -> Result<(), Problem> {
    if !cx.raw.headers.contains_key(IDEMPOTENCY_KEY) {
        return Ok(());
    }
    let detail = format!(
        "{action} cannot recognize a repeated request: omit the Idempotency-Key, or use `POST …/messages` of a managed queue"
    );
    Err(Problem::malformed("Idempotency-Key", detail))
}

/// Returns a key that is the same for all callers, so that they send one copy of a message.
pub(crate) fn shared_key(kind: &str, content: &[u8]) -> managed::IdempotencyKey {
    managed::IdempotencyKey {
        hash: hash(kind, content),
        scoped_hash: None,
        fingerprint: 0,
    }
}

/// Identifies one item of a batch. With the key `k`, the item `msg_7` is the same as a request of
/// its own that has the key `k-msg_7` and the content `msg_7`.
pub(crate) fn item_id(
    cx: &Context<'_>,
    kind: &str,
    item: &str,
) -> Result<Option<managed::IdempotencyKey>, Problem> {
    let Some(header) = cx.raw.headers.get(IDEMPOTENCY_KEY) else {
        return Ok(None);
    };
    let key = [check_key(header.as_bytes())?.as_slice(), item.as_bytes()].join(&b'-');
    Ok(Some(identify(cx, kind, &key, &key, item.as_bytes())))
}

fn identify(
    cx: &Context<'_>,
    kind: &str,
    header: &[u8],
    key: &[u8],
    content: &[u8],
) -> managed::IdempotencyKey {
    let scoped_hash = cx
        .caller
        .identity()
        .map(|caller| hash(kind, &[caller.as_bytes(), key].join(&0)));
    managed::IdempotencyKey {
        hash: hash(kind, header),
        scoped_hash,
        fingerprint: hash("content", content)[0],
    }
}

fn check_key(header: &[u8]) -> Result<Vec<u8>, Problem> {
    parse_key(header).ok_or_else(|| {
        let max = limits::IDEMPOTENCY_KEY_BYTES_MAX;
        let detail = format!(
            "the key must have 1 to {max} printable ASCII characters, and quotes if it has spaces"
        );
        Problem::malformed("Idempotency-Key", detail)
    })
}

/// Parses the key. It may be bare, or the quoted string of RFC 8941 that the header's specification
/// requires.
fn parse_key(header: &[u8]) -> Option<Vec<u8>> {
    let bare = || {
        header
            .iter()
            .all(u8::is_ascii_graphic)
            .then(|| header.to_vec())
    };
    let key = unquote(header).or_else(bare)?;
    (1..=limits::IDEMPOTENCY_KEY_BYTES_MAX)
        .contains(&key.len())
        .then_some(key)
}

fn unquote(header: &[u8]) -> Option<Vec<u8>> {
    let mut quoted = header.strip_prefix(b"\"")?.strip_suffix(b"\"")?.iter();
    let mut key = Vec::new();
    while let Some(byte) = quoted.next() {
        key.push(match byte {
            b'\\' => *quoted.next().filter(|next| matches!(next, b'"' | b'\\'))?,
            b' '..=b'~' if *byte != b'"' => *byte,
            _ => return None,
        });
    }
    (!key.is_empty()).then_some(key)
}

/// As [`request_id`], for routes on which earlier releases ignored the key.
///
/// Existing clients may send an invalid key, or reuse a key for different requests, so nothing is
/// refused. A request counts as a retry only if its key, resource and body are all the same.
pub(crate) fn lenient_request_id(
    cx: &Context<'_>,
    kind: &str,
    resource: &str,
) -> Option<managed::IdempotencyKey> {
    let raw = cx.raw;
    let header = raw.headers.get(IDEMPOTENCY_KEY);
    let key = header.filter(|key| !key.is_empty())?;
    let identity = [key.as_bytes(), resource.as_bytes(), &raw.body].join(&0);
    let caller = cx.caller.identity();
    Some(managed::IdempotencyKey {
        hash: hash(kind, &identity),
        scoped_hash: caller.map(|caller| hash(kind, &[caller.as_bytes(), &identity].join(&0))),
        fingerprint: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_may_be_quoted() {
        for (header, key) in [
            ("k", Some("k")),
            (r#""k""#, Some("k")),
            (r#""a \"b\"""#, Some(r#"a "b""#)),
            // Earlier releases accept these as bare keys.
            (r#""""#, Some(r#""""#)),
            (r#""a\b""#, Some(r#""a\b""#)),
            ("a b", None),
            ("", None),
        ] {
            assert_eq!(
                parse_key(header.as_bytes()).as_deref(),
                key.map(str::as_bytes),
                "{header}"
            );
        }
    }

    #[test]
    fn keys_of_different_kinds_do_not_collide() {
        assert_eq!(hash("send", b"a"), hash("send", b"a"));
        assert_ne!(hash("send", b"a"), hash("pull", b"a"));
        assert_ne!(hash("send", b"a"), hash("send", b"b"));
    }
}
