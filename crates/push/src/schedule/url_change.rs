//! Completes a change to the URL of a schedule.
//!
//! The URL belongs to the schedule's queue, and no command changes both a queue and a document. The change therefore
//! commits with the document, as its `pending_url`. The request then moves the URL to the queue; if it is
//! interrupted, the scheduler does so before the next run.

use trellis_node::{CommandError, Core};
use trellis_queue::managed::{DocumentKind, Refusal, ReplaceDocument, SetQueue};
use trellis_types::TubeName;

use super::Schedule;
use crate::{Kind, Notes};

/// How often the change is attempted when it conflicts with concurrent ones.
const ATTEMPTS_MAX: usize = 5;

pub(crate) async fn finish_url_change(core: &Core, name: &str) -> Result<(), CommandError> {
    for _ in 0..ATTEMPTS_MAX {
        match attempt(core, name).await {
            Err(CommandError::Refused(Refusal::Conflict(_))) => {}
            result => return result,
        }
    }
    Err(Refusal::Conflict(0).into())
}

async fn attempt(core: &Core, name: &str) -> Result<(), CommandError> {
    // Both come from one state, so the queue's version keeps this from undoing a later change.
    let found = core.look(|machine| {
        let document = machine.document(DocumentKind::Schedule, name)?;
        let mut schedule = Schedule::read(&document.value)?;
        let url = schedule.pending_url.take()?;
        let queue = TubeName::parse(schedule.queue.as_bytes())
            .ok()
            .and_then(|tube| {
                let queue = machine.settings(&tube)?.0.clone();
                Some((tube, queue))
            });
        Some((schedule, document.version, url, queue))
    });
    let Some((schedule, version, url, queue)) = found.flatten() else {
        return Ok(());
    };
    if let Some((tube, queue)) = queue {
        let mut notes = Notes::read(&queue.notes);
        if let Some(consumer) = notes.consumer.as_mut().filter(|it| it.kind == Kind::Url) {
            consumer.url = url;
            consumer.stopped = None;
            // This also gives the queue a new version when the URL is the same.
            consumer.version = rand::random();
            let set = SetQueue {
                tube,
                version: Some(queue.version),
                policy: queue.policy,
                salt: 0,
                notes: notes.to_bytes().into(),
            };
            core.execute(set).await?;
        }
    }
    let replace = ReplaceDocument {
        kind: DocumentKind::Schedule,
        name: name.to_owned(),
        version,
        value: Some(schedule.to_bytes()),
        send: None,
    };
    core.execute(replace).await.map(drop)
}
