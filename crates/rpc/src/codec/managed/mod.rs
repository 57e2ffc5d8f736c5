//! Converts the commands and rows of managed queues to and from protobuf.
//!
//! The decoders return `None` for an unknown enum value, an invalid tube name or a missing required
//! field.

mod command;
mod row;
#[cfg(test)]
mod tests;

use trellis_queue::managed::{
    BodyRule, DedupMode, DedupRule, DocumentKind, ExhaustedAction, PerKeyPolicy, Pointer, Policy,
    QueuePosition, Rate,
};
use trellis_types::Seconds;

use crate::{codec::tube_name, pb};

pub(super) use command::{
    decode_bulk_command, decode_drop_queue, decode_pull, decode_replace_document, decode_send,
    decode_set_queue, decode_settle,
};
pub(super) use row::{
    decode_attributes_row, decode_counters_row, decode_dedup_row, decode_document_row,
    decode_message_group_row, decode_pull_options, decode_queue_row, decode_time_series_row,
};

fn encode_hash(words: [u64; 2]) -> pb::Hash {
    let [first, second] = words;
    pb::Hash { first, second }
}

fn decode_hash(hash: &pb::Hash) -> [u64; 2] {
    [hash.first, hash.second]
}

pub(super) fn encode_labels(labels: &[(String, String)]) -> Vec<pb::Label> {
    let label = |(name, value): &(String, String)| pb::Label {
        name: name.clone(),
        value: value.clone(),
    };
    labels.iter().map(label).collect()
}

pub(super) fn decode_labels(labels: Vec<pb::Label>) -> Vec<(String, String)> {
    let pair = |label: pb::Label| (label.name, label.value);
    labels.into_iter().map(pair).collect()
}

fn encode_position(position: QueuePosition) -> pb::QueuePosition {
    match position {
        QueuePosition::Default => pb::QueuePosition::Default,
        QueuePosition::Back => pb::QueuePosition::Back,
        QueuePosition::Front => pb::QueuePosition::Front,
    }
}

fn decode_position(position: i32) -> Option<QueuePosition> {
    Some(match pb::QueuePosition::try_from(position).ok()? {
        pb::QueuePosition::Default => QueuePosition::Default,
        pb::QueuePosition::Back => QueuePosition::Back,
        pb::QueuePosition::Front => QueuePosition::Front,
    })
}

fn encode_dedup_mode(mode: DedupMode) -> pb::DedupMode {
    match mode {
        DedupMode::Window => pb::DedupMode::Window,
        DedupMode::UntilStarted => pb::DedupMode::UntilStarted,
        DedupMode::UntilDone => pb::DedupMode::UntilDone,
        DedupMode::FullWindow => pb::DedupMode::FullWindow,
        DedupMode::Latest => pb::DedupMode::Latest,
    }
}

fn decode_dedup_mode(mode: i32) -> Option<DedupMode> {
    Some(match pb::DedupMode::try_from(mode).ok()? {
        pb::DedupMode::Window => DedupMode::Window,
        pb::DedupMode::UntilStarted => DedupMode::UntilStarted,
        pb::DedupMode::UntilDone => DedupMode::UntilDone,
        pb::DedupMode::FullWindow => DedupMode::FullWindow,
        pb::DedupMode::Latest => DedupMode::Latest,
    })
}

fn encode_document_kind(kind: DocumentKind) -> pb::DocumentKind {
    match kind {
        DocumentKind::Token => pb::DocumentKind::Token,
        DocumentKind::Schedule => pb::DocumentKind::Schedule,
        DocumentKind::Setting => pb::DocumentKind::Setting,
        DocumentKind::Pull => pb::DocumentKind::Pull,
        DocumentKind::Task => pb::DocumentKind::Task,
    }
}

fn decode_document_kind(kind: i32) -> Option<DocumentKind> {
    match pb::DocumentKind::try_from(kind).ok()? {
        pb::DocumentKind::Token => Some(DocumentKind::Token),
        pb::DocumentKind::Schedule => Some(DocumentKind::Schedule),
        pb::DocumentKind::Setting => Some(DocumentKind::Setting),
        pb::DocumentKind::Pull => Some(DocumentKind::Pull),
        pb::DocumentKind::Task => Some(DocumentKind::Task),
        pb::DocumentKind::Unknown => None,
    }
}

fn encode_rate(rate: Rate) -> pb::policy::Rate {
    pb::policy::Rate {
        deliveries: rate.deliveries,
        per: rate.per.0,
        burst: rate.burst,
    }
}

fn decode_rate(rate: pb::policy::Rate) -> Rate {
    Rate {
        deliveries: rate.deliveries,
        per: Seconds(rate.per),
        burst: rate.burst,
    }
}

