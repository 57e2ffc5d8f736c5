//! What the clients of one scenario share.

use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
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
    Place, Shared,
    history::Observation,
    http::{Request, Response},
};

/// How long one node may take to respond before the next is tried.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);
/// The pause before another node is tried.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Context<P> {
    pub(super) shared: Arc<Shared<P>>,
    pub(super) number: u32,
    pub(super) scenario: Scenario,
    pub(super) level: u32,
    /// The operator has replaced the initial consumers.
    pub(super) replaced: AtomicBool,
    nodes: usize,
    turn: AtomicUsize,
    deliveries: Mutex<Vec<Observation>>,
}

/// A delivery and what the scenario wants done with it.
pub(super) struct Task {
    pub(super) delivery: usize,
    pub(super) action: Action,
    pub(super) work: Duration,
    pub(super) slow: bool,
}

impl<P: Place> Context<P> {
    pub(super) fn begin(
        shared: Arc<Shared<P>>,
        number: u32,
        scenario: Scenario,
        level: u32,
        nodes: usize,
    ) -> Arc<Self> {
        let began = Event::Began {
            scenario: Box::new(scenario.clone()),
            level,
        };
        let context = Arc::new(Self {
            shared,
            number,
            scenario,
            level,
            nodes,
            replaced: AtomicBool::new(false),
            turn: AtomicUsize::new(number as usize),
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
        self.turn.fetch_add(1, Ordering::Relaxed) % self.nodes
    }

    fn deliveries(&self) -> MutexGuard<'_, Vec<Observation>> {
        self.deliveries
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The messages that were delivered at least once.
    pub(super) fn tried(&self) -> BTreeSet<usize> {
        self.deliveries()
            .iter()
            .filter_map(|it| it.message)
            .collect()
    }

    pub(super) fn observations(&self) -> Vec<Observation> {
        self.deliveries().clone()
    }

    /// For how long the scenario's queues keep history: most for the whole run, some briefly, some not at all.
    pub(super) fn history_s(&self) -> Option<u32> {
        match self.number % 7 {
            _ if self.level < 3 => None,
            3 => None,
            5 => Some(3),
            _ => Some(3_600),
        }
    }

    pub(super) fn delivered(&self, delivery: Delivery) -> Task {
        let message = self.scenario.message_of(&delivery.body);
        // Recorded under the lock, because the order of the records numbers the deliveries.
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
        Task {
            delivery: deliveries.len() - 1,
            action: match plan.poison {
                true => Action::Fail,
                false => plan.script.get(earlier).copied().unwrap_or(Action::Ack),
            },
            work: Duration::from_millis(plan.work_ms),
            slow: plan.slow && earlier == 0,
        }
    }

    pub(super) fn handled(&self, task: &Task, action: Action) {
        self.deliveries()[task.delivery].action = Some(action);
        self.record(Event::Handled {
            delivery: task.delivery,
            action,
        });
    }

    pub(super) fn confirmed(&self, task: &Task) {
        self.deliveries()[task.delivery].is_confirmed = true;
        self.record(Event::Confirmed {
            delivery: task.delivery,
        });
    }

    /// Sends a request that must not be repeated. `None` means that the outcome is unknown.
    pub(super) async fn once(&self, request: &Request) -> Option<Response> {
        self.once_from(request, &mut self.next_node(), PATIENCE)
            .await
    }

    async fn once_from(
        &self,
        request: &Request,
        node: &mut usize,
        patience: Duration,
    ) -> Option<Response> {
        loop {
            let result = timeout(patience, request.send(&self.shared.place, *node)).await;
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

    /// Tries one node after the other, beginning with `node`, until one gives a definite response.
    pub(super) async fn repeat_from(
        &self,
        request: &Request,
        mut node: usize,
        patience: Duration,
    ) -> Response {
        let mut repeated = false;
        loop {
            match self.once_from(request, &mut node, patience).await {
                // Memory is short for a while. With the same key, only the refused part of a batch is tried again.
                Some(response) if response.lacks_memory() => {}
                Some(response) => {
                    return Response {
                        repeated,
                        ..response
                    };
                }
                None => repeated = true,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) async fn repeat(&self, request: &Request) -> Response {
        self.repeat_from(request, self.next_node(), PATIENCE).await
    }

    /// Repeats a request that must succeed, or be refused with one of these codes.
    pub(super) async fn expect(
        &self,
        request: Request,
        codes: &[&str],
    ) -> Result<Response, String> {
        let response = self.repeat(&request).await;
        match response.status < 300 || codes.iter().any(|code| response.body["code"] == *code) {
            true => Ok(response),
            false => Err(format!("{} was refused: {}", request.line, response.body)),
        }
    }

    /// Sends a request to two nodes with one idempotency key. Both responses must have the same value in `field`.
    pub(super) async fn expect_same_twice(
        &self,
        request: Request,
        field: &str,
    ) -> Result<(), String> {
        let request = request.header("idempotency-key", &self.name(field));
        let first = self.expect(request.clone(), &[]).await?.body;
        let second = self.expect(request.clone(), &[]).await?.body;
        match first[field].is_string() && first[field] == second[field] {
            true => Ok(()),
            false => Err(format!(
                "{} returned {first}, and {second} when it was repeated",
                request.line
            )),
        }
    }

    pub(super) async fn get(&self, queue: &str, rest: &str) -> Result<Value, String> {
        Ok(self
            .expect(Request::queue("GET", queue, rest), &[])
            .await?
            .body)
    }
}
