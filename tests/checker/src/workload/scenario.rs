//! The managed workload: a seeded sequence of scenarios, each with its own queues.
//!
//! Short-lived queues keep the checker strict. An unknown outcome or a purge adds uncertainty to
//! one scenario and not to the rest of the run.

use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};

/// The prefix of all queue names. The number of the owning group and a dot follow it.
pub const QUEUE_PREFIX: &str = "managed-";
/// The initial processing timeout of every queue, and the TTR of every put, in seconds.
pub const TIMEOUT_S: u32 = 4;
/// The processing timeout after [`Operation::Settings`], and of pulls that request their own, in
/// seconds.
pub const LONG_TIMEOUT_S: u32 = 8;

/// The plan for one managed queue, from its creation to its deletion.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Scenario {
    /// The name of the main queue. A scenario may also create a source queue and a dead-letter
    /// queue.
    pub queue: String,
    /// The initial consumers: one to three workers of any kind, or one webhook.
    pub consumers: Vec<Consumer>,
    /// Whether consumers start only after the operator's action, so that it applies to a backlog.
    pub backlog: bool,
    /// The queue's `max_retries`.
    pub max_retries: u32,
    /// The queue's `retry_delay_s`.
    pub retry_delay_s: u32,
    /// What happens to a message after its last retry.
    pub exhausted: Exhausted,
    /// The queue's `per_key.ordered`.
    pub ordered: bool,
    /// The queue's `per_key.fair`.
    pub fair: bool,
    /// The queue's `concurrency`.
    pub concurrency: Option<u32>,
    /// The queue's `retention_s`.
    pub retention_s: Option<u32>,
    /// The messages in the order of sending. A message's number is its index.
    pub messages: Vec<Message>,
    /// What the operator does after the first half of the messages has been sent.
    pub operation: Option<Operation>,
    /// Whether the webhook has `outage_grace_s` 0, so that every failure counts.
    pub no_grace: bool,
    /// An outage of the webhook receiver.
    pub outage: Option<Outage>,
    /// How many requests the webhook receiver handles at once. It responds to further ones
    /// with 429.
    #[serde(default)]
    pub capacity: Option<u32>,
}

/// The way in which a consumer receives messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consumer {
    /// `reserve` over the beanstalkd protocol.
    Beanstalk,
    /// A worker that pulls messages over HTTP and holds a lease on each.
    Lease,
    /// A worker that receives batches over a WebSocket.
    Batch,
    Webhook,
    /// A webhook with a second URL, which replaces the initial consumers.
    OtherWebhook,
}

/// What happens to a message after its last retry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exhausted {
    #[default]
    Drop,
    Bury,
    /// The message moves to a dead-letter queue.
    DeadLetter,
}

/// What an operator does while messages are being processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Moves all messages of a source queue into the main queue.
    Move,
    /// Redrives dead letters, or retries buried messages.
    Redrive,
    /// Deletes all waiting messages.
    Purge,
    /// Deletes the queue with its messages.
    Delete,
    /// Raises the timeout to [`LONG_TIMEOUT_S`], allows one more retry and toggles `fair`.
    Settings,
    /// Replaces the initial consumers with the given one.
    Replace(Consumer),
}

/// A period in which the webhook receiver accepts nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// The start of the outage, measured from when the receiver was set up.
    pub start_ms: u64,
    pub length_ms: u64,
    /// The HTTP status of the receiver's responses. With `None`, the receiver refuses connections,
    /// and the outage starts at once.
    pub status: Option<u16>,
}

/// The plan for one message: how it is sent and how consumers treat it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Message {
    pub route: Route,
    /// The number of the message's key, which determines its message group.
    pub key: Option<u32>,
    pub priority: u32,
    pub delay_s: u32,
    /// How long the producer waits before sending the message.
    pub pause_ms: u64,
    /// How long a consumer works on the message.
    pub work_ms: u64,
    /// Whether a consumer with a lease extends it and works for longer than [`TIMEOUT_S`].
    pub slow: bool,
    /// The consumer's actions for the message's first deliveries. Later deliveries are
    /// acknowledged.
    pub script: Vec<Action>,
    /// Whether every delivery of the message fails.
    pub poison: bool,
}

/// How a message enters the main queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Route {
    /// An HTTP send with an idempotency key.
    #[default]
    Http,
    /// A beanstalkd `put`.
    Put,
    /// A one-time schedule.
    Schedule,
    /// An HTTP send to the source queue of [`Operation::Move`].
    Source,
    /// An import of a message that already has delivery attempts.
    Import,
    /// An import of a dead letter, which [`Operation::Redrive`] brings back.
    ImportDead,
}

/// What a consumer does with a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// The consumer reports success.
    Ack,
    /// The consumer reports a failure.
    Fail,
    /// The consumer returns the message without a failure.
    Release,
    /// The consumer declares the message dead.
    Reject,
    /// The consumer lets the delivery time out.
    Abandon,
    /// The consumer drops its connection.
    Crash,
    /// The webhook receiver responds with a status such as 429 or 503 during an outage.
    Unavailable,
    /// The webhook receiver responds with 429 because it is at its capacity, while other requests
    /// succeed.
    Throttle,
}

impl Consumer {
    pub fn is_webhook(self) -> bool {
        matches!(self, Self::Webhook | Self::OtherWebhook)
    }
}

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}

