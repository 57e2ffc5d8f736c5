//! Imports the jobs of a backup or a binlog directory into a running server or a new backup.
//!
//! Messages of managed queues go through the HTTP import route where possible, which preserves
//! their keys and attributes. All other jobs are put through the beanstalkd protocol. The source is
//! not modified, so only a progress file keeps a second run from importing the same jobs again.
//! Without one, an import into a server that has had jobs needs confirmation.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use trellis_api::import::IMPORTED_BYTES_MAX;
use trellis_cli::{
    confirm::{ConfirmArgs, accept_loss, confirmed, warn},
    exit::{Exit, Failure},
    output::notice,
};
use trellis_types::{
    JobId, TubeName,
    limits::{IMPORT_BYTES_IN_FLIGHT_MAX, IMPORT_JOBS_IN_FLIGHT_MAX},
};
use trellis_wire::binlog::{LoggedJob, State};

use crate::{
    args::ImportArgs,
    copier::{Copier, CopyError},
    delays::Delays,
    endpoint::Endpoint,
    job::Job,
    progress_file::ProgressFile,
    report::{Verdict, job_count_text, print_dry_run, refusal_text},
    resume,
    server_error::ServerError,
    sink::{
        api,
        messages::{self, MessageBatch, sort_by_arrival},
        queues::RestorePlan,
        server::Target,
        to_backup,
    },
    source::{
        bodies::{BodyPosition, BodyReader},
        file::{FileSource, count_by_state, load_job},
        managed::ManagedMetadata,
        server::JobCounts,
    },
};

/// Checks the import against the target, asks the user to accept any losses, and then runs it. A
/// dry run makes the same checks, and then only prints a summary.
pub(crate) fn import(
    args: &ImportArgs,
    path: &Path,
    mut source: FileSource,
) -> Result<(), Failure> {
    for damage in &source.damages {
        notice(damage);
    }
    let damaged = source.damages.join("; ");
    let damage_result = || match damaged.as_str() {
        "" => Ok(()),
        _ => Err(Failure::new(
            Exit::Damaged,
            format!("some jobs may be missing: {damaged}"),
        )),
    };
    let description = format!("import from {} to {}", path.display(), args.to);
    let buried = source
        .jobs
        .iter()
        .filter(|job| job.header.state == State::Buried)
        .map(|job| job.header.job)
        .collect();
    let earlier_runs = ProgressFile::peek(args.progress.as_deref(), &description)?;
    // This comes first, because a queue whose jobs are skipped would look empty.
    let empty_queues = empty_queues(&source, &args.tubes);
    let skipped = resume::skip_copied_jobs(&mut source, &earlier_runs)?;
    let dry_run = args.confirm.dry_run;
    let has_queues = !args.jobs_only && source.managed.selected(&args.tubes).next().is_some();
    if let Some(out) = &args.out {
        return import_into_backup(args, &mut source, out).and_then(|()| damage_result());
    }
    let mut lost = if has_queues {
        Vec::new()
    } else {
        source.losses_as_plain_jobs(&args.tubes)
    };
    if dry_run && has_queues && !empty_queues.is_empty() {
        notice(&format!(
            "the backup also has empty queues: {}",
            empty_queues.join(", ")
        ));
    }
    let to = &Endpoint::new(&args.to, args);
    let mut target = match Target::connect(to) {
        Ok(target) => target,
        Err(error) if dry_run => {
            print_dry_run_summary(args, &source, &lost, Verdict::Unchecked(&error))?;
            return damage_result();
        }
        Err(error) => return Err(Failure::new(Exit::Unreachable, error.to_string())),
    };
    let clusters = resume::check_target(&mut target, args, &earlier_runs, skipped)?;
    if skipped > 0 {
        let jobs = job_count_text(skipped);
        notice(&format!(
            "skipping {jobs} that the --progress file lists as imported"
        ));
    }
    let mut plan = || {
        if !has_queues {
            return Ok((None, Vec::new()));
        }
        plan_restore(args, &source, &mut target, &earlier_runs)
            .map_err(|failure| failure.context("nothing was imported"))
    };
    let (restore, queue_losses) = match plan() {
        // These refusals leave a dry run's exit code at 0. Scripts that list a backup rely on that.
        Err(failure) if dry_run => {
            notice(&format!("warning: {}", refusal_text(&failure)));
            print_dry_run_summary(args, &source, &lost, Verdict::Refused(&failure))?;
            return damage_result();
        }
        planned => planned?,
    };
    lost.extend(queue_losses);
    drop(earlier_runs);
    let is_plain = |job: &&LoggedJob<BodyPosition>| {
        !restore
            .as_ref()
            .is_some_and(|restore_plan| restore_plan.uses_api(job))
    };
    let plain_jobs: Vec<_> = source.jobs.iter().filter(is_plain).collect();
    let mut may_repeat = args.progress.is_none() && !source.jobs.is_empty();
    let checks = check_target(&plain_jobs, &mut target, &args.to).and_then(|()| {
        may_repeat = may_repeat && !target.client.counts_no_jobs()?;
        Ok(())
    });
    drop(plain_jobs);
    if dry_run {
        if may_repeat && checks.is_ok() {
            accept_repetition(args)?;
        }
        let checks = checks.map_err(ServerError::into_failure);
        print_dry_run_summary(args, &source, &lost, Verdict::of(&checks))?;
        return checks.and_then(|()| damage_result());
    }
    let interruption = match checks {
        Err(error) if error.is_refusal => return Err(error.into_failure()),
        result => result.err(),
    };
    accept_import_loss(&lost, args)?;
    if may_repeat {
        accept_repetition(args)?;
    }
    let mut progress_file = ProgressFile::open(args.progress.as_deref(), &description, true)?;
    progress_file.add_clusters(clusters)?;
    let FileSource {
        jobs: mut all_jobs,
        damages,
        bodies,
        managed,
    } = source;
    // Another run may have copied more jobs before the progress file was locked.
    all_jobs.retain(|job| !progress_file.is_copied(job.header.job));
    sort_by_arrival(&mut all_jobs, &managed);
    let mut copier = Copier::new(progress_file)?;
    copier.report.remaining = Some(count_by_state(all_jobs.iter()));
    copier.report.is_copy = true;
    copier.report.damages = damages;
    copier.report.losses = lost;
    let mut result = FileImport {
        to,
        copier: &mut copier,
        target,
        bodies,
        managed,
        restore: restore.as_ref(),
        delays: Delays::default(),
        buried,
        tubes_with_burial: BTreeSet::new(),
    }
    .run(&all_jobs, interruption);
    if let Err(failure) = &mut result
        && args.progress.is_none()
        && copier.report.moved > 0
    {
        failure.message += &format!(
            "; this run had no --progress file, so another run imports the first {} again",
            job_count_text(copier.report.moved)
        );
    }
    copier.print_report(result.and_then(|()| damage_result()), args.json)
}