fn encode_body_rule(rule: &BodyRule) -> pb::BodyRule {
    let text = |pointer: &Pointer| pointer.as_str().to_owned();
    let label = |(name, pointer): &(String, Pointer)| pb::Label {
        name: name.clone(),
        value: text(pointer),
    };
    let dedup = rule.dedup.as_ref();
    pb::BodyRule {
        key: rule.key.iter().map(text).collect(),
        labels: rule.labels.iter().map(label).collect(),
        dedup_id: dedup.iter().flat_map(|dedup| &dedup.id).map(text).collect(),
        dedup_mode: dedup.map_or(0, |dedup| encode_dedup_mode(dedup.mode).into()),
        dedup_max_wait: dedup.and_then(|dedup| Some(dedup.max_wait?.0)),
    }
}

fn decode_body_rule(rule: pb::BodyRule) -> Option<BodyRule> {
    let parse = |texts: &[String]| -> Option<Vec<_>> {
        texts.iter().map(|text| Pointer::parse(text)).collect()
    };
    let label = |label: pb::Label| Some((label.name, Pointer::parse(&label.value)?));
    let dedup = DedupRule {
        id: parse(&rule.dedup_id)?,
        mode: decode_dedup_mode(rule.dedup_mode)?,
        max_wait: rule.dedup_max_wait.map(Seconds),
    };
    Some(BodyRule {
        key: parse(&rule.key)?,
        labels: rule.labels.into_iter().map(label).collect::<Option<_>>()?,
        dedup: Some(dedup).filter(|dedup| !dedup.id.is_empty()),
    })
}

impl From<&Policy> for pb::Policy {
    fn from(policy: &Policy) -> Self {
        use pb::policy::ExhaustedAction as Proto;
        let exhausted = match policy.exhausted {
            None => Proto::Unspecified,
            Some(ExhaustedAction::Bury) => Proto::Bury,
            Some(ExhaustedAction::Drop) => Proto::Drop,
        };
        Self {
            max_retries: policy.max_retries,
            retry_delay: policy.retry_delay.0,
            retry_delay_max: policy.retry_delay_max.0,
            dead_letter_queue: policy
                .dead_letter_queue
                .as_ref()
                .map(tube_name::encode)
                .unwrap_or_default(),
            exhausted: exhausted.into(),
            processing_timeout: policy.processing_timeout.0,
            retention: policy.retention.map(|retention| retention.0),
            messages_max: policy.messages_max,
            bytes_max: policy.bytes_max,
            operations_per_day: policy.operations_per_day,
            concurrency: policy.concurrency,
            rate: policy.rate.map(encode_rate),
            key_rate: policy.per_key.rate.map(encode_rate),
            key_messages_max: policy.per_key.messages_max,
            from_body: policy.from_body.as_deref().map(encode_body_rule),
            key_concurrency: policy.per_key.concurrency,
            key_ordered: policy.per_key.ordered,
            key_fair: policy.per_key.fair,
            closed: policy.closed,
            history: policy.history.map(|age| age.0),
            failed_history: policy.failed_history.map(|age| age.0),
            history_bytes: policy.history_bytes,
        }
    }
}

fn decode_policy(policy: pb::Policy) -> Option<Policy> {
    use pb::policy::ExhaustedAction as Proto;
    Some(Policy {
        max_retries: policy.max_retries,
        retry_delay: Seconds(policy.retry_delay),
        retry_delay_max: Seconds(policy.retry_delay_max),
        dead_letter_queue: match &*policy.dead_letter_queue {
            [] => None,
            raw => Some(tube_name::decode(raw)?),
        },
        exhausted: match Proto::try_from(policy.exhausted).ok()? {
            Proto::Unspecified => None,
            Proto::Bury => Some(ExhaustedAction::Bury),
            Proto::Drop => Some(ExhaustedAction::Drop),
        },
        processing_timeout: Seconds(policy.processing_timeout),
        retention: policy.retention.map(Seconds),
        messages_max: policy.messages_max,
        bytes_max: policy.bytes_max,
        operations_per_day: policy.operations_per_day,
        concurrency: policy.concurrency,
        rate: policy.rate.map(decode_rate),
        from_body: match policy.from_body {
            Some(rule) => Some(decode_body_rule(rule)?.into()),
            None => None,
        },
        per_key: PerKeyPolicy {
            concurrency: policy.key_concurrency,
            ordered: policy.key_ordered,
            fair: policy.key_fair,
            rate: policy.key_rate.map(decode_rate),
            messages_max: policy.key_messages_max,
        },
        closed: policy.closed,
        history: policy.history.map(Seconds),
        failed_history: policy.failed_history.map(Seconds),
        history_bytes: policy.history_bytes,
    })
}
