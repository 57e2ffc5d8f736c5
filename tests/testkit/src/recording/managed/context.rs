//! The state that the clients of one scenario share, and their retry logic for API requests.

use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use serde_json::Value;
use tokio::time::{sleep, timeout};
use trellis_checker::{
    history::{
        Record,
        managed::{Delivery, Event},
    },
    workload::scenario::{Action, Scenario},
};

use super::{
    Environment, RunContext,
    http::{Request, Response},
};

/// How long one node may take to respond before the next is tried.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before another node is tried.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The plan of one scenario, and the deliveries that its consumers have seen.
pub(super) struct ScenarioContext<P> {
    pub(super) shared: Arc<RunContext<P>>,
    pub(super) number: u32,
    pub(super) scenario: Scenario,
    /// The operator has replaced the initial consumers.
    pub(super) consumers_replaced: AtomicBool,
    /// The ID prefix of the first webhook, which all later ones must have too.
    pub(super) id_prefix: OnceLock<String>,
    /// The number of nodes that have an HTTP API.
    pub(super) nodes: usize,
    /// A counter that selects nodes in round-robin order.
    node_cursor: AtomicUsize,
    deliveries: Mutex<Vec<Observation>>,
}

/// A delivery as its consumer saw it.
#[derive(Clone)]
pub(super) struct Observation {
    /// The message's index in the scenario, or `None` if the body matches no planned message.
    pub(super) message: Option<usize>,
    pub(super) delivery: Delivery,
    pub(super) action: Option<Action>,
    pub(super) is_confirmed: bool,
}

/// How the scenario wants a consumer to handle one delivery.
pub(super) struct DeliveryPlan {
    /// The delivery's number within the scenario.
    pub(super) delivery: usize,
    pub(super) action: Action,
    pub(super) work_time: Duration,
    /// Whether a lease holder extends its lease and works past the initial processing timeout.
    pub(super) slow: bool,
}

impl<P: Environment> ScenarioContext<P> {
    pub(super) fn start(
        shared: Arc<RunContext<P>>,
        number: u32,
        scenario: Scenario,
        nodes: usize,
    ) -> Arc<Self> {
        let began = Event::Began {
            scenario: Box::new(scenario.clone()),
        };
        let context = Arc::new(Self {
            shared,
            number,
            scenario,
            nodes,
            consumers_replaced: AtomicBool::new(false),
            id_prefix: OnceLock::new(),
            node_cursor: AtomicUsize::new(number as usize),
            deliveries: Mutex::default(),
        });
        context.record(began);
        context
    }

    pub(super) fn record(&self, event: Event) {
        self.shared.recorder.write(&Record::Managed {
            t: self.shared.now(),
            scenario: self.number,
            event,
        });
    }

    /// The name of an auxiliary queue or a schedule.
    pub(super) fn name(&self, suffix: impl std::fmt::Display) -> String {
        format!("{}.{suffix}", self.scenario.queue)
    }

    pub(super) fn next_node(&self) -> usize {
        self.node_cursor.fetch_add(1, Ordering::Relaxed) % self.nodes
    }

    fn deliveries(&self) -> MutexGuard<'_, Vec<Observation>> {
        self.deliveries
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the indexes of the messages that were delivered at least once.
    pub(super) fn delivered_messages(&self) -> BTreeSet<usize> {
        self.deliveries()
            .iter()
            .filter_map(|observation| observation.message)
            .collect()
    }

    pub(super) fn observations(&self) -> Vec<Observation> {
        self.deliveries().clone()
    }

    /// Returns the `history_s` setting of the scenario's queues. Most scenarios keep message
    /// history for an hour, one in seven for 3 s, and one in seven not at all.
    pub(super) fn history_s(&self) -> Option<u32> {
        match self.number % 7 {
            3 => None,
            5 => Some(3),
            _ => Some(3_600),
        }
    }