/// With `--jobs-only`, the user has already chosen to lose all but the jobs.
fn accept_import_loss(losses: &[String], args: &ImportArgs) -> Result<(), Failure> {
    let confirm = ConfirmArgs {
        yes: args.confirm.yes || args.jobs_only,
        ..args.confirm
    };
    accept_loss(losses, &confirm)
}

/// Asks before an import that cannot know whether it has run before. The target's jobs prove
/// nothing either way, because workers may have finished the imported ones.
fn accept_repetition(args: &ImportArgs) -> Result<(), Failure> {
    warn(&format!(
        "{} may have received these jobs before, and they would then run twice. If this is their first import, \
         pass --progress FILE, which makes it safe to repeat",
        args.to
    ));
    if !args.confirm.dry_run {
        confirmed("import the jobs without a progress file", &args.confirm)?;
    }
    Ok(())
}

/// Runs `trellis import --out`.
fn import_into_backup(
    args: &ImportArgs,
    source: &mut FileSource,
    out: &Path,
) -> Result<(), Failure> {
    let lost = source.losses_as_plain_jobs(&args.tubes);
    if args.confirm.dry_run {
        let checks = to_backup::create_target(source, out).map(drop);
        print_dry_run_summary(args, source, &lost, Verdict::of(&checks))?;
        return checks;
    }
    accept_import_loss(&lost, args)?;
    to_backup::write(source, out, &lost, args.json)
}

/// Plans the restore of the managed queues, and lists what will be lost. If the target has no
/// usable HTTP API, there is no plan; that is an error with `--api`, or if an earlier run has
/// partly restored a queue.
fn plan_restore(
    args: &ImportArgs,
    source: &FileSource,
    target: &mut Target,
    earlier_runs: &ProgressFile,
) -> Result<(Option<RestorePlan>, Vec<String>), Failure> {
    // Falling back to plain jobs would lose the keys of a queue that an earlier run has partly
    // restored.
    let must_restore = source
        .managed
        .selected(&args.tubes)
        .any(|name| earlier_runs.is_unfinished(name));
    let api = match api::find(args, target).map_err(|error| format!("{error:#}")) {
        Ok(api) => api,
        Err(reason) if args.api.is_some() || must_restore => {
            return Err(Failure::new(Exit::Failed, reason));
        }
        Err(reason) => {
            return Ok((
                None,
                [vec![reason], source.losses_as_plain_jobs(&args.tubes)].concat(),
            ));
        }
    };
    let restore = RestorePlan::new(api, source, &args.tubes, earlier_runs)?;
    let plain = source
        .managed
        .selected(&args.tubes)
        .filter(|name| !restore.queues.contains(*name));
    restore.differences.iter().for_each(|text| warn(text));
    let mut losses = restore.losses.clone();
    losses.extend(
        source
            .managed
            .losses(plain, &source.jobs, |job| restore.uses_api(job)),
    );
    Ok((Some(restore), losses))
}

