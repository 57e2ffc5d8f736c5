//! Computes how many workers a queue can keep busy (ADR 0030).

use trellis_types::{Timestamp, TubeName};

use super::count;
use crate::{
    machine::{Machine, state::ManagedQueue},
    managed::Rate,
};

/// The maximum number of keys whose rate limits are examined individually to compute how many
/// workers a queue needs. The workers for the remaining keys are estimated from queue-wide totals.
const EXAMINED_KEYS_MAX: usize = 100;
/// The assumed run time per message for a queue that has not recorded a run time yet.
const DEFAULT_RUN_MS: u64 = 1_000;

impl Machine {
    /// Returns how long a queue's workers have recently taken for a message. Returns `None` for a
    /// plain tube.
    pub fn run_time_ms(&self, name: &TubeName) -> Option<u64> {
        let run_ms = match self
            .tube_by_name(name)?
            .managed
            .as_ref()?
            .counters
            .run_time_us
        {
            0 => DEFAULT_RUN_MS,
            run_us => run_us / 1_000,
        };
        Some(run_ms)
    }

    /// Returns [`Self::workers_wanted`] for the run time that the queue has recorded.
    pub fn workers_wanted_at_own_pace(&self, name: &TubeName, now: Timestamp) -> Option<u64> {
        let run_ms = self.run_time_ms(name).unwrap_or(DEFAULT_RUN_MS);
        self.workers_wanted(name, run_ms, now)
    }

    /// Returns how many workers a queue or plain tube can keep busy, if a message takes `run_ms`:
    /// its messages in flight, and the ready ones that its pause and its limits would let start.
    pub fn workers_wanted(&self, name: &TubeName, run_ms: u64, now: Timestamp) -> Option<u64> {
        let tube = self.tube_by_name(name)?;
        if tube.is_paused() {
            return Some(tube.reserved);
        }
        let mut wanted = count(tube.ready.len()).saturating_add(tube.reserved);
        if let Some(managed) = &tube.managed {
            let policy = &managed.config.policy;
            wanted = wanted.saturating_add(match policy.per_key.rate {
                Some(rate) => self.startable_at_key_rate(managed, Load::new(rate, run_ms), now),
                None => managed.key_index.demand.messages,
            });
            if let Some(rate) = policy.rate {
                let load = Load::new(rate, run_ms);
                let tokens = rate.tokens(managed.counters.token_bucket.full_at_us, now);
                let startable = load.workers(load.startable_ms(1, u64::MAX, tokens, tube.reserved));
                wanted = wanted.min(tube.reserved.saturating_add(startable));
            }
            wanted = wanted.min(policy.concurrency.map_or(u64::MAX, u64::from));
        }
        Some(wanted.max(tube.reserved))
    }

    fn startable_at_key_rate(&self, managed: &ManagedQueue, load: Load, now: Timestamp) -> u64 {
        let (mut rest, mut rest_in_flight) = (managed.key_index.demand, managed.keyed_in_flight);
        let mut work_ms = 0_u64;
        for id in managed.ready_keys().take(EXAMINED_KEYS_MAX) {
            let Some(group) = self.message_groups.get(&id) else {
                continue;
            };
            let tokens = self
                .key_bucket(id)
                .map_or(u64::MAX, |(rate, _, full_at_us)| {
                    rate.tokens(full_at_us, now)
                });
            let (messages, in_flight) = (group.indexed.startable.into(), group.in_flight.into());
            work_ms = work_ms.saturating_add(load.startable_ms(1, messages, tokens, in_flight));
            rest.remove(group.indexed);
            rest_in_flight = rest_in_flight.saturating_sub(in_flight);
        }
        let rest_ms =
            load.startable_ms(rest.keys, rest.messages, rest.within_burst, rest_in_flight);
        load.workers(work_ms.saturating_add(rest_ms))
    }
}

/// The worker time that a rate limit allows per period. For example, 2 deliveries per 10 s with a
/// run time of 1 s are 2,000 ms of work per 10,000 ms, or a fifth of a worker. Keys are summed in
/// milliseconds of work, so that such fractions are not rounded for each key.
#[derive(Clone, Copy)]
struct Load {
    work_ms: u64,
    period_ms: u64,
}

impl Load {
    fn new(rate: Rate, run_ms: u64) -> Self {
        Self {
            work_ms: u64::from(rate.deliveries).saturating_mul(run_ms.max(1)),
            period_ms: rate.per.as_ms().max(1),
        }
    }

    /// Returns how many more milliseconds of work per period may start under `buckets` token
    /// buckets with this rate. `messages`, `tokens` and `in_flight` are totals over those buckets.
    ///
    /// One busy worker does `period_ms` of work per period. The buckets allow either a burst (one
    /// worker per token) or their sustained rate (less the work in flight), whichever is larger.
    /// The result is capped at one worker per waiting message.
    fn startable_ms(self, buckets: u64, messages: u64, tokens: u64, in_flight: u64) -> u64 {
        let work_of = |workers: u64| workers.saturating_mul(self.period_ms);
        let sustained = self
            .work_ms
            .saturating_mul(buckets)
            .saturating_sub(work_of(in_flight));
        sustained.max(work_of(tokens)).min(work_of(messages))
    }

    /// Converts work per period to a number of workers. Rounds up, because an autoscaler would
    /// otherwise stop the only worker while messages wait for a token.
    fn workers(self, work_ms: u64) -> u64 {
        work_ms.div_ceil(self.period_ms)
    }
}
