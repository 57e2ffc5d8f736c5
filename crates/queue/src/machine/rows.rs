//! Converts the state to rows, the form in which it is stored, hashed and sent in snapshots.

use trellis_types::{IncarnationId, NodeId, SessionId};

use super::{Machine, lookup::attributes_of, state::Job};
use crate::{
    IncarnationRow, JobRow, Key, ResumableRow, Row, WorkerRow,
    managed::{
        AttributesRow, CountersRow, DedupRow, DocumentRow, HistorySegmentRow, QueueRow, Resolution,
        TimeSeriesRow,
    },
};

impl Machine {
    /// Returns the current row with this key, or `None` if there is none.
    pub fn row(&self, key: Key) -> Option<Row> {
        match key {
            Key::Meta => Some(Row::Meta(self.meta.clone())),
            Key::Tube(id) => self.tubes.get(id).map(|tube| Row::Tube(tube.row(id))),
            Key::Job(id) => self.jobs.get(id).map(|job| self.job_row(job)),
            Key::Incarnation(node) => self.incarnation_row(node).map(Row::Incarnation),
            Key::BlockedReserve(session) => self
                .session(session)?
                .blocked_reserve
                .as_ref()
                .map(|blocked| Row::BlockedReserve(blocked.row(session))),
            Key::Queue(_)
            | Key::Counters(_)
            | Key::TimeSeries(..)
            | Key::Attributes(_)
            | Key::MessageGroup(_)
            | Key::DedupRecord(_)
            | Key::HistorySegment(_)
            | Key::Document(_) => self.managed_row(key),
            Key::Worker(session) => {
                let worker = self.session(session)?.worker.clone()?;
                Some(Row::Worker(WorkerRow { session, worker }))
            }
            Key::Resumable(key) => self.resumable.get(key).map(resumable_row),
            Key::Routing => self.routing.clone().map(Row::Routing),
        }
    }

    /// Returns all rows of the replicated state.
    pub fn rows(&self) -> impl Iterator<Item = Row> + '_ {
        let tubes = self.tubes.iter().map(|(id, tube)| Row::Tube(tube.row(id)));
        let incarnations = self
            .highest_epochs
            .keys()
            .filter_map(|node| self.incarnation_row(*node))
            .map(Row::Incarnation);
        let jobs = self.jobs.iter().map(|job| self.job_row(job));
        let blocked_reserves = self.incarnations.iter().flat_map(|(incarnation, state)| {
            state.sessions.iter().filter_map(|(connection, session)| {
                let id = SessionId {
                    incarnation: *incarnation,
                    connection: *connection,
                };
                session
                    .blocked_reserve
                    .as_ref()
                    .map(|blocked| Row::BlockedReserve(blocked.row(id)))
            })
        });
        let sessions = self.sessions_from(SessionId::default());
        let workers = sessions.filter_map(|(session, ..)| self.row(Key::Worker(session)));
        std::iter::once(Row::Meta(self.meta.clone()))
            .chain(tubes)
            .chain(incarnations)
            .chain(jobs)
            .chain(blocked_reserves)
            .chain(workers)
            .chain(self.resumable.values().map(resumable_row))
            .chain(self.managed_rows())
            .chain(self.routing.clone().map(Row::Routing))
    }

    fn job_row(&self, job: &Job) -> Row {
        let undelivered = self.undelivered.get(&job.id).copied().unwrap_or_default();
        Row::Job(JobRow {
            trailer_bytes: self.trailer_bytes(job.id),
            worker: self.reservation_workers.get(&job.id).cloned(),
            ..job.row(self.state_of(job), undelivered)
        })
    }

    pub(super) fn incarnation_row(&self, node: NodeId) -> Option<IncarnationRow> {
        let highest_epoch = *self.highest_epochs.get(&node)?;
        let state = self.incarnations.get(&IncarnationId {
            node,
            epoch: highest_epoch,
        });
        Some(IncarnationRow {
            node,
            highest_epoch,
            open: state.is_some(),
            last_seq: state.map_or(0, |state| state.last_seq),
            suspended: state.is_some_and(|state| state.suspended),
            lagging: state.is_some_and(|state| state.lagging),
            lag_ms: state.map_or(0, |state| state.lag_ms),
        })
    }

    /// Returns the current row for `key`, or `None` if it does not exist or is not a row of
    /// managed-queue state.
    fn managed_row(&self, key: Key) -> Option<Row> {
        Some(match key {
            Key::Queue(tube) => Row::Queue(Box::new(QueueRow {
                tube,
                config: self.managed(tube)?.config.clone(),
            })),
            Key::Counters(tube) => Row::Counters(Box::new(CountersRow {
                tube,
                counters: self.managed(tube)?.counters.clone(),
            })),
            Key::TimeSeries(tube, resolution) => Row::TimeSeries(Box::new(TimeSeriesRow {
                tube,
                resolution,
                series: self.managed(tube)?.stats.series(resolution).clone(),
            })),
            Key::Attributes(job) => Row::Attributes(Box::new(AttributesRow {
                job,
                attributes: attributes_of(&self.attributes, job)?.clone(),
            })),
            Key::MessageGroup(id) => {
                Row::MessageGroup(Box::new(self.message_groups.get(&id)?.row(id)))
            }
            Key::DedupRecord(hash) => Row::DedupRecord(Box::new(DedupRow {
                hash,
                record: self.dedup_records.get(hash)?.clone(),
            })),
            Key::Document(id) => Row::Document(Box::new(DocumentRow {
                id,
                document: self.documents.get(id)?.clone(),
            })),
            Key::HistorySegment(number) => Row::HistorySegment(Box::new(self.segment_row(number)?)),
            Key::Meta
            | Key::Worker(_)
            | Key::Resumable(_)
            | Key::Tube(_)
            | Key::Job(_)
            | Key::Incarnation(_)
            | Key::BlockedReserve(_)
            | Key::Routing => return None,
        })
    }

    /// Returns all rows of managed-queue state.
    fn managed_rows(&self) -> impl Iterator<Item = Row> + '_ {
        let queues = self
            .tubes
            .iter()
            .filter(|(_, tube)| tube.managed.is_some())
            .flat_map(|(id, _)| {
                [Key::Queue(id), Key::Counters(id)]
                    .into_iter()
                    .chain(Resolution::ALL.map(|resolution| Key::TimeSeries(id, resolution)))
            });
        let attributes = self.attributes.keys().map(|job| Key::Attributes(*job));
        let message_groups = self
            .message_groups
            .keys()
            .map(|message_group| Key::MessageGroup(*message_group));
        let dedup_records = self
            .dedup_records
            .iter()
            .map(|(hash, _)| Key::DedupRecord(*hash));
        let documents = self.documents.iter().map(|(id, _)| Key::Document(id));
        queues
            .chain(attributes)
            .chain(message_groups)
            .chain(dedup_records)
            .chain(documents)
            .chain(
                self.history_segments
                    .keys()
                    .chain(self.retained_segments.keys())
                    .map(|number| Key::HistorySegment(*number)),
            )
            .filter_map(|key| self.managed_row(key))
    }

    fn segment_row(&self, number: u64) -> Option<HistorySegmentRow> {
        let tube = *self
            .history_segments
            .get(&number)
            .or_else(|| self.retained_segments.get(&number))?;
        let segment = *self.managed(tube)?.history.segments.get(&number)?;
        Some(HistorySegmentRow {
            tube,
            number,
            segment,
        })
    }
}

fn resumable_row(record: &ResumableRow) -> Row {
    Row::Resumable(Box::new(record.clone()))
}
