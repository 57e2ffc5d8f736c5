//! Importing messages with their delivery history.

use trellis_api::{
    Code, Problem, Request,
    fields::{check_length, check_range, parse_queue},
    history::RESENT_FROM,
    import::{DeadLetterOrigin, IMPORTED_BYTES_MAX, IMPORTED_MESSAGE_BYTES_MAX, ImportedMessage},
    messages::DeathReason,
    routes,
    send::SentMessages,
};
use trellis_queue::managed::{
    self, DeadLetterReason, ImportedDeadLetter, ImportedState, QueuePosition,
};
use trellis_types::{Priority, Seconds, limits};

use super::send::{check_labels, decode_body, submit};
use crate::{auth::access::Caller, context::Context, idempotency::request_id};

/// The limit for imported delays and ages. It is the longest delay of a beanstalkd put.
const TIME_MS_MAX: u64 = u32::MAX as u64 * 1_000;
/// The limit for imported counters. It leaves space for further attempts, because the attempt
/// number distinguishes one lease from the next.
const COUNT_MAX: u32 = i32::MAX as u32;

pub(crate) async fn import(
    cx: &Context<'_>,
    request: Request<routes::ImportMessages>,
) -> Result<SentMessages, Problem> {
    let Request {
        path: queue, body, ..
    } = request;
    let idempotency_key = request_id(cx, "import", &cx.raw.body)?;
    let messages = body
        .messages
        .into_iter()
        .map(|imported| parse_message(imported, cx.caller));
    let messages = messages.collect::<Result<Vec<_>, _>>()?;
    let bytes: usize = messages.iter().map(|message| message.body.len()).sum();
    let (count, max) = (messages.len(), limits::MESSAGES_PER_COMMAND_MAX);
    let bytes_max = if count == 1 {
        IMPORTED_MESSAGE_BYTES_MAX
    } else {
        IMPORTED_BYTES_MAX
    };
    if count > max || bytes > bytes_max {
        let detail = format!(
            "the request has {count} messages and {bytes} bytes of bodies; the limits are {max} and {bytes_max}"
        );
        return Err(Problem::new(Code::BatchTooLarge, detail).with_field("messages"));
    }
    let name = queue.clone();
    let exists = cx
        .local
        .read_linearizable(move |replica| replica.machine.is_queue(&name))
        .await?;
    if !exists {
        return Err(Problem::no_queue(queue.as_str()));
    }
    if messages.is_empty() {
        return Ok(SentMessages {
            messages: Vec::new(),
            duplicates: 0,
            refused: 0,
        });
    }
    let _slot = cx.local.bulk_slot().await?;
    let send = managed::SendCommand {
        tube: queue.clone(),
        idempotency_key,
        messages,
    };
    submit(cx.local, send).await
}

fn parse_message(message: ImportedMessage, caller: &Caller) -> Result<managed::Message, Problem> {
    // The pattern has no `..`, so that a new field is a compile error until it is handled here.
    let ImportedMessage {
        body_base64,
        priority,
        delay_ms,
        key,
        mut labels,
        attempt,
        failures,
        error,
        buried,
        timeout_s,
        died,
        sqs,
    } = message;
    // The label names a message of the source. Here, that ID may belong to an unrelated failed job.
    labels.remove(RESENT_FROM);
    if let Some(key) = &key {
        check_length("key", key, 1..=limits::KEY_BYTES_MAX)?;
    }
    check_length("error", &error, 0..=limits::ERROR_BYTES_MAX)?;
    let delay_ms = check_range("delay_ms", delay_ms.unwrap_or(0), 0..=TIME_MS_MAX)?;
    if buried && delay_ms > 0 {
        return Err(Problem::contradiction(
            "delay_ms",
            "a buried message cannot have a delay",
        ));
    }
    let timeout = timeout_s.map(|timeout| check_range("timeout_s", timeout, 1..=u32::MAX));
    let imported = ImportedState {
        failures: check_range("failures", failures.unwrap_or(0), 0..=COUNT_MAX)?,
        error,
        attempts: check_range("attempt", attempt.unwrap_or(0), 0..=COUNT_MAX)?,
        buried,
        timeout: timeout.transpose()?.map(Seconds),
        dead_letter: died
            .map(|died| parse_dead_letter(died, caller))
            .transpose()?,
    };
    let mut body = Vec::from(decode_body(&body_base64)?);
    let metadata = sqs.unwrap_or_default();
    if let Some((name, _)) = metadata
        .attributes
        .iter()
        .find(|(_, attribute)| !attribute.is_decodable())
    {
        let detail = format!(
            "the attribute {name:?} must have the type String, Number or Binary, and a Binary value must be base64"
        );
        return Err(Problem::malformed("sqs.attributes", detail));
    }
    let trailer_bytes = metadata.append_to(&mut body);
    Ok(managed::Message {
        body: body.into(),
        trailer_bytes,
        keeps_key_order: false,
        is_copy: false,
        resolves: None,
        ttr: None,
        priority: Priority(priority.unwrap_or(limits::MESSAGE_PRIORITY_DEFAULT)),
        delay_ms,
        position: QueuePosition::Default,
        key,
        labels: check_labels(labels)?,
        dedup: None,
        imported: Some(Box::new(imported)),
    })
}

fn parse_dead_letter(
    dead_letter: DeadLetterOrigin,
    caller: &Caller,
) -> Result<ImportedDeadLetter, Problem> {
    let DeadLetterOrigin {
        queue,
        reason,
        age_ms,
        failures,
    } = dead_letter;
    let queue = parse_queue("died.queue", &queue)?;
    // A later redrive sends the message to that queue, so the caller must be allowed to send there.
    caller.check_send(queue.as_str())?;
    Ok(ImportedDeadLetter {
        queue,
        reason: match reason {
            DeathReason::Attempts => DeadLetterReason::RetriesExhausted,
            DeathReason::Rejected => DeadLetterReason::Rejected,
        },
        age_ms: check_range("died.age_ms", age_ms.unwrap_or(0), 0..=TIME_MS_MAX)?,
        failures: check_range("died.failures", failures.unwrap_or(0), 0..=COUNT_MAX)?,
    })
}
