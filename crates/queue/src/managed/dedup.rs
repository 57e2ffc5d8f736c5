//! Deduplication IDs and their modes.

use sha2::{Digest as _, Sha256};

/// A message's deduplication settings. While its ID is remembered, the queue ignores later messages
/// with the same ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dedup {
    /// The hash of the deduplication ID that the sender chose.
    pub hash: [u64; 2],
    pub mode: DedupMode,
    /// How long the ID is remembered in the modes [`DedupMode::Window`] and
    /// [`DedupMode::FullWindow`]. With [`DedupMode::Latest`], how long after the first send the
    /// later ones may postpone the message; 0 means that they do not.
    pub window_ms: u64,
}

/// How long a deduplication ID is remembered. Except with `FullWindow`, it is also forgotten when
/// the message is buried, dead-lettered, dropped, deleted or moved, or when it expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DedupMode {
    /// For `window_ms` after the send, even if the message is acknowledged sooner.
    Window,
    /// Until the message is first delivered.
    UntilStarted,
    /// Until the message is acknowledged.
    UntilDone,
    /// For `window_ms` after the send, even if the message is dead-lettered or moved. Only a
    /// deletion ends the window early.
    FullWindow,
    /// Until the message is first delivered, and a later message replaces it.
    Latest,
}

/// Hashes a client's text within the namespace `kind`. The result is stored in the replicated
/// state, so it must never change. A collision could discard a message, hence SHA-256.
pub fn hash(kind: &str, text: &[u8]) -> [u64; 2] {
    let digest = Sha256::new()
        .chain_update(kind)
        .chain_update([0])
        .chain_update(text)
        .finalize();
    let word = |at: usize| {
        let bytes = digest.iter().skip(at).take(8);
        bytes.fold(0, |word: u64, byte| word << 8 | u64::from(*byte))
    };
    [word(0), word(8)]
}
