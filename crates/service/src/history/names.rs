//! Counts the jobs of a queue by name, from a bounded scan of its messages and its history.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    io,
};

use trellis_api::{
    Problem, Request,
    fields::message_id,
    job::{NO_NAME, name_of},
    messages::MessageState,
    names::{JobError, JobName, JobNames},
    routes,
};
use trellis_node::{MessageHistory, RecordId, StoredRecord};
use trellis_queue::managed::{AttemptOutcome, HistorySegment};
use trellis_types::{JobId, Timestamp, TubeName};

use super::report::report_in;
use crate::{
    context::Context,
    failed_jobs::scan::{FailedJob, QueueHistory, read_queue_history},
    local::{LocalQueues, StateView},
    messages::{
        render::{BODIES_PER_READ, READ_BYTES_MAX, read_cost, read_name},
        search::{EXAMINED_MAX, SearchPosition, search},
    },
};

/// Failures matter most, so their states are scanned before the limit on bytes can be reached.
const STATES: [MessageState; 4] = [
    MessageState::Dead,
    MessageState::InFlight,
    MessageState::Delayed,
    MessageState::Ready,
];
const RECORDS_MAX: usize = 50_000;
const NAMES_RETURNED_MAX: usize = 100;

/// The limits on the scan also bound the size of this.
#[derive(Default)]
struct Tally {
    groups: Vec<Group>,
    /// Indexes into `groups`. Only the record of an exit has a body, so other records need this.
    by_name: BTreeMap<String, usize>,
    by_job: HashMap<JobId, usize>,
    /// The reported errors whose attempt the scan, which goes back in time, has not reached yet.
    reports: HashMap<(JobId, u32), String>,
    is_cut: bool,
}

#[derive(Default)]
struct Group {
    counts: JobName,
    run_ms: Vec<u64>,
    last_error_at: Timestamp,
}

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListNames>,
) -> Result<JobNames, Problem> {
    let (queue, mut tally) = (request.path, Tally::default());
    tally.add_messages(cx.local, &queue).await?;
    let read = move |history: &QueueHistory<'_>| {
        let cut_at = tally.add_history(history.reader, &history.segments)?;
        tally.is_cut |= !history.visit_counted(&mut |job| tally.add_failed_job(job))?;
        let since = cut_at.or(history.complete_since);
        Ok(tally.finish(since.map(|since| history.now.seconds_since(since))))
    };
    read_queue_history(cx.local, &queue, read).await
}

impl Tally {
    fn group_of(&mut self, job: JobId, name: Option<String>) -> &mut Group {
        let name = name.unwrap_or_else(|| NO_NAME.to_owned());
        let index = *self.by_name.entry(name).or_insert_with(|| {
            self.groups.push(Group::default());
            self.groups.len() - 1
        });
        self.by_job.insert(job, index);
        &mut self.groups[index]
    }

    fn add_failed_job(&mut self, job: FailedJob) {
        let group = self.group_of(job.id, job.name);
        group.counts.failed_jobs += 1;
        group.add_error(job.id, job.error, job.at);
    }

