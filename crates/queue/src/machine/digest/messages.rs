//! The fingerprints of what managed queues add to jobs: attributes, keys and deduplication records.

use crate::{
    machine::hash::RowHasher,
    managed::{
        Arrival, Attributes, AttributesRow, Chain, DeadLetterInfo, DeadLetterReason, DedupItem,
        DedupMode, DedupRecord, DedupRow, MessageGroupRow, SqsRedeliveries,
    },
};

pub(super) fn attributes(row: &AttributesRow) -> u64 {
    let AttributesRow { job, attributes } = row;
    let Attributes {
        failures,
        ref error,
        reported_attempt,
        will_retry,
        message_group,
        ref labels,
        dedup,
        arrival,
        ref dead_letter,
        first_delivered,
        sqs_redeliveries,
        ref chain,
    } = *attributes;
    let mut hash = RowHasher::new(9);
    hash.write_u64(job.0);
    hash.write_u64(failures.into());
    hash.write_str(error);
    hash.write_u64(message_group.map_or(0, |message_group| message_group.0));
    hash.write_length(labels.len());
    hash.write_labels(labels);
    if let Some((id, mode)) = dedup {
        hash.write_u64(mode_number(mode));
        hash.write_words(id);
    }
    if let Some(Arrival { at, sequence }) = arrival {
        hash.write_u64(4);
        hash.write_u64(at.0);
        hash.write_u64(sequence);
    }
    if let Some(dead_letter) = dead_letter {
        hash_dead_letter(dead_letter, &mut hash);
    }
    hash.write_tagged(8, first_delivered.0);
    if let Some(SqsRedeliveries { tube, first, last }) = sqs_redeliveries {
        hash.write_u64(9);
        hash.write_u64(tube.0);
        hash.write_u64(first.into());
        hash.write_u64(last.into());
    }
    hash.write_tagged(10, reported_attempt.into());
    hash.write_tagged(12, will_retry.into());
    if let Some(&Chain {
        first,
        first_sent,
        follows,
    }) = chain.as_deref()
    {
        hash.write_tagged(13, first.0);
        hash.write_u64(first_sent.0);
        hash.write_option(follows.map(|job| job.0));
    }
    hash.finish()
}

/// Returns the number that represents `mode` in the digest. These numbers also serve as field tags
/// in the hash of [`Attributes`], so they must differ from its other tags.
pub(super) fn mode_number(mode: DedupMode) -> u64 {
    match mode {
        DedupMode::Window => 1,
        DedupMode::UntilStarted => 2,
        DedupMode::UntilDone => 3,
        DedupMode::FullWindow => 7,
        DedupMode::Latest => 11,
    }
}

fn hash_dead_letter(dead_letter: &DeadLetterInfo, hash: &mut RowHasher) {
    let DeadLetterInfo {
        ref queue,
        tube,
        reason,
        at,
        failures,
        attempt,
    } = *dead_letter;
    hash.write_u64(5);
    hash.write_str(queue.as_str());
    hash.write_u64(tube.0);
    hash.write_u64(match reason {
        DeadLetterReason::RetriesExhausted => 1,
        DeadLetterReason::Rejected => 2,
    });
    hash.write_u64(at.0);
    hash.write_u64(failures.into());
    hash.write_tagged(6, attempt.into());
}

pub(super) fn message_group(row: &MessageGroupRow) -> u64 {
    let MessageGroupRow {
        id,
        tube,
        key,
        order,
        limited_until,
    } = row;
    let mut hash = RowHasher::new(10);
    hash.write_u64(id.0);
    hash.write_u64(tube.0);
    hash.write_str(key);
    hash.write_u64(*order);
    hash.write_tagged(1, limited_until.0);
    hash.finish()
}

pub(super) fn dedup_record(row: &DedupRow) -> u64 {
    let DedupRow { hash: id, record } = row;
    let DedupRecord {
        fingerprint,
        expires_at,
        messages,
        waiter,
    } = record;
    let mut hash = RowHasher::new(11);
    hash.write_words(*id);
    hash.write_u64(*fingerprint);
    hash.write_u64(expires_at.0);
    for &DedupItem {
        index,
        job,
        attempt,
        duplicate,
    } in messages
    {
        hash.write_pair(index, attempt);
        hash.write_u64(job.0);
        hash.write_u64(duplicate.into());
    }
    if let Some(session) = waiter {
        hash.write_session(*session);
    }
    hash.finish()
}
