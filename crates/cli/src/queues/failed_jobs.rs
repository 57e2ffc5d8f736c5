//! Retries or dismisses failed jobs, and resends other finished messages. The service decides which
//! of them still need a copy.
//!
//! Each command first counts the jobs in a dry run, for the user to confirm. The real run starts
//! from a cursor that the dry run returned, which excludes the jobs that have failed since.

use std::collections::BTreeSet;

use trellis_api::{
    Code, Operation as _,
    exit::ExitOutcome,
    failed_jobs::{FailedJobProgress, FailedJobSelection, IDS_MAX, PAGE_JOBS_MAX},
    fields::message_id,
    history::SearchQuery,
    job::is_name_for,
    phrases::KEY_LIMIT,
    resend::ResendQuery,
    routes::{DismissFailedJobs, ResendMatches, RetryFailedJobs},
};
use trellis_types::{JobId, QueuePattern, TubeName};

use super::{
    bulk::partial_failure,
    full_keys::FullKeys,
    hints::suggest_names,
    keys::read_full_keys,
    oldest_failed::OldestJobs,
    patterns::{Scope, change_each, read_each},
    search::read_coverage,
    tally::Tally,
};
use crate::{
    args::CommonArgs,
    client::{Client, ClientError},
    confirm::{ConfirmArgs, accepts_risk, confirmed, warn},
    exit::{Exit, Failure},
    output::{failed_job_count, job_count, message_count, notice, one_line},
};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Verb {
    Retry,
    Dismiss,
    /// Sends the messages again that have finished with this outcome.
    Resend(ExitOutcome),
}

impl Verb {
    fn scope(self) -> Scope<'static> {
        match self {
            Self::Retry | Self::Dismiss => Scope::FailedJobs,
            Self::Resend(_) => Scope::History,
        }
    }

    /// Formats a number of the jobs that it acts on.
    fn count(self, jobs: u64) -> String {
        match self {
            Self::Retry | Self::Dismiss => failed_job_count(jobs),
            Self::Resend(_) => message_count(jobs),
        }
    }

    fn call(
        self,
        client: &Client,
        queue: &TubeName,
        selection: &FailedJobSelection,
    ) -> Result<FailedJobProgress, ClientError> {
        let path = queue.clone();
        let body = selection.clone();
        let response = match self {
            Self::Retry => client.call(&RetryFailedJobs::request(path, body)),
            Self::Dismiss => client.call(&DismissFailedJobs::request(path, body)),
            Self::Resend(outcome) => {
                let state = Some(outcome);
                let request = ResendMatches::request(path, body).with_query(ResendQuery { state });
                client.call(&request).map_err(explain_missing_route)
            }
        };
        Ok(response?.parse()?)
    }
}

fn explain_missing_route(error: ClientError) -> ClientError {
    if error.has_code(Code::RouteNotFound) {
        let reason = "`resend --state` needs upgraded nodes; see `trellis status`";
        Failure::new(Exit::Failed, reason).into()
    } else {
        error
    }
}

/// The jobs that a plan has left out although the user wanted them.
#[derive(Default)]
pub(super) struct Omitted {
    full_keys: FullKeys,
    /// The number of jobs that may have run again, unless the user has declined them.
    unchecked: u64,
}

impl Omitted {
    pub(super) fn require_none(self) -> Result<(), Failure> {
        self.full_keys.require_none()?;
        if self.unchecked == 0 {
            return Ok(());
        }
        Err(Failure::new(Exit::Failed, force_advice(self.unchecked)))
    }
}

fn force_advice(unchecked: u64) -> String {
    format!(
        "{} may have run since; pass --force to include unchecked jobs",
        job_count(unchecked)
    )
}

/// An action whose jobs have been counted in a dry run, but not yet changed.
pub(super) struct Plan<'a> {
    client: &'a Client,
    verb: Verb,
    pattern: &'a str,
    parts: Vec<Part>,
    /// The jobs that a limited retry has left out because their keys are full.
    full_keys: FullKeys,
    needs_confirmation: bool,
}

