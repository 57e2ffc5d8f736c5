//! The digest: a 64-bit hash of the replicated state, which nodes compare to detect divergence
//! (P7).
//!
//! It is the wrapping sum of one fingerprint per row. `apply` updates it for the rows that it
//! changes, so reading it is free, and it does not depend on how the state was reached.
//!
//! The row kinds, tags and field order are part of the format. A field that a later feature level
//! adds is hashed only if it is set, so older states keep their digests.

pub(super) mod managed;

use trellis_types::{GroupId, Timestamp, TubeName};

use super::{Machine, hash::RowHasher, state::Tube};
use crate::{JobState, Key, ResumableRow, RoutingTable, Row, SessionOwner, TubeId};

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

/// Hashes every field of a row in a fixed order.
fn fingerprint(row: &Row) -> u64 {
    match row {
        Row::Meta(row) => {
            let mut hash = RowHasher::new(1);
            hash.write_u64(row.now.0);
            hash.write_u64(row.next_job);
            hash.write_u64(row.next_tube);
            hash.write_u64(row.next_sequence);
            hash.write_u64(row.total_jobs);
            hash.write_u64(row.job_timeouts);
            hash.write_u64(u64::from(row.puts_refused));
            hash.write_u64(row.jobs_max);
            hash.write_u64(row.job_bytes_max);
            hash.write_u64(row.tubes_max);
            hash.write_u64(u64::from(row.watch_names_max));
            hash.write_u64(u64::from(row.feature_level));
            row.retired.iter().for_each(|node| hash.write_u64(node.0));
            hash.write_tagged(1, row.fault_sequence);
            hash.write_tagged(2, row.health_confirmed.0);
            hash.write_tagged(3, row.first_level_3_job);
            hash.write_tagged_option(4, row.history_bytes_max);
            hash.write_tagged(5, row.history_cluster_id);
            for pause in &row.retention_pauses {
                hash.write_tagged(6, pause.from.0);
                hash.write_tagged(7, pause.until.0);
            }
            hash.write_tagged(8, row.default_messages_max);
            for replaced in &row.replaced_clusters {
                hash.write_tagged_option(12, Some(u64::from(replaced.group.0)));
                hash.write_u64(replaced.cluster_id[0]);
                hash.write_u64(replaced.cluster_id[1]);
            }
            hash.finish()
        }
        Row::Tube(row) => {
            let mut hash = RowHasher::new(2);
            hash.write_u64(row.id.0);
            hash.write_str(row.name.as_str());
            hash.write_u64(u64::from(row.pause.0));
            hash.write_u64(row.pause_until.0);
            hash.write_u64(row.total_jobs);
            hash.write_u64(row.deletes);
            hash.write_u64(row.pauses);
            row.references
                .iter()
                .for_each(|incarnation| hash.write_incarnation(*incarnation));
            hash.finish()
        }
        Row::Job(row) => {
            let mut hash = RowHasher::new(3);
            hash.write_u64(row.id.0);
            hash.write_u64(row.order);
            hash.write_u64(row.tube.0);
            hash.write_u64(row.created.0);
            hash.write_pair(row.priority.0, row.delay.0);
            hash.write_pair(row.ttr.0, row.reserves);
            hash.write_pair(row.timeouts, row.releases);
            hash.write_pair(row.buries, row.kicks);
            hash.write_pair(row.body_bytes, row.body_crc);
            match row.state {
                JobState::Ready => hash.write_u64(1),
                JobState::Delayed { until } => {
                    hash.write_u64(2);
                    hash.write_u64(until.0);
                }
                JobState::Reserved {
                    holder,
                    deadline,
                    sequence,
                    reserved_at,
                    initial_ttr,
                } => {
                    hash.write_u64(3);
                    hash.write_session(holder);
                    hash.write_u64(deadline.0);
                    hash.write_u64(sequence);
                    // Feature level 1 has no start time, and its digest must not change.
                    if reserved_at != Timestamp(0) {
                        hash.write_u64(reserved_at.0);
                    }
                    hash.write_tagged(6, initial_ttr.0.into());
                }
                JobState::Buried { sequence } => {
                    hash.write_u64(4);
                    hash.write_u64(sequence);
                }
            }
            if row.undelivered > 0 {
                hash.write_u64(5);
                hash.write_u64(u64::from(row.undelivered));
            }
            hash.write_worker(row.worker.as_deref());
            hash.write_tagged(8, row.trailer_bytes.into());
            hash.write_tagged(9, row.ready_since.0);
            hash.finish()
        }
        Row::Incarnation(row) => {
            let mut hash = RowHasher::new(4);
            hash.write_u64(row.node.0);
            hash.write_u64(row.highest_epoch.0);
            hash.write_u64(u64::from(row.open));
            hash.write_u64(row.last_seq);
            hash.write_u64(u64::from(row.suspended));
            hash.write_tagged(1, row.lagging.into());
            hash.finish()
        }
        Row::BlockedReserve(row) => {
            let mut hash = RowHasher::new(5);
            hash.write_session(row.session);
            hash.write_u64(row.sequence);
            hash.write_u64(u64::from(row.timeout_at.is_some()));
            hash.write_u64(row.timeout_at.unwrap_or_default().0);
            row.tubes
                .iter()
                .for_each(|name| hash.write_str(name.as_str()));
            if let Some(options) = &row.pull {
                managed::hash_pull_options(options, &mut hash);
            }
            hash.finish()
        }
        Row::Worker(row) => {
            let mut hash = RowHasher::new(15);
            hash.write_session(row.session);
            hash.write_worker(Some(&row.worker));
            hash.finish()
        }
        Row::Resumable(row) => resumable_fingerprint(row),
        Row::Routing(table) => routing_fingerprint(table),
        row => managed::fingerprint(row),
    }
}

