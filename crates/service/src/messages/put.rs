//! Putting a job into a plain tube or a queue, as a beanstalkd client does.

use bytes::Bytes;
use trellis_api::{
    Code, Problem, Request,
    fields::{check_range, message_id},
    names::InsertedJob,
    routes,
};
use trellis_node::PutJob;
use trellis_queue::{
    Command,
    managed::{Message, QueueError},
};
use trellis_types::{JobId, Priority, Seconds, TubeName};

use super::send::decode_body;
use crate::{context::Context, idempotency::refuse_key, queues::share::claim_tube};

pub(crate) async fn put(
    cx: &Context<'_>,
    request: Request<routes::PutJob>,
) -> Result<InsertedJob, Problem> {
    refuse_key(cx, "a put")?;
    let (tube, job) = (request.path, request.body);
    let body = decode_body(&job.body_base64)?;
    let (found, max) = (
        body.len(),
        cx.local.node()?.data_plane().settings().body_bytes_max,
    );
    if found > max as usize {
        let detail = format!("the body has {found} bytes; body_bytes_max is {max}");
        return Err(Problem::new(Code::TooLarge, detail).with_field("body_base64"));
    }
    let priority = Priority(job.priority.unwrap_or(1_024));
    let delay = Seconds(job.delay_s.unwrap_or(0));
    let ttr = Seconds(check_range("ttr_s", job.ttr_s.unwrap_or(60), 1..=u32::MAX)?);
    let id = insert(cx, tube, priority, delay, ttr, body).await?;
    Ok(InsertedJob { id: message_id(id) })
}

/// Puts a job whose size the caller has checked, and returns its ID.
pub(crate) async fn insert(
    cx: &Context<'_>,
    tube: TubeName,
    priority: Priority,
    delay: Seconds,
    ttr: Seconds,
    body: Bytes,
) -> Result<JobId, Problem> {
    claim_tube(cx.local, cx.caller, &tube).await?;
    let put = Command::Put {
        tube: tube.clone(),
        priority,
        delay,
        ttr,
        body: body.clone(),
    };
    if let Some(job) = cx.local.execute(PutJob(put)).await? {
        return Ok(job);
    }
    // The reply to a put has no reason, so look for the limit that still applies.
    let message = Message::new(body, Priority(0), 0);
    let error = (cx.local).read_local(|replica| replica.machine.send_error(&tube, &message));
    Err(match error {
        Ok(Some(error @ (QueueError::QueueFull | QueueError::KeyFull))) => {
            cx.local.send_problem(&tube, &message, error)
        }
        _ => cx.local.with_space_of_failed_jobs(Problem::new(
            Code::QueueFull,
            "the job was refused, because the tube or the cluster is at one of its limits",
        )),
    })
}
