//! Applies log entries. [`Machine::apply`] is the entry point, and the submodules implement the
//! commands.
//!
//! `batch` and `leader` route each command to its implementation. Commands change jobs through
//! `transition`, which keeps the indexes consistent, and `waiters` assigns the jobs that become
//! ready to blocked reserves. `managed` adds the behavior of managed queues, and `earlier_levels`
//! keeps the algorithms that only the logs of old releases need.

mod batch;
pub(crate) mod earlier_levels;
mod incarnation;
mod kick;
mod lagging;
mod leader;
mod managed;
mod orphans;
mod outages;
mod pause;
mod put;
mod reserve;
mod resumable;
mod routing;
mod session;
mod settle;
mod timers;
mod transition;
mod tubes;
mod waiters;
mod workers;

use trellis_types::limits;

use super::Machine;
use crate::{Entry, EntryContent, Key, Outcome};

pub use managed::history_restore::RestoredHistory;

impl Machine {
    /// Applies one committed entry. The outcome depends only on the state and the entry (design 3
    /// and 4).
    ///
    /// Cluster time advances first, then due timers fire, and then the commands run in order. This
    /// cannot fail: a rejected command gets a reply like any other.
    pub fn apply(&mut self, entry: &Entry) -> Outcome {
        let mut out = Outcome::default();
        // The meta row contains the time, so every entry may change it.
        self.mark_dirty(Key::Meta);
        // A timer that is due before time advances was left over by the previous entry.
        let has_backlog = self.next_due().is_some_and(|at| at <= self.meta.now);
        let reindex_at = self.next_reindexing_step();
        // A new leader's clock may lag behind its predecessor's, but cluster time never goes
        // backward.
        self.meta.now = self.meta.now.max(entry.timestamp);
        if self.meta.resume_retention(self.meta.now) {
            self.reindex_all_ages(&mut out);
        }
        self.record_outage_end(&entry.content);
        self.fire_timers(timer_budget(&entry.content, has_backlog), &mut out);
        if reindex_at.is_some_and(|at| at <= self.meta.now) {
            self.continue_reindexing(&mut out);
        }
        match &entry.content {
            EntryContent::Batches(batches) => {
                for batch in batches {
                    self.apply_batch(batch, &mut out);
                }
            }
            EntryContent::Leader(commands) => {
                for command in commands {
                    self.apply_leader_command(command, &mut out);
                    self.dispatch_pending_queues(&mut out);
                }
            }
        }
        self.extra_pulled = 0;
        self.emit_history_records(&mut out);
        out.timings = std::mem::take(&mut self.report.timings);
        out.removed_tubes = std::mem::take(&mut self.report.removed_tubes);
        out.totals = std::mem::take(&mut self.report.totals);
        out.excused_deliveries = std::mem::take(&mut self.report.excused_deliveries);
        out.discarded_failed_jobs = std::mem::take(&mut self.report.discarded_failed_jobs);
        self.emit_changes(&mut out);
        out
    }
}

/// Returns how many timers may fire before an entry's commands (design 3.3). `has_backlog` means
/// that the previous entry left due timers unfired.
fn timer_budget(content: &EntryContent, has_backlog: bool) -> usize {
    match content {
        _ if !has_backlog => limits::TIMERS_PER_ENTRY_MAX,
        EntryContent::Batches(batches) => {
            let commands = batches
                .iter()
                .flat_map(|batch| &batch.items)
                .fold(0_usize, |sum, item| {
                    sum.saturating_add(item.command.properties().weight)
                });
            limits::BACKLOG_TIMERS_PER_CLIENT_ENTRY
                .max(commands.saturating_mul(limits::BACKLOG_TIMERS_PER_COMMAND))
        }
        EntryContent::Leader(_) => limits::BACKLOG_TIMERS_PER_TICK,
    }
}
