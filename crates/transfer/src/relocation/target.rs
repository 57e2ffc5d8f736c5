//! The second half of a move: recreates the queues in their new shards, and imports the copies.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use trellis_api::{
    Operation as _,
    import::IMPORTED_BYTES_MAX,
    routes::{PutConsumer, PutQueue, ShowStats},
    settings::{ChangedSettings, Settings},
};
use trellis_cli::{
    client::ClientError,
    exit::{Exit, Failure},
    output::{align_columns, notice, print},
};
use trellis_types::{JobId, Seconds, TubeName, shell_word};

use super::{
    copies::{JobCopy, SavedQueue, saved_queues},
    failed_jobs,
    mark::Mark,
    originals,
    remote::{Remote, change_each},
    schedules,
    state::{Directory, Stage, State},
};
use crate::{
    copier::Copier,
    delays::Delays,
    progress_file::ProgressFile,
    report::{job_count_text, with_commas},
    sink::messages::{MessageBatch, batch_length, sort_by_arrival},
};

/// Lists the old and the new ID of each imported job, in the format of `import --progress`.
const PROGRESS_FILE: &str = "imported.txt";

type Queues = BTreeMap<TubeName, SavedQueue>;

/// Runs the steps after the placement, and prints the result.
pub(super) fn fill(
    remote: &Remote,
    directory: &mut Directory,
    mut copies: Vec<JobCopy>,
) -> Result<(), Failure> {
    let queues = recreated_queues(&copies, &directory.state)?;
    if directory.state.stage == Stage::Creating {
        create_queues(remote, &queues, &directory.state)?;
        directory.advance(Stage::Importing)?;
    }
    keep_first_occurrences(&mut copies);
    let path = directory.path().join(PROGRESS_FILE);
    let mut copier = Copier::for_command("move", ProgressFile::open(Some(&path), "move", true)?)?;
    let was_finished = directory.state.stage == Stage::Finished;
    if !was_finished {
        failed_jobs::import(remote, directory, &copies)?;
        import_jobs(remote, &mut copier, &queues, &mut copies)?;
        reopen(remote, &queues, &directory.state)?;
        // A webhook or schedule that the new shard refuses must not hold up the other steps.
        let consumers_started = start_consumers(remote, &queues, &directory.state);
        let schedules_moved =
            schedules::relocate(remote, directory, |name| queues.contains_key(name));
        change_each(queues.keys(), |name| {
            let retention = queues[name].policy.retention;
            originals::restore_retention(remote, name, retention.map(|period| period.0))
        })?;
        consumers_started.and(schedules_moved)?;
        check_arrival(remote, &copier.progress_file, &queues, &copies)?;
        directory.advance(Stage::Finished)?;
    }
    drop(copier.progress);
    if let Some(mark) = &directory.state.mark {
        mark.remove(remote)?;
    }
    print_counts(&copier.progress_file, &queues, &copies);
    let failed = directory.state.imported_failed_jobs;
    if failed > 0 {
        print(&format!(
            "unresolved failed jobs: {}\n",
            with_commas(failed)
        ));
    }
    let repeated =
        copier.progress_file.into_duplicates().len() as u64 + directory.state.vanished_jobs;
    let repeats = match repeated {
        0 => "no job was repeated".to_owned(),
        _ => format!("up to {} may run twice", job_count_text(repeated)),
    };
    let outcome = if was_finished {
        "the move had already finished"
    } else {
        "the move has finished"
    };
    print(&format!(
        "{outcome}, and {repeats}\nback up all shards, and then delete {}, which holds jobs and secrets\n",
        directory.path().display()
    ));
    Ok(())
}

/// Returns the queues of the copies, as they were before the move. Only their `settings` have no
/// retention, which they get back after the import.
fn recreated_queues(copies: &[JobCopy], state: &State) -> Result<Queues, Failure> {
    let mut queues = saved_queues(copies)?;
    for (name, queue) in &mut queues {
        let original = state.originals.get(name).ok_or_else(|| {
            Failure::new(Exit::Damaged, format!("the state of the move lacks {name}"))
        })?;
        queue.policy.closed = original.closed;
        queue.settings.closed = Some(original.closed);
        queue.settings.sqs = original.sqs;
        queue.policy.retention = original.retention_s.map(Seconds).or(queue.policy.retention);
        queue.settings.retention_s = Some(None);
    }
    Ok(queues)
}

