//! Sending an edited copy of a live or finished message.

use trellis_api::{
    Code, Problem, Request,
    copy::{CopiedMessage, MessageEdit},
    fields::{check_length, message_id, parse_id},
    history::RESENT_FROM,
    routes,
};
use trellis_node::{MessageHistory, PinnedBody};
use trellis_queue::managed::{Message, MessageView};
use trellis_types::{JobId, Seconds, TubeName, limits};

use super::{
    originals::{check_deadline, copy_of, require_unresolved},
    render::coverage,
    report::amended_exit,
    sender::Sender,
};
use crate::{
    budget::Permit,
    context::Context,
    idempotency::{refuse_key, request_id},
    local::{LocalQueues, StateView},
    messages::{
        put::insert,
        render::read_body,
        send::{check_labels, decode_body},
    },
};

/// The largest body that is copied. History keeps no larger one, and its edit fits into a request.
const BODY_BYTES_MAX: usize = limits::HISTORY_BODY_BYTES_MAX as usize;

/// A copy that has not been sent yet.
struct Draft {
    /// The queue or plain tube that will receive it.
    target: TubeName,
    message: Message,
    /// Whether the original is still in a queue.
    is_live: bool,
    /// Covers the memory of the body.
    _permit: Permit,
}

pub(crate) async fn copy(
    cx: &Context<'_>,
    request: Request<routes::CopyMessage>,
) -> Result<CopiedMessage, Problem> {
    let (queue, id) = request.path;
    let edit = request.body;
    let job = parse_id("id", &id)?;
    let id = message_id(job);
    let idempotency_key = request_id(cx, "copy", &[id.as_bytes(), &cx.raw.body].join(&0))?;
    let draft = read_original(cx.local, &queue, job).await;
    let target = draft.as_ref().map_or(&queue, |draft| &draft.target).clone();
    if target != queue {
        cx.caller.check_send(target.as_str())?;
    }
    let (managed, sent_earlier) = cx.local.read_local(|replica| {
        let machine = replica.machine;
        let sent = idempotency_key.and_then(|key| machine.sent_earlier(&target, key));
        (machine.is_queue(&target), sent)
    })?;
    let unresolved = draft
        .as_ref()
        .is_ok_and(|draft| draft.message.resolves.is_some());
    let respond = |id: Option<String>| CopiedMessage {
        queue: target.to_string(),
        managed,
        unresolved,
        id,
    };
    // A retry must return its copy even if the original has gone since.
    if let Some(copy) = sent_earlier {
        return Ok(respond(Some(message_id(copy))));
    }
    let mut draft = draft?;
    if !managed && target != queue {
        let detail = format!(
            "{id} is a dead letter of the queue {target}, which has been deleted: create that queue again"
        );
        return Err(Problem::new(Code::QueueNotFound, detail));
    }
    if !managed {
        refuse_key(cx, "a copy into a plain tube")?;
    }
    if edit.if_unresolved {
        require_unresolved(&mut draft.message)?;
    }
    // The new labels may repeat those that the queue has found in the old body.
    replace_labels(&mut draft, &edit, &id)?;
    if let Some(text) = &edit.body_base64 {
        replace_body(cx.local, &mut draft, managed, &decode_body(text)?)?;
    }
    let mut message = draft.message;
    message.delay_ms = u64::from(edit.delay_s.unwrap_or(0)) * 1_000;
    if let Some(key) = &edit.key {
        check_length("key", key, 0..=limits::KEY_BYTES_MAX)?;
        message.key = (!key.is_empty()).then(|| key.clone());
    }
    if !managed && (message.key.is_some() || !message.labels.is_empty()) {
        return Err(Problem::plain_tube(target.as_str()));
    }
    if edit.dry_run {
        let read = |replica: &StateView<'_>| replica.machine.send_error(&target, &message);
        return match cx.local.read_local(read)? {
            Some(error) if managed => Err(cx.local.send_problem(&target, &message, error)),
            _ => Ok(respond(None)),
        };
    }
    let calendar = cx.local.read_local(|replica| replica.calendar())?;
    check_deadline(&message, &id, calendar)?;
    if !managed {
        let body = message.body.slice_ref(message.content());
        let delay = Seconds(edit.delay_s.unwrap_or(0));
        // Only the messages of a queue can lack a TTR of their own.
        let ttr = message.ttr.unwrap_or(Seconds(60));
        let copy = insert(cx, target.clone(), message.priority, delay, ttr, body).await?;
        return Ok(respond(Some(message_id(copy))));
    }
    let copy = Sender::new(cx, &target)?.send_copy(message, idempotency_key);
    Ok(respond(Some(message_id(copy.await?))))
}

