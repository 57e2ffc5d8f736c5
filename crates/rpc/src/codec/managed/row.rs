//! Converts the state rows of managed queues to and from protobuf.

use std::sync::Arc;

use trellis_queue::{
    TubeId,
    managed::{
        Arrival, Attributes, AttributesRow, Chain, Counters, CountersRow, DeadLetterInfo,
        DeadLetterReason, DedupItem, DedupRecord, DedupRow, Document, DocumentId, DocumentRow,
        FailedJobCounters, FailureRecord, KeyChange, MessageGroupId, MessageGroupRow, PerKeyPolicy,
        PullOptions, QueueConfig, QueueRow, Reindexing, Resolution, SqsRedeliveries, TimeBucket,
        TimeSeries, TimeSeriesRow, TokenBucket, Totals,
    },
};
use trellis_types::{
    ConnectionId, Epoch, IncarnationId, JobId, NodeId, Seconds, SessionId, Timestamp,
};

use super::{
    decode_dedup_mode, decode_document_kind, decode_hash, decode_labels, decode_policy,
    decode_rate, encode_dedup_mode, encode_document_kind, encode_hash, encode_labels, encode_rate,
};
use crate::{
    codec::{tube_name, worker},
    pb,
};

impl From<&QueueRow> for pb::QueueRow {
    fn from(row: &QueueRow) -> Self {
        Self {
            tube: row.tube.0,
            version: row.config.version,
            salt: row.config.salt,
            policy: Some((&row.config.policy).into()),
            annotations: row.config.annotations.clone(),
            deleting: row.config.deleting,
        }
    }
}

pub(in super::super) fn decode_queue_row(row: pb::QueueRow) -> Option<QueueRow> {
    Some(QueueRow {
        tube: TubeId(row.tube),
        config: QueueConfig {
            version: row.version,
            salt: row.salt,
            policy: decode_policy(row.policy?)?,
            annotations: row.annotations,
            deleting: row.deleting,
        },
    })
}

impl From<&Totals> for pb::Totals {
    fn from(totals: &Totals) -> Self {
        Self {
            sent: totals.sent,
            moved_in: totals.moved_in,
            delivered: totals.delivered,
            done: totals.done,
            failed: totals.failed,
            died: totals.died,
            dropped: totals.dropped,
            expired: totals.expired,
            deleted: totals.deleted,
            moved_out: totals.moved_out,
            duplicates: totals.duplicates,
            operations: totals.operations,
            given_up: totals.given_up,
            retried_as_copy: totals.retried_as_copy,
            postponed: totals.postponed,
        }
    }
}

fn decode_totals(totals: Option<&pb::Totals>) -> Totals {
    totals.map_or_else(Totals::default, |totals| Totals {
        sent: totals.sent,
        moved_in: totals.moved_in,
        delivered: totals.delivered,
        done: totals.done,
        failed: totals.failed,
        died: totals.died,
        dropped: totals.dropped,
        expired: totals.expired,
        deleted: totals.deleted,
        moved_out: totals.moved_out,
        duplicates: totals.duplicates,
        operations: totals.operations,
        given_up: totals.given_up,
        retried_as_copy: totals.retried_as_copy,
        postponed: totals.postponed,
    })
}

impl From<&CountersRow> for pb::CountersRow {
    fn from(row: &CountersRow) -> Self {
        Self {
            tube: row.tube.0,
            totals: Some((&row.counters.totals).into()),
            last_order: row.counters.last_order,
            full_at_us: row.counters.token_bucket.full_at_us,
            empty_until: row.counters.token_bucket.empty_until.0,
            sweep_at: row.counters.retention_check_at.0,
            unkeyed_order: row.counters.unkeyed_order,
            history_complete_since: row.counters.history_complete_since.0,
            fault_sequence: row.counters.fault_sequence,
            last_failure: row
                .counters
                .last_failure
                .as_ref()
                .map(|failure| pb::FailureRecord {
                    job: failure.job.0,
                    at: failure.at.0,
                    error: failure.error.clone(),
                    is_rejection: failure.is_rejection,
                    done: failure.done,
                    streak: failure.streak,
                }),
            converted_before: row.counters.converted_before,
            reported: row.counters.reported,
            unmatched: row.counters.unmatched,
            keyless_streak: row.counters.keyless_streak,
            run_time_us: row.counters.run_time_us,
            key_unread_at: row.counters.key_unread_at.0,
            expired_failed_jobs: row.counters.failed_jobs.expired,
            expired_dismissed: row.counters.failed_jobs.expired_dismissed,
            reviewed_until: row.counters.failed_jobs.reviewed_until.0,
            unchecked_until: row.counters.failed_jobs.unchecked_until.map(|at| at.0),
            failing_name: row.counters.failing_name.as_deref().map(Into::into),
            reindexing_steps: row.counters.reindexing.steps,
            reindexing_messages: row.counters.reindexing.messages,
            key_change: row.counters.reindexing.keys.map(encode_key_change),
        }
    }
}

