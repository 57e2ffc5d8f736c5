//! The hash function of the digest. It also orders tube names, and derives retry jitter and
//! retention samples.
//!
//! It is implemented here, because it must be the same on every platform and in every release.

#![deny(unused_variables)]

use trellis_types::{IncarnationId, SessionId};

use crate::WorkerInfo;

/// A 64-bit hash in the style of xxHash: one round per word, and a final mixing step.
pub(super) struct RowHasher(u64);

const PRIME_1: u64 = 0x9E37_79B1_85EB_CA87;
const PRIME_2: u64 = 0xC2B2_AE3D_27D4_EB4F;
const PRIME_3: u64 = 0x1656_67B1_9E37_79F9;
const PRIME_4: u64 = 0x85EB_CA77_C2B2_AE63;

impl RowHasher {
    /// `kind` is the seed. Each kind of row uses a different one.
    pub(super) fn new(kind: u64) -> Self {
        Self(PRIME_3.wrapping_mul(kind))
    }

    pub(super) fn write_u64(&mut self, word: u64) {
        let round = word
            .wrapping_mul(PRIME_2)
            .rotate_left(31)
            .wrapping_mul(PRIME_1);
        self.0 = (self.0 ^ round)
            .rotate_left(27)
            .wrapping_mul(PRIME_1)
            .wrapping_add(PRIME_4);
    }

    pub(super) fn write_words<const N: usize>(&mut self, words: [u64; N]) {
        words.into_iter().for_each(|word| self.write_u64(word));
    }

    pub(super) fn write_length(&mut self, length: usize) {
        self.write_u64(u64::try_from(length).unwrap_or(u64::MAX));
    }

    /// Hashes an optional value. Even `None` changes the hash, so do not use this for a field that
    /// is added to an existing kind of row: the digests of older states would change.
    pub(super) fn write_option(&mut self, value: Option<u64>) {
        self.write_u64(value.is_some().into());
        self.write_u64(value.unwrap_or_default());
    }

    /// Hashes a field that a later feature level added. A value of 0 is omitted, so the hash stays
    /// as older releases compute it.
    pub(super) fn write_tagged(&mut self, tag: u64, value: u64) {
        if value != 0 {
            self.write_u64(tag);
            self.write_u64(value);
        }
    }

    /// Like [`Self::write_tagged`], but omits only `None`.
    pub(super) fn write_tagged_option(&mut self, tag: u64, value: Option<u64>) {
        if let Some(value) = value {
            self.write_u64(tag);
            self.write_u64(value);
        }
    }

    /// `None` is omitted, because workers were added in feature level 3.
    pub(super) fn write_worker(&mut self, worker: Option<&WorkerInfo>) {
        if let Some(worker) = worker {
            let WorkerInfo {
                protocol,
                address,
                name,
                token,
            } = worker;
            self.write_tagged(7, *protocol as u64);
            self.write_str(address);
            self.write_str(name);
            self.write_str(token);
        }
    }

    pub(super) fn write_pair(&mut self, high: u32, low: u32) {
        self.write_u64((u64::from(high) << 32) | u64::from(low));
    }

    pub(super) fn write_incarnation(&mut self, incarnation: IncarnationId) {
        let IncarnationId { node, epoch } = incarnation;
        self.write_u64(node.0);
        self.write_u64(epoch.0);
    }

    pub(super) fn write_session(&mut self, session: SessionId) {
        let SessionId {
            incarnation,
            connection,
        } = session;
        self.write_incarnation(incarnation);
        self.write_u64(connection.0);
    }

    pub(super) fn write_labels(&mut self, labels: &[(String, String)]) {
        for (name, value) in labels {
            self.write_str(name);
            self.write_str(value);
        }
    }

    /// Hashes the length first, so that the boundary between two consecutive strings is
    /// unambiguous.
    pub(super) fn write_str(&mut self, text: &str) {
        self.write_bytes(text.as_bytes());
    }

    pub(super) fn write_bytes(&mut self, bytes: &[u8]) {
        self.write_length(bytes.len());
        for chunk in bytes.chunks(8) {
            let little_endian = chunk
                .iter()
                .rev()
                .fold(0_u64, |word, byte| (word << 8) | u64::from(*byte));
            self.write_u64(little_endian);
        }
    }

    pub(super) fn finish(self) -> u64 {
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 33)).wrapping_mul(PRIME_2);
        mixed = (mixed ^ (mixed >> 29)).wrapping_mul(PRIME_3);
        mixed ^ (mixed >> 32)
    }
}