impl Scenario {
    /// Generates scenario `number` of the run with this seed.
    pub fn generate(seed: u64, number: u32, groups: usize) -> Self {
        use Consumer::{Batch, Beanstalk, Lease, OtherWebhook, Webhook};
        let random = &mut StdRng::seed_from_u64(seed.rotate_left(32) ^ u64::from(number));
        let webhook = random.random_bool(0.3);
        let workers = (0..random.random_range(1..=3))
            .map(|_| pick(random, &[Beanstalk, Lease, Lease, Batch]));
        let consumers = if webhook {
            vec![Webhook]
        } else {
            workers.collect()
        };
        let operation = match random.random_range(0..11) {
            0 | 1 => Some(Operation::Move),
            2 | 3 => Some(Operation::Redrive),
            4 => Some(Operation::Purge),
            5 => Some(Operation::Delete),
            6 => Some(Operation::Settings),
            7 if webhook => Some(Operation::Replace(Lease)),
            7 | 8 => Some(Operation::Replace(OtherWebhook)),
            _ => None,
        };
        let redrives = operation == Some(Operation::Redrive);
        let status = pick(random, &[None, Some(429), Some(502), Some(503), Some(521)]);
        let outage = Outage {
            start_ms: status.map_or(0, |_| pick(random, &[0, 1_500])),
            length_ms: random.random_range(1_000..12_000),
            status,
        };
        let exhausted_choices = [
            Exhausted::Drop,
            Exhausted::Drop,
            Exhausted::Bury,
            Exhausted::DeadLetter,
            Exhausted::DeadLetter,
        ];
        let mut scenario = Self {
            queue: format!("{QUEUE_PREFIX}{}.{number}", number as usize % groups.max(1)),
            consumers,
            backlog: !matches!(operation, Some(Operation::Redrive | Operation::Replace(_)))
                && random.random_bool(0.3),
            max_retries: pick(random, &[0, 0, 1, 2]),
            retry_delay_s: pick(random, &[0, 1]),
            exhausted: pick(random, &exhausted_choices[if redrives { 2 } else { 0 }..]),
            ordered: random.random_bool(0.6),
            fair: random.random_bool(0.3),
            concurrency: pick(random, &[None, None, Some(2), Some(5)]),
            retention_s: random.random_bool(0.12).then_some(2),
            messages: Vec::new(),
            operation,
            no_grace: webhook && status.is_some() && random.random_bool(0.15),
            outage: (webhook && random.random_bool(0.6)).then_some(outage),
            capacity: None,
        };
        if webhook && scenario.outage.is_none() && !scenario.no_grace {
            scenario.capacity = Some(number % 3).filter(|capacity| *capacity > 0);
        }
        let count = pick(random, &[1, 4, 10, 16, 24]);
        let poisoned = pick(random, &[0, 0, 0, 1, 1, 7]);
        for number in 0..count {
            let mut message = scenario.generate_message(random, number < count / 2);
            if webhook && number < poisoned {
                message.poison = true;
                // A key of its own, so that only the circuit breaker can delay other messages.
                message.key = message.key.map(|_| 100 + number);
            }
            scenario.messages.push(message);
        }
        scenario
    }

    fn generate_message(&self, random: &mut StdRng, first_half: bool) -> Message {
        let before = |operation| first_half && self.operation == Some(operation);
        let route = match random.random_range(0..30) {
            _ if before(Operation::Move) && random.random_bool(0.7) => Route::Source,
            0..4 => Route::Put,
            4 => Route::Schedule,
            5..8 => Route::Import,
            8..12 if before(Operation::Redrive) => Route::ImportDead,
            _ => Route::Http,
        };
        let script = match random.random_range(0..30) {
            _ if before(Operation::Redrive) && random.random_bool(0.7) => vec![Action::Reject],
            0..3 => vec![Action::Fail; random.random_range(1..=3)],
            3 | 4 => vec![Action::Release],
            5 => vec![Action::Reject],
            6 => vec![Action::Abandon],
            7 => vec![Action::Crash],
            _ => Vec::new(),
        };
        let key = pick(random, &[None, Some(0), Some(0), Some(0), Some(1), Some(2)]);
        let delayed =
            !matches!(route, Route::Schedule | Route::ImportDead) && random.random_bool(0.12);
        Message {
            route,
            key: key.filter(|_| matches!(route, Route::Http | Route::Source | Route::Import)),
            priority: pick(random, &[5, 5, 5, 5, 5, 5, 1, 9]),
            delay_s: if delayed {
                random.random_range(1..=4)
            } else {
                0
            },
            pause_ms: pick(random, &[0, 0, 100, 500]),
            work_ms: pick(random, &[0, 20, 200, 600]),
            slow: random.random_bool(0.06),
            script,
            poison: false,
        }
    }

    /// Returns the exact body of a message. For [`Route::Put`] and [`Route::Import`] it has
    /// surrounding whitespace, which a JSON round trip would lose.
    pub fn body(&self, message: usize) -> String {
        let json = format!(r#"{{"m":{message},"q":"{}"}}"#, self.queue);
        match self.messages.get(message).map(|message| message.route) {
            Some(Route::Put | Route::Import) => format!(" {json}\n"),
            _ => json,
        }
    }

    /// Returns the number of the message that `body` identifies, or `None` if the body is not from
    /// this scenario.
    pub fn message_of(&self, body: &str) -> Option<usize> {
        let body: serde_json::Value = serde_json::from_str(body).ok()?;
        let number = usize::try_from(body["m"].as_u64()?).ok()?;
        (body["q"] == self.queue && number < self.messages.len()).then_some(number)
    }
}
