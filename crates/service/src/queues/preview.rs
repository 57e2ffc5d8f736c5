//! Validates a change to a queue without applying it.
//!
//! This is a route rather than a parameter of `PATCH`, because earlier releases would ignore the parameter and apply
//! the change.

use trellis_api::{Problem, Request, queues::Preview, routes};
use trellis_push::{Notes, Secret};
use trellis_queue::managed::{Policy, SetQueue};
use trellis_types::Seconds;

use super::{
    consumer,
    settings::{check_dead_letter_queue, check_fifo, check_level},
};
use crate::context::Context;

/// A retention typed in the wrong unit also discards the messages that are not quite old enough yet.
const SOON: Seconds = Seconds(60);

pub(crate) async fn preview(
    cx: &Context<'_>,
    request: Request<routes::PreviewQueue>,
) -> Result<Preview, Problem> {
    let Request {
        path: name,
        body: change,
        ..
    } = request;
    let (view, _) = cx.local.queue(&name).await?;
    let managed = view.and_then(|view| view.managed);
    let before = managed.as_ref().map(|managed| managed.policy.clone());
    let before = before.unwrap_or_default();
    let policy = change.settings.apply(&before)?;
    check_dead_letter_queue(cx.local, cx.caller, &name, managed.as_ref(), &policy)?;
    check_fifo(&name, managed.as_ref(), &policy)?;
    check_level(cx.local, &policy)?;
    let mut set = SetQueue {
        tube: name.clone(),
        version: None,
        // The caller may be about to create the dead-letter queue.
        policy: Policy {
            dead_letter_queue: None,
            ..policy.clone()
        },
        salt: 0,
        notes: managed
            .as_ref()
            .map(|it| it.notes.clone())
            .unwrap_or_default(),
    };
    cx.local
        .read_local(|replica| replica.machine.check_set_queue(&set))??;
    let mut same_headers = false;
    if let Some(consumer) = &change.consumer {
        let valid = consumer::validate(cx.local, &name, consumer).await?;
        let mut notes = Notes::read(&set.notes);
        let current = notes.consumer.as_ref();
        same_headers = current.is_some_and(|it| Some(&it.headers) == valid.1.as_ref());
        // The consumer needs memory of its own.
        let secret = Secret::random();
        consumer::set_consumer(&mut notes, &mut set.policy, consumer, &valid, &secret);
        set.notes = notes.to_bytes().into();
        cx.local
            .read_local(|replica| replica.machine.check_set_queue(&set))??;
    }
    let is_shorter = |new: &Seconds| before.retention.is_none_or(|old| new.0 < old.0);
    let Some(retention) = policy.retention.filter(is_shorter) else {
        return Ok(Preview {
            same_headers,
            ..Preview::default()
        });
    };
    let counted = cx.local.read_linearizable(move |replica| {
        let expiring = |at| replica.machine.expiring(&name, retention, at);
        let discards = expiring(replica.now);
        Preview {
            discards,
            discards_soon: expiring(replica.now.after(SOON)).saturating_sub(discards),
            same_headers,
        }
    });
    counted.await
}
