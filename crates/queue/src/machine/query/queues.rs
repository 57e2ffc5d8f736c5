//! Queries about queues and documents. Several of them also accept a plain tube.

use std::sync::Arc;

use bytes::Bytes;
use trellis_types::{Timestamp, TubeName};

use crate::{
    TubeId,
    machine::Machine,
    managed::{
        Cutoff, Document, DocumentKind, FailureRecord, ManagedView, QueueConfig, QueueView,
        Resolution, TimeBucket, TimeSeries, Totals,
    },
};

impl Machine {
    /// Returns the settings and counts of a queue or plain tube, or `None` if it does not exist.
    pub fn queue(&self, name: &TubeName, now: Timestamp) -> Option<QueueView> {
        let id = *self.tube_ids.get(name)?;
        let tube = self.tubes.get(id)?;
        let tube_view = self.tube(name, now)?;
        Some(QueueView {
            name: name.clone(),
            managed: tube.managed.as_ref().map(|managed| ManagedView {
                version: managed.config.version,
                policy: managed.config.policy.clone(),
                annotations: managed.config.annotations.clone(),
                totals: managed.counters.totals,
                last_failure: managed.counters.last_failure.clone(),
                has_failed_message: (managed.counters.last_failure.as_ref())
                    .is_some_and(|failure| self.jobs.get(failure.job).is_some()),
                reported: managed.counters.reported,
                unmatched: managed.counters.unmatched,
                keyless_streak: managed.counters.keyless_streak,
                failing_name: managed.counters.failing_name.clone(),
                operations_today: self.operations_today(id, now),
                dead_letter_sources: managed.dead_letter_sources,
                deleting: managed.config.deleting,
                reindexing: managed.counters.reindexing.remaining(),
            }),
            ready: tube_view.ready,
            delayed: tube_view.delayed,
            delayed_retries: tube.delayed_retries,
            in_flight: tube_view.reserved,
            buried: tube_view.buried,
            bytes: tube.bytes,
            oldest: self.oldest_ready(name),
            waiting: tube_view.waiting,
            paused: tube.is_paused().then_some(tube_view.pause_left_seconds),
        })
    }

    /// Returns the ID of a queue or plain tube.
    pub fn tube_id(&self, name: &TubeName) -> Option<TubeId> {
        self.tube_ids.get(name).copied()
    }

    /// Returns `None` if the tube does not exist or is a plain tube.
    pub fn queue_name(&self, tube: TubeId) -> Option<&TubeName> {
        let tube = self.tubes.get(tube)?;
        tube.managed.as_ref().map(|_| &tube.name)
    }

    /// Returns whether a managed queue has this name. A plain tube does not count.
    pub fn is_queue(&self, name: &TubeName) -> bool {
        self.queue_named(name).is_some()
    }

    pub fn queue_count(&self) -> u64 {
        super::count(self.queue_ids.len())
    }

    /// Returns all queues, in the order in which their tubes were created.
    pub fn queues(&self) -> impl Iterator<Item = (&TubeName, &QueueConfig)> + '_ {
        let tubes = self.queue_ids.iter().filter_map(|id| self.tubes.get(*id));
        tubes.filter_map(|tube| Some((&tube.name, &tube.managed.as_ref()?.config)))
    }

    /// Returns the queues whose names start with `prefix` and sort after `after`, in sorted order.
    pub fn queues_by_name<'a>(
        &'a self,
        prefix: &'a str,
        after: &str,
    ) -> impl Iterator<Item = (&'a TubeName, &'a QueueConfig)> + use<'a> {
        let names = self.queue_names.page(prefix, after);
        names.filter_map(|name| Some((name, self.settings(name)?.0)))
    }

    /// Returns the queues that [may have a consumer](QueueConfig::may_have_consumer).
    pub fn queues_with_consumers(&self) -> impl Iterator<Item = (&TubeName, &QueueConfig)> + '_ {
        self.queues_with_consumers.iter().filter_map(|id| {
            let tube = self.tubes.get(*id)?;
            Some((&tube.name, &tube.managed.as_ref()?.config))
        })
    }

    /// Returns the configuration and totals of a queue.
    pub fn settings(&self, name: &TubeName) -> Option<(&QueueConfig, &Totals)> {
        let managed = self.managed(*self.tube_ids.get(name)?)?;
        Some((&managed.config, &managed.counters.totals))
    }

    /// See [`QueueConfig::annotations`].
    pub fn annotations(&self, name: &TubeName) -> Option<&Bytes> {
        let tube = self.queue_named(name)?;
        Some(&self.managed(tube)?.config.annotations)
    }

    /// Returns a queue's statistics over time at the given resolution.
    pub fn time_series(&self, name: &TubeName, resolution: Resolution) -> Option<&TimeSeries> {
        let tube = *self.tube_ids.get(name)?;
        Some(self.managed(tube)?.stats.series(resolution))
    }

    /// Returns a queue's time buckets, newest first, among the `count` that end with the one
    /// containing `now`. Buckets without events may be left out. Returns `None` if there is no such
    /// queue.
    pub fn time_buckets(
        &self,
        name: &TubeName,
        resolution: Resolution,
        count: u64,
        now: Timestamp,
    ) -> Option<impl Iterator<Item = TimeBucket> + '_> {
        let managed = self.managed(*self.tube_ids.get(name)?)?;
        let series = managed.stats.series(resolution);
        let current = TimeBucket {
            number: series.current_bucket,
            totals: managed.counters.totals.since(&series.totals_at_start),
        };
        let first = resolution
            .bucket_at(now)
            .saturating_add(1)
            .saturating_sub(count);
        let buckets = std::iter::once(current).chain(series.closed.iter().rev().copied());
        Some(buckets.take_while(move |bucket| bucket.number >= first))
    }

    /// Counts a queue's events in the current minute and the 59 before it. Returns `None` if there
    /// is no such queue.
    pub fn totals_last_hour(&self, name: &TubeName, now: Timestamp) -> Option<Totals> {
        let buckets = self.time_buckets(name, Resolution::Minute, 60, now)?;
        Some(buckets.fold(Totals::default(), |sum, bucket| sum.plus(&bucket.totals)))
    }

    pub fn last_failure(&self, name: &TubeName) -> Option<&Arc<FailureRecord>> {
        let managed = self.managed(*self.tube_ids.get(name)?)?;
        managed.counters.last_failure.as_ref()
    }

    /// Returns the cutoff for a selection of messages that is made now.
    pub fn cutoff(&self) -> Cutoff {
        Cutoff {
            next_job: self.meta.next_job,
            next_sequence: self.meta.next_sequence,
        }
    }

    pub fn document(&self, kind: DocumentKind, name: &str) -> Option<&Document> {
        self.documents.get(self.documents.find(kind, name)?)
    }

    /// Returns the documents of a kind whose names sort after `after`, in sorted order.
    pub fn documents_by_name<'a>(
        &'a self,
        kind: DocumentKind,
        after: &str,
    ) -> impl Iterator<Item = &'a Document> + use<'a> {
        self.documents.after(kind, after)
    }

    /// Returns all documents of a kind, oldest first.
    pub fn documents(&self, kind: DocumentKind) -> impl Iterator<Item = &Document> + '_ {
        self.documents
            .iter()
            .map(|(_, document)| document)
            .filter(move |document| document.kind == kind)
    }
}
