//! `DeleteQueue` and `PurgeQueue`.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use trellis_api::{Code, tokens::Access};
use trellis_queue::managed::{DropQueue, Purge};
use trellis_service::purge_queue;
use trellis_types::TubeName;

use super::{change::update, lookup, read::QueueUrl, redrive};
use crate::{
    context::Context,
    error::{Error, Kind, Result},
    json::Empty,
};

/// How long a request waits for the deletion to finish, so that the client can create the queue
/// again at once. The cluster finishes the deletion either way.
const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) async fn delete(cx: &Context<'_>, request: QueueUrl) -> Result<Empty> {
    let name = cx.queue_name(&request.queue_url, Access::Admin)?;
    cx.audit(&name, remove(cx, &name)).await
}

async fn remove(cx: &Context<'_>, name: &TubeName) -> Result<Option<u64>> {
    let (_, managed) = lookup::current_queue(cx.local, name).await?;
    if managed.dead_letter_sources > 0 {
        detach_sources(cx, name).await?;
    }
    let messages = cx.local.backlog(name);
    // With the version, a delayed command cannot delete a queue that was created again.
    let drop = DropQueue {
        tube: name.clone(),
        version: Some(managed.version),
        purge: Some(Purge { arrivals: None }),
        spares_failed_jobs: false,
    };
    cx.local.execute(drop).await.map_err(|problem| match problem.code() {
        Code::InUse => Kind::ServiceUnavailable.error("a source of this dead-letter queue is new or is still being deleted: retry the request"),
        _ => problem.into(),
    })?;
    let deadline = Instant::now() + WAIT_MAX;
    let is_deleting = || {
        cx.local.read_local(|replica| {
            replica
                .machine
                .settings(name)
                .is_some_and(|(queue, _)| queue.deleting)
        })
    };
    while is_deleting()? && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    Ok(messages)
}

/// Removes this dead-letter queue from the settings of its sources. SQS allows deleting one that is
/// in use, and tools delete queues in any order.
async fn detach_sources(cx: &Context<'_>, name: &TubeName) -> Result<()> {
    let sources = lookup::sources(cx.local, name).await?;
    sources
        .iter()
        .try_for_each(|source| cx.check(Access::Admin, source))?;
    for source in &sources {
        let detached = update(cx, source, |draft| {
            if draft.settings.policy.dead_letter_queue.as_ref() == Some(name) {
                redrive::detach(&mut draft.settings);
            }
            Ok(())
        });
        match detached.await {
            Err(Error::Service(problem)) if problem.code() == Code::QueueNotFound => {}
            result => drop(result?),
        }
    }
    Ok(())
}

/// Deletes all messages. It responds only when the purge is complete, so a node failure cannot
/// interrupt a purge that was acknowledged.
pub(crate) async fn purge(cx: &Context<'_>, request: QueueUrl) -> Result<Empty> {
    let name = cx.queue_name(&request.queue_url, Access::Admin)?;
    let purging = async {
        lookup::settings(cx.local, &name).await?;
        Ok::<_, Error>(Some(purge_queue(cx.local, &name, true).await?))
    };
    cx.audit(&name, purging).await
}
