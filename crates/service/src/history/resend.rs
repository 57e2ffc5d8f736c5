//! Sending finished messages again by their IDs.

use trellis_api::{
    Code, Problem, Request,
    fields::{check_range, message_id, parse_id},
    resend::{ResentMessage, ResentMessages},
    routes,
    send::{SendStatus, SentMessage, SentMessages},
};
use trellis_types::limits;

use super::{originals::Original, sender::Sender};
use crate::{
    context::Context,
    idempotency::{item_id, request_id},
};

/// The namespace of the idempotency keys of resends.
const KEY_KIND: &str = "resend";

pub(crate) async fn resend(
    cx: &Context<'_>,
    request: Request<routes::ResendMessage>,
) -> Result<SentMessages, Problem> {
    let (queue, id) = request.path;
    let job = parse_id("id", &id)?;
    let original = Original {
        job,
        idempotency_key: request_id(cx, KEY_KIND, message_id(job).as_bytes())?,
        must_be_unresolved: false,
    };
    let mut results = Sender::new(cx, &queue)?.send_again(&[original]).await;
    let copy = results.pop().ok_or_else(Problem::unexpected)??;
    Ok(SentMessages {
        messages: vec![SentMessage {
            id: Some(message_id(copy)),
            status: SendStatus::New,
            replaced: None,
            state: None,
            code: None,
            detail: None,
        }],
        duplicates: 0,
        refused: 0,
    })
}

pub(crate) async fn resend_batch(
    cx: &Context<'_>,
    request: Request<routes::ResendMessages>,
) -> Result<ResentMessages, Problem> {
    let originals = parse_originals(cx, &request.body.ids)?;
    let mut sender = Sender::new(cx, &request.path)?;
    let results = sender.send_again(&originals).await;
    match sender.failure() {
        Some(problem) if !results.iter().any(Result::is_ok) => return Err(problem.clone()),
        // The status makes a client repeat the request on another node.
        Some(problem) if problem.status().is_server_error() => {
            let detail = format!("only some copies were sent: {}", problem.detail());
            return Err(Problem::new(Code::OutcomeUnknown, detail));
        }
        _ => {}
    }
    let messages = results.into_iter().map(|result| ResentMessage {
        id: result.as_ref().ok().copied().map(message_id),
        error: result.err(),
    });
    Ok(ResentMessages {
        messages: messages.collect(),
    })
}

fn parse_originals(cx: &Context<'_>, ids: &[String]) -> Result<Vec<Original>, Problem> {
    let allowed = 1..=limits::MESSAGES_PER_COMMAND_MAX;
    check_range("the number of ids", ids.len(), allowed)
        .map_err(|problem| problem.with_field("ids"))?;
    let parse = |id: &String| {
        let job = parse_id("ids", id)?;
        Ok(Original {
            job,
            idempotency_key: item_id(cx, KEY_KIND, &message_id(job))?,
            must_be_unresolved: false,
        })
    };
    ids.iter().map(parse).collect()
}
