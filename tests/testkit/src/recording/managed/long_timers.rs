//! The client of a run with clock faults. It keeps delayed jobs and messages with a retention
//! period in the cluster, and records how their timers advance. Nothing consumes them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::timeout;
use trellis_checker::history::{
    Nanos, Record,
    clocks::{ClockEvent, TimerKind},
};

use super::{
    Environment, RunContext,
    http::{Request, messages},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const DAY_S: u64 = 86_400;

/// Each queue with the kind of its timers, and their length in seconds. The longest delay outlasts
/// every run, so that its remainder shows each jump of cluster time.
const QUEUES: [(&str, TimerKind, u64); 5] = [
    ("delayed-decade", TimerKind::Delay, 3_650 * DAY_S),
    ("delayed-hours", TimerKind::Delay, 7_200),
    ("kept-minute", TimerKind::Retention, 60),
    ("kept-days", TimerKind::Retention, 4 * DAY_S),
    ("kept-weeks", TimerKind::Retention, 42 * DAY_S),
];

/// Sets and reads timers on demand, so that the cluster is idle in between. Its methods fail at the
/// first request that does not succeed, and may be called again.
pub struct LongTimers<P> {
    shared: Arc<RunContext<P>>,
    /// The queue and ID of each job or message whose timer was running at the latest reading.
    running: Mutex<Vec<(&'static str, String)>>,
}

impl<P: Environment> LongTimers<P> {
    /// Creates the managed queues through the first node.
    pub async fn create(shared: Arc<RunContext<P>>) -> Result<Self, String> {
        let timers = Self {
            shared,
            running: Mutex::default(),
        };
        for (queue, kind, seconds) in QUEUES {
            if kind == TimerKind::Retention {
                let settings = json!({"retention_s": seconds});
                timers
                    .send(0, Request::queue("PUT", queue, "").json(&settings))
                    .await?;
            }
        }
        Ok(timers)
    }

    /// Adds a timer to each queue, and reads all timers, through `node`.
    pub async fn probe(&self, node: usize) -> Result<(), String> {
        for (queue, kind, seconds) in QUEUES {
            let from = self.shared.now();
            self.set_timer(node, queue, kind, seconds).await?;
            self.read_timers(node, queue, kind, from).await?;
        }
        Ok(())
    }

    /// Sends a message, and records the date that each node shows for it.
    pub async fn read_dates(&self) -> Result<(), String> {
        let [.., (queue, kind, seconds)] = QUEUES;
        let from = self.shared.now();
        let id = self.set_timer(0, queue, kind, seconds).await?;
        for (node, name) in self.shared.nodes.iter().enumerate() {
            let request = Request::queue("GET", queue, &format!("/messages/{id}"));
            let message = self.send(node, request).await?;
            let date = text(&message, "sent_at")?.parse::<Timestamp>();
            self.record(ClockEvent::DateRead {
                from,
                node: name.clone(),
                unix_ms: date.map_err(|error| error.to_string())?.as_millisecond(),
            });
        }
        Ok(())
    }

    async fn set_timer(
        &self,
        node: usize,
        queue: &'static str,
        kind: TimerKind,
        seconds: u64,
    ) -> Result<String, String> {
        let (path, body) = match kind {
            TimerKind::Delay => ("/put", json!({"body_base64": "", "delay_s": seconds})),
            TimerKind::Retention => ("/messages", json!({"body": "message"})),
        };
        let from = self.shared.now();
        let response = self
            .send(node, Request::queue("POST", queue, path).json(&body))
            .await?;
        let id = text(messages(&response).first().unwrap_or(&response), "id")?;
        self.record(ClockEvent::TimerSet {
            from,
            id: id.clone(),
            kind,
            duration_ms: seconds * 1_000,
        });
        self.running().push((queue, id.clone()));
        Ok(id)
    }

    /// `from` must precede a write, because a read may show the timers as of the latest entry.
    async fn read_timers(
        &self,
        node: usize,
        queue: &str,
        kind: TimerKind,
        from: Nanos,
    ) -> Result<(), String> {
        let first_page = match kind {
            TimerKind::Delay => "/messages?state=delayed",
            TimerKind::Retention => "/messages?state=ready",
        };
        let mut listed = BTreeMap::new();
        let mut next_page = Some(first_page.to_owned());
        while let Some(path) = next_page {
            let page = self.send(node, Request::queue("GET", queue, &path)).await?;
            for message in messages(&page) {
                listed.insert(text(message, "id")?, message["ready_in_ms"].as_u64());
            }
            next_page = page["next"]
                .as_str()
                .map(|cursor| format!("{first_page}&cursor={cursor}"));
        }
        let mut running = self.running();
        for (_, id) in running.iter().filter(|(name, _)| *name == queue) {
            let id = id.clone();
            match listed.get(&id).copied() {
                Some(Some(left_ms)) => self.record(ClockEvent::DelayRead { from, id, left_ms }),
                Some(None) => {}
                None => self.record(ClockEvent::TimerEnded { id }),
            }
        }
        running.retain(|(name, id)| *name != queue || listed.contains_key(id));
        Ok(())
    }

    async fn send(&self, node: usize, request: Request) -> Result<Value, String> {
        let sending = request.send(&self.shared.environment, node);
        let reason = match timeout(REQUEST_TIMEOUT, sending).await {
            Ok(Ok((response, _))) if response.status < 300 => return Ok(response.body),
            Ok(Ok((response, _))) => response.body.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        Err(format!("{}: {reason}", request.method_and_path))
    }

    fn running(&self) -> MutexGuard<'_, Vec<(&'static str, String)>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, event: ClockEvent) {
        let t = self.shared.now();
        self.shared.recorder.write(&Record::Clock { t, event });
    }
}

fn text(object: &Value, field: &str) -> Result<String, String> {
    let text = object[field].as_str().map(str::to_owned);
    text.ok_or_else(|| format!("{object} has no text in {field}"))
}
