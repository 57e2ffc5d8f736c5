//! Sending messages.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use trellis_api::{
    Code, Problem, Request,
    fields::{check_length, check_range, message_id},
    from_body::MAX_WAIT_SECONDS,
    messages::MessageState,
    routes,
    send::{Dedup, DedupMode, NewMessage, SendStatus, SentMessage, SentMessages},
    trace::{TRACEPARENT, is_traceparent},
};
use trellis_queue::managed::{self, SendOutcome};
use trellis_types::{JobId, Priority, limits};

use crate::{
    context::Context,
    idempotency::{hash, request_id},
    local::{LocalQueues, StateView},
};

/// The default deduplication window.
const DEDUP_WINDOW_SECONDS: u32 = 600;
const DEDUP_WINDOW_SECONDS_MAX: u32 = 24 * 3_600;

pub(crate) async fn send(
    cx: &Context<'_>,
    request: Request<routes::SendMessages>,
) -> Result<SentMessages, Problem> {
    let Request {
        path: queue, body, ..
    } = request;
    let idempotency_key = request_id(cx, "send", &cx.raw.body)?;
    let messages = body.into_messages()?;
    if messages.len() > limits::MESSAGES_PER_COMMAND_MAX {
        let (found, max) = (messages.len(), limits::MESSAGES_PER_COMMAND_MAX);
        let detail = format!("the request has {found} messages; the limit is {max}");
        return Err(Problem::new(Code::BatchTooLarge, detail).with_field("messages"));
    }
    if messages.is_empty() {
        return Err(Problem::malformed(
            "messages",
            "the request has no messages",
        ));
    }
    let is_batch = messages.len() > 1;
    let body_bytes_max = cx.local.message_bytes_max();
    let messages = messages.into_iter().enumerate().map(|(index, message)| {
        parse_message(message, body_bytes_max).map_err(|problem| {
            if is_batch {
                problem.with_path(&format!("messages[{index}]"))
            } else {
                problem
            }
        })
    });
    let mut messages = messages.collect::<Result<Vec<_>, _>>()?;
    let trace = cx
        .raw
        .headers
        .get(TRACEPARENT)
        .and_then(|value| value.to_str().ok());
    if let Some(trace) = trace.filter(|trace| is_traceparent(trace)) {
        messages
            .iter_mut()
            .for_each(|message| add_trace(&mut message.labels, trace));
    }
    let bytes: usize = messages.iter().map(|message| message.body.len()).sum();
    let max = limits::SEND_BATCH_BYTES_MAX.max(body_bytes_max);
    if bytes > max {
        let detail = format!("the bodies total {bytes} bytes; the limit is {max}");
        return Err(Problem::new(Code::BatchTooLarge, detail).with_field("messages"));
    }
    let send = managed::SendCommand {
        tube: queue,
        idempotency_key,
        messages,
    };
    submit(cx.local, send).await
}

/// Adds the `traceparent` header as a label, if it fits and the message has no such label.
/// Instrumented HTTP clients send the header automatically, so it must not cause a refusal.
fn add_trace(labels: &mut Vec<(String, String)>, trace: &str) {
    let used: usize = labels
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    let fits = labels.len() < limits::LABELS_MAX
        && used + TRACEPARENT.len() + trace.len() <= limits::LABELS_BYTES_MAX;
    if let Err(index) = labels.binary_search_by(|(name, _)| name.as_str().cmp(TRACEPARENT))
        && fits
    {
        labels.insert(index, (TRACEPARENT.to_owned(), trace.to_owned()));
    }
}

fn parse_message(message: NewMessage, body_bytes_max: usize) -> Result<managed::Message, Problem> {
    let body = match (&message.body, &message.body_base64) {
        (Some(json), None) => Bytes::copy_from_slice(json.get().as_bytes()),
        (None, Some(text)) => decode_body(text)?,
        // Generated clients write `null` for the field that they do not use.
        (Some(json), Some(text)) if json.get() == "null" => decode_body(text)?,
        (None, None) => return Err(Problem::malformed("body", "missing field `body`")),
        (Some(_), Some(_)) => {
            let detail = "specify either body or body_base64, not both";
            return Err(Problem::contradiction("body_base64", detail));
        }
    };
    if body.len() > body_bytes_max {
        let found = body.len();
        let detail = format!("the body has {found} bytes; the limit is {body_bytes_max}");
        return Err(Problem::new(Code::TooLarge, detail).with_field("body"));
    }
    if let Some(key) = &message.key {
        check_length("key", key, 1..=limits::KEY_BYTES_MAX)?;
    }
    let dedup = match (message.dedup, message.dedup_id) {
        (Some(_), Some(_)) => {
            let detail = "specify either dedup_id or dedup, not both";
            return Err(Problem::contradiction("dedup_id", detail));
        }
        (Some(dedup), None) => Some(dedup),
        (None, id) => id.map(|id| Dedup {
            id,
            mode: DedupMode::Window,
            window_s: None,
            max_wait_s: None,
        }),
    };
    let priority = Priority(message.priority.unwrap_or(limits::MESSAGE_PRIORITY_DEFAULT));
    let delay_ms = u64::from(message.delay_s.unwrap_or(0)) * 1_000;
    Ok(managed::Message {
        key: message.key,
        labels: check_labels(message.labels.unwrap_or_default())?,
        dedup: dedup.map(parse_dedup).transpose()?,
        ..managed::Message::new(body, priority, delay_ms)
    })
}

