//! The records of resumable sessions, indexed by owner and by expiry.

use std::collections::{BTreeMap, BTreeSet};

use trellis_types::{ConnectionId, IncarnationId, SessionId, SessionKey, Timestamp, limits};

use super::counts::reduce;
use crate::{DetachedSession, KeptReservation, ResumableRow, SessionOwner};

/// The estimated size of a record with its index entries, and of each reply or reservation in it.
const RECORD_BYTES: u64 = 288;
const ITEM_BYTES: u64 = 32;

/// To change a record, remove it and insert it again, which keeps the indexes and the size correct.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ResumableTable {
    records: BTreeMap<SessionKey, Box<ResumableRow>>,
    /// The attached records. A session owns at most one.
    by_owner: BTreeMap<SessionId, SessionKey>,
    /// The detached records.
    by_expiry: BTreeSet<(Timestamp, SessionKey)>,
    /// The orphaned reservations of the detached records whose connection was lost, each with the
    /// key of its record.
    lost: BTreeSet<(KeptReservation, SessionKey)>,
    bytes: u64,
}

impl ResumableTable {
    pub(crate) fn get(&self, key: SessionKey) -> Option<&ResumableRow> {
        self.records.get(&key).map(Box::as_ref)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &ResumableRow> {
        self.records.values().map(Box::as_ref)
    }

    /// Returns the key of the record that `session` owns.
    pub(crate) fn owned_by(&self, session: SessionId) -> Option<SessionKey> {
        self.by_owner.get(&session).copied()
    }

    /// Returns the sessions of an incarnation that own a record.
    pub(crate) fn owners_in(&self, incarnation: IncarnationId) -> Vec<SessionId> {
        let session = |connection| SessionId {
            incarnation,
            connection: ConnectionId(connection),
        };
        let owners = self.by_owner.range(session(0)..=session(u64::MAX));
        owners.map(|(owner, _)| *owner).collect()
    }

    /// Returns the detached record that expires first.
    pub(crate) fn next_expiry(&self) -> Option<(Timestamp, SessionKey)> {
        self.by_expiry.first().copied()
    }

    /// Returns whether this reservation was orphaned because the connection from a proxy broke.
    pub(crate) fn is_lost(&self, orphaned: KeptReservation) -> bool {
        let next = self.lost.range((orphaned, SessionKey([0; 2]))..).next();
        next.is_some_and(|(reservation, _)| *reservation == orphaned)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= limits::RESUMABLE_BYTES_MAX
    }

    /// Returns `false` if the key or the owner already had a record.
    pub(crate) fn insert(&mut self, record: Box<ResumableRow>) -> bool {
        let is_indexed = match &record.owner {
            SessionOwner::Attached(owner) => self.by_owner.insert(*owner, record.key).is_none(),
            SessionOwner::Detached(detached) => {
                self.lost.extend(lost_reservations(detached, record.key));
                self.by_expiry.insert((detached.expires_at, record.key))
            }
        };
        self.bytes = self.bytes.saturating_add(size(&record));
        self.records.insert(record.key, record).is_none() && is_indexed
    }

    pub(crate) fn remove(&mut self, key: SessionKey) -> Option<Box<ResumableRow>> {
        let record = self.records.remove(&key)?;
        match &record.owner {
            SessionOwner::Attached(owner) => drop(self.by_owner.remove(owner)),
            SessionOwner::Detached(detached) => {
                self.by_expiry.remove(&(detached.expires_at, key));
                for lost in lost_reservations(detached, key) {
                    self.lost.remove(&lost);
                }
            }
        }
        reduce(&mut self.bytes, size(&record));
        Some(record)
    }
}

fn lost_reservations(
    detached: &DetachedSession,
    key: SessionKey,
) -> impl Iterator<Item = (KeptReservation, SessionKey)> {
    let lost = detached.reservations.iter().filter(|_| detached.is_lost);
    lost.map(move |kept| (detached.orphaned(kept), key))
}

fn size(record: &ResumableRow) -> u64 {
    let ResumableRow {
        owner,
        replies,
        // The size of these fields is included in the constant `RECORD_BYTES`.
        key: _,
        generation: _,
        first_own_sequence: _,
        reserve: _,
    } = record;
    let reservations = match owner {
        SessionOwner::Attached(_) => 0,
        SessionOwner::Detached(detached) => detached.reservations.len(),
    };
    let items = u64::try_from(replies.len().saturating_add(reservations));
    RECORD_BYTES.saturating_add(items.unwrap_or(u64::MAX).saturating_mul(ITEM_BYTES))
}
