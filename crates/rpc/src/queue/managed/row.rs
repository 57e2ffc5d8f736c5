use trellis_queue::{
    TubeId,
    managed::{
        Arrival, Attributes, AttributesRow, Bucket, Counters, CountersRow, Death, Document,
        DocumentId, DocumentRow, History, HistoryRow, LaneId, LaneRow, Memo, MemoRow, PullTerms,
        Queue, QueueRow, Reason, Remembered, Span, Step, Totals,
    },
};
use trellis_types::{ConnectionId, JobId, NodeId, OriginId, Run, Seconds, SessionId, Timestamp};

use super::{hash, kind, kind_of, labels, mode, mode_of, name, name_bytes, pairs, policy, words};
use crate::{pb, queue::worker};

impl From<&QueueRow> for pb::QueueRow {
    fn from(row: &QueueRow) -> Self {
        Self {
            tube: row.tube.0,
            version: row.queue.version,
            salt: row.queue.salt,
            policy: Some((&row.queue.policy).into()),
            notes: row.queue.notes.clone(),
            deleting: row.queue.deleting,
        }
    }
}

pub(in super::super) fn queue_row(row: pb::QueueRow) -> Option<QueueRow> {
    Some(QueueRow {
        tube: TubeId(row.tube),
        queue: Queue {
            version: row.version,
            salt: row.salt,
            policy: policy(row.policy?)?,
            notes: row.notes,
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
        }
    }
}

fn totals(totals: Option<&pb::Totals>) -> Totals {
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
    })
}

impl From<&CountersRow> for pb::CountersRow {
    fn from(row: &CountersRow) -> Self {
        Self {
            tube: row.tube.0,
            totals: Some((&row.counters.totals).into()),
            last_order: row.counters.last_order,
            full_at: row.counters.bucket.full_at,
            empty_until: row.counters.bucket.empty_until.0,
            retain_at: row.counters.retain_at.0,
            unkeyed_turn: row.counters.unkeyed_turn,
            history_since: row.counters.history_since.0,
            fault_sequence: row.counters.fault_sequence,
        }
    }
}

pub(in super::super) fn counters_row(row: &pb::CountersRow) -> CountersRow {
    CountersRow {
        tube: TubeId(row.tube),
        counters: Counters {
            totals: totals(row.totals.as_ref()),
            last_order: row.last_order,
            bucket: Bucket {
                full_at: row.full_at,
                empty_until: Timestamp(row.empty_until),
            },
            retain_at: Timestamp(row.retain_at),
            unkeyed_turn: row.unkeyed_turn,
            history_since: Timestamp(row.history_since),
            fault_sequence: row.fault_sequence,
        },
    }
}

impl From<&HistoryRow> for pb::HistoryRow {
    fn from(row: &HistoryRow) -> Self {
        use pb::history_row::Span as Wire;
        let span = match row.span {
            Span::Minute => Wire::Minute,
            Span::Hour => Wire::Hour,
            Span::Day => Wire::Day,
        };
        let step = |step: &Step| pb::history_row::Step {
            number: step.number,
            totals: Some((&step.totals).into()),
        };
        Self {
            tube: row.tube.0,
            span: span.into(),
            now: row.history.now,
            before: Some((&row.history.before).into()),
            past: row.history.past.iter().map(step).collect(),
        }
    }
}

pub(in super::super) fn history_row(row: &pb::HistoryRow) -> Option<HistoryRow> {
    use pb::history_row::Span as Wire;
    let step = |step: &pb::history_row::Step| Step {
        number: step.number,
        totals: totals(step.totals.as_ref()),
    };
    Some(HistoryRow {
        tube: TubeId(row.tube),
        span: match Wire::try_from(row.span).ok()? {
            Wire::Minute => Span::Minute,
            Wire::Hour => Span::Hour,
            Wire::Day => Span::Day,
        },
        history: History {
            now: row.now,
            before: totals(row.before.as_ref()),
            past: row.past.iter().map(step).collect(),
        },
    })
}

pub(super) fn reason(reason: Reason) -> pb::attributes_row::Reason {
    match reason {
        Reason::Retries => pb::attributes_row::Reason::Retries,
        Reason::Rejected => pb::attributes_row::Reason::Rejected,
    }
}

pub(super) fn reason_of(reason: i32) -> Option<Reason> {
    Some(match reason.try_into().ok()? {
        pb::attributes_row::Reason::Retries => Reason::Retries,
        pb::attributes_row::Reason::Rejected => Reason::Rejected,
    })
}