/// Creates all queues, paused. This also replaces the defaults of a tube that a worker has already
/// converted in the new shard.
fn create_queues(remote: &Remote, queues: &Queues, state: &State) -> Result<(), Failure> {
    notice("creating the queues in the new shard");
    let create = |name: &TubeName| {
        let queue = &queues[name];
        let mut settings = queue.settings.clone();
        // The request would keep the history settings that it omits.
        settings.history_s.get_or_insert(None);
        settings.history_bytes.get_or_insert(None);
        settings.failed_history_s.get_or_insert(None);
        remote.call_when_routed(&PutQueue::request(name.clone(), settings))?;
        // A job that ran during the hold could not put its successor.
        remote.set_pause(name, u32::MAX)
    };
    let mut by_depth = BTreeMap::<_, Vec<_>>::new();
    for name in queues.keys() {
        let depth = dead_letter_depth(queues, name);
        by_depth.entry(depth).or_default().push(name);
    }
    for names in by_depth.into_values() {
        change_each(names, create)?;
    }
    // A run that saw an outdated routing table may have stopped a queue of the new shard.
    for (name, original) in &state.originals {
        if !queues.contains_key(name) {
            originals::restore(remote, name, original)?;
        }
    }
    Ok(())
}

/// Returns the number of dead-letter queues that must exist before `name` can be created.
fn dead_letter_depth(queues: &Queues, name: &TubeName) -> usize {
    let next = |name: &&TubeName| queues.get(*name)?.policy.dead_letter_queue.as_ref();
    let chain = std::iter::successors(Some(name), next);
    chain.skip(1).take(queues.len()).count()
}

/// A job is in several copies if it changed its queue before it was deleted, as a dead letter does.
fn keep_first_occurrences(copies: &mut [JobCopy]) {
    let mut seen = BTreeSet::<JobId>::new();
    for copy in copies {
        copy.content.jobs.retain(|job| seen.insert(job.header.job));
    }
}

fn import_jobs(
    remote: &Remote,
    copier: &mut Copier,
    queues: &Queues,
    copies: &mut [JobCopy],
) -> Result<(), Failure> {
    copier.progress_file.record_unconfirmed_as_duplicates()?;
    let all_jobs = copies.iter().flat_map(|copy| &copy.content.jobs);
    let mut remaining = all_jobs
        .filter(|job| !copier.progress_file.is_copied(job.header.job))
        .count() as u64;
    notice(&format!("importing {}", job_count_text(remaining)));
    let mut delays = Delays::default();
    for copy in copies {
        let content = &mut copy.content;
        for name in &copy.queues {
            // A job's own time to run is kept if it differs from the timeout of its new queue.
            content.managed.set_policy(name, &queues[name].policy);
        }
        sort_by_arrival(&mut content.jobs, &content.managed);
        for jobs in content.jobs.chunk_by(|one, other| one.tube == other.tube) {
            let name = &jobs[0].tube;
            let mut missing = jobs.to_vec();
            missing.retain(|job| !copier.progress_file.is_copied(job.header.job));
            if !missing.is_empty() {
                remote
                    .lift_limits(name)
                    .map_err(|error| error.failure.context(name))?;
            }
            let mut rest = &missing[..];
            while !rest.is_empty() {
                let (batch, remainder) =
                    rest.split_at(batch_length(rest, &content.managed, IMPORTED_BYTES_MAX));
                rest = remainder;
                MessageBatch::read(batch, &mut content.bodies, &content.managed)?.import(
                    &remote.api,
                    copier,
                    &mut delays,
                )?;
                remaining -= batch.len() as u64;
                copier.record_moved(batch.len() as u64, remaining);
            }
        }
    }
    Ok(())
}

/// Restores the limits, lets the producers in, and then the workers.
fn reopen(remote: &Remote, queues: &Queues, state: &State) -> Result<(), Failure> {
    notice("opening the queues");
    change_each(queues.keys(), |name| {
        set_limits(remote, name, &queues[name])
    })?;
    if state.has_hold {
        Mark::hold(&state.reassignment.pattern).remove(remote)?;
    }
    change_each(queues.keys(), |name| match queues[name].consumer {
        // Until the queue has its consumer again, any worker could take its jobs.
        Some(_) => Ok(()),
        None => remote.set_pause(name, state.originals[name].pause_left_s),
    })
}

