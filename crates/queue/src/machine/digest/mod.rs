//! The digest: a 64-bit hash of the replicated state, which nodes compare to detect divergence
//! (P7).
//!
//! It is the wrapping sum of one fingerprint per row. `apply` updates it for the rows that it
//! changes, so reading it is free, and it does not depend on how the state was reached.
//!
//! The row kinds, tags and field order are part of the format. A field that a later feature level
//! adds is hashed only if it is set, so older states keep their digests.
//!
//! Every struct is destructured without `..`, and every variable must be used. A new field
//! therefore does not compile until it is hashed.

#![deny(unused_variables)]

mod cluster;
pub(super) mod history;
mod jobs;
mod messages;
mod queues;
mod sessions;

use trellis_types::TubeName;

use super::{Machine, state::Tube};
use crate::{Key, Row, TubeId};

impl Machine {
    /// Returns the digest of the state (P7). Job bodies are covered by their checksums.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the contribution of the row `key` to the digest, or 0 if there is no such row.
    pub(super) fn fingerprint(&self, key: Key) -> u64 {
        self.row(key).map_or(0, |row| fingerprint(&row))
    }

    /// Computes the digest from scratch, by reading all rows.
    pub(super) fn compute_digest(&self) -> u64 {
        Self::digest_of(self.rows())
    }

    /// Returns the digest that [`Self::load`] would give `rows`, without the memory for them.
    pub fn digest_of(rows: impl IntoIterator<Item = Row>) -> u64 {
        // The tube `default` may have no stored row until it first changes.
        let unchanged = Tube::new(TubeName::default_tube()).row(TubeId(1));
        let mut implied = Some(Row::Tube(unchanged));
        let sum = rows.into_iter().fold(0_u64, |sum, row| {
            implied.take_if(|_| matches!(&row, Row::Tube(tube) if tube.name.is_default()));
            sum.wrapping_add(fingerprint(&row))
        });
        sum.wrapping_add(implied.as_ref().map_or(0, fingerprint))
    }
}

/// Hashes every field of a row. Each kind of row seeds its hash with a unique number. The numbers 1
/// to 17 are already in use.
fn fingerprint(row: &Row) -> u64 {
    match row {
        Row::Meta(row) => cluster::meta(row),
        Row::Incarnation(row) => cluster::incarnation(row),
        Row::Routing(table) => cluster::routing(table),
        Row::Document(row) => cluster::document(row),
        Row::Tube(row) => jobs::tube(row),
        Row::Job(row) => jobs::job(row),
        Row::BlockedReserve(row) => sessions::blocked_reserve(row),
        Row::Worker(row) => sessions::worker(row),
        Row::Resumable(row) => sessions::resumable(row),
        Row::Queue(row) => queues::queue(row),
        Row::Counters(row) => queues::counters(row),
        Row::TimeSeries(row) => queues::time_series(row),
        Row::Attributes(row) => messages::attributes(row),
        Row::MessageGroup(row) => messages::message_group(row),
        Row::DedupRecord(row) => messages::dedup_record(row),
        Row::HistorySegment(row) => history::segment(row),
    }
}