/// Returns an unedited copy of a message, dead letter or finished message of `queue`.
async fn read_original(
    local: &LocalQueues,
    queue: &TubeName,
    job: JobId,
) -> Result<Draft, Problem> {
    let name = queue.clone();
    let read_live = move |replica: &StateView<'_>| {
        replica.machine.tube_id(&name)?;
        let view = replica.message(job).filter(|view| view.belongs_to(&name));
        Some(view.map(|view| (replica.body(&view), replica.machine.own_ttr(job), view)))
    };
    match local.read_queue(queue, read_live).await? {
        Some((body, ttr, view)) => copy_of_live(local, view, body, ttr).await,
        None => copy_of_finished(local, queue, job).await,
    }
}

async fn copy_of_live(
    local: &LocalQueues,
    view: MessageView,
    body: PinnedBody,
    ttr: Option<Seconds>,
) -> Result<Draft, Problem> {
    let bytes = body.bytes() as usize;
    if bytes > BODY_BYTES_MAX {
        let id = message_id(view.job);
        let detail = format!("{id} has {bytes} bytes; the limit for a copy is {BODY_BYTES_MAX}");
        return Err(Problem::new(Code::TooLarge, detail));
    }
    let permit = local
        .reserve_memory(view.queue.as_str(), view.body_bytes as usize)
        .await?;
    let stored = read_body(body.without_trailer(0)).await?;
    Ok(Draft {
        target: view.dead_letter.map_or(view.queue, |source| source.queue),
        message: Message {
            key: view.key,
            labels: view.labels,
            trailer_bytes: view.trailer_bytes,
            ttr,
            is_copy: true,
            ..Message::new(stored, view.priority, 0)
        },
        is_live: true,
        _permit: permit,
    })
}

async fn copy_of_finished(
    local: &LocalQueues,
    queue: &TubeName,
    job: JobId,
) -> Result<Draft, Problem> {
    let name = queue.clone();
    let read_state = move |replica: &StateView<'_>| {
        let covered = coverage(&name, replica.machine.history(&name), replica.calendar());
        (
            replica.machine.history_segments(&name),
            covered.summary,
            replica.now,
        )
    };
    let read = move |(segments, covered, now): (Vec<_>, String, _), reader: &MessageHistory| {
        Ok((amended_exit(reader, &segments, job)?, covered, now))
    };
    let (found, covered, now) = local.read_history(read_state, read).await?;
    let id = message_id(job);
    let Some((stored, resolution)) = found else {
        let detail = format!("{id} is neither in {queue} nor in its history: {covered}");
        return Err(Problem::new(Code::NotKept, detail));
    };
    Ok(Draft {
        target: queue.clone(),
        message: copy_of(stored, resolution, now)?,
        is_live: false,
        _permit: Permit::default(),
    })
}

fn replace_body(
    local: &LocalQueues,
    draft: &mut Draft,
    is_managed: bool,
    body: &[u8],
) -> Result<(), Problem> {
    let target = &draft.target;
    let message = &mut draft.message;
    let old_bytes = message.content().len();
    let limit = if is_managed {
        local.message_bytes_max()
    } else {
        local.node()?.data_plane().settings().body_bytes_max as usize
    };
    // The original may have arrived through a protocol with a higher limit.
    let limit = limit.max(old_bytes).min(BODY_BYTES_MAX);
    if body.len() > limit {
        let detail = format!("the body has {} bytes; the limit is {limit}", body.len());
        return Err(Problem::new(Code::TooLarge, detail).with_field("body_base64"));
    }
    let rule = local.read_local(|replica| {
        let (config, _) = replica.machine.settings(target)?;
        Some((
            config.policy.from_body.clone()?,
            replica.machine.json_dialect(),
        ))
    })?;
    // The queue fills in only what a message lacks. Without this, a job that is edited from order 1
    // to order 2 would keep the key 1, and could run beside another job of order 2.
    if let Some((rule, dialect)) = rule {
        let derived = rule.read(message.content(), dialect);
        if message.key == derived.key {
            message.key = None;
        }
        message
            .labels
            .retain(|label| !derived.labels.contains(label));
    }
    message.body = [body, &message.body[old_bytes..]].concat().into();
    Ok(())
}

fn replace_labels(draft: &mut Draft, edit: &MessageEdit, id: &str) -> Result<(), Problem> {
    let message = &mut draft.message;
    if let Some(labels) = &edit.labels {
        message.labels = check_labels(labels.clone())?;
        // As in a resend, this label is left out if it does not fit.
        let mut marked = labels.clone();
        marked.insert(RESENT_FROM.to_owned(), id.to_owned());
        if !draft.is_live
            && let Ok(marked) = check_labels(marked)
        {
            message.labels = marked;
        }
    }
    Ok(())
}
