use trellis_types::{Seconds, TubeName};

/// The settings of a queue: what makes a tube one. Whoever sends a command has filled in every
/// default, so that apply reads nothing but this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Failures that are forgiven; `None` is without end.
    pub max_retries: Option<u32>,
    /// How long a message stays away after its first failure. Doubles with each further one.
    pub retry_delay: Seconds,
    /// The longest that this becomes.
    pub retry_delay_max: Seconds,
    /// Where messages go that failed too often.
    pub dead_letter_queue: Option<TubeName>,
    /// What becomes of them without such a queue. `None` in a command: what the queue has, else what
    /// fits the tube ([`Exhausted`]). Never `None` in a row.
    pub exhausted: Option<ExhaustedAction>,
    /// Time to run of a message that does not bring its own.
    pub processing_timeout: Seconds,
    /// How old a message may become without being delivered.
    pub retention: Option<Seconds>,
    /// Most messages in it.
    pub messages_max: Option<u64>,
    /// Most bytes of bodies in it.
    pub bytes_max: Option<u64>,
    /// Most operations on one day of cluster time; beyond them nothing can be sent.
    pub operations_per_day: Option<u64>,
    /// Most messages in flight.
    pub concurrency: Option<u32>,
    /// How quickly messages may start.
    pub rate: Option<Rate>,
    /// What holds for the messages of each key.
    pub per_key: PerKeyPolicy,
    /// Whether nothing can be sent.
    pub closed: bool,
    /// How long finished messages and attempts are kept (level 3).
    pub history: Option<Seconds>,
    /// The size limit of that history; `None` is the default (level 3).
    pub history_bytes: Option<u64>,
}

/// What becomes of a message that failed too often and has no dead-letter queue to go to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExhaustedAction {
    /// It is laid aside. Chosen for a tube that took jobs before it had a policy: it must not begin to
    /// lose them.
    Bury,
    /// It is gone, and counted.
    Drop,
}

/// So many starts in so many seconds, on average.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// How many.
    pub deliveries: u32,
    /// In how many seconds.
    pub per: Seconds,
    /// How many may start at once after a rest.
    pub burst: u32,
}

/// What holds for the messages of each key (a *message group* as in SQS FIFO).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PerKeyPolicy {
    /// Most of them in flight.
    pub concurrency: Option<u32>,
    /// One at a time, and the next one only when the one before is done or dead.
    pub ordered: bool,
    /// Keys take turns, however many messages each has.
    pub fair: bool,
}

impl PerKeyPolicy {
    /// How many of one key may be in flight.
    pub fn in_flight_max(&self) -> u32 {
        match self.ordered {
            true => 1,
            false => self.concurrency.unwrap_or(u32::MAX),
        }
    }
}

impl Policy {
    /// Whether a message is discarded when it has failed too often.
    pub fn drops_exhausted(&self) -> bool {
        self.max_retries.is_some()
            && self.dead_letter_queue.is_none()
            && self.exhausted == Some(ExhaustedAction::Drop)
    }

    /// The feature level that these settings require.
    pub fn level(&self) -> u32 {
        match self.history.is_some() || self.history_bytes.is_some() {
            true => crate::LEVEL_3,
            false => 2,
        }
    }
}

impl Default for Policy {
    /// That of a queue about which nothing was said.
    fn default() -> Self {
        Self {
            max_retries: Some(3),
            retry_delay: Seconds(5),
            retry_delay_max: Seconds(12 * 3600),
            dead_letter_queue: None,
            exhausted: None,
            processing_timeout: Seconds(30),
            retention: None,
            messages_max: None,
            bytes_max: None,
            operations_per_day: None,
            concurrency: None,
            rate: None,
            per_key: PerKeyPolicy::default(),
            closed: false,
            history: None,
            history_bytes: None,
        }
    }
}