/// A part of a [`Plan`]: a set of jobs in one queue, and the counts from their dry run.
struct Part {
    queue: TubeName,
    selection: FailedJobSelection,
    expected: Progress,
}

/// The combined results of the API requests that retry or dismiss a set of failed jobs.
#[derive(Default)]
struct Progress {
    tally: Tally,
    full_keys: FullKeys,
    unchecked_reasons: BTreeSet<String>,
    start: Option<String>,
}

impl<'a> Plan<'a> {
    /// Builds a plan for the jobs that match the filter and period of `query`. If `limit` is given,
    /// the plan includes at most that many jobs.
    pub(super) fn matching(
        client: &'a Client,
        verb: Verb,
        pattern: &'a str,
        query: &SearchQuery,
        limit: Option<u32>,
    ) -> Result<Self, Failure> {
        let mut plan = Self {
            client,
            verb,
            pattern,
            parts: Vec::new(),
            full_keys: FullKeys::default(),
            needs_confirmation: limit.is_none(),
        };
        let mut left = limit.map(|limit| limit as usize);
        read_each(client, pattern, verb.scope(), |queue| {
            let ids = left
                .as_mut()
                .map(|left| oldest_ids(client, verb, queue, query, left, &mut plan.full_keys))
                .transpose()?;
            plan.add(queue, query, ids.as_ref())
        })?;
        if plan.parts.iter().all(Part::is_empty) {
            if !QueuePattern::new(pattern).is_prefix() {
                require_history(client, pattern)?;
            }
            let has_skipped = |part: &Part| {
                let tally = part.expected.tally;
                tally.past_deadline + tally.not_kept + tally.already_resent > 0
            };
            if plan.full_keys.is_empty() && !plan.parts.iter().any(has_skipped) {
                suggest_names(
                    client,
                    pattern,
                    query.list.filter.name.as_deref(),
                    is_name_for,
                );
            }
        }
        Ok(plan)
    }

    /// Builds a plan that dismisses the failed jobs that have expired from history.
    pub(super) fn of_expired(client: &'a Client, pattern: &'a str) -> Result<Self, Failure> {
        let mut plan = Self {
            client,
            verb: Verb::Dismiss,
            pattern,
            parts: Vec::new(),
            full_keys: FullKeys::default(),
            needs_confirmation: false,
        };
        read_each(client, pattern, Scope::FailedJobs, |queue| {
            let selection = FailedJobSelection {
                expired: true,
                dry_run: true,
                ..FailedJobSelection::default()
            };
            let mut expected = Progress::default();
            plan.follow_pages(queue, selection.clone(), &mut expected)?;
            plan.parts.push(Part {
                queue: queue.clone(),
                selection,
                expected,
            });
            Ok(())
        })?;
        Ok(plan)
    }

    pub(super) fn of_ids(
        client: &'a Client,
        verb: Verb,
        queue: &'a TubeName,
        ids: &BTreeSet<JobId>,
    ) -> Result<Self, Failure> {
        let mut plan = Self {
            client,
            verb,
            pattern: queue.as_str(),
            parts: Vec::new(),
            full_keys: FullKeys::default(),
            needs_confirmation: false,
        };
        plan.add(queue, &SearchQuery::default(), Some(ids))?;
        Ok(plan)
    }

    fn add(
        &mut self,
        queue: &TubeName,
        query: &SearchQuery,
        ids: Option<&BTreeSet<JobId>>,
    ) -> Result<(), ClientError> {
        for selection in dry_runs(query, ids) {
            let mut expected = Progress::default();
            self.follow_pages(queue, selection.clone(), &mut expected)?;
            self.parts.push(Part {
                queue: queue.clone(),
                selection,
                expected,
            });
        }
        Ok(())
    }