impl From<&AttributesRow> for pb::AttributesRow {
    fn from(row: &AttributesRow) -> Self {
        let its = &row.attributes;
        let death = |death: &Death| pb::attributes_row::Death {
            queue: name_bytes(&death.queue),
            tube: death.tube.0,
            reason: reason(death.reason).into(),
            at: death.at.0,
            failures: death.failures,
            attempt: death.attempt,
        };
        Self {
            job: row.job.0,
            failures: its.failures,
            first_delivered: its.first_delivered.0,
            error: its.error.clone(),
            lane: its.lane.map_or(0, |lane| lane.0),
            labels: labels(&its.labels),
            dedup: its.dedup.map(|(memo, _)| hash(memo)),
            dedup_mode: its.dedup.map_or(0, |(_, its)| mode(its).into()),
            arrival: its.arrival.map(|arrival| pb::attributes_row::Arrival {
                at: arrival.at.0,
                sequence: arrival.sequence,
            }),
            death: its.death.as_ref().map(death),
        }
    }
}

pub(in super::super) fn attributes_row(row: pb::AttributesRow) -> Option<AttributesRow> {
    let death = |death: pb::attributes_row::Death| {
        Some(Death {
            queue: name(&death.queue)?,
            tube: TubeId(death.tube),
            reason: reason_of(death.reason)?,
            at: Timestamp(death.at),
            failures: death.failures,
            attempt: death.attempt,
        })
    };
    Some(AttributesRow {
        job: JobId(row.job),
        attributes: Attributes {
            failures: row.failures,
            first_delivered: Timestamp(row.first_delivered),
            error: row.error,
            lane: (row.lane != 0).then_some(LaneId(row.lane)),
            labels: pairs(row.labels),
            dedup: match row.dedup {
                None => None,
                Some(memo) => Some((words(&memo), mode_of(row.dedup_mode)?)),
            },
            arrival: row.arrival.map(|arrival| Arrival {
                at: Timestamp(arrival.at),
                sequence: arrival.sequence,
            }),
            death: match row.death {
                None => None,
                Some(its) => Some(death(its)?),
            },
        },
    })
}

impl From<&LaneRow> for pb::LaneRow {
    fn from(row: &LaneRow) -> Self {
        Self {
            id: row.id.0,
            tube: row.tube.0,
            key: row.key.clone(),
            order: row.order,
        }
    }
}

pub(in super::super) fn lane_row(row: pb::LaneRow) -> LaneRow {
    LaneRow {
        id: LaneId(row.id),
        tube: TubeId(row.tube),
        key: row.key,
        order: row.order,
    }
}

impl From<&MemoRow> for pb::MemoRow {
    fn from(row: &MemoRow) -> Self {
        let remembered = |message: &Remembered| pb::memo_row::Remembered {
            place: message.place,
            job: message.job.0,
            attempt: message.attempt,
            duplicate: message.duplicate,
        };
        Self {
            hash: Some(hash(row.hash)),
            fingerprint: row.memo.fingerprint,
            until: row.memo.until.0,
            messages: row.memo.messages.iter().map(remembered).collect(),
            waits: row.memo.waits.map(|session| pb::memo_row::Waiter {
                node: session.origin.node.0,
                run: session.origin.run.0,
                connection: session.connection.0,
            }),
        }
    }
}

pub(in super::super) fn memo_row(row: &pb::MemoRow) -> MemoRow {
    let remembered = |message: &pb::memo_row::Remembered| Remembered {
        place: message.place,
        job: JobId(message.job),
        attempt: message.attempt,
        duplicate: message.duplicate,
    };
    MemoRow {
        hash: words(&row.hash.unwrap_or_default()),
        memo: Memo {
            fingerprint: row.fingerprint,
            until: Timestamp(row.until),
            messages: row.messages.iter().map(remembered).collect(),
            waits: row.waits.map(|waiter| SessionId {
                origin: OriginId {
                    node: NodeId(waiter.node),
                    run: Run(waiter.run),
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
            kind: kind(row.document.kind).into(),
            name: row.document.name.clone(),
            version: row.document.version,
            value: row.document.value.clone(),
        }
    }
}

pub(in super::super) fn document_row(row: pb::DocumentRow) -> Option<DocumentRow> {
    Some(DocumentRow {
        id: DocumentId(row.id),
        document: Document {
            kind: kind_of(row.kind)?,
            name: row.name,
            version: row.version,
            value: row.value,
        },
    })
}

impl From<&PullTerms> for pb::PullTerms {
    fn from(terms: &PullTerms) -> Self {
        Self {
            max: terms.max,
            bytes_max: terms.bytes_max,
            timeout: terms.timeout.map(|timeout| timeout.0),
            lease: terms.lease,
            runs: terms.runs,
            memo: terms.memo.map(hash),
            fingerprint: terms.fingerprint,
            worker: terms.worker.as_deref().map(worker::encode),
        }
    }
}

pub(in super::super) fn terms(terms: pb::PullTerms) -> PullTerms {
    PullTerms {
        max: terms.max,
        bytes_max: terms.bytes_max,
        timeout: terms.timeout.map(Seconds),
        lease: terms.lease,
        runs: terms.runs,
        memo: terms.memo.as_ref().map(words),
        fingerprint: terms.fingerprint,
        worker: terms.worker.and_then(worker::decode),
    }
}
