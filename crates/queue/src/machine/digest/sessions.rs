//! The fingerprints of the rows that belong to a session.

use crate::{
    BlockedReserveRow, DetachedSession, KeptReservation, LatestReserve, ResumableRow, SessionOwner,
    WorkerRow, machine::hash::RowHasher, managed::PullOptions,
};

pub(super) fn blocked_reserve(row: &BlockedReserveRow) -> u64 {
    let BlockedReserveRow {
        session,
        sequence,
        tubes,
        timeout_at,
        pull,
    } = row;
    let mut hash = RowHasher::new(5);
    hash.write_session(*session);
    hash.write_u64(*sequence);
    hash.write_option(timeout_at.map(|at| at.0));
    tubes.iter().for_each(|name| hash.write_str(name.as_str()));
    if let Some(options) = pull {
        hash_pull_options(options, &mut hash);
    }
    hash.finish()
}

fn hash_pull_options(options: &PullOptions, hash: &mut RowHasher) {
    let PullOptions {
        messages_max,
        bytes_max,
        timeout,
        lease,
        consecutive,
        dedup_key,
        fingerprint,
        ref worker,
    } = *options;
    hash.write_pair(messages_max, lease.into());
    hash.write_u64(bytes_max);
    hash.write_option(timeout.map(|timeout| timeout.0.into()));
    hash.write_u64(dedup_key.is_some().into());
    hash.write_words(dedup_key.unwrap_or_default());
    hash.write_u64(fingerprint);
    hash.write_worker(worker.as_deref());
    hash.write_tagged(8, consecutive.into());
}

pub(super) fn worker(row: &WorkerRow) -> u64 {
    let WorkerRow { session, worker } = row;
    let mut hash = RowHasher::new(15);
    hash.write_session(*session);
    hash.write_worker(Some(worker));
    hash.finish()
}

pub(super) fn resumable(row: &ResumableRow) -> u64 {
    let ResumableRow {
        key,
        generation,
        first_own_sequence,
        owner,
        replies,
        reserve,
    } = row;
    let mut hash = RowHasher::new(17);
    hash.write_words(key.0);
    hash.write_u64(*generation);
    hash.write_u64(*first_own_sequence);
    match owner {
        SessionOwner::Attached(session) => hash.write_session(*session),
        SessionOwner::Detached(detached) => hash_detached(detached, &mut hash),
    }
    for (number, reply) in replies {
        let (kind, argument) = reply.to_numbers();
        hash.write_pair(4, kind);
        hash.write_u64(*number);
        hash.write_u64(argument);
    }
    if let Some(LatestReserve {
        number,
        from_sequence,
    }) = *reserve
    {
        hash.write_tagged(5, number);
        hash.write_u64(from_sequence);
    }
    hash.finish()
}

fn hash_detached(detached: &DetachedSession, hash: &mut RowHasher) {
    let DetachedSession {
        expires_at,
        kept_until,
        is_lost,
        reservations,
    } = detached;
    hash.write_tagged(1, expires_at.0);
    hash.write_tagged(2, kept_until.0);
    hash.write_tagged(6, u64::from(*is_lost));
    for KeptReservation {
        job,
        sequence,
        deadline,
    } in reservations
    {
        hash.write_tagged(3, job.0);
        hash.write_u64(*sequence);
        hash.write_u64(deadline.0);
    }
}
