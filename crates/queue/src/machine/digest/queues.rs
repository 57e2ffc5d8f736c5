//! The fingerprints of the settings and the statistics of managed queues.

use trellis_types::TubeName;

use super::messages::mode_number;
use crate::{
    machine::hash::RowHasher,
    managed::{
        BodyRule, Counters, CountersRow, DedupRule, ExhaustedAction, FailedJobCounters,
        FailureRecord, KeyChange, PerKeyPolicy, Policy, QueueConfig, QueueRow, Rate, Reindexing,
        Resolution, TimeBucket, TimeSeries, TimeSeriesRow, TokenBucket, Totals,
    },
};

pub(super) fn queue(row: &QueueRow) -> u64 {
    let QueueRow { tube, config } = row;
    let QueueConfig {
        version,
        salt,
        policy,
        annotations,
        deleting,
    } = config;
    let mut hash = RowHasher::new(6);
    hash.write_u64(tube.0);
    hash.write_u64(*version);
    hash.write_u64(*salt);
    hash_policy(policy, &mut hash);
    hash.write_bytes(annotations);
    hash.write_tagged(1, u64::from(*deleting));
    hash.finish()
}

fn hash_policy(policy: &Policy, hash: &mut RowHasher) {
    let Policy {
        max_retries,
        retry_delay,
        retry_delay_max,
        dead_letter_queue,
        exhausted,
        processing_timeout,
        retention,
        messages_max,
        bytes_max,
        operations_per_day,
        concurrency,
        rate,
        per_key,
        closed,
        history,
        history_bytes,
        failed_history,
        from_body,
    } = policy;
    hash.write_option(max_retries.map(u64::from));
    hash.write_pair(retry_delay.0, retry_delay_max.0);
    hash.write_str(dead_letter_queue.as_ref().map_or("", TubeName::as_str));
    hash.write_u64(match exhausted {
        None => 0,
        Some(ExhaustedAction::Bury) => 1,
        Some(ExhaustedAction::Drop) => 2,
    });
    hash.write_u64(processing_timeout.0.into());
    hash.write_option(retention.map(|retention| retention.0.into()));
    hash.write_option(*messages_max);
    hash.write_option(*bytes_max);
    hash.write_option(*operations_per_day);
    hash.write_option(concurrency.map(u64::from));
    hash.write_u64(rate.is_some().into());
    if let Some(Rate {
        deliveries,
        per,
        burst,
    }) = *rate
    {
        hash.write_pair(deliveries, burst);
        hash.write_u64(per.0.into());
    }
    hash_per_key(per_key, hash);
    hash.write_u64(u64::from(*closed));
    hash.write_tagged_option(1, history.map(|age| age.0.into()));
    hash.write_tagged_option(2, *history_bytes);
    hash.write_tagged_option(4, failed_history.map(|age| age.0.into()));
    if let Some(rule) = from_body {
        hash_body_rule(rule, hash);
    }
}

fn hash_per_key(per_key: &PerKeyPolicy, hash: &mut RowHasher) {
    let PerKeyPolicy {
        concurrency,
        ordered,
        fair,
        rate,
        messages_max,
    } = *per_key;
    hash.write_option(concurrency.map(u64::from));
    hash.write_pair(ordered.into(), fair.into());
    if let Some(Rate {
        deliveries,
        per,
        burst,
    }) = rate
    {
        hash.write_tagged_option(12, Some(per.0.into()));
        hash.write_pair(deliveries, burst);
    }
    hash.write_tagged_option(13, messages_max);
}

fn hash_body_rule(rule: &BodyRule, hash: &mut RowHasher) {
    let BodyRule { key, labels, dedup } = rule;
    hash.write_tagged_option(3, u64::try_from(key.len()).ok());
    for pointer in rule.pointers() {
        hash.write_str(pointer.as_str());
    }
    labels.iter().for_each(|(name, _)| hash.write_str(name));
    // The pointers in `id` have already been hashed by the loop above.
    if let Some(DedupRule {
        id: _,
        mode,
        max_wait,
    }) = dedup
    {
        hash.write_u64(mode_number(*mode));
        hash.write_option(max_wait.map(|wait| wait.0.into()));
    }
}

