//! Rows of queues in the digest. Numbers of kinds and the order of fields never change; a field that is
//! added later is hashed only where it is not its default.

use trellis_types::TubeName;

use super::super::digest::Hash;
use crate::{
    Row,
    managed::{
        Attributes, Counters, DedupMode, Document, DocumentKind, Exhausted, ExitReason, History,
        LaneRow, Memo, Policy, PullTerms, Queue, Reason, Record, Segment, Span, Totals,
    },
};

/// Hashes a row that only queues have; 0 for any other.
pub(in super::super) fn fingerprint(row: &Row) -> u64 {
    let mut hash;
    match row {
        Row::Queue(row) => {
            hash = Hash::of_kind(6);
            hash.word(row.tube.0);
            queue(&row.queue, &mut hash);
        }
        Row::Counters(row) => {
            hash = Hash::of_kind(7);
            hash.word(row.tube.0);
            counters(&row.counters, &mut hash);
        }
        Row::History(row) => {
            hash = Hash::of_kind(8);
            hash.word(row.tube.0);
            hash.word(match row.span {
                Span::Minute => 1,
                Span::Hour => 2,
                Span::Day => 3,
            });
            history(&row.history, &mut hash);
        }
        Row::Attributes(row) => {
            hash = Hash::of_kind(9);
            hash.word(row.job.0);
            attributes(&row.attributes, &mut hash);
        }
        Row::Lane(row) => {
            hash = Hash::of_kind(10);
            lane(row, &mut hash);
        }
        Row::Memo(row) => {
            hash = Hash::of_kind(11);
            row.hash.iter().for_each(|word| hash.word(*word));
            memo(&row.memo, &mut hash);
        }
        Row::Document(row) => {
            hash = Hash::of_kind(12);
            hash.word(row.id.0);
            document(&row.document, &mut hash);
        }
        Row::Segment(row) => {
            hash = Hash::of_kind(14);
            hash.word(row.tube.0);
            hash.word(row.number);
            segment(&row.segment, &mut hash);
        }
        Row::Meta(_)
        | Row::Worker(_)
        | Row::Tube(_)
        | Row::Job(_)
        | Row::Origin(_)
        | Row::Wait(_)
        | Row::Routing(_) => return 0,
    }
    hash.end()
}

/// What a wait has beside its tubes if it is a pull.
pub(in super::super) fn pull(terms: &PullTerms, hash: &mut Hash) {
    hash.pair(terms.max, u32::from(terms.lease));
    hash.word(terms.bytes_max);
    optional(terms.timeout.map(|timeout| timeout.0.into()), hash);
    optional(terms.memo.map(|[first, _]| first), hash);
    hash.word(terms.memo.map_or(0, |[_, second]| second));
    hash.word(terms.fingerprint);
    hash.worker(terms.worker.as_deref());
    hash.added(8, terms.runs.into());
}

fn optional(value: Option<u64>, hash: &mut Hash) {
    hash.word(u64::from(value.is_some()));
    hash.word(value.unwrap_or_default());
}

fn queue(queue: &Queue, hash: &mut Hash) {
    hash.word(queue.version);
    hash.word(queue.salt);
    policy(&queue.policy, hash);
    hash.bytes(&queue.notes);
    hash.added(1, queue.deleting.into());
}

fn policy(policy: &Policy, hash: &mut Hash) {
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
    } = policy;
    optional(max_retries.map(u64::from), hash);
    hash.pair(retry_delay.0, retry_delay_max.0);
    hash.text(dead_letter_queue.as_ref().map_or("", TubeName::as_str));
    hash.word(match exhausted {
        None => 0,
        Some(Exhausted::Bury) => 1,
        Some(Exhausted::Drop) => 2,
    });
    hash.word(processing_timeout.0.into());
    optional(retention.map(|retention| retention.0.into()), hash);
    optional(*messages_max, hash);
    optional(*bytes_max, hash);
    optional(*operations_per_day, hash);
    optional(concurrency.map(u64::from), hash);
    hash.word(u64::from(rate.is_some()));
    if let Some(rate) = rate {
        hash.pair(rate.starts, rate.burst);
        hash.word(rate.per.0.into());
    }
    optional(per_key.concurrency.map(u64::from), hash);
    hash.pair(per_key.ordered.into(), per_key.fair.into());
    hash.word(u64::from(*closed));
    hash.added_option(1, history.map(|age| age.0.into()));
    hash.added_option(2, *history_bytes);
}

fn totals(totals: &Totals, hash: &mut Hash) {
    totals.values().iter().for_each(|value| hash.word(*value));
}