fn set_limits(remote: &Remote, name: &TubeName, queue: &SavedQueue) -> Result<(), ClientError> {
    let change = ChangedSettings {
        closed: Some(queue.policy.closed),
        max_messages: Some(queue.policy.messages_max),
        max_bytes: Some(queue.policy.bytes_max),
        ..ChangedSettings::default()
    };
    remote.patch(name, change)
}

fn start_consumers(remote: &Remote, queues: &Queues, state: &State) -> Result<(), Failure> {
    change_each(queues.keys(), |name| {
        let queue = &queues[name];
        let Some(consumer) = &queue.consumer else {
            return Ok(());
        };
        remote.call(&PutConsumer::request(name.clone(), consumer.clone()))?;
        if queue.is_stopped {
            notice(&format!(
                "warning: {name} stays paused, because its webhook was stopped; see `trellis queues resume`"
            ));
            return Ok(());
        }
        remote.set_pause(name, state.originals[name].pause_left_s)
    })
}

/// The jobs of one queue.
#[derive(Clone, Copy, Default)]
struct Counts {
    copied: u64,
    /// Those that the new shard has acknowledged.
    imported: u64,
}

fn count<'a>(
    progress_file: &ProgressFile,
    queues: &'a Queues,
    copies: &'a [JobCopy],
) -> BTreeMap<&'a TubeName, Counts> {
    let mut counts: BTreeMap<_, _> = queues
        .keys()
        .map(|name| (name, Counts::default()))
        .collect();
    for job in copies.iter().flat_map(|copy| &copy.content.jobs) {
        let counts = counts.entry(&job.tube).or_default();
        counts.copied += 1;
        counts.imported += u64::from(progress_file.is_copied(job.header.job));
    }
    counts
}

/// Compares the copies with the new shard's own counters. Its backlog would prove nothing, because
/// clients already use the queues.
fn check_arrival(
    remote: &Remote,
    progress_file: &ProgressFile,
    queues: &Queues,
    copies: &[JobCopy],
) -> Result<(), Failure> {
    let counts = count(progress_file, queues, copies);
    change_each(queues.keys(), |name| {
        let stats = remote
            .call(&ShowStats::request(name.clone(), ()))?
            .parse()?;
        let Counts { copied, imported } = counts[name];
        let received = stats.totals.map_or(0, |totals| totals.sent);
        if imported < copied || received < copied {
            let reason = format!(
                "the copy has {}, but the new shard has acknowledged {imported} and counts {received}. If the queue \
                 was deleted meanwhile, restore it from the copy with `trellis import --backup`",
                job_count_text(copied)
            );
            return Err(Failure::new(Exit::Failed, reason).into());
        }
        // The queue is new, so this counts no failed job that expired before the move.
        let dropped = stats.queue.expired_failed_jobs;
        if dropped > 0
            && copies
                .iter()
                .any(|copy| copy.history_bytes.contains_key(name))
        {
            let reason = format!(
                "the history of the new shard has dropped {dropped} of its failed jobs, which only the copy still \
                 has. The queue is in service. To finish the move without them, first run `trellis queues dismiss \
                 {} --expired`",
                shell_word(name)
            );
            return Err(Failure::new(Exit::Failed, reason).into());
        }
        if json!(stats.queue.settings) != json!(Settings::from(&queues[name].policy)) {
            notice(&format!(
                "warning: the settings of {name} differ from those before the move"
            ));
        }
        Ok(())
    })
}

fn print_counts(progress_file: &ProgressFile, queues: &Queues, copies: &[JobCopy]) {
    let row = |name: &str, counts: Counts| {
        [
            name.to_owned(),
            with_commas(counts.copied),
            with_commas(counts.imported),
        ]
    };
    let mut rows = vec![["queue", "copied", "imported"].map(str::to_owned)];
    let mut total = Counts::default();
    for (name, counts) in count(progress_file, queues, copies) {
        rows.push(row(name.as_str(), counts));
        total.copied += counts.copied;
        total.imported += counts.imported;
    }
    rows.push(row("all queues", total));
    print(&align_columns(&rows));
}
