//! Maintains the [`DeadLetterIndex`](crate::machine::state::DeadLetterIndex).
//!
//! The index is derived from the message attributes: a message leaves it when its attributes are
//! marked dirty, and is added again at the end of the entry.

use std::collections::BTreeMap;

use trellis_types::JobId;

use crate::{
    TubeId,
    machine::{
        Machine,
        lookup::attributes_of,
        state::{AT_SOURCE, SOURCE_BY_NAME},
    },
    managed::DeadLetterInfo,
};

fn adjust_count<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K, is_added: bool) {
    let count = counts.remove(&key).unwrap_or_default();
    let count = count.saturating_add_signed(if is_added { 1 } else { -1 });
    if count > 0 {
        counts.insert(key, count);
    }
}

impl Machine {
    /// Adds a dead letter to the index if `present` is set, and removes it otherwise. Ignores a
    /// message that is not a dead letter or has no `Arrival`.
    pub(crate) fn index_dead_letter(&mut self, job: JobId, present: bool) {
        let attributes = attributes_of(&self.attributes, job);
        let Some((dead_letter, arrival)) =
            attributes.and_then(|entry| entry.dead_letter.as_ref().zip(entry.arrival))
        else {
            return;
        };
        let index = &mut self.dead_letters;
        let entries = index
            .by_source
            .entry(dead_letter.queue.clone())
            .or_default();
        let host = if present {
            let is_source = |id: TubeId| {
                self.tubes
                    .get(id)
                    .is_some_and(|tube| tube.name == dead_letter.queue)
            };
            let host = self
                .jobs
                .get(job)
                .map(|job| job.tube)
                .filter(|id| !is_source(*id));
            entries.insert((arrival.sequence, job), host.unwrap_or(AT_SOURCE));
            host
        } else {
            // Take the host from the index, because the message may already have moved.
            entries
                .remove(&(arrival.sequence, job))
                .filter(|host| *host != AT_SOURCE)
        };
        if entries.is_empty() {
            index.by_source.remove(&dead_letter.queue);
        }
        if let Some(host) = host {
            adjust_count(
                &mut index.moved_by_source,
                (dead_letter.queue.clone(), dead_letter.tube),
                present,
            );
            adjust_count(&mut index.moved_by_host, host, present);
        }
    }

    /// Returns the source queue of a dead letter, which may no longer exist. The result is
    /// [`SOURCE_BY_NAME`] for an imported one if no queue has the name of its source. Returns
    /// `None` for other messages.
    pub(crate) fn dead_letter_source(&self, job: JobId) -> Option<TubeId> {
        let DeadLetterInfo { queue, tube, .. } = self.attributes.get(&job)?.dead_letter.as_ref()?;
        match *tube {
            SOURCE_BY_NAME => Some(self.queue_named(queue).unwrap_or(SOURCE_BY_NAME)),
            tube => Some(tube),
        }
    }
}
