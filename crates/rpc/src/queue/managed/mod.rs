//! Managed queues as protobuf, and back. What comes back as `None` uses a word that this binary does not
//! know.

mod command;
mod row;
#[cfg(test)]
mod tests;

use trellis_queue::managed::{DedupMode, DocumentKind, Exhausted, Order, PerKey, Policy, Rate};
use trellis_types::{Seconds, TubeName};

use crate::pb;

pub(super) use command::{act, drop_queue, pull, replace_document, send, set_queue, settle};
pub(super) use row::{
    attributes_row, counters_row, document_row, history_row, lane_row, memo_row, queue_row, terms,
};

pub(super) fn name(raw: &[u8]) -> Option<TubeName> {
    TubeName::parse(raw).ok()
}

pub(super) fn name_bytes(name: &TubeName) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(name.as_str().as_bytes())
}

fn hash(words: [u64; 2]) -> pb::Hash {
    let [first, second] = words;
    pb::Hash { first, second }
}

fn words(hash: &pb::Hash) -> [u64; 2] {
    [hash.first, hash.second]
}

pub(super) fn labels(labels: &[(String, String)]) -> Vec<pb::Label> {
    let label = |(name, value): &(String, String)| pb::Label {
        name: name.clone(),
        value: value.clone(),
    };
    labels.iter().map(label).collect()
}

pub(super) fn pairs(labels: Vec<pb::Label>) -> Vec<(String, String)> {
    let pair = |label: pb::Label| (label.name, label.value);
    labels.into_iter().map(pair).collect()
}

fn order(order: Order) -> pb::Order {
    match order {
        Order::Own => pb::Order::Own,
        Order::Back => pb::Order::Back,
        Order::Front => pb::Order::Front,
    }
}

fn order_of(order: i32) -> Option<Order> {
    Some(match pb::Order::try_from(order).ok()? {
        pb::Order::Own => Order::Own,
        pb::Order::Back => Order::Back,
        pb::Order::Front => Order::Front,
    })
}

fn mode(mode: DedupMode) -> pb::DedupMode {
    match mode {
        DedupMode::Window => pb::DedupMode::Window,
        DedupMode::UntilStarted => pb::DedupMode::UntilStarted,
        DedupMode::UntilDone => pb::DedupMode::UntilDone,
        DedupMode::FullWindow => pb::DedupMode::FullWindow,
    }
}

fn mode_of(mode: i32) -> Option<DedupMode> {
    Some(match pb::DedupMode::try_from(mode).ok()? {
        pb::DedupMode::Window => DedupMode::Window,
        pb::DedupMode::UntilStarted => DedupMode::UntilStarted,
        pb::DedupMode::UntilDone => DedupMode::UntilDone,
        pb::DedupMode::FullWindow => DedupMode::FullWindow,
    })
}

fn kind(kind: DocumentKind) -> pb::DocumentKind {
    match kind {
        DocumentKind::Token => pb::DocumentKind::Token,
        DocumentKind::Schedule => pb::DocumentKind::Schedule,
        DocumentKind::Setting => pb::DocumentKind::Setting,
        DocumentKind::Pull => pb::DocumentKind::Pull,
        DocumentKind::Task => pb::DocumentKind::Task,
    }
}

fn kind_of(kind: i32) -> Option<DocumentKind> {
    match pb::DocumentKind::try_from(kind).ok()? {
        pb::DocumentKind::Token => Some(DocumentKind::Token),
        pb::DocumentKind::Schedule => Some(DocumentKind::Schedule),
        pb::DocumentKind::Setting => Some(DocumentKind::Setting),
        pb::DocumentKind::Pull => Some(DocumentKind::Pull),
        pb::DocumentKind::Task => Some(DocumentKind::Task),
        pb::DocumentKind::Unknown => None,
    }
}

impl From<&Policy> for pb::Policy {
    fn from(policy: &Policy) -> Self {
        use pb::policy::Exhausted as Wire;
        let exhausted = match policy.exhausted {
            None => Wire::Undecided,
            Some(Exhausted::Bury) => Wire::Bury,
            Some(Exhausted::Drop) => Wire::Drop,
        };
        Self {
            max_retries: policy.max_retries,
            retry_delay: policy.retry_delay.0,
            retry_delay_max: policy.retry_delay_max.0,
            dead_letter_queue: policy
                .dead_letter_queue
                .as_ref()
                .map(name_bytes)
                .unwrap_or_default(),
            exhausted: exhausted.into(),
            processing_timeout: policy.processing_timeout.0,
            retention: policy.retention.map(|retention| retention.0),
            messages_max: policy.messages_max,
            bytes_max: policy.bytes_max,
            operations_per_day: policy.operations_per_day,
            concurrency: policy.concurrency,
            rate: policy.rate.map(|rate| pb::policy::Rate {
                starts: rate.starts,
                per: rate.per.0,
                burst: rate.burst,
            }),
            key_concurrency: policy.per_key.concurrency,
            key_ordered: policy.per_key.ordered,
            key_fair: policy.per_key.fair,
            closed: policy.closed,
            history: policy.history.map(|age| age.0),
            history_bytes: policy.history_bytes,
        }
    }
}

fn policy(policy: pb::Policy) -> Option<Policy> {
    use pb::policy::Exhausted as Wire;
    Some(Policy {
        max_retries: policy.max_retries,
        retry_delay: Seconds(policy.retry_delay),
        retry_delay_max: Seconds(policy.retry_delay_max),
        dead_letter_queue: match &*policy.dead_letter_queue {
            [] => None,
            raw => Some(name(raw)?),
        },
        exhausted: match Wire::try_from(policy.exhausted).ok()? {
            Wire::Undecided => None,
            Wire::Bury => Some(Exhausted::Bury),
            Wire::Drop => Some(Exhausted::Drop),
        },
        processing_timeout: Seconds(policy.processing_timeout),
        retention: policy.retention.map(Seconds),
        messages_max: policy.messages_max,
        bytes_max: policy.bytes_max,
        operations_per_day: policy.operations_per_day,
        concurrency: policy.concurrency,
        rate: policy.rate.map(|rate| Rate {
            starts: rate.starts,
            per: Seconds(rate.per),
            burst: rate.burst,
        }),
        per_key: PerKey {
            concurrency: policy.key_concurrency,
            ordered: policy.key_ordered,
            fair: policy.key_fair,
        },
        closed: policy.closed,
        history: policy.history.map(Seconds),
        history_bytes: policy.history_bytes,
    })
}
