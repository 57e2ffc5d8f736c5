//! Counts the jobs of a queue by name, from a bounded scan of its messages and its history.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, VecDeque},
    io,
};

use tokio::time::Instant;
use trellis_api::{
    Problem, Request,
    fields::message_id,
    job::NO_NAME,
    names::{JobError, JobName, JobNames},
    routes,
};
use trellis_node::PinnedBody;
use trellis_queue::managed::{AttemptOutcome, MessageView, Phase};
use trellis_types::{JobId, Timestamp, TubeName};

use super::{
    cache::{KnownNames, ListedFailure},
    summary::{Allowance, RecordSummary, SegmentSummary},
};
use crate::{
    context::Context,
    failed_jobs::scan::{QueueHistory, read_queue_history},
    local::{LocalQueues, StateView},
    messages::{
        scan::{BODIES_PER_READ, READ_BYTES_MAX, read_cost, with_names},
        search::EXAMINED_MAX,
    },
};

/// Failures matter most, so their states are scanned before the limit on bytes can be reached.
const PHASES: [Phase; 4] = [Phase::Dead, Phase::InFlight, Phase::Delayed, Phase::Ready];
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
    let (queue, requested_at) = (request.path, Instant::now());
    let mut cache = cx.local.scan_cache().lock(&queue).await;
    // Reuse the result of a scan that began after this request arrived. Such a scan has seen every
    // write that was acknowledged before the request.
    if let Some((started_at, names)) = &cache.latest
        && *started_at > requested_at
    {
        return Ok(names.clone());
    }
    let (started_at, mut tally) = (Instant::now(), Tally::default());
    tally
        .add_messages(cx.local, &queue, &mut cache.names)
        .await?;
    let read = move |history: &QueueHistory<'_>| {
        let cut_at = tally.add_history(history, &mut cache.segments)?;
        tally.is_cut |= !history.update_list(&mut cache.failed_jobs)?;
        for job in &cache.failed_jobs.jobs {
            tally.add_failed_job(job);
        }
        let since = cut_at.or(history.complete_since);
        let names = tally.finish(since.map(|since| history.now.seconds_since(since)));
        cache.latest = Some((started_at, names.clone()));
        Ok(names)
    };
    read_queue_history(cx.local, &queue, read).await
}

/// Takes the first of the `ids`, and returns those that the queue still has.
fn next_page(
    replica: &StateView<'_>,
    queue: &TubeName,
    ids: &mut VecDeque<JobId>,
) -> Vec<(MessageView, PinnedBody)> {
    let mut views = Vec::new();
    let mut bytes = 0;
    while views.len() < BODIES_PER_READ
        && bytes < READ_BYTES_MAX
        && let Some(job) = ids.pop_front()
    {
        if let Some(view) = replica.message(job).filter(|view| view.belongs_to(queue)) {
            bytes += view.body_bytes as usize;
            views.push(view);
        }
    }
    replica.with_bodies(views)
}

impl Tally {
    fn group_of(&mut self, job: JobId, name: &str) -> &mut Group {
        let index = *self.by_name.entry(name.to_owned()).or_insert_with(|| {
            self.groups.push(Group::default());
            self.groups.len() - 1
        });
        self.by_job.insert(job, index);
        &mut self.groups[index]
    }

    fn add_failed_job(&mut self, job: &ListedFailure) {
        let group = self.group_of(job.id, job.name.as_deref().unwrap_or(NO_NAME));
        group.counts.failed_jobs += 1;
        group.add_error(job.id, job.error.clone(), job.at);
    }

    async fn add_messages(
        &mut self,
        local: &LocalQueues,
        queue: &TubeName,
        known: &mut KnownNames,
    ) -> Result<(), Problem> {
        known.start_scan();
        // One read lists the IDs of all states, so that a job that changes its state counts once.
        let name = queue.clone();
        let list_ids = move |replica: &StateView<'_>| {
            replica.machine.tube_id(&name)?;
            let ids_in = |phase| {
                let ids = replica.machine.message_ids(&name, phase);
                ids.take(EXAMINED_MAX + 1).collect::<VecDeque<_>>()
            };
            Some((PHASES.map(ids_in), replica.now))
        };
        let (lists, now) = local.read_queue(queue, list_ids).await?;
        let mut bytes = 0;
        for mut ids in lists {
            self.is_cut |= ids.len() > EXAMINED_MAX;
            ids.truncate(EXAMINED_MAX);
            while !ids.is_empty() {
                let name = queue.clone();
                let read =
                    move |replica: &StateView<'_>| (next_page(replica, &name, &mut ids), ids);
                let page;
                (page, ids) = local.read_page_after(now, read).await?;
                bytes += read_cost(&page);
                for (view, name) in with_names(local, page, known).await? {
                    let group = self.group_of(view.job, &name);
                    *match view.phase {
                        _ if view.queue != *queue => &mut group.counts.dead,
                        Phase::Ready => &mut group.counts.ready,
                        Phase::Delayed => &mut group.counts.delayed,
                        Phase::InFlight => &mut group.counts.in_flight,
                        Phase::Dead => &mut group.counts.dead,
                    } += 1;
                    group.add_error(view.job, view.error, Timestamp(0));
                }
                if bytes >= READ_BYTES_MAX {
                    break;
                }
            }
            self.is_cut |= !ids.is_empty();
        }
        Ok(())
    }

    /// Adds the queue's history to the counts, newest segment first. If a read limit stops the
    /// scan, returns the time of the oldest record that was counted.
    fn add_history(
        &mut self,
        history: &QueueHistory<'_>,
        summaries: &mut BTreeMap<u64, SegmentSummary>,
    ) -> io::Result<Option<Timestamp>> {
        let mut allowance = Allowance {
            records: RECORDS_MAX,
            bytes: READ_BYTES_MAX,
        };
        let (mut oldest, mut oldest_segment) = (Timestamp(u64::MAX), u64::MAX);
        for &(number, segment) in history.segments.iter().rev() {
            // Counting failures without the successes of their period would distort the shares.
            if segment.is_retained() {
                break;
            }
            let summary = summaries.entry(number).or_default();
            summary.update(history.reader, (number, segment), &mut allowance)?;
            for record in &summary.records {
                oldest = oldest.min(record.at);
                self.add_record(record);
            }
            oldest_segment = number;
            if allowance.is_used_up() {
                self.is_cut = true;
                break;
            }
        }
        summaries.retain(|number, _| *number >= oldest_segment);
        Ok(allowance.is_used_up().then_some(oldest))
    }

    fn add_record(&mut self, record: &RecordSummary) {
        use AttemptOutcome::{
            Buried, Disconnected, Done, Failed, Postponed, Rejected, Reported, TimedOut,
        };

        let (job, details) = (record.job, &record.details);
        if let Some((number, Reported)) = details.attempt {
            self.reports
                .entry((job, number))
                .or_insert_with(|| details.error.clone());
        }
        if let Some(name) = &details.name
            && !self.by_job.contains_key(&job)
        {
            self.group_of(job, name);
        }
        let attempt = details.attempt.filter(|(_, outcome)| !outcome.is_event());
        let Some(((number, outcome), index)) = attempt.zip(self.by_job.get(&job)) else {
            return;
        };
        let group = &mut self.groups[*index];
        let reported = self.reports.remove(&(job, number));
        let error = reported.unwrap_or_else(|| details.error.clone());
        match outcome {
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
        if details.has_run_time {
            group.run_ms.push(record.run_ms.into());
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
