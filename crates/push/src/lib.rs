//! Layer 6: webhooks, which deliver a queue's messages to a URL, and schedules, which send messages
//! to a queue at set times.
//!
//! This crate uses the node as a frontend does, and writes only client commands to the log. Apart
//! from the RPCs between nodes, it is the only source of outbound HTTP in a node, and connects only
//! to allowed addresses, whatever DNS returns.

mod annotations;
mod metrics;
mod outgoing;
mod schedule;
mod sqs_annotations;
#[cfg(test)]
mod stored_formats;
mod webhook;

use std::{sync::Arc, time::Duration};

use tokio::sync::{Mutex, watch};
use tokio_util::task::TaskTracker;
use trellis_node::{CommandError, Node};
use trellis_queue::managed::{IdempotencyKey, SendOutcome};
use trellis_types::TubeName;

use webhook::{
    Capacity, Dispatcher, Lookup, PolicyResolver, ResolveError, WebhookClient, system_lookup,
};

pub use annotations::{Annotations, Consumer, DeliveryKind};
pub use metrics::PushMetrics;
pub use outgoing::OutgoingMode;
pub use schedule::{
    DeliveryTotals, LastRun, MessageTemplate, MissedRunPolicy, OWN_QUEUE_PREFIX, Room, Schedule,
    Timing, TimingError, ZoneRules,
};
pub use sqs_annotations::{SqsAnnotations, SqsEncryption};
pub use webhook::{
    Headers, Secret, Transport, UrlPolicy, UrlPolicyError, is_webhook_delivery, url_origin,
};

/// How long [`Push::check_url`] waits for the DNS lookup of a URL's host.
const DNS_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's configuration for webhooks and schedules.
#[derive(Clone, Debug)]
pub struct PushSettings {
    /// The destinations that webhooks may be sent to.
    pub url_policy: UrlPolicy,
    /// The time zone for schedules that do not specify one.
    pub default_zone: String,
    /// The rules of the time zones.
    pub zone_rules: ZoneRules,
    /// The maximum number of concurrent webhooks, in addition to the one reserved for each queue.
    pub webhooks_max: usize,
    /// The memory for the bodies of the webhooks in flight.
    pub webhook_bytes: usize,
    /// The maximum number of schedules that are updated concurrently. It must be at least 1.
    pub schedule_updates_max: usize,
}

/// A handle to this node's webhook dispatcher and scheduler. Clones share the same tasks.
#[derive(Clone)]
pub struct Push(Arc<Inner>);

struct Inner {
    node: Node,
    settings: PushSettings,
    lookup: Lookup,
    /// The webhook dispatcher, or `None` if the HTTP client could not be created.
    dispatcher: Option<Dispatcher>,
    /// Held while finished schedules are deleted.
    deleting_finished: Mutex<()>,
    stop: watch::Sender<bool>,
    tasks: TaskTracker,
}

impl std::fmt::Debug for Push {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Push({:?})", self.0.settings)
    }
}

impl Push {
    /// Spawns the webhook dispatcher and the scheduler.
    pub fn start(node: Node, settings: PushSettings, metrics: PushMetrics) -> Self {
        Self::start_with_transport(None, node, settings, metrics)
    }

    /// As [`Self::start`], but webhooks use `transport`, if given, instead of the network.
    pub fn start_with_transport(
        transport: Option<Transport>,
        node: Node,
        settings: PushSettings,
        metrics: PushMetrics,
    ) -> Self {
        let lookup = system_lookup();
        let (stop, stopped) = watch::channel(false);
        let tasks = TaskTracker::new();
        let sender = match transport {
            Some(transport) => Ok(WebhookClient::with_transport(
                settings.url_policy.clone(),
                transport,
            )),
            None => WebhookClient::new(settings.url_policy.clone(), &lookup),
        };
        let dispatcher = match sender {
            Ok(sender) => Some(Dispatcher::new(
                node.clone(),
                sender,
                metrics,
                Capacity::new(settings.webhooks_max, settings.webhook_bytes),
            )),
            Err(error) => {
                tracing::warn!(error, "webhooks are disabled on this node");
                None
            }
        };
        if let Some(dispatcher) = &dispatcher {
            drop(tasks.spawn(dispatcher.clone().run(stopped.clone())));
        }
        let scheduler = schedule::run(
            node.clone(),
            settings.schedule_updates_max,
            settings.zone_rules.clone(),
            stopped,
        );
        drop(tasks.spawn(scheduler));
        Self(Arc::new(Inner {
            node,
            settings,
            lookup,
            dispatcher,
            deleting_finished: Mutex::default(),
            stop,
            tasks,
        }))
    }

    /// Stops pulling messages and running schedules, and waits up to `limit` for the deliveries in
    /// flight to be settled.
    pub async fn shutdown(&self, limit: Duration) {
        self.0.stop.send_replace(true);
        self.0.tasks.close();
        if tokio::time::timeout(limit, self.0.tasks.wait())
            .await
            .is_err()
        {
            tracing::warn!(
                "some webhook receivers did not respond in time; other nodes will retry"
            );
        }
    }

