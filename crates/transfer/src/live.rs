//! Moves jobs from a running server to another, while its workers may still be active.
//!
//! Each job is copied to the target, and deleted from the source once the copy is acknowledged.
//! Ready jobs are reserved first, to keep workers away. Delayed and buried jobs, and those of
//! paused tubes, are only peeked, because a reserved job would become ready if this process died.
//! If the delete finds that someone else has taken the original, the copy is deleted instead. If
//! that fails too, the job is reported as a possible duplicate.
//!
//! The source counts each reserve as an attempt, and a worker may fail a job that has used up its
//! attempts. The import therefore gives a reserved job back only if it cannot move it at all.

mod checks;
mod queue_risks;

use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use trellis_api::tokens::Access;
use trellis_cli::{
    confirm::{accept_loss, warn},
    exit::{Exit, Failure},
    output::notice,
};
use trellis_types::{JobId, Seconds, TubeName, limits::IMPORT_JOBS_IN_FLIGHT_MAX};
use trellis_wire::beanstalk::{Reply, Request};

use crate::{
    args::ImportArgs,
    client::{BeanstalkClient, State},
    copier::{Copier, CopyError},
    endpoint::Endpoint,
    job::{Job, PendingMove},
    progress_file::ProgressFile,
    report::{Verdict, job_count_text, print_dry_run},
    resume,
    server_error::ServerError,
    sink::server::Target,
    source::server::{JobCounts, Source, SourceTube},
};

/// The interval at which the import checks whether workers have finished their reserved jobs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `trellis import --from`.
pub(crate) fn import(args: &ImportArgs, from: &str) -> Result<(), Failure> {
    let from = &Endpoint::new(from, args);
    let to = &Endpoint::new(&args.to, args);
    let mut source = Source::connect(from).map_err(ServerError::into_failure)?;
    let mut target = match Target::connect(to) {
        Err(error) if !args.confirm.dry_run => return Err(error.into_failure()),
        connected => connected,
    };
    if let Ok(target) = &mut target
        && checks::is_same_server(&mut source, target).map_err(ServerError::into_failure)?
    {
        let reason = format!("{from} and {} are the same server or cluster", args.to);
        return Err(Failure::new(Exit::Usage, reason));
    }
    let tubes = source
        .tubes(&args.tubes)
        .map_err(ServerError::into_failure)?;
    for name in &args.tubes {
        if !tubes.iter().any(|tube| tube.name == *name) {
            notice(&format!("{from} has no tube {name}"));
        }
    }
    let omits_tubes = !args.tubes.is_empty() || checks::warn_of_hidden_tubes(from);
    let description = format!("import from {from} to {}", args.to);
    let earlier_runs = ProgressFile::peek(args.progress.as_deref(), &description)?;
    let clusters = match &mut target {
        Ok(target) => resume::check_target(target, args, &earlier_runs, 0)?,
        Err(_) => BTreeSet::new(),
    };
    drop(earlier_runs);
    let mut warnings = match &target {
        Ok(target) => checks::find_risks(&mut source, target, &args.to),
        Err(_) => Vec::new(),
    };
    for warning in &warnings {
        notice(warning);
    }
    let risks =
        queue_risks::find(from, &args.credentials, &tubes).map_err(ServerError::into_failure)?;
    risks.harmless.iter().for_each(|risk| warn(risk));
    accept_loss(&risks.losses, &args.confirm)?;
    warnings.extend(risks.harmless.into_iter().chain(risks.losses));
    if args.confirm.dry_run {
        return dry_run(args, &tubes, &warnings, &mut source, target);
    }
    let target = target.map_err(ServerError::into_failure)?;
    let mut progress_file = ProgressFile::open(args.progress.as_deref(), &description, false)?;
    progress_file.add_clusters(clusters)?;
    let mut import = LiveImport {
        args,
        from,
        to,
        copier: Copier::new(progress_file)?,
        paused: BTreeSet::new(),
    };
    import.copier.report.omits_tubes = omits_tubes;
    let result = import.run(source, target);
    let remaining = Source::connect(from).and_then(|mut connection| connection.tubes(&args.tubes));
    import.copier.report.remaining = remaining.ok().map(|tubes| total_counts(&tubes));
    import.copier.print_report(result, args.json)
}

