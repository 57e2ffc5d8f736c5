//! Managed queues in the state machine (design 16).
//!
//! A managed queue is a tube with a policy for retries, dead letters and limits. `apply` enforces
//! the policy, so it also holds for unmodified beanstalkd workers. A job in a queue is called a
//! *message*. Messages arrive by a send or a `put`, and are delivered by a pull or a `reserve`. A
//! pull can take a *lease*, which is a reservation that belongs to no session. The worker then
//! *settles* the delivery by reporting its outcome.
//!
//! A queue uses its tube's indexes for ready, delayed and buried jobs. Its other state is in
//! [`ManagedQueue`](crate::machine::state::ManagedQueue), which a plain tube does not have.
//!
//! A command can allow further deliveries without making a message ready, for example by freeing a
//! concurrency slot. It then adds the queue to `queues_to_dispatch`.
//! [`Machine::dispatch_pending_queues`] serves the waiters of those queues after each command and
//! timer.

mod admission;
mod arrival_order;
mod bulk;
mod configure;
mod counters;
mod dead_letters;
mod dedup;
mod delete;
mod deliver;
mod documents;
mod expiry;
pub(super) mod fail;
mod failed_jobs;
mod failure_memory;
mod failure_reports;
pub(super) mod faults;
mod history;
mod history_eviction;
pub(super) mod history_restore;
mod insert;
mod key_rate;
mod last_failure;
pub(super) mod latest;
mod memory;
mod message_group;
mod provisional;
mod receipt_handles;
mod reindexing;
mod report;
mod resolve;
mod retained_segments;
mod retention;
mod send;
pub(super) mod settle;
mod shared_turn;
mod timeout;
mod trailer;
pub(super) mod turns;

use crate::{Outcome, machine::Machine};

impl Machine {
    /// Finishes a command or timer. Discards the returned messages that have expired, serves the
    /// waiters of `queues_to_dispatch`, and updates the heads of message groups.
    pub(super) fn dispatch_pending_queues(&mut self, out: &mut Outcome) {
        self.expire_returned_messages(out);
        while let Some(tube) = self.queues_to_dispatch.pop_first() {
            self.dispatch(tube, out);
        }
        self.refresh_heads();
    }
}