pub(super) fn counters(row: &CountersRow) -> u64 {
    let CountersRow { tube, counters } = row;
    let Counters {
        ref totals,
        last_order,
        token_bucket,
        retention_check_at,
        unkeyed_order,
        history_complete_since,
        fault_sequence,
        ref last_failure,
        converted_before,
        ref reindexing,
        reported,
        unmatched,
        keyless_streak,
        ref failing_name,
        run_time_us,
        key_unread_at,
        failed_jobs:
            FailedJobCounters {
                expired,
                expired_dismissed,
                reviewed_until,
                unchecked_until,
            },
    } = *counters;
    let TokenBucket {
        full_at_us,
        empty_until,
    } = token_bucket;
    let mut hash = RowHasher::new(7);
    hash.write_u64(tube.0);
    hash_totals(totals, &mut hash);
    hash.write_u64(last_order);
    hash.write_u64(full_at_us);
    hash.write_u64(empty_until.0);
    hash.write_u64(retention_check_at.0);
    hash.write_tagged(1, unkeyed_order);
    hash.write_tagged(2, history_complete_since.0);
    hash.write_tagged(3, fault_sequence);
    if let Some(failure) = last_failure {
        hash_failure(failure, &mut hash);
    }
    hash.write_tagged(5, converted_before);
    hash_reindexing(reindexing, &mut hash);
    hash.write_tagged(9, reported);
    hash.write_tagged(10, unmatched);
    hash.write_tagged(11, keyless_streak);
    if let Some(name) = failing_name {
        hash.write_u64(12);
        hash.write_str(name);
    }
    hash.write_tagged(13, run_time_us);
    hash.write_tagged(14, key_unread_at.0);
    hash.write_tagged(15, expired);
    hash.write_tagged(16, expired_dismissed);
    hash.write_tagged(17, reviewed_until.0);
    hash.write_tagged_option(18, unchecked_until.map(|until| until.0));
    hash.finish()
}

fn hash_failure(failure: &FailureRecord, hash: &mut RowHasher) {
    let FailureRecord {
        job,
        at,
        ref error,
        is_rejection,
        done,
        streak,
    } = *failure;
    hash.write_tagged(4, job.0);
    hash.write_u64(at.0);
    hash.write_str(error);
    hash.write_u64(is_rejection.into());
    hash.write_u64(done);
    hash.write_u64(streak);
}

fn hash_reindexing(reindexing: &Reindexing, hash: &mut RowHasher) {
    let Reindexing {
        steps,
        messages,
        keys,
    } = *reindexing;
    hash.write_tagged(6, steps.into());
    hash.write_tagged(7, messages);
    if let Some(KeyChange {
        next,
        old,
        new,
        remaining,
    }) = keys
    {
        hash.write_tagged_option(8, Some(next.0));
        hash_per_key(&old, hash);
        hash_per_key(&new, hash);
        hash.write_u64(remaining);
    }
}

pub(super) fn time_series(row: &TimeSeriesRow) -> u64 {
    let TimeSeriesRow {
        tube,
        resolution,
        series,
    } = row;
    let TimeSeries {
        current_bucket,
        totals_at_start,
        closed,
    } = series;
    let mut hash = RowHasher::new(8);
    hash.write_u64(tube.0);
    hash.write_u64(match resolution {
        Resolution::Minute => 1,
        Resolution::Hour => 2,
        Resolution::Day => 3,
    });
    hash.write_u64(*current_bucket);
    hash_totals(totals_at_start, &mut hash);
    for TimeBucket { number, totals } in closed {
        hash.write_u64(*number);
        hash_totals(totals, &mut hash);
    }
    hash.finish()
}

fn hash_totals(totals: &Totals, hash: &mut RowHasher) {
    let Totals {
        sent,
        moved_in,
        delivered,
        done,
        failed,
        died,
        dropped,
        expired,
        deleted,
        moved_out,
        duplicates,
        operations,
        given_up,
        retried_as_copy,
        postponed,
    } = *totals;
    hash.write_words([
        sent, moved_in, delivered, done, failed, died, dropped, expired, deleted, moved_out,
        duplicates, operations,
    ]);
    hash.write_tagged(20, given_up);
    hash.write_tagged(21, retried_as_copy);
    hash.write_tagged(22, postponed);
}