    fn follow_pages(
        &self,
        queue: &TubeName,
        mut selection: FailedJobSelection,
        progress: &mut Progress,
    ) -> Result<(), ClientError> {
        loop {
            let page = match self.verb.call(self.client, queue, &selection) {
                Err(error) if error.field() == Some(KEY_LIMIT) => {
                    progress.full_keys.add_error(queue, error);
                    return Ok(());
                }
                page => page?,
            };
            for full in page.full_keys {
                progress.full_keys.add(queue, full);
            }
            progress.tally.add(Tally {
                done: page.done,
                already_resent: page.already_resent,
                not_kept: page.without_body,
                superseded: page.superseded,
                unchecked: page.unchecked,
                past_deadline: page.past_deadline,
            });
            progress.unchecked_reasons.extend(page.unchecked_reason);
            progress.start.get_or_insert(page.start);
            selection.cursor = page.next;
            if selection.cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Asks for confirmation if necessary, and executes the plan. `force` includes the jobs that
    /// may have run again. A dry run changes nothing, and returns the counts that are expected with
    /// `--yes`. The caller reports the counts first, and then fails if jobs were omitted.
    pub(super) fn run(
        &self,
        force: bool,
        confirm: &ConfirmArgs,
    ) -> Result<(Tally, Omitted), Failure> {
        let mut expected = Tally::default();
        self.parts
            .iter()
            .for_each(|part| expected.add(part.expected.tally));

        let mut answer = None;
        if expected.unchecked > 0 {
            let risk = self.describe_risk(expected.unchecked);
            if force {
                warn(&risk);
            } else {
                let all = self.describe(&self.verb.count(expected.done + expected.unchecked));
                let question = format!("{all}, including {} unchecked", expected.unchecked);
                answer = accepts_risk(&risk, &question, confirm);
            }
        }
        let force = force || answer == Some(true);
        if force {
            expected.done += std::mem::take(&mut expected.unchecked);
        }
        if confirm.dry_run {
            if expected.unchecked > 0 {
                notice(&force_advice(expected.unchecked));
            }
            return Ok((expected, Omitted::default()));
        }
        // If the user has declined the unchecked jobs, ask whether to send the other ones.
        if expected.done > 0 && answer.map_or(self.needs_confirmation, |accepts| !accepts) {
            confirmed(&self.describe(&self.verb.count(expected.done)), confirm)?;
        }
        let mut progress = Progress {
            full_keys: self.full_keys.clone(),
            ..Progress::default()
        };
        change_each(
            &self.parts,
            |part| part.queue.as_str(),
            |part| {
                self.run_part(part, force, &mut progress)
                    .map_err(|error| partial_failure(error, progress.tally.done, expected.done))
            },
        )?;
        let omitted = Omitted {
            full_keys: progress.full_keys,
            unchecked: match answer {
                Some(false) => 0,
                _ => progress.tally.unchecked,
            },
        };
        Ok((progress.tally, omitted))
    }

    fn run_part(
        &self,
        part: &Part,
        force: bool,
        progress: &mut Progress,
    ) -> Result<(), ClientError> {
        if part.is_empty() {
            progress.tally.add(part.expected.tally);
            return Ok(());
        }
        let selection = FailedJobSelection {
            dry_run: false,
            force,
            cursor: part.expected.start.clone(),
            ..part.selection.clone()
        };
        self.follow_pages(&part.queue, selection, progress)
    }

    fn describe_risk(&self, unchecked: u64) -> String {
        let reasons: BTreeSet<_> = self
            .parts
            .iter()
            .flat_map(|part| &part.expected.unchecked_reasons)
            .map(|reason| one_line(reason))
            .collect();
        format!(
            "cannot check {} for a later run, so a retry may repeat work: {}",
            self.verb.count(unchecked),
            Vec::from_iter(reasons).join("; ")
        )
    }

    /// Returns the names of the queues that the plan changes, or the pattern if there are none.
    pub(super) fn queues(&self) -> String {
        let mut names: Vec<_> = self
            .parts
            .iter()
            .filter(|part| !part.is_empty())
            .map(|part| part.queue.as_str())
            .collect();
        names.dedup();
        if names.is_empty() {
            self.pattern.to_owned()
        } else {
            names.join(", ")
        }
    }

    fn describe(&self, jobs: &str) -> String {
        let queues = self.queues();
        match self.verb {
            Verb::Retry => format!("retry {jobs} of {queues}"),
            Verb::Dismiss => format!("dismiss {jobs} of {queues}"),
            Verb::Resend(_) => format!("send {jobs} of {queues} again"),
        }
    }

    /// Prints the result of [`Self::run`].
    pub(super) fn report(&self, tally: Tally, confirm: &ConfirmArgs, common: &CommonArgs) {
        let jobs = job_count(tally.done);
        match self.verb {
            _ if confirm.dry_run => tally.print_dry_run(self.client, &self.describe(&jobs), common),
            Verb::Retry | Verb::Resend(_) => {
                tally.print(self.client, &format!("retried: {jobs}"), common)
            }
            Verb::Dismiss => tally.print(self.client, &format!("dismissed: {jobs}"), common),
        }
    }
}

impl Part {
    /// Whether the dry run found no job to retry, dismiss or mark as superseded by a later run.
    fn is_empty(&self) -> bool {
        let tally = self.expected.tally;
        tally.done + tally.superseded + tally.unchecked == 0
    }
}

fn dry_run(query: &SearchQuery) -> FailedJobSelection {
    FailedJobSelection {
        filter: query.list.filter.clone(),
        since: query.since.clone(),
        until: query.until.clone(),
        all: true,
        dry_run: true,
        ..FailedJobSelection::default()
    }
}

/// Builds the dry-run requests for `query`. There is one request, unless `ids` must be split to fit
/// the API's limit on IDs per request.
fn dry_runs(query: &SearchQuery, ids: Option<&BTreeSet<JobId>>) -> Vec<FailedJobSelection> {
    let selection = |ids| FailedJobSelection {
        ids,
        ..dry_run(query)
    };
    let Some(ids) = ids else {
        return vec![selection(None)];
    };
    let ids: Vec<_> = ids.iter().copied().map(message_id).collect();
    ids.chunks(IDS_MAX)
        .map(|ids| selection(Some(ids.to_vec())))
        .collect()
}

/// Returns the IDs of up to `left` of the oldest matching jobs, and subtracts their number from it.
/// See [`OldestJobs::finish`] for the jobs that cannot be retried.
fn oldest_ids(
    client: &Client,
    verb: Verb,
    queue: &TubeName,
    query: &SearchQuery,
    left: &mut usize,
    full_keys: &mut FullKeys,
) -> Result<BTreeSet<JobId>, ClientError> {
    let mut oldest = match verb {
        _ if *left == 0 => return Ok(BTreeSet::new()),
        Verb::Retry | Verb::Resend(_) => {
            OldestJobs::to_retry(*left, read_full_keys(client, queue)?)
        }
        Verb::Dismiss => OldestJobs::to_dismiss(*left),
    };
    let mut selection = dry_run(query);
    let mut page_size = *left;
    while !oldest.is_complete() {
        page_size = page_size.min(PAGE_JOBS_MAX);
        selection.limit = Some(page_size);
        let page = verb.call(client, queue, &selection)?;
        oldest.add_page(page.jobs);
        selection.cursor = page.next;
        if selection.cursor.is_none() {
            break;
        }
        // Any number of jobs may have to be skipped, and they must not take a request each.
        page_size *= 2;
    }
    *left -= oldest.count();
    Ok(oldest.finish(queue, full_keys))
}

/// Fails for a queue without history, where "0 jobs" would suggest that none has failed.
fn require_history(client: &Client, queue: &str) -> Result<(), Failure> {
    let history = read_coverage(client, queue)?;
    match history.complete_since {
        Some(_) => Ok(()),
        None => Err(Failure::new(Exit::Failed, history.summary)),
    }
}
