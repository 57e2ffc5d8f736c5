//! Converts stored queues to API queues.

use trellis_api::{
    consumer::{Consumer, ConsumerKind},
    permissions::Permission,
    queues::Queue,
    settings::Settings,
    tokens::Access,
};
use trellis_push::{Annotations, DeliveryKind, url_origin};
use trellis_queue::managed::QueueView;
use trellis_types::Timestamp;

use super::{
    change::sqs_settings,
    status::{assess, last_failure, receiver_error},
};
use crate::{auth::access::Caller, local::LocalQueues};

pub(crate) async fn queue(
    local: &LocalQueues,
    caller: &Caller,
    view: &QueueView,
    now: Timestamp,
) -> Queue {
    let assessment = match local.node() {
        Ok(node) => {
            let census = node.data_plane().count_workers().await;
            let names = std::slice::from_ref(&view.name);
            assess(node, &census, caller, names).pop()
        }
        Err(_) => None,
    };
    let assessment = assessment.unwrap_or_default();
    let managed = view.managed.as_ref();
    let mut consumer = managed.and_then(|managed| consumer(&managed.annotations, managed.version));
    if let Some(consumer) = &mut consumer
        && !caller.may(Permission::Queue(Access::Admin, view.name.as_str()))
    {
        consumer.url = url_origin(&consumer.url);
    }
    if let (Some(consumer), Ok(push)) = (&mut consumer, local.push()) {
        let local_error = || push.current_error(&view.name, managed?.totals.done);
        consumer.last_error = receiver_error(view, now)
            .filter(|_| consumer.kind == ConsumerKind::Url)
            .or_else(local_error);
        // The circuit breaker is local to this node.
        consumer.rests_s = push
            .breaker_pause_remaining(&view.name)
            .map(|left| left.as_secs().max(1));
    }
    let dead_letters = local.read_local(|replica| replica.machine.dead_letter_counts(&view.name));
    let dead_letters = dead_letters.unwrap_or_default();
    let workers_wanted = local.node().ok().and_then(|node| {
        node.data_plane()
            .with_machine(|machine| machine.workers_wanted_at_own_pace(&view.name, now))?
    });
    Queue {
        name: view.name.to_string(),
        managed: managed.is_some(),
        version: managed.map(|managed| managed.version),
        settings: managed.map(|managed| Settings::from(&managed.policy)),
        settings_pending: managed
            .map(|managed| managed.reindexing)
            .filter(|left| *left > 0),
        consumer,
        sqs: managed.and_then(|managed| sqs_settings(&view.name, managed)),
        dead_letter_sources: Some(managed.map_or(0, |managed| managed.dead_letter_sources)),
        ready: view.ready,
        delayed: view.delayed,
        in_flight: view.in_flight,
        buried: view.buried,
        waiting: view.waiting,
        workers: assessment.workers,
        workers_found: assessment.workers_found,
        workers_wanted: workers_wanted.unwrap_or_default(),
        bytes: view.bytes,
        oldest_age_s: view.oldest.map(|since| now.seconds_since(since)),
        pause_left_s: view.paused.unwrap_or(0),
        failed_jobs: local
            .read_local(|replica| replica.machine.failed_jobs(&view.name, Timestamp(0)))
            .unwrap_or_default(),
        expired_failed_jobs: local
            .read_local(|replica| replica.machine.failed_job_counters(&view.name))
            .map_or(0, |counters| counters.undismissed()),
        dead: view.buried + dead_letters.elsewhere,
        ready_dead_letters: dead_letters.ready,
        held_dead_letters: dead_letters.held,
        last_failure: managed
            .and_then(|managed| managed.last_failure.as_ref())
            .and_then(|failure| Some(last_failure(failure, local.calendar(now).ok()?))),
        status: assessment.status,
    }
}

/// Renders the consumer in a queue's annotations. Returns `None` if it has none, so that any worker
/// may pull.
pub(crate) fn consumer(annotations: &[u8], version: u64) -> Option<Consumer> {
    let consumer = Annotations::read(annotations).consumer?;
    Some(Consumer {
        kind: consumer_kind(consumer.kind),
        version: Some(version),
        outage_grace_s: (consumer.kind == DeliveryKind::Url).then(|| consumer.outage_grace()),
        headers: consumer.headers.names(),
        id_prefix: Some(consumer.id_prefix).filter(|prefix| !prefix.is_empty()),
        last_error: None,
        url: consumer.url,
        stopped: consumer.stopped,
        rests_s: None,
        secret: None,
    })
}

pub(super) fn consumer_kind(kind: DeliveryKind) -> ConsumerKind {
    match kind {
        DeliveryKind::Url => ConsumerKind::Url,
        DeliveryKind::Function => ConsumerKind::Function,
        DeliveryKind::Pull | DeliveryKind::Unknown => ConsumerKind::Pull,
    }
}
