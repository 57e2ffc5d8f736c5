//! The `ReceiveMessage` action, which is a pull that grants leases.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};
use trellis_api::{
    RawResponse,
    attributes::{MessageAttribute, SqsMetadata},
    delivery::Lease,
    fields::LeaseId,
    sqs::{VISIBILITY_SECONDS_MAX, WAIT_SECONDS_MAX},
    tokens::Access,
};
use trellis_push::DeliveryKind as ConsumerKind;
use trellis_queue::{
    Protocol,
    managed::{Disposition, IdempotencyKey, MessageView, PullCommand},
};
use trellis_service::{
    Calendar, LeaseGuard, LeasedMessage, PullResult, check_consumer, hash, pull_leases, settle,
};
use trellis_types::{Seconds, limits};

use super::{
    content::{self, AttributeValue, TRACE_HEADER},
    ids::{IdCodec, check_token, sequence_number},
    send::content_dedup_id,
    settle::visibility_disposition,
};
use crate::{
    context::Context,
    error::Result,
    json::within,
    queues::{lookup, read::NumberedNames, settings::Settings},
    response,
};

const MESSAGES_MAX: u32 = 10;
/// The lease for a receive with a visibility timeout of 0. It only has to cover reading the bodies,
/// and is ended before the response, so it must be too short to need a confirmation.
const READ_LEASE: Seconds = limits::PROVISIONAL_LEASE;
/// The attribute that marks a body that was encoded because SQS cannot carry it unchanged.
const ENCODING_ATTRIBUTE: &str = "Trellis.Encoding";
/// Marks the response to a repeated `ReceiveRequestAttemptId`.
const REPLAYED_HEADER: HeaderName = HeaderName::from_static("trellis-replayed");

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ReceiveMessage {
    queue_url: String,
    #[serde(default)]
    attribute_names: Vec<String>,
    #[serde(default)]
    message_system_attribute_names: Vec<String>,
    #[serde(default)]
    message_attribute_names: Vec<String>,
    max_number_of_messages: Option<i64>,
    visibility_timeout: Option<i64>,
    wait_time_seconds: Option<i64>,
    receive_request_attempt_id: Option<String>,
    #[serde(flatten)]
    others: NumberedNames,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Received {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    messages: Vec<Message>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    message_id: String,
    receipt_handle: String,
    #[serde(rename = "MD5OfBody")]
    body_md5: String,
    body: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<&'static str, String>,
    #[serde(
        rename = "MD5OfMessageAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    attributes_md5: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    message_attributes: BTreeMap<String, AttributeValue>,
}

pub(crate) async fn receive(cx: &Context<'_>, request: ReceiveMessage) -> Result<RawResponse> {
    let name = cx.queue_name(&request.queue_url, Access::Consume)?;
    let mut system_names = [
        request.attribute_names,
        request.message_system_attribute_names,
    ]
    .concat();
    request.others.append_to(&mut system_names)?;
    let max = within(
        "MaxNumberOfMessages",
        request.max_number_of_messages,
        1..=MESSAGES_MAX,
    )?;
    let visibility = within(
        "VisibilityTimeout",
        request.visibility_timeout,
        0..=VISIBILITY_SECONDS_MAX,
    )?;
    let wait = within(
        "WaitTimeSeconds",
        request.wait_time_seconds,
        0..=WAIT_SECONDS_MAX,
    )?;
    let queue = lookup::settings(cx.local, &name).await?;
    check_consumer(cx.local, &name, ConsumerKind::Pull).await?;
    let visibility = visibility.unwrap_or(queue.visibility_s());
    // Some frameworks send the ID to every queue, and AWS ignores it for a standard one.
    let attempt_id = request
        .receive_request_attempt_id
        .filter(|_| queue.is_fifo());
    let pull = PullCommand {
        messages_max: max.unwrap_or(1),
        bytes_max: cx.local.pulled_bytes_max(),
        // Always set the timeout. Otherwise a job that was put over the beanstalkd protocol would
        // use its own TTR.
        timeout: Some(if visibility == 0 {
            READ_LEASE
        } else {
            Seconds(visibility)
        }),
        wait: Some(Seconds(wait.unwrap_or(queue.sqs.wait_s))),
        lease: true,
        idempotency_key: attempt_id.map(|id| request_id(cx, &id)).transpose()?,
        consecutive: queue.is_fifo(),
        ..PullCommand::new(name, cx.caller.as_worker(Protocol::Sqs))
    };
    let ids = IdCodec::new(cx.local)?;
    let leased = pull_leases(cx.local, cx.caller, pull).await?;
    // A timeout of 0 ends the leases now, and a repeated request restarts their timeout. A
    // pending confirmation does that too, and must be left to the forwarding node.
    if visibility == 0 || (leased.replayed && leased.new_leases.confirmation.is_none()) {
        settle_leased(cx, &queue, &leased, visibility_disposition(visibility)).await;
    }
    let renderer = Renderer {
        cx,
        queue: &queue,
        ids,
        calendar: cx.local.calendar(leased.now)?,
        system_names,
        attribute_names: request.message_attribute_names,
    };
    let messages = leased
        .messages
        .into_iter()
        .map(|message| renderer.message(message))
        .collect();
    let mut response = response::encode(&Received { messages });
    response.extensions_mut().insert(leased.new_leases);
    if leased.replayed {
        response
            .headers_mut()
            .insert(REPLAYED_HEADER, HeaderValue::from_static("true"));
    }
    Ok(response.map(|body| leased.permit.attach(body)))
}

/// Returns the leases in a response that no earlier response has delivered. They are parsed from
/// the body, because another group may have built the response.
pub(crate) fn new_leases_in(response: &RawResponse) -> Vec<Lease> {
    if response.headers().contains_key(REPLAYED_HEADER) {
        return Vec::new();
    }
    let received: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let messages = received["Messages"].as_array().into_iter().flatten();
    messages
        .filter_map(|message| LeaseId::from_receipt_handle(message["ReceiptHandle"].as_str()?))
        .map(|lease| Lease(lease.to_string()))
        .collect()
}

fn request_id(cx: &Context<'_>, attempt_id: &str) -> Result<IdempotencyKey> {
    check_token("ReceiveRequestAttemptId", attempt_id)?;
    let scoped = format!("{} {attempt_id}", cx.caller.identity().unwrap_or_default());
    Ok(IdempotencyKey {
        hash: hash("sqs receive", scoped.as_bytes()),
        scoped_hash: None,
        fingerprint: 0,
    })
}

/// Settles all leased messages with one disposition. If this fails, the client still gets the
/// messages, and their leases expire without counting as failures.
async fn settle_leased(
    cx: &Context<'_>,
    queue: &Settings,
    leased: &PullResult,
    disposition: Disposition,
) {
    let items: Vec<_> = leased
        .messages
        .iter()
        .map(|message| (lease_of(&message.view), disposition.clone()))
        .collect();
    let guard = LeaseGuard::new(cx.local, &queue.name, !items.is_empty());
    if !items.is_empty() && settle(cx.local, &queue.name, items).await.is_ok() {
        guard.disarm();
    }
}

fn lease_of(view: &MessageView) -> LeaseId {
    LeaseId {
        job: view.job,
        attempt: view.attempt,
    }
}

struct Renderer<'a> {
    cx: &'a Context<'a>,
    queue: &'a Settings,
    ids: IdCodec,
    calendar: Calendar,
    system_names: Vec<String>,
    attribute_names: Vec<String>,
}