    /// Records a delivery, and returns how the consumer must handle it.
    pub(super) fn on_delivered(&self, delivery: Delivery) -> DeliveryPlan {
        let message = self.scenario.message_of(&delivery.body);
        // Record under the lock, because the checker numbers deliveries in the order of their
        // records.
        let mut deliveries = self.deliveries();
        self.record(Event::Delivered(delivery.clone()));
        let earlier = deliveries
            .iter()
            .filter(|other| other.message == message)
            .count();
        deliveries.push(Observation {
            message,
            delivery,
            action: None,
            is_confirmed: false,
        });
        let plan = message
            .map(|message| self.scenario.messages[message].clone())
            .unwrap_or_default();
        DeliveryPlan {
            delivery: deliveries.len() - 1,
            action: if plan.poison {
                Action::Fail
            } else {
                plan.script.get(earlier).copied().unwrap_or(Action::Ack)
            },
            work_time: Duration::from_millis(plan.work_ms),
            slow: plan.slow && earlier == 0,
        }
    }

    /// Records the action that the consumer is about to take.
    pub(super) fn on_handled(&self, plan: &DeliveryPlan, action: Action) {
        self.deliveries()[plan.delivery].action = Some(action);
        self.record(Event::Handled {
            delivery: plan.delivery,
            action,
        });
    }

    /// Records that the cluster confirmed the consumer's action.
    pub(super) fn on_confirmed(&self, plan: &DeliveryPlan) {
        self.deliveries()[plan.delivery].is_confirmed = true;
        self.record(Event::Confirmed {
            delivery: plan.delivery,
        });
    }

    /// Sends a request at most once, trying further nodes only while it cannot connect. Returns
    /// `None` if the outcome is unknown: after a timeout, an I/O error or a 5xx status.
    pub(super) async fn send_once(&self, request: &Request) -> Option<Response> {
        self.send_once_from(request, &mut self.next_node(), REQUEST_TIMEOUT)
            .await
    }

    async fn send_once_from(
        &self,
        request: &Request,
        node: &mut usize,
        time_limit: Duration,
    ) -> Option<Response> {
        loop {
            let result = timeout(time_limit, request.send(&self.shared.environment, *node)).await;
            *node = (*node + 1) % self.nodes;
            match result {
                Ok(Ok((response, _))) if response.status < 500 => return Some(response),
                Ok(Err(error)) if error.kind() == io::ErrorKind::NotConnected => {
                    sleep(RETRY_PAUSE).await
                }
                _ => return None,
            }
        }
    }

    /// Retries a request on one node after another, starting at `node`, until it gets a status
    /// below 500 that is not a refusal for lack of memory.
    pub(super) async fn send_retrying_from(
        &self,
        request: &Request,
        mut node: usize,
        time_limit: Duration,
    ) -> Response {
        let mut retried = false;
        loop {
            match self.send_once_from(request, &mut node, time_limit).await {
                // The lack of memory is temporary. With the same idempotency key, the retry affects
                // only the refused part of a batch.
                Some(response) if response.lacks_memory() => {}
                Some(response) => {
                    return Response {
                        retried,
                        ..response
                    };
                }
                None => retried = true,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) async fn send_retrying(&self, request: &Request) -> Response {
        self.send_retrying_from(request, self.next_node(), REQUEST_TIMEOUT)
            .await
    }

    /// Retries a request until it gets a definite response. Fails unless that is a success, or an
    /// error with one of `allowed_codes`.
    pub(super) async fn expect_ok(
        &self,
        request: Request,
        allowed_codes: &[&str],
    ) -> Result<Response, String> {
        let response = self.send_retrying(&request).await;
        if response.status < 300
            || allowed_codes
                .iter()
                .any(|code| response.body["code"] == *code)
        {
            Ok(response)
        } else {
            Err(format!(
                "{} was refused: {}",
                request.method_and_path, response.body
            ))
        }
    }

    /// Sends a request to two nodes with one idempotency key. Both responses must have the same
    /// value in `field`.
    pub(super) async fn expect_same_twice(
        &self,
        request: Request,
        field: &str,
    ) -> Result<(), String> {
        let request = request.header("idempotency-key", &self.name(field));
        let first = self.expect_ok(request.clone(), &[]).await?.body;
        let second = self.expect_ok(request.clone(), &[]).await?.body;
        if first[field].is_string() && first[field] == second[field] {
            Ok(())
        } else {
            Err(format!(
                "{} returned {first}, and {second} when it was repeated",
                request.method_and_path
            ))
        }
    }

    pub(super) async fn get(&self, queue: &str, suffix: &str) -> Result<Value, String> {
        Ok(self
            .expect_ok(Request::queue("GET", queue, suffix), &[])
            .await?
            .body)
    }
}