pub(crate) fn decode_body(text: &str) -> Result<Bytes, Problem> {
    let invalid = |error| Problem::malformed("body_base64", format!("invalid base64: {error}"));
    STANDARD.decode(text).map(Bytes::from).map_err(invalid)
}

pub(crate) fn check_labels(
    labels: BTreeMap<String, String>,
) -> Result<Vec<(String, String)>, Problem> {
    check_range("the number of labels", labels.len(), 0..=limits::LABELS_MAX)
        .map_err(|problem| problem.with_field("labels"))?;
    let bytes: usize = labels
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    let max = limits::LABELS_BYTES_MAX;
    if bytes > max {
        let detail = format!("the labels total {bytes} bytes; the limit is {max}");
        return Err(Problem::new(Code::TooLarge, detail).with_field("labels"));
    }
    Ok(labels.into_iter().collect())
}

fn parse_dedup(dedup: Dedup) -> Result<managed::Dedup, Problem> {
    check_length("dedup.id", &dedup.id, 1..=limits::IDEMPOTENCY_KEY_BYTES_MAX)?;
    let window = dedup.window_s.unwrap_or(DEDUP_WINDOW_SECONDS);
    let window = check_range("dedup.window_s", window, 1..=DEDUP_WINDOW_SECONDS_MAX)?;
    let field = "dedup.max_wait_s";
    let window = match (dedup.mode, dedup.max_wait_s) {
        (DedupMode::Latest, Some(wait)) => check_range(field, wait.into(), MAX_WAIT_SECONDS)?,
        (DedupMode::Latest, None) => 0,
        (_, Some(_)) => {
            return Err(Problem::contradiction(
                field,
                "max_wait_s requires the mode latest",
            ));
        }
        (_, None) => window.into(),
    };
    Ok(managed::Dedup {
        hash: hash("dedup", dedup.id.as_bytes()),
        mode: match dedup.mode {
            DedupMode::Window => managed::DedupMode::Window,
            DedupMode::UntilStarted => managed::DedupMode::UntilStarted,
            DedupMode::UntilDone => managed::DedupMode::UntilDone,
            DedupMode::Latest => managed::DedupMode::Latest,
        },
        window_ms: window * 1_000,
    })
}

/// Sends the messages, and builds the response from the outcome of each. If every message was
/// refused, the whole request fails with the first error.
pub(crate) async fn submit(
    local: &LocalQueues,
    send: managed::SendCommand,
) -> Result<SentMessages, Problem> {
    let sent = local.execute(send.clone()).await?;
    let queue = &send.tube;
    let refusal = |sent: &SendOutcome, message| {
        let error = sent.job().err()?;
        Some(local.send_problem(queue, message, error))
    };
    if sent.iter().all(|sent| sent.job().is_err())
        && let Some((first, message)) = sent.first().zip(send.messages.first())
        && let Some(problem) = refusal(first, message)
    {
        return Err(problem);
    }
    let count = |wanted: SendStatus| sent.iter().filter(|sent| status(sent) == wanted).count();
    let duplicates = count(SendStatus::Duplicate);
    let state_of = |job: JobId| {
        let read = |replica: &StateView<'_>| replica.machine.message(job);
        let found = local.read_local(read).ok()??;
        let is_in_queue = found.queue == *queue;
        Some(if is_in_queue {
            found.phase.into()
        } else {
            MessageState::Dead
        })
    };
    let results = sent.iter().zip(&send.messages).map(|(sent, message)| {
        let problem = refusal(sent, message);
        SentMessage {
            id: sent.job().ok().map(message_id),
            replaced: match sent {
                SendOutcome::Replaced { old, .. } => Some(message_id(*old)),
                _ => None,
            },
            status: status(sent),
            state: match sent {
                SendOutcome::Duplicate(job) => state_of(*job),
                _ => None,
            },
            code: problem.as_ref().map(Problem::code),
            detail: problem.map(|problem| problem.detail().to_owned()),
        }
    });
    Ok(SentMessages {
        messages: results.collect(),
        duplicates,
        refused: count(SendStatus::Refused),
    })
}

fn status(sent: &SendOutcome) -> SendStatus {
    match sent {
        SendOutcome::New(_) => SendStatus::New,
        SendOutcome::Duplicate(_) => SendStatus::Duplicate,
        SendOutcome::Replaced { .. } => SendStatus::Replaced,
        SendOutcome::Refused(_) => SendStatus::Refused,
    }
}