/// Checks, before the first put, that the target accepts the size of every job, can bury those
/// that need it, and lets the import put them.
fn check_target(
    plain_jobs: &[&LoggedJob<BodyPosition>],
    target: &mut Target,
    to: &str,
) -> Result<(), ServerError> {
    if plain_jobs.is_empty() {
        return Ok(());
    }
    let longest = plain_jobs
        .iter()
        .map(|job| u64::from(job.header.body_bytes))
        .max();
    let too_long =
        |job: &&LoggedJob<BodyPosition>| u64::from(job.header.body_bytes) > target.body_bytes_max;
    let count_too_long = plain_jobs.iter().copied().filter(too_long).count() as u64;
    if count_too_long > 0 {
        let reason = format!(
            "{} larger than the {} bytes that {to} accepts; the largest has {}: raise body_bytes_max on all target \
             nodes (beanstalkd: -z). Nothing was imported",
            if count_too_long == 1 {
                "1 job is".to_owned()
            } else {
                format!("{} are", job_count_text(count_too_long))
            },
            target.body_bytes_max,
            longest.unwrap_or(0)
        );
        return Err(ServerError::refused(reason));
    }
    let buried = count_by_state(plain_jobs.iter().copied()).buried;
    if buried > 0 && !target.supports_bury {
        let reason = format!(
            "{to} does not support reserve-job, which is required to bury {}. Nothing was imported",
            job_count_text(buried)
        );
        return Err(ServerError::refused(reason));
    }
    let mut tubes = BTreeMap::<_, bool>::new();
    for job in plain_jobs {
        *tubes.entry(&job.tube).or_default() |= job.header.state == State::Buried;
    }
    for (tube, has_buried) in tubes {
        target.check_rights(tube, has_buried)?;
    }
    target.client.check_not_draining()
}

struct FileImport<'a> {
    to: &'a Endpoint<'a>,
    copier: &'a mut Copier,
    target: Target,
    bodies: BodyReader,
    managed: ManagedMetadata,
    restore: Option<&'a RestorePlan>,
    delays: Delays,
    /// The source's buried jobs, including those that an earlier run has copied.
    buried: BTreeSet<JobId>,
    /// The tubes whose first buried job has already been included in a batch. That job ends its
    /// batch, so that a missing permission to bury is detected early.
    tubes_with_burial: BTreeSet<TubeName>,
}