fn encode_key_change(change: KeyChange) -> pb::KeyChange {
    let encode = |policy: PerKeyPolicy| pb::key_change::PerKeyPolicy {
        concurrency: policy.concurrency,
        ordered: policy.ordered,
        fair: policy.fair,
        rate: policy.rate.map(encode_rate),
        messages_max: policy.messages_max,
    };
    pb::KeyChange {
        next: change.next.0,
        old: Some(encode(change.old)),
        new: Some(encode(change.new)),
        remaining: change.remaining,
    }
}

fn decode_key_change(change: pb::KeyChange) -> KeyChange {
    let decode = |policy: pb::key_change::PerKeyPolicy| PerKeyPolicy {
        concurrency: policy.concurrency,
        ordered: policy.ordered,
        fair: policy.fair,
        rate: policy.rate.map(decode_rate),
        messages_max: policy.messages_max,
    };
    KeyChange {
        next: MessageGroupId(change.next),
        old: decode(change.old.unwrap_or_default()),
        new: decode(change.new.unwrap_or_default()),
        remaining: change.remaining,
    }
}

pub(in super::super) fn decode_counters_row(row: &pb::CountersRow) -> CountersRow {
    CountersRow {
        tube: TubeId(row.tube),
        counters: Counters {
            totals: decode_totals(row.totals.as_ref()),
            last_order: row.last_order,
            token_bucket: TokenBucket {
                full_at_us: row.full_at_us,
                empty_until: Timestamp(row.empty_until),
            },
            retention_check_at: Timestamp(row.sweep_at),
            unkeyed_order: row.unkeyed_order,
            history_complete_since: Timestamp(row.history_complete_since),
            fault_sequence: row.fault_sequence,
            last_failure: row.last_failure.as_ref().map(|failure| {
                Arc::new(FailureRecord {
                    job: JobId(failure.job),
                    at: Timestamp(failure.at),
                    error: failure.error.clone(),
                    is_rejection: failure.is_rejection,
                    done: failure.done,
                    streak: failure.streak,
                })
            }),
            converted_before: row.converted_before,
            reported: row.reported,
            unmatched: row.unmatched,
            keyless_streak: row.keyless_streak,
            run_time_us: row.run_time_us,
            key_unread_at: Timestamp(row.key_unread_at),
            failed_jobs: FailedJobCounters {
                expired: row.expired_failed_jobs,
                expired_dismissed: row.expired_dismissed,
                reviewed_until: Timestamp(row.reviewed_until),
                unchecked_until: row.unchecked_until.map(Timestamp),
            },
            failing_name: row.failing_name.as_deref().map(Into::into),
            reindexing: Reindexing {
                steps: row.reindexing_steps,
                messages: row.reindexing_messages,
                keys: row.key_change.map(decode_key_change),
            },
        },
    }
}

impl From<&TimeSeriesRow> for pb::TimeSeriesRow {
    fn from(row: &TimeSeriesRow) -> Self {
        use pb::time_series_row::Resolution as Proto;
        let resolution = match row.resolution {
            Resolution::Minute => Proto::Minute,
            Resolution::Hour => Proto::Hour,
            Resolution::Day => Proto::Day,
        };
        let bucket = |bucket: &TimeBucket| pb::time_series_row::TimeBucket {
            number: bucket.number,
            totals: Some((&bucket.totals).into()),
        };
        Self {
            tube: row.tube.0,
            resolution: resolution.into(),
            current_bucket: row.series.current_bucket,
            totals_at_start: Some((&row.series.totals_at_start).into()),
            closed: row.series.closed.iter().map(bucket).collect(),
        }
    }
}