/// Makes the checks of [`LiveImport::move_all`], and lists the jobs.
fn dry_run(
    args: &ImportArgs,
    tubes: &[SourceTube],
    warnings: &[String],
    source: &mut Source,
    target: Result<Target, ServerError>,
) -> Result<(), Failure> {
    let counts = tubes
        .iter()
        .map(|tube| (tube.name.clone(), tube.counts))
        .collect();
    let mut target = match target {
        Ok(target) => target,
        Err(error) => {
            print_dry_run(counts, &[], warnings, Verdict::Unchecked(&error), args.json);
            return Err(error.into_failure());
        }
    };
    let result = checks::check_access(tubes, source, &mut target, || Ok(()))
        .and_then(|()| checks::check_burial(total_counts(tubes).buried, &target, &args.to))
        .map_err(ServerError::into_failure);
    print_dry_run(counts, &[], warnings, Verdict::of(&result), args.json);
    result
}

struct LiveImport<'a> {
    args: &'a ImportArgs,
    from: &'a Endpoint<'a>,
    to: &'a Endpoint<'a>,
    copier: Copier,
    /// The tubes whose pause was copied to the target. This is done once per tube, so that an
    /// operator can resume it there.
    paused: BTreeSet<TubeName>,
}

impl LiveImport<'_> {
    fn run(&mut self, mut source: Source, mut target: Target) -> Result<(), Failure> {
        loop {
            let error = match self.move_all(&mut source, &mut target) {
                Ok(()) => return Ok(()),
                Err(CopyError::Fatal(failure)) => return Err(failure),
                Err(CopyError::Transient(error)) => error,
            };
            // Closing the connections releases the jobs that the import has reserved.
            drop((source, target));
            self.from.skip_current();
            self.to.skip_current();
            let connect = || Ok((Source::connect(self.from)?, Target::connect(self.to)?));
            (source, target) = self.copier.reconnect(error, connect)?;
        }
    }

    /// Makes passes over the tubes until all are empty, or until no job could be moved for `--wait`
    /// seconds.
    fn move_all(&mut self, source: &mut Source, target: &mut Target) -> Result<(), CopyError> {
        self.recover(source, target)?;
        let mut waiting_since = None;
        let mut has_checked_access = false;
        loop {
            let tubes = source.tubes(&self.args.tubes)?;
            let mut counts = total_counts(&tubes);
            let buried = counts.buried;
            if !target.supports_bury {
                counts.buried = 0;
            }
            if counts.total() == 0 {
                return Ok(checks::check_burial(buried, target, &self.args.to)?);
            }
            if !has_checked_access {
                let check_interrupted =
                    || self.copier.check_interrupted().map_err(CopyError::Fatal);
                checks::check_access(&tubes, source, target, check_interrupted)?;
                has_checked_access = true;
            }
            let before = self.copier.report.moved;
            let expected_total = before + counts.total();
            for tube in &tubes {
                self.move_tube(tube, source, target, expected_total)?;
            }
            if self.copier.report.moved > before {
                waiting_since = None;
                continue;
            }
            self.copier.check_interrupted()?;
            let since = *waiting_since.get_or_insert_with(Instant::now);
            if since.elapsed().as_secs() >= self.args.wait {
                if counts.reserved < counts.total() {
                    let reason = format!(
                        "{} could not be moved within {} s ({}): a queue's rate, concurrency or per-key limit may be blocking them. Remove the limit, or increase --wait",
                        job_count_text(counts.total()),
                        self.args.wait,
                        counts.text()
                    );
                    return Err(Failure::new(Exit::Temporary, reason).into());
                }
                let reason = format!(
                    "{} reserved by workers for {} s: run the import again later, or increase --wait",
                    if counts.total() == 1 {
                        "1 job was".to_owned()
                    } else {
                        format!("{} were", job_count_text(counts.total()))
                    },
                    self.args.wait
                );
                return Err(Failure::new(Exit::Temporary, reason).into());
            }
            self.copier
                .progress
                .update(|_| format!("waiting for the remaining jobs: {}", counts.text()));
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Moves about as many jobs as the tube had when it was counted, so that a busy tube does not
    /// starve the others.
    fn move_tube(
        &mut self,
        tube: &SourceTube,
        source: &mut Source,
        target: &mut Target,
        expected_total: u64,
    ) -> Result<(), CopyError> {
        let JobCounts {
            ready,
            delayed,
            buried,
            ..
        } = tube.counts;
        let is_paused = tube.pause_remaining > Seconds(0);
        if is_paused && tube.counts.total() > 0 && !self.paused.contains(&tube.name) {
            target.pause(&tube.name, tube.pause_remaining)?;
            self.paused.insert(tube.name.clone());
        }
        let buried = if target.supports_bury { buried } else { 0 };
        for (count, state) in [
            (ready, State::Ready),
            (delayed, State::Delayed),
            (buried, State::Buried),
        ] {
            let mut remaining = count;
            while remaining > 0 {
                self.copier.check_interrupted()?;
                let is_reserved = state == State::Ready && !is_paused;
                // The first job moves alone, to test whether the target accepts it. A refusal then
                // costs only one ready job an attempt. Without the `consume` permission, the import
                // can neither bury nor delete a copy, so only one is left in the wrong state.
                let is_trial = remaining == count && (is_reserved || state == State::Buried);
                let jobs_max = if is_trial {
                    1
                } else {
                    IMPORT_JOBS_IN_FLIGHT_MAX
                };
                let mut batch = if is_reserved {
                    source.reserve_ready(&tube.name, jobs_max, target.body_bytes_max)?
                } else {
                    let peeked = source.peek_jobs(&tube.name, state)?;
                    up_to_first_too_large(peeked, target.body_bytes_max)
                };
                batch.truncate(jobs_max);
                if batch.is_empty() {
                    break;
                }
                remaining = remaining.saturating_sub(batch.len() as u64);
                if is_reserved {
                    let result = self.move_reserved(&mut batch, source, target, expected_total);
                    if matches!(result, Err(CopyError::Fatal(_))) && !batch.is_empty() {
                        notice(&format!(
                            "the import gives back {} of {}, which the source counts as an attempt",
                            job_count_text(batch.len() as u64),
                            tube.name
                        ));
                    }
                    result?;
                } else if let Some(error) =
                    self.move_batch(&mut batch, source, target, expected_total)?
                {
                    return Err(error.into());
                }
            }
        }
        Ok(())
    }

    /// Moves reserved jobs. While the target fails, it keeps them reserved and retries them.
    fn move_reserved(
        &mut self,
        batch: &mut Vec<Job>,
        source: &mut Source,
        target: &mut Target,
        expected_total: u64,
    ) -> Result<(), CopyError> {
        let to = self.to;
        while let Some(error) = self.move_batch(batch, source, target, expected_total)? {
            if error.is_refusal {
                return Err(error.into());
            }
            to.skip_current();
            // An error of the source ends these retries, because the reservations are lost with it.
            let connect = || {
                let connected = Target::connect(to);
                // A slow connection attempt may outlast the jobs' TTR. Touching them after it
                // drops those that a worker may have taken meanwhile, so they are not copied.
                match source.keep_reserved(batch) {
                    Ok(()) => connected.map(Ok),
                    Err(source_error) => Ok(Err(source_error)),
                }
            };
            *target = self.copier.reconnect(error, connect)??;
        }
        Ok(())
    }

    /// Copies jobs to the target, then deletes the originals. The jobs that were not copied stay in
    /// `batch`, and the reason is returned as `Ok(Some(_))`.
    fn move_batch(
        &mut self,
        batch: &mut Vec<Job>,
        source: &mut Source,
        target: &mut Target,
        expected_total: u64,
    ) -> Result<Option<ServerError>, CopyError> {
        let copy_error = self.copier.copy(target, batch)?;
        let pending_moves = self.copier.progress_file.pending_moves().to_vec();
        batch.retain(|job| {
            pending_moves
                .iter()
                .all(|copied| copied.source_id != job.id)
        });
        let deletes: Vec<_> = pending_moves
            .iter()
            .map(|pending_move| Request::Delete(pending_move.source_id))
            .collect();
        let mut replies = Vec::with_capacity(deletes.len());
        let delete_error = source.client.pipeline_into(&deletes, &mut replies).err();
        let (mut kept_original, mut kept_copy) = (None, None);
        for (pending_move, reply) in pending_moves.iter().zip(&replies) {
            match reply {
                Reply::Deleted => {
                    self.copier
                        .progress_file
                        .complete_move(pending_move.source_id);
                    let remaining = expected_total.saturating_sub(self.copier.report.moved + 1);
                    self.copier.record_moved(1, remaining);
                }
                Reply::NotFound | Reply::UnknownCommand => {
                    kept_original = Some(pending_move);
                    if !self.delete_copy(pending_move, target)? {
                        kept_copy = Some(pending_move);
                    }
                }
                other => return Err(source.client.unexpected("delete", other).into()),
            }
        }
        if let Some(error) = delete_error {
            return Err(error.into());
        }
        self.copier.progress_file.end_batch()?;
        // All jobs of a batch are in the same tube, so one permission check per server is enough.
        if let Some(kept) = kept_original {
            source.client.check_consume(&kept.tube, "delete jobs")?;
        }
        if let Some(kept) = kept_copy {
            target.client.check_consume(&kept.tube, "delete a copy")?;
        }
        Ok(copy_error)
    }

    /// Deletes the copy of a job whose original was reserved or deleted by someone else. If that
    /// fails, the job is recorded as a possible duplicate, and the result is false.
    fn delete_copy(
        &mut self,
        pending_move: &PendingMove,
        target: &mut Target,
    ) -> Result<bool, CopyError> {
        let progress_file = &mut self.copier.progress_file;
        let is_deleted = target.client.delete(pending_move.target_id)?;
        if is_deleted {
            progress_file.record_copy_deleted(pending_move.source_id)?;
        } else {
            progress_file.record_duplicate(
                pending_move.source_id,
                &pending_move.tube,
                Some(pending_move.target_id),
            )?;
            progress_file.complete_move(pending_move.source_id);
        }
        Ok(is_deleted)
    }

    /// Resolves the batch that a lost connection or an earlier run left unfinished.
    fn recover(&mut self, source: &mut Source, target: &mut Target) -> Result<(), CopyError> {
        for (source_id, tube) in self.copier.progress_file.unconfirmed().to_vec() {
            self.copier
                .progress_file
                .record_duplicate(source_id, &tube, None)?;
        }
        for pending_move in self.copier.progress_file.pending_moves().to_vec() {
            self.recover_move(&pending_move, source, target)?;
            self.copier
                .progress_file
                .complete_move(pending_move.source_id);
        }
        self.copier.progress_file.end_batch()?;
        Ok(())
    }

    /// Completes or reverts one interrupted move.
    ///
    /// A server that has lost its data reuses job IDs, so the original is deleted only if its tube
    /// and body match those of the copy.
    fn recover_move(
        &mut self,
        pending_move: &PendingMove,
        source: &mut Source,
        target: &mut Target,
    ) -> Result<(), CopyError> {
        let original = tube_and_body(&mut source.client, pending_move.source_id)?;
        let tube = &pending_move.tube;
        if original.is_none() {
            source
                .client
                .check_missing_job(tube, pending_move.source_id)?;
        }
        if let Some(priority) = target.pending_bury_priority(pending_move.target_id)? {
            if original.is_some() {
                if !target.client.delete(pending_move.target_id)? {
                    target
                        .client
                        .check_failed_delete(tube, pending_move.target_id)?;
                }
                self.copier
                    .progress_file
                    .record_copy_deleted(pending_move.source_id)?;
                return Ok(());
            }
            target.bury(&[(pending_move.target_id, priority, tube)])?;
        }
        let copy = tube_and_body(&mut target.client, pending_move.target_id)?;
        if original.is_some() && copy.is_none() {
            target
                .client
                .check_missing_job(tube, pending_move.target_id)?;
        }
        if original.is_some() && original == copy {
            if source.client.delete(pending_move.source_id)? {
                self.copier.record_moved(1, 0);
                return Ok(());
            }
            source.client.check_consume(tube, "delete jobs")?;
            if !self.delete_copy(pending_move, target)? {
                target.client.check_consume(tube, "delete a copy")?;
            }
            return Ok(());
        }
        if original.is_none() {
            self.copier.record_moved(1, 0);
        }
        // The original or its copy is gone, or they do not match. The job may be processed twice,
        // so report it as a possible duplicate.
        self.copier.progress_file.record_duplicate(
            pending_move.source_id,
            &pending_move.tube,
            Some(pending_move.target_id),
        )?;
        Ok(())
    }
}

/// Ends a peeked batch before its first job that is too large, because later ones would overtake
/// that job. If it is the first, it stays alone, so that its copy reports the error.
fn up_to_first_too_large(mut jobs: Vec<Job>, body_bytes_max: u64) -> Vec<Job> {
    let is_too_large = |job: &Job| job.body.len() as u64 > body_bytes_max;
    if let Some(index) = jobs.iter().position(is_too_large) {
        jobs.truncate(index.max(1));
    }
    jobs
}

/// Returns the tube and body of a job, if it exists. They are used to check that a copy matches its
/// original.
fn tube_and_body(
    client: &mut BeanstalkClient,
    job: JobId,
) -> Result<Option<(TubeName, Bytes)>, CopyError> {
    let stats = client.stats_of(job)?;
    match (stats, client.call(Request::Peek(job))?) {
        (Some(stats), Reply::Found { body, .. }) => Ok(Some((stats.tube, body))),
        (Some(_), Reply::NotFound | Reply::UnknownCommand) => {
            // `stats-job` found the job, but `peek` did not. If the job still exists, the import
            // lacks permission to peek at it.
            let Some(stats) = client.stats_of(job)? else {
                return Ok(None);
            };
            Err(client
                .refusal(Access::Read, &stats.tube, &format!("check job {job}"))
                .into())
        }
        (_, Reply::Found { .. } | Reply::NotFound) => Ok(None),
        (_, other) => Err(client.unexpected("peek", &other).into()),
    }
}

fn total_counts(tubes: &[SourceTube]) -> JobCounts {
    let mut total = JobCounts::default();
    for tube in tubes {
        total += tube.counts;
    }
    total
}
