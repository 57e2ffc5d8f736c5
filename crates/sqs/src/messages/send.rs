//! `SendMessage` and `SendMessageBatch`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trellis_api::{
    Problem,
    attributes::SqsMetadata,
    sqs::{DELAY_SECONDS_MAX, MESSAGE_BYTES_MAX, has_fifo_name},
    tokens::Access,
};
use trellis_queue::managed::{self, Dedup, DedupMode, Message, QueuePosition, SendOutcome};
use trellis_service::hash;
use trellis_tls::sha256;
use trellis_types::{Priority, limits, shell_word};

use super::{
    batch::{Batch, BatchResult, check_ids},
    content::{self, AttributeValue, TRACE_HEADER},
    ids::{IdCodec, check_token, sequence_number},
};
use crate::{
    context::Context,
    error::{Kind, Result, invalid, missing},
    json::within,
    queues::{lookup, settings::Settings},
};

const DEDUP_WINDOW_MS: u64 = 300_000;

/// A `SendMessage` request, which has a `QueueUrl`, or an entry of a batch, which has an `Id`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct NewMessage {
    queue_url: Option<String>,
    id: Option<String>,
    message_body: String,
    delay_seconds: Option<i64>,
    #[serde(default)]
    message_attributes: BTreeMap<String, AttributeValue>,
    #[serde(default)]
    message_system_attributes: BTreeMap<String, AttributeValue>,
    message_deduplication_id: Option<String>,
    message_group_id: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct SentMessage {
    message_id: String,
    #[serde(rename = "MD5OfMessageBody")]
    body_md5: String,
    #[serde(
        rename = "MD5OfMessageAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    attributes_md5: Option<String>,
    #[serde(
        rename = "MD5OfMessageSystemAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    system_attributes_md5: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence_number: Option<String>,
}

pub(crate) async fn send(cx: &Context<'_>, request: NewMessage) -> Result<SentMessage> {
    let name = cx.queue_name(
        request
            .queue_url
            .as_ref()
            .ok_or_else(|| missing("QueueUrl"))?,
        Access::Produce,
    )?;
    if request.id.is_some() {
        return Err(invalid("unknown field `Id`"));
    }
    let queue = lookup::settings(cx.local, &name).await?;
    let result = send_all(cx, &queue, vec![request]).await?.pop();
    result.unwrap_or_else(|| Err(Problem::unexpected().into()))
}

pub(crate) async fn send_batch(
    cx: &Context<'_>,
    request: Batch<NewMessage>,
) -> Result<BatchResult<SentMessage>> {
    let name = cx.queue_name(&request.queue_url, Access::Produce)?;
    let mut entries = request.entries;
    let ids = check_ids(
        entries
            .iter_mut()
            .map(|entry| entry.id.take().unwrap_or_default()),
    )?;
    if entries.iter().any(|entry| entry.queue_url.is_some()) {
        return Err(invalid("unknown field `QueueUrl` in an entry"));
    }
    let bytes: usize = entries.iter().map(NewMessage::bytes).sum();
    if bytes > MESSAGE_BYTES_MAX as usize {
        return Err(Kind::BatchRequestTooLong.error(format!(
            "the messages total {bytes} bytes; the limit is {MESSAGE_BYTES_MAX}"
        )));
    }
    let queue = lookup::settings(cx.local, &name).await?;
    // AWS reports this with another code than for a single message.
    if queue.is_fifo() && entries.iter().any(|entry| entry.message_group_id.is_none()) {
        return Err(invalid(
            "each entry for a FIFO queue must contain the parameter MessageGroupId",
        ));
    }
    Ok(BatchResult::new(ids, send_all(cx, &queue, entries).await?))
}

/// Sends the valid messages with one command, and returns a result for each entry.
async fn send_all(
    cx: &Context<'_>,
    queue: &Settings,
    entries: Vec<NewMessage>,
) -> Result<Vec<Result<SentMessage>>> {
    if queue.is_fifo() {
        entries
            .iter()
            .try_for_each(|entry| entry.check_fifo(queue))?;
    }
    let mut messages = Vec::with_capacity(entries.len());
    let prepared = entries.into_iter().map(|entry| {
        let (message, result) = entry.prepare(cx, queue)?;
        messages.push(message);
        Ok(result)
    });
    let prepared: Vec<Result<SentMessage>> = prepared.collect();
    if messages.is_empty() {
        return Ok(prepared);
    }
    let ids = IdCodec::new(cx.local)?;
    let send = managed::SendCommand {
        tube: queue.name.clone(),
        idempotency_key: None,
        messages,
    };
    let outcomes = cx.local.execute(send.clone()).await?.into_iter();
    let mut outcomes = outcomes.map(SendOutcome::job).zip(&send.messages);
    let mut complete = |result: SentMessage| match outcomes.next() {
        Some((Ok(job), _)) => Ok(SentMessage {
            message_id: ids.message_id(job),
            sequence_number: queue.is_fifo().then(|| sequence_number(job)),
            ..result
        }),
        Some((Err(refusal), message)) => {
            Err(cx.local.send_problem(&queue.name, message, refusal).into())
        }
        None => Err(Problem::unexpected().into()),
    };
    Ok(prepared
        .into_iter()
        .map(|result| result.and_then(&mut complete))
        .collect())
}