impl Renderer<'_> {
    fn message(&self, leased: LeasedMessage) -> Message {
        let mut metadata = SqsMetadata::from_trailer(&leased.trailer);
        let mut attributes = std::mem::take(&mut metadata.attributes);
        attributes.retain(|name, _| {
            self.attribute_names
                .iter()
                .any(|pattern| matches(pattern, name))
        });
        let (body, encoding) = match std::str::from_utf8(&leased.body) {
            Ok("") => (" ".to_owned(), Some("empty")),
            Ok(text) if content::is_text(text) => (text.to_owned(), None),
            _ => (STANDARD.encode(&leased.body), Some("base64")),
        };
        if let Some(encoding) = encoding {
            let marker = MessageAttribute {
                data_type: "String".to_owned(),
                value: encoding.to_owned(),
            };
            attributes.insert(ENCODING_ATTRIBUTE.to_owned(), marker);
        }
        Message {
            message_id: self.ids.message_id(leased.view.job),
            receipt_handle: self
                .ids
                .receipt_handle(&self.queue.name, lease_of(&leased.view)),
            body_md5: content::md5_of_body(&body),
            body,
            attributes: self.system_attributes(&leased, metadata),
            attributes_md5: content::md5_of_attributes(&attributes),
            message_attributes: attributes
                .into_iter()
                .map(|(name, value)| (name, value.into()))
                .collect(),
        }
    }

    fn system_attributes(
        &self,
        leased: &LeasedMessage,
        metadata: SqsMetadata,
    ) -> BTreeMap<&'static str, String> {
        let (view, endpoint, is_fifo) = (&leased.view, &self.cx.endpoint, self.queue.is_fifo());
        // The receive count is derived from failures. The attempt number would also include
        // deliveries that the cluster interrupted, and those before a redrive.
        let source = view
            .dead_letter
            .as_ref()
            .filter(|dead_letter| dead_letter.queue != view.queue);
        let earlier_receives =
            u64::from(view.failures) + source.map_or(0, |dead_letter| dead_letter.failures.into());
        let first = view
            .first_delivered
            .filter(|_| earlier_receives > 0)
            .or(view.reserved_at);
        let time = |at| self.calendar.unix_ms(at).to_string();
        let mut found = BTreeMap::new();
        let mut add = |name: &'static str, value: &dyn Fn() -> Option<String>| {
            if self
                .system_names
                .iter()
                .any(|wanted| wanted == name || is_all(wanted))
            {
                found.extend(value().map(|value| (name, value)));
            }
        };
        add("ApproximateFirstReceiveTimestamp", &|| first.map(time));
        add("ApproximateReceiveCount", &|| {
            Some((earlier_receives + 1).to_string())
        });
        add("DeadLetterQueueSourceArn", &|| {
            source.map(|dead_letter| endpoint.arn(&dead_letter.queue))
        });
        add("SenderId", &|| Some(endpoint.account.clone()));
        add("SentTimestamp", &|| Some(time(view.created)));
        add(TRACE_HEADER, &|| metadata.trace_header.clone());
        // FIFO clients require a message group ID, so a message that another protocol sent without
        // a key uses its message ID.
        add("MessageGroupId", &|| {
            view.key
                .clone()
                .or_else(|| is_fifo.then(|| self.ids.message_id(view.job)))
        });
        if is_fifo {
            add("SequenceNumber", &|| Some(sequence_number(view.job)));
            add("MessageDeduplicationId", &|| {
                // A dead letter gets a new deduplication ID. Tools copy this ID when they send the
                // message back, and the source queue would discard the original ID as a duplicate.
                let of_dead_letter = source.map(|_| self.ids.message_id(view.job));
                let id = of_dead_letter.or_else(|| metadata.dedup_id.clone());
                Some(id.unwrap_or_else(|| content_dedup_id(&leased.body)))
            });
        }
        found
    }
}

/// Celery sends `ALL`.
fn is_all(name: &str) -> bool {
    matches!(name, "All" | "ALL")
}

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix(".*") {
        Some(prefix) => name.starts_with(prefix),
        None => pattern == name || is_all(pattern) || pattern == "*",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replayed_leases_are_not_new() {
        let body = serde_json::json!({"Messages": [{"ReceiptHandle": "7-2-0123abcd"}]});
        let mut response = response::encode(&body);
        let leases = new_leases_in(&response);
        assert!(
            matches!(&leases[..], [Lease(id)] if id == "7.2"),
            "{leases:?}"
        );
        response
            .headers_mut()
            .insert(REPLAYED_HEADER, HeaderValue::from_static("true"));
        assert!(new_leases_in(&response).is_empty());
    }
}