    async fn add_messages(&mut self, local: &LocalQueues, queue: &TubeName) -> Result<(), Problem> {
        let mut bytes = 0;
        for state in STATES {
            let (mut next, mut examined) = (Some(SearchPosition::default()), 0);
            while let Some(position) = next {
                let name = queue.clone();
                let read = move |replica: &StateView<'_>| {
                    let bounds = (BODIES_PER_READ, EXAMINED_MAX);
                    let mut found = search(replica, &name, state, position, bounds, |_| true)?;
                    let messages = replica.with_bodies(std::mem::take(&mut found.messages));
                    Some((messages, found))
                };
                let (messages, found) = local.read_queue(queue, read).await?;
                for (view, body) in messages {
                    bytes += read_cost(&view);
                    let group = self.group_of(view.job, read_name(body).await?);
                    group.add_error(view.job, view.error, Timestamp(0));
                    *match state {
                        MessageState::Ready => &mut group.counts.ready,
                        MessageState::Delayed => &mut group.counts.delayed,
                        MessageState::InFlight => &mut group.counts.in_flight,
                        MessageState::Dead => &mut group.counts.dead,
                    } += 1;
                }
                examined += found.examined;
                next = (found.next).filter(|_| examined < EXAMINED_MAX && bytes < READ_BYTES_MAX);
                self.is_cut |= next != found.next;
            }
        }
        Ok(())
    }

    /// Returns the time of the oldest record that it has read, if it stopped at a limit.
    fn add_history(
        &mut self,
        reader: &MessageHistory,
        segments: &[(u64, HistorySegment)],
    ) -> io::Result<Option<Timestamp>> {
        let (mut records, mut bytes, mut oldest) = (0, 0, Timestamp(u64::MAX));
        for (number, _) in segments.iter().rev() {
            let mut has_room = true;
            reader.scan(*number, None, RecordId::FIRST, &mut |stored| {
                (records, bytes) = (records + 1, bytes + stored.body.len());
                oldest = oldest.min(stored.record.at);
                self.add_record(stored);
                has_room = records < RECORDS_MAX && bytes < READ_BYTES_MAX;
                has_room
            })?;
            if !has_room {
                self.is_cut = true;
                return Ok(Some(oldest));
            }
        }
        Ok(None)
    }

    fn add_record(&mut self, StoredRecord { record, body, .. }: StoredRecord) {
        use AttemptOutcome::{Buried, Disconnected, Done, Failed, Postponed, Rejected, TimedOut};

        let job = record.job;
        if let Some(report) = report_in(&record) {
            let error = self.reports.entry((job, report.number));
            error.or_insert_with(|| report.error.clone());
        }
        if record.exit.is_some() && !self.by_job.contains_key(&job) {
            self.group_of(job, name_of(&body));
        }
        let attempt = record.attempt.filter(|attempt| !attempt.outcome.is_event());
        let Some((attempt, index)) = attempt.zip(self.by_job.get(&job)) else {
            return;
        };
        let group = &mut self.groups[*index];
        let reported = self.reports.remove(&(job, attempt.number));
        let error = reported.unwrap_or(attempt.error);
        match attempt.outcome {
            Done if error.is_empty() => group.counts.done += 1,
            Done | Failed | TimedOut | Disconnected => group.counts.failed += 1,
            Rejected | Buried => {
                group.counts.failed += 1;
                group.counts.rejected += 1;
            }
            Postponed => {
                group.counts.failed += 1;
                group.counts.postponed += u64::from(error.is_empty());
            }
            _ => return,
        }
        group.add_error(job, error, record.at);
        if attempt.started.0 > 0 {
            group.run_ms.push(record.at.ms_since(attempt.started));
        }
    }

    fn finish(mut self, history_s: Option<u64>) -> JobNames {
        let names = self.by_name.into_iter().map(|(name, index)| {
            let Group {
                counts, mut run_ms, ..
            } = std::mem::take(&mut self.groups[index]);
            run_ms.sort_unstable();
            let rank = |percent: usize| (run_ms.len() * percent).div_ceil(100).saturating_sub(1);
            JobName {
                name,
                run_p50_ms: run_ms.get(rank(50)).copied(),
                run_p95_ms: run_ms.get(rank(95)).copied(),
                ..counts
            }
        });
        let mut names: Vec<_> = names.collect();
        names.sort_by_key(|job| {
            let others = job.ready + job.delayed + job.in_flight + job.done;
            Reverse((
                job.failed_jobs + job.dead,
                job.failed - job.postponed,
                others,
            ))
        });
        let other_names = names.len().saturating_sub(NAMES_RETURNED_MAX) as u64;
        names.truncate(NAMES_RETURNED_MAX);
        JobNames {
            names,
            other_names,
            at_least: self.is_cut,
            history_s,
        }
    }
}

impl Group {
    fn add_error(&mut self, job: JobId, error: String, at: Timestamp) {
        if !error.is_empty() && at >= self.last_error_at {
            let id = message_id(job);
            (self.counts.last_error, self.last_error_at) = (Some(JobError { id, error }), at);
        }
    }
}