impl NewMessage {
    fn bytes(&self) -> usize {
        let attributes = self
            .message_attributes
            .iter()
            .map(|(name, value)| name.len() + value.bytes());
        self.message_body.len() + attributes.sum::<usize>()
    }

    /// Checks the parameters that a FIFO queue requires. As on AWS, these errors refuse a whole
    /// batch.
    fn check_fifo(&self, queue: &Settings) -> Result<()> {
        if self.message_group_id.is_none() {
            return Err(missing("MessageGroupId"));
        }
        if self.message_deduplication_id.is_some() || queue.sqs.content_dedup {
            Ok(())
        } else {
            Err(invalid(
                "the message must have a MessageDeduplicationId, unless the queue has ContentBasedDeduplication",
            ))
        }
    }

    fn check(&self, queue: &Settings) -> Result<()> {
        if self.message_body.is_empty() {
            return Err(missing("MessageBody"));
        }
        let (bytes, max) = (self.bytes(), queue.bytes_max());
        if bytes > max as usize {
            return Err(invalid(format!(
                "the message has {bytes} bytes with its attributes; the queue's MaximumMessageSize is {max}"
            )));
        }
        if !content::is_text(&self.message_body) {
            let message = "the body contains a character other than #x9, #xA, #xD, #x20 to #xD7FF, #xE000 to #xFFFD and #x10000 to #x10FFFF";
            return Err(Kind::InvalidMessageContents.error(message));
        }
        if let Some(group) = &self.message_group_id {
            check_token("MessageGroupId", group)?;
            if has_fifo_name(&queue.name) && !queue.is_fifo() {
                return Err(invalid(format!(
                    "the queue does not keep the order of message groups; convert it with `trellis queues set {} --sqs`",
                    shell_word(&queue.name)
                )));
            }
        }
        match &self.message_deduplication_id {
            Some(_) if !queue.is_fifo() => Err(invalid(
                "MessageDeduplicationId applies only to FIFO queues",
            )),
            Some(id) => check_token("MessageDeduplicationId", id),
            None => Ok(()),
        }
    }

    fn delay_s(&self, queue: &Settings) -> Result<u32> {
        match within("DelaySeconds", self.delay_seconds, 0..=DELAY_SECONDS_MAX)? {
            Some(1..) if queue.is_fifo() => Err(invalid(
                "a message of a FIFO queue cannot have its own DelaySeconds",
            )),
            Some(seconds) if !queue.is_fifo() => Ok(seconds),
            _ => Ok(queue.sqs.delay_s),
        }
    }

    /// Computes the deduplication record. Its hash is stored in the replicated state, so the hashed
    /// text must not change.
    fn dedup(&self, queue: &Settings) -> Dedup {
        let id = self
            .message_deduplication_id
            .clone()
            .unwrap_or_else(|| content_dedup_id(self.message_body.as_bytes()));
        let group = self
            .message_group_id
            .as_deref()
            .filter(|_| queue.sqs.dedup_per_group)
            .unwrap_or_default();
        Dedup {
            // Neither part can contain a space, so the text is unambiguous.
            hash: hash("sqs dedup", format!("{group} {id}").as_bytes()),
            mode: DedupMode::FullWindow,
            window_ms: DEDUP_WINDOW_MS,
        }
    }

    /// Validates the entry. Returns the message to send, and its result without the message ID and
    /// sequence number.
    fn prepare(self, cx: &Context<'_>, queue: &Settings) -> Result<(Message, SentMessage)> {
        self.check(queue)?;
        let delay_ms = u64::from(self.delay_s(queue)?) * 1_000;
        let dedup = queue.is_fifo().then(|| self.dedup(queue));
        let attributes = content::check_attributes(self.message_attributes)?;
        let mut system = content::check_system_attributes(self.message_system_attributes)?;
        let result = SentMessage {
            message_id: String::new(),
            body_md5: content::md5_of_body(&self.message_body),
            attributes_md5: content::md5_of_attributes(&attributes),
            system_attributes_md5: content::md5_of_attributes(&system),
            sequence_number: None,
        };
        let metadata = SqsMetadata {
            attributes,
            trace_header: system
                .remove(TRACE_HEADER)
                .map(|attribute| attribute.value)
                .or_else(|| cx.trace.clone()),
            dedup_id: self.message_deduplication_id,
        };
        let mut body = self.message_body.into_bytes();
        let trailer_bytes = metadata.append_to(&mut body);
        let message = Message {
            body: body.into(),
            trailer_bytes,
            priority: Priority(limits::MESSAGE_PRIORITY_DEFAULT),
            delay_ms,
            keeps_key_order: queue.is_fifo(),
            is_copy: false,
            resolves: None,
            ttr: None,
            position: QueuePosition::Default,
            key: self.message_group_id,
            labels: Vec::new(),
            dedup,
            imported: None,
        };
        Ok((message, result))
    }
}

/// Computes the deduplication ID of a message that has none of its own.
pub(super) fn content_dedup_id(body: &[u8]) -> String {
    hex::encode(sha256(body))
}