fn counters(counters: &Counters, hash: &mut Hash) {
    totals(&counters.totals, hash);
    hash.word(counters.last_order);
    hash.word(counters.bucket.full_at);
    hash.word(counters.bucket.empty_until.0);
    hash.word(counters.retain_at.0);
    hash.added(1, counters.unkeyed_turn);
    hash.added(2, counters.history_since.0);
    hash.added(3, counters.fault_sequence);
}

fn history(history: &History, hash: &mut Hash) {
    hash.word(history.now);
    totals(&history.before, hash);
    for step in &history.past {
        hash.word(step.number);
        totals(&step.totals, hash);
    }
}

fn attributes(attributes: &Attributes, hash: &mut Hash) {
    hash.word(attributes.failures.into());
    hash.text(&attributes.error);
    hash.word(attributes.lane.map_or(0, |lane| lane.0));
    hash.word(u64::try_from(attributes.labels.len()).unwrap_or(u64::MAX));
    for (name, value) in &attributes.labels {
        hash.text(name);
        hash.text(value);
    }
    if let Some(([first, second], mode)) = attributes.dedup {
        hash.word(match mode {
            DedupMode::Window => 1,
            DedupMode::UntilStarted => 2,
            DedupMode::UntilDone => 3,
            DedupMode::FullWindow => 7,
        });
        hash.word(first);
        hash.word(second);
    }
    if let Some(arrival) = &attributes.arrival {
        hash.word(4);
        hash.word(arrival.at.0);
        hash.word(arrival.sequence);
    }
    if let Some(death) = &attributes.death {
        hash.word(5);
        hash.text(death.queue.as_str());
        hash.word(death.tube.0);
        hash.word(match death.reason {
            Reason::Retries => 1,
            Reason::Rejected => 2,
        });
        hash.word(death.at.0);
        hash.word(death.failures.into());
        hash.added(6, death.attempt.into());
    }
    hash.added(8, attributes.first_delivered.0);
}

fn lane(row: &LaneRow, hash: &mut Hash) {
    hash.word(row.id.0);
    hash.word(row.tube.0);
    hash.text(&row.key);
    hash.word(row.order);
}

fn memo(memo: &Memo, hash: &mut Hash) {
    hash.word(memo.fingerprint);
    hash.word(memo.until.0);
    for message in &memo.messages {
        hash.pair(message.place, message.attempt);
        hash.word(message.job.0);
        hash.word(u64::from(message.duplicate));
    }
    if let Some(session) = memo.waits {
        hash.session(session);
    }
}

fn document(document: &Document, hash: &mut Hash) {
    hash.word(match document.kind {
        DocumentKind::Token => 1,
        DocumentKind::Schedule => 2,
        DocumentKind::Setting => 3,
        DocumentKind::Pull => 4,
        DocumentKind::Task => 5,
    });
    hash.text(&document.name);
    hash.word(document.version);
    hash.bytes(&document.value);
}

fn segment(segment: &Segment, hash: &mut Hash) {
    hash.word(segment.first_at.0);
    hash.word(segment.last_at.0);
    hash.word(segment.lowest_job);
    hash.word(segment.highest_job);
    hash.word(segment.records);
    hash.word(segment.bytes);
    hash.word(segment.hash);
}

/// What a history record adds to the hash of its segment.
pub(super) fn record(record: &Record) -> u64 {
    let mut hash = Hash::of_kind(16);
    hash.word(record.job.0);
    hash.word(record.at.0);
    if let Some(attempt) = &record.attempt {
        hash.pair(attempt.number, attempt.outcome as u32);
        hash.word(attempt.started.0);
        hash.worker(attempt.worker.as_deref());
        hash.text(&attempt.error);
        hash.added_option(1, attempt.http_status.map(u64::from));
    }
    if let Some(exit) = &record.exit {
        match &exit.reason {
            ExitReason::Done => hash.word(1),
            ExitReason::Dropped => hash.word(2),
            ExitReason::Expired => hash.word(3),
            ExitReason::Deleted => hash.word(4),
            ExitReason::Moved(target) => hash.text(target.as_str()),
        }
        hash.word(exit.created.0);
        hash.pair(exit.priority.0, exit.attempts);
        hash.pair(exit.failures, exit.body_bytes);
        hash.word(exit.keeps_body.into());
        hash.added(1, exit.trailer_bytes.into());
        hash.added(2, exit.ttr.0.into());
        hash.text(&exit.error);
        hash.text(exit.key.as_deref().unwrap_or_default());
        for (name, value) in &exit.labels {
            hash.text(name);
            hash.text(value);
        }
    }
    hash.end()
}