impl FileImport<'_> {
    /// Copies the jobs to the target. If the connection to the target has already failed,
    /// `interruption` is that error, and this reconnects first.
    fn run(
        &mut self,
        all_jobs: &[LoggedJob<BodyPosition>],
        interruption: Option<ServerError>,
    ) -> Result<(), Failure> {
        if let Some(error) = interruption {
            self.reconnect(error)?;
        }
        self.copier
            .progress_file
            .record_unconfirmed_as_duplicates()?;
        self.put_all(Vec::new())?;
        if let Some(restore) = self.restore {
            restore.create_queues(self.copier)?;
        }
        let mut rest = all_jobs;
        while !rest.is_empty() {
            let (batch, remainder) = rest.split_at(self.batch_length(rest));
            rest = remainder;
            let result = self.copy(batch);
            // Part of a batch may have been copied before an error.
            let copied = count_by_state(
                batch
                    .iter()
                    .filter(|job| self.copier.progress_file.is_copied(job.header.job)),
            );
            if let Some(remaining) = &mut self.copier.report.remaining {
                *remaining -= copied;
                let remaining = remaining.total();
                self.copier.record_moved(copied.total(), remaining);
            }
            result?;
        }
        self.restore.map_or(Ok(()), |restore| {
            restore.apply_limits(&mut self.copier.progress_file)
        })
    }

    /// Returns the length of the next batch, which has either plain jobs or the messages of one
    /// queue.
    fn batch_length(&mut self, jobs: &[LoggedJob<BodyPosition>]) -> usize {
        let queue_of = |job: &LoggedJob<BodyPosition>| {
            self.restore
                .filter(|plan| plan.uses_api(job))
                .map(|_| job.tube.clone())
        };
        let queue = jobs.first().and_then(queue_of);
        let candidates = jobs.iter().take(IMPORT_JOBS_IN_FLIGHT_MAX);
        let alike = candidates.take_while(|job| queue_of(job) == queue).count();
        let bytes_max = match queue {
            Some(_) => IMPORTED_BYTES_MAX,
            None => IMPORT_BYTES_IN_FLIGHT_MAX,
        };
        let length = messages::batch_length(&jobs[..alike], &self.managed, bytes_max);
        // End the batch at a tube's first buried job, to test whether the target allows burying.
        // Without the `consume` permission, the import can neither bury nor delete a job that it
        // has put, so at most one job is then left in the wrong state.
        let first_burial = jobs.iter().take(length).position(|job| {
            queue.is_none()
                && job.header.state == State::Buried
                && self.tubes_with_burial.insert(job.tube.clone())
        });
        first_burial.map_or(length, |index| index + 1)
    }

    fn copy(&mut self, logged: &[LoggedJob<BodyPosition>]) -> Result<(), Failure> {
        if let Some(restore) = self.restore
            && logged.iter().all(|job| restore.uses_api(job))
        {
            let batch = MessageBatch::read(logged, &mut self.bodies, &self.managed)?;
            return batch.import(&restore.api, self.copier, &mut self.delays);
        }
        self.copier.check_interrupted()?;
        let batch = logged.iter().map(|job| load_job(&mut self.bodies, job));
        let batch = batch.collect::<Result<_, _>>()?;
        self.put_all(batch)
    }

    fn put_all(&mut self, mut batch: Vec<Job>) -> Result<(), Failure> {
        batch.sort_by(|left, right| left.tube.cmp(&right.tube));
        while let Err(stop) = self.put(&mut batch) {
            let error = match stop {
                CopyError::Fatal(failure) => return Err(failure),
                CopyError::Transient(error) => error,
            };
            self.reconnect(error)?;
        }
        Ok(())
    }

    fn reconnect(&mut self, error: ServerError) -> Result<(), Failure> {
        self.to.skip_current();
        self.target = self.copier.reconnect(error, || Target::connect(self.to))?;
        Ok(())
    }

    /// Puts the jobs of `batch` that are not copied yet. The caller retries after a transient
    /// error.
    fn put(&mut self, batch: &mut Vec<Job>) -> Result<(), CopyError> {
        // An earlier attempt or run may have put jobs without burying them.
        for pending_move in self.copier.progress_file.pending_moves().to_vec() {
            if let Some(priority) = self.target.pending_bury_priority(pending_move.target_id)? {
                self.target
                    .bury(&[(pending_move.target_id, priority, &pending_move.tube)])?;
            } else if self.buried.contains(&pending_move.source_id) {
                let (client, copy) = (&mut self.target.client, pending_move.target_id);
                if client.stats_of(copy)?.is_none() {
                    client.check_missing_job(&pending_move.tube, copy)?;
                }
            }
            self.copier
                .progress_file
                .complete_move(pending_move.source_id);
        }
        batch.retain(|job| !self.copier.progress_file.is_copied(job.id));
        if !batch.is_empty()
            && let Some(error) = self.copier.copy(&mut self.target, batch)?
        {
            // The refused jobs are certainly not in the target. Mark the batch as complete, so that
            // the next run does not report them as possible duplicates.
            if error.is_refusal {
                self.copier.progress_file.end_batch()?;
            }
            return Err(error.into());
        }
        self.copier.progress_file.end_batch()?;
        Ok(())
    }
}

/// Names the selected queues that have no jobs. An import restores them too, but the summary of a
/// dry run lists only jobs.
fn empty_queues(source: &FileSource, tubes: &[TubeName]) -> Vec<String> {
    let mut empty: BTreeSet<&TubeName> = source.managed.selected(tubes).collect();
    for job in &source.jobs {
        empty.remove(&job.tube);
    }
    empty.into_iter().map(TubeName::to_string).collect()
}

/// Prints the losses, and the jobs that the import would copy, by tube.
fn print_dry_run_summary(
    args: &ImportArgs,
    source: &FileSource,
    losses: &[String],
    verdict: Verdict<'_>,
) -> Result<(), Failure> {
    accept_loss(losses, &args.confirm)?;
    let mut tubes = BTreeMap::<TubeName, JobCounts>::new();
    for job in &source.jobs {
        *tubes.entry(job.tube.clone()).or_default() += count_by_state([job].into_iter());
    }
    let tubes = tubes.into_iter().collect();
    print_dry_run(tubes, &source.damages, losses, verdict, args.json);
    Ok(())
}
