//! Generates job bodies, and summarizes them for the history.

use serde::{Deserialize, Serialize};

/// A summary of a job's body. It identifies the job even if no client learned its ID, and reveals
/// altered content.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Body {
    /// A name at the start of the body, which is unique among the puts of a run. `None` if the body
    /// has no readable key.
    pub key: Option<String>,
    /// The body's length.
    pub bytes: u32,
    /// The CRC-32C of the whole body.
    pub crc: u32,
}

/// The byte that separates a body's key from its filler.
const END_OF_KEY: u8 = b'|';

impl Body {
    /// Returns the summary of the body that [`Body::content`] generates from the same arguments.
    pub fn generate(key: &str, bytes: u32) -> Self {
        Self::from_content(&Self::content(key, bytes))
    }

    /// Generates a body of `bytes` bytes: the key, a separator, CRLF, NUL and pseudorandom filler.
    /// The key and the separator are never truncated.
    pub fn content(key: &str, bytes: u32) -> Vec<u8> {
        let mut content = Vec::with_capacity(bytes as usize);
        content.extend_from_slice(key.as_bytes());
        content.push(END_OF_KEY);
        // The bytes that could confuse the codec come first, so that short bodies contain them too.
        content.extend_from_slice(b"\r\n\0");
        let mut state = u64::from(crc32c::crc32c(key.as_bytes())) | 1;
        while content.len() < bytes as usize {
            // Knuth's linear congruential generator, seeded from the key, yields all byte values
            // and different filler for different keys.
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            content.push((state >> 56) as u8);
        }
        content.truncate((bytes as usize).max(key.len() + 1));
        content
    }

    /// Summarizes the bytes of a body.
    pub fn from_content(content: &[u8]) -> Self {
        let key = content
            .iter()
            .position(|byte| *byte == END_OF_KEY)
            .and_then(|end| std::str::from_utf8(&content[..end]).ok())
            .filter(|key| !key.is_empty() && key.len() <= 64)
            .map(str::to_owned);
        Self {
            key,
            bytes: u32::try_from(content.len()).unwrap_or(u32::MAX),
            crc: crc32c::crc32c(content),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_keeps_its_key_and_detects_a_changed_byte() {
        for bytes in [0, 1, 9, 100, 65_535] {
            let content = Body::content("c3-17", bytes);
            assert_eq!(content.len(), (bytes as usize).max(6));
            let body = Body::from_content(&content);
            assert_eq!(body, Body::generate("c3-17", bytes));
            assert_eq!(body.key.as_deref(), Some("c3-17"));
            let mut changed = content.clone();
            if let Some(last) = changed.last_mut() {
                *last ^= 1;
            }
            assert_ne!(Body::from_content(&changed), body);
        }
        assert_eq!(Body::from_content(b"\0\0\0").key, None);
    }
}
