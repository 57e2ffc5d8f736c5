//! The fingerprints of tubes and jobs.

use trellis_types::Timestamp;

use crate::{JobRow, JobState, TubeRow, machine::hash::RowHasher};

pub(super) fn tube(row: &TubeRow) -> u64 {
    let TubeRow {
        id,
        name,
        references,
        pause,
        pause_until,
        total_jobs,
        deletes,
        pauses,
    } = row;
    let mut hash = RowHasher::new(2);
    hash.write_u64(id.0);
    hash.write_str(name.as_str());
    hash.write_u64(pause.0.into());
    hash.write_u64(pause_until.0);
    hash.write_u64(*total_jobs);
    hash.write_u64(*deletes);
    hash.write_u64(*pauses);
    for incarnation in references {
        hash.write_incarnation(*incarnation);
    }
    hash.finish()
}

pub(super) fn job(row: &JobRow) -> u64 {
    let JobRow {
        id,
        order,
        tube,
        priority,
        delay,
        ttr,
        created,
        state,
        ready_since,
        reserves,
        undelivered,
        timeouts,
        releases,
        buries,
        kicks,
        body_bytes,
        body_crc,
        trailer_bytes,
        ref worker,
    } = *row;
    let mut hash = RowHasher::new(3);
    hash.write_u64(id.0);
    hash.write_u64(order);
    hash.write_u64(tube.0);
    hash.write_u64(created.0);
    hash.write_pair(priority.0, delay.0);
    hash.write_pair(ttr.0, reserves);
    hash.write_pair(timeouts, releases);
    hash.write_pair(buries, kicks);
    hash.write_pair(body_bytes, body_crc);
    hash_state(state, &mut hash);
    hash.write_tagged(5, undelivered.into());
    hash.write_worker(worker.as_deref());
    hash.write_tagged(8, trailer_bytes.into());
    hash.write_tagged(9, ready_since.0);
    hash.finish()
}

fn hash_state(state: JobState, hash: &mut RowHasher) {
    match state {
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
            grace_s,
            is_taken_over,
            is_lost,
        } => {
            hash.write_u64(3);
            hash.write_session(holder);
            hash.write_u64(deadline.0);
            hash.write_u64(sequence);
            // At feature level 1, `reserved_at` is always 0. Skip it then, so that the digest
            // matches the one that older releases compute.
            if reserved_at != Timestamp(0) {
                hash.write_u64(reserved_at.0);
            }
            hash.write_tagged(6, initial_ttr.0.into());
            hash.write_tagged(10, grace_s.into());
            hash.write_tagged(11, is_taken_over.into());
            hash.write_tagged(12, is_lost.into());
        }
        JobState::Buried { sequence } => {
            hash.write_u64(4);
            hash.write_u64(sequence);
        }
    }
}