    /// The time zone for schedules that do not specify one.
    pub fn default_zone(&self) -> &str {
        &self.0.settings.default_zone
    }

    /// This node's time zone rules.
    pub fn zone_rules(&self) -> &ZoneRules {
        &self.0.settings.zone_rules
    }

    /// Checks that the URL policy allows `url` and the addresses that its host currently resolves
    /// to. Each connection is checked again when it is made.
    pub async fn check_url(&self, url: &str) -> Result<(), UrlPolicyError> {
        let url = self.0.settings.url_policy.check(url)?;
        let resolver = PolicyResolver {
            policy: self.0.settings.url_policy.clone(),
            is_plain_http: url.scheme() == "http",
            lookup: Arc::clone(&self.0.lookup),
        };
        let resolving = resolver.resolve_checked(url.host_str().unwrap_or_default().to_owned());
        match tokio::time::timeout(DNS_LOOKUP_TIMEOUT, resolving).await {
            // A name that does not resolve now is accepted, because it may resolve by the time a
            // message is sent.
            Ok(Ok(_)) | Ok(Err(ResolveError::Lookup(_))) | Err(_) => Ok(()),
            Ok(Err(ResolveError::Refused(refused))) => Err(refused),
        }
    }

    /// Returns how much longer this node's circuit breaker blocks the webhooks of a queue, or
    /// `None` if it does not.
    pub fn breaker_pause_remaining(&self, queue: &TubeName) -> Option<Duration> {
        self.0.dispatcher.as_ref()?.blocked_for(queue)
    }

    /// Returns the latest webhook error of a queue on this node, unless a delivery from this node
    /// has succeeded since.
    pub fn last_error(&self, queue: &TubeName) -> Option<String> {
        self.0.dispatcher.as_ref()?.last_error(queue)
    }

    /// As [`Self::last_error`], but returns `None` if the queue has finished more messages since
    /// the error and this node's circuit breaker does not block deliveries. `done` is the queue's
    /// current count of finished messages.
    pub fn current_error(&self, queue: &TubeName, done: u64) -> Option<String> {
        let dispatcher = self.0.dispatcher.as_ref()?;
        let error = dispatcher.last_error(queue)?;
        (dispatcher.done_at_failure(queue) >= Some(done)
            || self.breaker_pause_remaining(queue).is_some())
        .then_some(error)
    }

    /// Returns whether webhooks and schedules are enabled, as this node has applied it.
    pub fn outgoing(&self) -> OutgoingMode {
        OutgoingMode::of(&self.0.node)
    }

    /// Pauses or resumes all webhooks and schedules of this group.
    pub async fn set_paused(&self, paused: bool) -> Result<(), CommandError> {
        outgoing::set_paused(&self.0.node, paused, false).await
    }

    /// Records this cluster's ID as the one that may send, unless an ID is already recorded.
    ///
    /// Call this before creating a webhook or schedule. A cluster that is later restored from a
    /// backup has another ID, and therefore sends nothing until an operator resumes it.
    pub async fn init_outgoing(&self) -> Result<(), CommandError> {
        outgoing::set_paused(&self.0.node, false, true).await
    }

    /// Sends the message of a schedule now, without changing its next run time. It fails with a
    /// conflict unless the schedule's document still has `version`.
    pub async fn run_schedule(
        &self,
        name: &str,
        version: u64,
        schedule: Schedule,
        idempotency_key: Option<IdempotencyKey>,
    ) -> Result<Option<SendOutcome>, CommandError> {
        schedule::send_now(
            self.0.node.data_plane(),
            name,
            version,
            schedule,
            idempotency_key,
        )
        .await
    }

    /// Moves the [`Schedule::pending_url`] of a schedule, if it has one, to its queue.
    pub async fn finish_url_change(&self, name: &str) -> Result<(), CommandError> {
        schedule::finish_url_change(self.0.node.data_plane(), name).await
    }

    /// Returns the sorted names of the unfinished schedules that send to `queue`, as this node has
    /// applied them.
    pub async fn schedules_sending_to(&self, queue: &TubeName) -> Vec<String> {
        schedule::sending_to(self.0.node.data_plane(), queue).await
    }

    /// Whether [`Self::delete_finished_schedules`] could make room for a document.
    pub async fn has_finished_schedules(&self) -> bool {
        schedule::has_finished(self.0.node.data_plane()).await
    }

    /// Deletes the oldest finished schedules that occupy `room`. Returns false if there is none.
    pub async fn delete_finished_schedules(&self, room: Room) -> Result<bool, CommandError> {
        let Ok(_deleting) = self.0.deleting_finished.try_lock() else {
            // Another request is making room, and a second search would find the same schedules.
            drop(self.0.deleting_finished.lock().await);
            return Ok(true);
        };
        schedule::delete_finished(self.0.node.data_plane(), room).await
    }

    /// Returns the seconds since 1970, by the median of the nodes' wall clocks.
    pub fn unix_time(&self) -> i64 {
        i64::try_from(self.0.node.data_plane().wall_ms() / 1_000).unwrap_or(i64::MAX)
    }
}
