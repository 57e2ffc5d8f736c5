//! Completes a change to the URL of a schedule.
//!
//! The URL belongs to the schedule's queue, and no command changes both a queue and a document. The
//! change therefore commits with the document, as its `pending_url`. The request then moves the URL
//! to the queue; if it is interrupted, the scheduler does so before the next run.

use trellis_node::{CommandError, DataPlane};
use trellis_queue::managed::{DocumentKind, QueueError, ReplaceDocument, SetQueue};
use trellis_types::TubeName;

use super::Schedule;
use crate::{Annotations, DeliveryKind, Headers};

/// How often the change is attempted when it conflicts with concurrent ones.
const ATTEMPTS_MAX: usize = 5;

pub(crate) async fn finish_url_change(
    data_plane: &DataPlane,
    name: &str,
) -> Result<(), CommandError> {
    for _ in 0..ATTEMPTS_MAX {
        match try_url_change(data_plane, name).await {
            Err(CommandError::Refused(QueueError::Conflict(_))) => {}
            result => return result,
        }
    }
    Err(CommandError::Contended)
}

async fn try_url_change(data_plane: &DataPlane, name: &str) -> Result<(), CommandError> {
    // The schedule and the queue are read from the same state, so the check of the queue's version
    // keeps this from undoing a later change.
    let found = data_plane.with_machine(|machine| {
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
        let mut annotations = Annotations::read(&queue.annotations);
        if let Some(consumer) = annotations
            .consumer
            .as_mut()
            .filter(|stored| stored.kind == DeliveryKind::Url)
        {
            // The request has checked the headers, but they may have been set since then.
            if !consumer.headers.may_follow(&consumer.url, &url) {
                consumer.headers = Headers::default();
                tracing::warn!(
                    schedule = name,
                    "removing the custom headers of a schedule, because its URL has another origin"
                );
            }
            consumer.url = url;
            consumer.stopped = None;
            // The random value also gives the queue a new version when the URL is the same.
            consumer.version = rand::random();
            let set = SetQueue {
                tube,
                version: Some(queue.version),
                policy: queue.policy,
                salt: 0,
                queues_max: None,
                annotations: annotations.to_bytes().into(),
            };
            data_plane.execute(set).await?;
        }
    }
    let replace = ReplaceDocument {
        kind: DocumentKind::Schedule,
        name: name.to_owned(),
        version,
        value: Some(schedule.to_bytes()),
        send: None,
    };
    data_plane.execute(replace).await.map(drop)
}
