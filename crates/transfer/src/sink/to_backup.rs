//! Writes imported jobs to a new backup file, for `trellis import --out`.

use std::{cell::RefCell, collections::BTreeMap, io, path::Path};

use serde_json::json;
use trellis_cli::{
    exit::{Exit, Failure},
    output::print,
    utc,
};
use trellis_queue::{Machine, Row, SERVING_LEVEL, TubeId, TubeRow};
use trellis_store::compose_backup;
use trellis_types::{
    JobId, Timestamp, TubeName,
    limits::{BODY_BYTES_MAX, JOB_ID_MAX},
    shell_word,
};
use trellis_wire::binlog::{LoggedJob, State};

use crate::{
    backup::BackupTarget,
    report::job_count_text,
    rows::{JobRowExtras, to_job_row},
    source::{bodies::BodyPosition, file::FileSource},
};

/// Checks that a backup can hold the jobs, and creates its temporary file. Dropping the result
/// removes that file, so a dry run calls this too.
pub(crate) fn create_target(source: &FileSource, path: &Path) -> Result<BackupTarget, Failure> {
    let too_long = |job: &&LoggedJob<BodyPosition>| job.header.body_bytes > BODY_BYTES_MAX;
    let too_long = source.jobs.iter().filter(too_long).count() as u64;
    if too_long > 0 {
        let reason = format!(
            "found {} larger than the maximum body size of {BODY_BYTES_MAX} bytes",
            job_count_text(too_long)
        );
        return Err(Failure::new(Exit::Failed, reason));
    }
    if path.is_file() {
        let reason = format!("{} already exists: specify a new file", path.display());
        return Err(Failure::new(Exit::Failed, reason));
    }
    BackupTarget::create(path, false, None)
}

/// Writes the jobs to a backup from which `trellis restore` can create a cluster. It preserves each
/// job's state, priority, counters, age and remaining delay, and its ID if Trellis supports it. A
/// job that was reserved becomes ready.
pub(crate) fn write(
    source: &mut FileSource,
    path: &Path,
    losses: &[String],
    as_json: bool,
) -> Result<(), Failure> {
    let mut target = create_target(source, path)?;
    let now = Timestamp(utc::now_ms());
    let BuiltState {
        machine,
        job_indexes,
        renamed,
    } = build_state(&source.jobs, now)?;

    let version = env!("CARGO_PKG_VERSION");
    // The callbacks can return only an `io::Error`, so the original failure is kept here.
    let reason = RefCell::new(None);
    let save_failure = |failure: Failure| {
        *reason.borrow_mut() = Some(failure);
        io::Error::other("cannot read a body or write the file")
    };
    let (bodies, source_jobs) = (&mut source.bodies, &source.jobs);
    let mut body_of = |job: JobId| match job_indexes.get(&job) {
        Some(index) => bodies.read(&source_jobs[*index]).map_err(save_failure),
        None => Err(io::Error::other(format!("job {job} is unknown"))),
    };
    let mut bytes = 0;
    let mut out = |chunk: Vec<u8>| {
        bytes += chunk.len();
        target.write(&chunk).map_err(save_failure)
    };
    if let Err(error) = compose_backup(&machine, version, now.0, &mut body_of, &mut out) {
        let reason = reason.take();
        return Err(reason.unwrap_or_else(|| Failure::new(Exit::Disk, error.to_string())));
    }
    let name = target.name();
    if target.finish()?.is_none() {
        // The backup went to standard output, so no summary may be printed there.
        return Ok(());
    }
    if as_json {
        let renamed = renamed
            .iter()
            .map(|(old_id, new_id)| json!({ "job": old_id, "new_job": new_id }));
        let summary = json!({
            "file": name,
            "jobs": source_jobs.len(),
            "bytes": bytes,
            "renamed": renamed.collect::<Vec<_>>(),
            "damaged": source.damages,
            "lost": losses,
        });
        print(&format!("{summary:#}\n"));
        return Ok(());
    }
    let mut text = format!(
        "wrote {} to {name}\n",
        job_count_text(source_jobs.len() as u64)
    );
    for (old_id, new_id) in renamed {
        text += &format!(
            "job {old_id} has the new ID {new_id}, because its ID exceeds the range that Trellis supports\n"
        );
    }
    print(&format!(
        "{text}create a cluster from it with `trellis restore {word}`\n",
        word = shell_word(&name)
    ));
    Ok(())
}

struct BuiltState {
    machine: Machine,
    /// Maps each job's ID in the new state to its index in the source's list.
    job_indexes: BTreeMap<JobId, usize>,
    /// The old and new IDs of the jobs that were renumbered because their ID exceeded `JOB_ID_MAX`.
    renamed: Vec<(JobId, JobId)>,
}

/// Builds the state of a new cluster that contains exactly these jobs.
fn build_state(
    source_jobs: &[LoggedJob<BodyPosition>],
    now: Timestamp,
) -> Result<BuiltState, Failure> {
    let ids = source_jobs.iter().map(|job| job.header.job.0);
    let mut next_job = ids.filter(|id| *id <= JOB_ID_MAX).max().unwrap_or(0) + 1;
    let (mut tubes, mut rows) = (BTreeMap::<&TubeName, TubeRow>::new(), Vec::new());
    let default = TubeName::default_tube();
    // The default tube always exists, and has the ID 1.
    tubes.insert(&default, tube_row(1, &default));
    let (mut job_indexes, mut renamed, mut next_sequence) = (BTreeMap::new(), Vec::new(), 1);
    for (index, job) in source_jobs.iter().enumerate() {
        let next_tube = tubes.len() as u64 + 1;
        let tube = tubes
            .entry(&job.tube)
            .or_insert_with(|| tube_row(next_tube, &job.tube));
        tube.total_jobs += 1;
        let old_id = job.header.job;
        let id = if old_id.0 <= JOB_ID_MAX {
            old_id
        } else {
            let fresh = JobId(next_job);
            next_job += 1;
            renamed.push((old_id, fresh));
            fresh
        };
        let extras = JobRowExtras {
            id,
            tube: tube.id,
            sequence: next_sequence,
            body_crc: job.body.crc,
        };
        next_sequence += u64::from(job.header.state == State::Buried);
        job_indexes.insert(id, index);
        rows.push(to_job_row(&job.header, &extras, now));
    }
    let fresh = Machine::new().rows().next();
    let Some(Row::Meta(mut meta)) = fresh else {
        return Err(Failure::new(Exit::Defect, "a new cluster has no counters"));
    };
    meta.now = now;
    meta.next_job = next_job;
    meta.next_tube = tubes.len() as u64 + 1;
    meta.next_sequence = next_sequence;
    meta.total_jobs = source_jobs.len() as u64;
    // The previous release can then restore the file too.
    meta.feature_level = SERVING_LEVEL;
    let tubes = tubes.into_values().map(Row::Tube);
    let jobs = rows.into_iter().map(Row::Job);
    let machine = Machine::load(std::iter::once(Row::Meta(meta)).chain(tubes).chain(jobs));
    let machine = machine.map_err(|error| {
        Failure::new(
            Exit::Failed,
            format!("the jobs do not form a valid state: {error}"),
        )
    })?;
    Ok(BuiltState {
        machine,
        job_indexes,
        renamed,
    })
}

fn tube_row(id: u64, name: &TubeName) -> TubeRow {
    TubeRow {
        id: TubeId(id),
        name: name.clone(),
        references: Vec::new(),
        pause: Default::default(),
        pause_until: Timestamp(0),
        total_jobs: 0,
        deletes: 0,
        pauses: 0,
    }
}