pub(in super::super) fn decode_time_series_row(row: &pb::TimeSeriesRow) -> Option<TimeSeriesRow> {
    use pb::time_series_row::Resolution as Proto;
    let bucket = |bucket: &pb::time_series_row::TimeBucket| TimeBucket {
        number: bucket.number,
        totals: decode_totals(bucket.totals.as_ref()),
    };
    Some(TimeSeriesRow {
        tube: TubeId(row.tube),
        resolution: match Proto::try_from(row.resolution).ok()? {
            Proto::Minute => Resolution::Minute,
            Proto::Hour => Resolution::Hour,
            Proto::Day => Resolution::Day,
        },
        series: TimeSeries {
            current_bucket: row.current_bucket,
            totals_at_start: decode_totals(row.totals_at_start.as_ref()),
            closed: row.closed.iter().map(bucket).collect(),
        },
    })
}

pub(super) fn encode_reason(reason: DeadLetterReason) -> pb::attributes_row::DeadLetterReason {
    match reason {
        DeadLetterReason::RetriesExhausted => {
            pb::attributes_row::DeadLetterReason::RetriesExhausted
        }
        DeadLetterReason::Rejected => pb::attributes_row::DeadLetterReason::Rejected,
    }
}

pub(super) fn decode_reason(reason: i32) -> Option<DeadLetterReason> {
    Some(match reason.try_into().ok()? {
        pb::attributes_row::DeadLetterReason::RetriesExhausted => {
            DeadLetterReason::RetriesExhausted
        }
        pb::attributes_row::DeadLetterReason::Rejected => DeadLetterReason::Rejected,
    })
}

impl From<&AttributesRow> for pb::AttributesRow {
    fn from(row: &AttributesRow) -> Self {
        let value = &row.attributes;
        let dead_letter = |dead_letter: &DeadLetterInfo| pb::attributes_row::DeadLetterInfo {
            queue: tube_name::encode(&dead_letter.queue),
            tube: dead_letter.tube.0,
            reason: encode_reason(dead_letter.reason).into(),
            at: dead_letter.at.0,
            failures: dead_letter.failures,
            attempt: dead_letter.attempt,
        };
        Self {
            job: row.job.0,
            failures: value.failures,
            first_delivered: value.first_delivered.0,
            reported_attempt: value.reported_attempt,
            will_retry: value.will_retry,
            chain: value.chain.as_ref().map(|chain| pb::attributes_row::Chain {
                first: chain.first.0,
                first_sent: chain.first_sent.0,
                follows: chain.follows.map(|job| job.0),
            }),
            sqs_redeliveries: value.sqs_redeliveries.map(|run| {
                pb::attributes_row::SqsRedeliveries {
                    tube: run.tube.0,
                    first: run.first,
                    last: run.last,
                }
            }),
            error: value.error.clone(),
            message_group: value.message_group.map_or(0, |group| group.0),
            labels: encode_labels(&value.labels),
            dedup: value.dedup.map(|(record_hash, _)| encode_hash(record_hash)),
            dedup_mode: value
                .dedup
                .map_or(0, |(_, value)| encode_dedup_mode(value).into()),
            arrival: value.arrival.map(|arrival| pb::attributes_row::Arrival {
                at: arrival.at.0,
                sequence: arrival.sequence,
            }),
            dead_letter: value.dead_letter.as_ref().map(dead_letter),
        }
    }
}

pub(in super::super) fn decode_attributes_row(row: pb::AttributesRow) -> Option<AttributesRow> {
    let dead_letter = |dead_letter: pb::attributes_row::DeadLetterInfo| {
        Some(DeadLetterInfo {
            queue: tube_name::decode(&dead_letter.queue)?,
            tube: TubeId(dead_letter.tube),
            reason: decode_reason(dead_letter.reason)?,
            at: Timestamp(dead_letter.at),
            failures: dead_letter.failures,
            attempt: dead_letter.attempt,
        })
    };
    Some(AttributesRow {
        job: JobId(row.job),
        attributes: Attributes {
            failures: row.failures,
            first_delivered: Timestamp(row.first_delivered),
            reported_attempt: row.reported_attempt,
            will_retry: row.will_retry,
            chain: row.chain.map(|chain| {
                Box::new(Chain {
                    first: JobId(chain.first),
                    first_sent: Timestamp(chain.first_sent),
                    follows: chain.follows.map(JobId),
                })
            }),
            sqs_redeliveries: row.sqs_redeliveries.map(|run| SqsRedeliveries {
                tube: TubeId(run.tube),
                first: run.first,
                last: run.last,
            }),
            error: row.error,
            message_group: (row.message_group != 0).then_some(MessageGroupId(row.message_group)),
            labels: decode_labels(row.labels),
            dedup: match row.dedup {
                None => None,
                Some(record_hash) => Some((
                    decode_hash(&record_hash),
                    decode_dedup_mode(row.dedup_mode)?,
                )),
            },
            arrival: row.arrival.map(|arrival| Arrival {
                at: Timestamp(arrival.at),
                sequence: arrival.sequence,
            }),
            dead_letter: match row.dead_letter {
                None => None,
                Some(encoded) => Some(dead_letter(encoded)?),
            },
        },
    })
}

