//! Maps each action to its group and its implementation.

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, de::IgnoredAny};
use trellis_api::{RawRequest, RawResponse};
use trellis_service::{Forwarding, RequestKind, is_final_without_routing};
use trellis_types::TubeName;

use crate::{
    action::Action,
    context::Context,
    error::{Error, Kind, Result},
    identity,
    json::{self, Empty},
    messages::{receive, send, settle},
    moves, queues, response,
};

/// Executes a request in the group that owns its queue. An error in the response may still be an
/// untranslated `Problem`.
pub(crate) async fn route(cx: &Context<'_>, body: &Bytes) -> RawResponse {
    if !cx.local.has_groups() {
        let response = execute(cx, body).await;
        let is_read = matches!(cx.action, Action::ListQueues);
        if is_final_without_routing(cx.local, is_read, response.status()) {
            return response;
        }
    }
    let Some(queue) = queue_of(cx, body) else {
        return execute(cx, body).await;
    };
    let kind = match cx.action {
        Action::ReceiveMessage => RequestKind::Pull,
        Action::SendMessage | Action::SendMessageBatch => RequestKind::Send,
        action if action.is_settlement() => RequestKind::Settle,
        _ => RequestKind::Other,
    };
    let raw = &RawRequest {
        body: body.clone(),
        ..cx.to_forwarded()
    };
    let forwarding = Forwarding {
        wait_field: "WaitTimeSeconds",
        local: cx.local,
        caller: cx.caller,
        raw,
        kind,
        queue: queue.as_str(),
    };
    Box::pin(forwarding.at_owner(&queue, || execute(cx, body))).await
}

/// Returns the queue that a request names, or `None` if the action has no queue or the request is
/// invalid. Such a request is executed in this group, which reports any error.
pub(crate) fn queue_of(cx: &Context<'_>, body: &[u8]) -> Option<TubeName> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Subject {
        queue_url: Option<String>,
        queue_name: Option<String>,
        source_arn: Option<String>,
        task_handle: Option<String>,
    }
    let subject: Subject = serde_json::from_slice(body).ok()?;
    match cx.action {
        Action::ListQueues | Action::GetCallerIdentity => None,
        Action::CreateQueue | Action::GetQueueUrl => {
            cx.endpoint.queue(None, &subject.queue_name?).ok()
        }
        Action::StartMessageMoveTask | Action::ListMessageMoveTasks => {
            cx.endpoint.parse_arn(&subject.source_arn?).ok()
        }
        Action::CancelMessageMoveTask => Some(moves::task::parse_handle(&subject.task_handle?)?.0),
        _ => cx.endpoint.parse_url(&subject.queue_url?).ok(),
    }
}

/// Executes a request in this group. An error in the response may still be an untranslated
/// `Problem`.
pub(crate) async fn execute(cx: &Context<'_>, body: &[u8]) -> RawResponse {
    start(cx, body)
        .await
        .unwrap_or_else(Error::into_internal_response)
}

fn start<'a>(cx: &'a Context<'a>, body: &'a [u8]) -> BoxFuture<'a, Result<RawResponse>> {
    macro_rules! dispatch {
        ($($action:ident => $function:path,)+) => {
            match cx.action {
                // This action encodes its own response, because it attaches a memory permit.
                Action::ReceiveMessage => Box::pin(async move { receive::receive(cx, json::parse(body)?).await }),
                $(Action::$action => Box::pin(async move { Ok(response::encode(&$function(cx, json::parse(body)?).await?)) }),)+
            }
        };
    }
    dispatch! {
        AddPermission => refuse_policy,
        RemovePermission => refuse_policy,
        CreateQueue => queues::create::create,
        DeleteQueue => queues::delete::delete,
        PurgeQueue => queues::delete::purge,
        GetQueueUrl => queues::read::url,
        GetQueueAttributes => queues::read::attributes,
        SetQueueAttributes => queues::change::set_attributes,
        ListQueueTags => queues::read::tags,
        TagQueue => queues::change::tag,
        UntagQueue => queues::change::untag,
        ListQueues => queues::list::queues,
        ListDeadLetterSourceQueues => queues::list::sources,
        SendMessage => send::send,
        SendMessageBatch => send::send_batch,
        DeleteMessage => settle::delete,
        DeleteMessageBatch => settle::delete_batch,
        ChangeMessageVisibility => settle::change_visibility,
        ChangeMessageVisibilityBatch => settle::change_visibility_batch,
        StartMessageMoveTask => moves::actions::start,
        ListMessageMoveTasks => moves::actions::list,
        CancelMessageMoveTask => moves::actions::cancel,
        GetCallerIdentity => identity::of_caller,
    }
}

async fn refuse_policy(_: &Context<'_>, _: IgnoredAny) -> Result<Empty> {
    let message = "Trellis has no IAM policies: give each client an access key with its own permissions (`trellis token create --sqs`)";
    Err(Kind::UnsupportedOperation.error(message))
}
