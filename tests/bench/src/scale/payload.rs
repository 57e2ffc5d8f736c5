//! Generates Laravel payloads that compress poorly.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The size of a large payload, which is close to the default size limit of a body.
const LARGE_BYTES: usize = 60_000;

/// Returns the next number of a pseudorandom sequence.
pub(super) fn random() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let mut hasher = DefaultHasher::new();
    NEXT.fetch_add(1, Ordering::Relaxed).hash(&mut hasher);
    hasher.finish()
}

/// Returns a payload of about `bytes` bytes with few fields.
pub(super) fn plain(bytes: usize) -> String {
    let mut body = first_fields() + r#","padding":""#;
    while body.len() < bytes {
        body += &format!("{:x}", random());
    }
    body + "\"}"
}

/// Returns a payload with thousands of fields, which is the most expensive kind to decode.
pub(super) fn large() -> String {
    // All bodies reuse the same fields. That does not help compression, because each body is larger
    // than a compression block.
    static FIELDS: LazyLock<String> = LazyLock::new(|| {
        let field = |_| format!(r#","{:05x}":{}"#, random() % 0x10_0000, random() % 10);
        (0..LARGE_BYTES / field(0).len()).map(field).collect()
    });
    first_fields() + &FIELDS + "}"
}

/// Returns the start of a payload. The backslash escapes in `displayName` force a text search to
/// decode the body.
fn first_fields() -> String {
    let (id, class) = (random(), random() % 200);
    format!(r#"{{"uuid":"{id:x}","displayName":"App\\Jobs\\Job{class}","data":{{"command":"N;"}}"#)
}