fn resumable_fingerprint(row: &ResumableRow) -> u64 {
    let mut hash = RowHasher::new(17);
    row.key.0.iter().for_each(|word| hash.write_u64(*word));
    hash.write_u64(row.generation);
    hash.write_u64(row.first_own_sequence);
    match &row.owner {
        SessionOwner::Attached(owner) => hash.write_session(*owner),
        SessionOwner::Detached(detached) => {
            hash.write_tagged(1, detached.expires_at.0);
            hash.write_tagged(2, detached.kept_until.0);
            hash.write_tagged(6, detached.is_lost.into());
            for reservation in &detached.reservations {
                hash.write_tagged(3, reservation.job.0);
                hash.write_u64(reservation.sequence);
                hash.write_u64(reservation.deadline.0);
            }
        }
    }
    for (number, reply) in &row.replies {
        let (kind, argument) = reply.to_numbers();
        hash.write_pair(4, kind);
        hash.write_u64(*number);
        hash.write_u64(argument);
    }
    if let Some(reserve) = row.reserve {
        hash.write_tagged(5, reserve.number);
        hash.write_u64(reserve.from_sequence);
    }
    hash.finish()
}

fn routing_fingerprint(table: &RoutingTable) -> u64 {
    let mut hash = RowHasher::new(13);
    let write_groups = |write_groups: &[GroupId], hash: &mut RowHasher| {
        hash.write_u64(u64::try_from(write_groups.len()).unwrap_or(u64::MAX));
        write_groups
            .iter()
            .for_each(|group| hash.write_u64(group.0.into()));
    };
    hash.write_u64(table.version);
    for group in &table.groups {
        hash.write_u64(group.number.0.into());
        group
            .cluster_id
            .iter()
            .for_each(|word| hash.write_u64(*word));
        group
            .addresses
            .iter()
            .for_each(|address| hash.write_str(address));
    }
    for rule in table.rules() {
        hash.write_str(&rule.pattern);
        write_groups(&rule.to, &mut hash);
        hash.write_u64(u64::from(rule.from.is_some()));
        write_groups(rule.from.as_deref().unwrap_or_default(), &mut hash);
    }
    hash.finish()
}
