//! Finds queues. SQS sees neither plain tubes nor queues that are being deleted.

use trellis_api::Problem;
use trellis_queue::managed::{ManagedView, QueueView};
use trellis_service::LocalQueues;
use trellis_types::TubeName;

use super::settings::Settings;
use crate::error::Result;

/// Returns a queue's settings as this node has applied them.
pub(crate) fn applied_settings(local: &LocalQueues, name: &TubeName) -> Result<Option<Settings>> {
    let found = local.read_local(|replica| {
        let (queue, _) = replica.machine.settings(name)?;
        (!queue.deleting).then(|| (queue.policy.clone(), queue.annotations.clone()))
    })?;
    Ok(found.map(|(policy, annotations)| Settings::new(name, policy, &annotations)))
}

/// Returns a queue's settings. It needs no round trip to the leader unless the queue seems to be
/// missing.
pub(crate) async fn settings(local: &LocalQueues, name: &TubeName) -> Result<Settings> {
    if let Some(settings) = applied_settings(local, name)? {
        return Ok(settings);
    }
    local.catch_up().await?;
    applied_settings(local, name)?.ok_or_else(|| Problem::no_queue(name.as_str()).into())
}

/// Returns a queue's counts and settings, from a linearizable read.
pub(crate) async fn current_queue(
    local: &LocalQueues,
    name: &TubeName,
) -> Result<(QueueView, ManagedView)> {
    let found = local.queue(name).await?.0.and_then(|mut view| {
        let managed = view.managed.take().filter(|managed| !managed.deleting)?;
        Some((view, managed))
    });
    found.ok_or_else(|| Problem::no_queue(name.as_str()).into())
}

/// Returns the queues that use `name` as their dead-letter queue, from a linearizable read.
pub(crate) async fn sources(local: &LocalQueues, name: &TubeName) -> Result<Vec<TubeName>> {
    let name = Some(name.clone());
    let found = local.read_linearizable(move |replica| {
        let queues = replica.machine.queues();
        let sources =
            queues.filter(|(_, queue)| queue.policy.dead_letter_queue == name && !queue.deleting);
        sources.map(|(source, _)| source.clone()).collect()
    });
    Ok(found.await?)
}

/// Returns the milliseconds since 1970, by the median of the nodes' wall clocks.
pub(crate) fn wall_ms(local: &LocalQueues) -> Result<u64> {
    Ok(local.node()?.data_plane().wall_ms())
}