impl From<&MessageGroupRow> for pb::MessageGroupRow {
    fn from(row: &MessageGroupRow) -> Self {
        Self {
            id: row.id.0,
            tube: row.tube.0,
            key: row.key.clone(),
            order: row.order,
            limited_until: row.limited_until.0,
        }
    }
}

pub(in super::super) fn decode_message_group_row(row: pb::MessageGroupRow) -> MessageGroupRow {
    MessageGroupRow {
        id: MessageGroupId(row.id),
        tube: TubeId(row.tube),
        key: row.key,
        order: row.order,
        limited_until: Timestamp(row.limited_until),
    }
}

impl From<&DedupRow> for pb::DedupRow {
    fn from(row: &DedupRow) -> Self {
        let encode_item = |message: &DedupItem| pb::dedup_row::DedupItem {
            index: message.index,
            job: message.job.0,
            attempt: message.attempt,
            duplicate: message.duplicate,
        };
        Self {
            hash: Some(encode_hash(row.hash)),
            fingerprint: row.record.fingerprint,
            expires_at: row.record.expires_at.0,
            messages: row.record.messages.iter().map(encode_item).collect(),
            waiter: row.record.waiter.map(|session| pb::dedup_row::Waiter {
                node: session.incarnation.node.0,
                epoch: session.incarnation.epoch.0,
                connection: session.connection.0,
            }),
        }
    }
}

pub(in super::super) fn decode_dedup_row(row: &pb::DedupRow) -> DedupRow {
    let decode_item = |message: &pb::dedup_row::DedupItem| DedupItem {
        index: message.index,
        job: JobId(message.job),
        attempt: message.attempt,
        duplicate: message.duplicate,
    };
    DedupRow {
        hash: decode_hash(&row.hash.unwrap_or_default()),
        record: DedupRecord {
            fingerprint: row.fingerprint,
            expires_at: Timestamp(row.expires_at),
            messages: row.messages.iter().map(decode_item).collect(),
            waiter: row.waiter.map(|waiter| SessionId {
                incarnation: IncarnationId {
                    node: NodeId(waiter.node),
                    epoch: Epoch(waiter.epoch),
                },
                connection: ConnectionId(waiter.connection),
            }),
        },
    }
}

impl From<&DocumentRow> for pb::DocumentRow {
    fn from(row: &DocumentRow) -> Self {
        Self {
            id: row.id.0,
            kind: encode_document_kind(row.document.kind).into(),
            name: row.document.name.clone(),
            version: row.document.version,
            value: row.document.value.clone(),
        }
    }
}

pub(in super::super) fn decode_document_row(row: pb::DocumentRow) -> Option<DocumentRow> {
    Some(DocumentRow {
        id: DocumentId(row.id),
        document: Document {
            kind: decode_document_kind(row.kind)?,
            name: row.name,
            version: row.version,
            value: row.value,
        },
    })
}

impl From<&PullOptions> for pb::PullOptions {
    fn from(options: &PullOptions) -> Self {
        Self {
            messages_max: options.messages_max,
            bytes_max: options.bytes_max,
            timeout: options.timeout.map(|timeout| timeout.0),
            lease: options.lease,
            consecutive: options.consecutive,
            dedup_key: options.dedup_key.map(encode_hash),
            fingerprint: options.fingerprint,
            worker: options.worker.as_deref().map(worker::encode),
        }
    }
}

pub(in super::super) fn decode_pull_options(options: pb::PullOptions) -> PullOptions {
    PullOptions {
        messages_max: options.messages_max,
        bytes_max: options.bytes_max,
        timeout: options.timeout.map(Seconds),
        lease: options.lease,
        consecutive: options.consecutive,
        dedup_key: options.dedup_key.as_ref().map(decode_hash),
        fingerprint: options.fingerprint,
        worker: options.worker.and_then(worker::decode),
    }
}
