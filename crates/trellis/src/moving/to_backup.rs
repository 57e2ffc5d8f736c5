use std::{cell::RefCell, collections::BTreeMap, io, path::Path};

use serde_json::json;
use trellis_cli::output::print;
use trellis_queue::{FEATURE_LEVEL, Machine, Row, TubeId, TubeRow};
use trellis_store::compose;
use trellis_types::{
    JobId, Timestamp, TubeName,
    limits::{BODY_BYTES_MAX, JOB_ID_MAX},
};
use trellis_wire::binlog::{Logged, State};

use super::{
    report::jobs,
    rows::{Stand, row_of},
    store::{Place, Store},
};
use crate::{
    backup::Target,
    exit::{Exit, Failure},
    utc,
};

/// Writes the jobs of a store into a backup, from which `trellis restore` makes a cluster: state, priority, counts, age,
/// id and what is left of a delay are as they were.
pub(super) fn write(
    store: &mut Store,
    path: &Path,
    lost: &[String],
    as_json: bool,
) -> Result<(), Failure> {
    let too_long = |job: &&Logged<Place>| job.header.body_bytes > BODY_BYTES_MAX;
    let too_long = store.jobs.iter().filter(too_long).count() as u64;
    if too_long > 0 {
        let why = format!(
            "found {} larger than the maximum body size of {BODY_BYTES_MAX} bytes",
            jobs(too_long)
        );
        return Err(Failure::new(Exit::Failed, why));
    }
    if path.is_file() {
        let why = format!("{} already exists: specify a new file", path.display());
        return Err(Failure::new(Exit::Failed, why));
    }
    let mut target = Target::choose(path, false, None)?;
    let now = Timestamp(utc::now_ms());
    let Composed {
        machine,
        places,
        renamed,
    } = machine_of(&store.jobs, now)?;

    let version = env!("CARGO_PKG_VERSION");
    // What went wrong with a body or the file, in its own words.
    let why = RefCell::new(None);
    let failed = |ended: Failure| {
        *why.borrow_mut() = Some(ended);
        io::Error::other("cannot read a body or write the file")
    };
    let (bodies, all) = (&mut store.bodies, &store.jobs);
    let mut body_of = |job: JobId| match places.get(&job) {
        Some(at) => bodies.read(&all[*at]).map_err(failed),
        None => Err(io::Error::other(format!("job {job} is unknown"))),
    };
    let mut bytes = 0;
    let mut out = |piece: Vec<u8>| {
        bytes += piece.len();
        target.write(&piece).map_err(failed)
    };
    if let Err(error) = compose(&machine, version, now.0, &mut body_of, &mut out) {
        let why = why.take();
        return Err(why.unwrap_or_else(|| Failure::new(Exit::Disk, error.to_string())));
    }
    let name = target.name();
    if target.finish()?.is_none() {
        // Standard output is the backup.
        return Ok(());
    }
    if as_json {
        let renamed = renamed
            .iter()
            .map(|(old, new)| json!({ "job": old, "new_job": new }));
        let said = json!({
            "file": name,
            "jobs": all.len(),
            "bytes": bytes,
            "renamed": renamed.collect::<Vec<_>>(),
            "damaged": store.damages,
            "lost": lost,
        });
        print(&format!("{said:#}\n"));
        return Ok(());
    }
    let mut text = format!("wrote {} to {name}\n", jobs(all.len() as u64));
    for (old, new) in renamed {
        text += &format!(
            "job {old} has the new ID {new}, because its ID exceeds the range that Trellis supports\n"
        );
    }
    print(&format!(
        "{text}create a cluster from it with `trellis restore {name}`\n"
    ));
    Ok(())
}

struct Composed {
    machine: Machine,
    /// Where among the store's jobs each is.
    places: BTreeMap<JobId, usize>,
    /// Old and new ids of those whose old one is too high.
    renamed: Vec<(JobId, JobId)>,
}

/// The state of a cluster that has these jobs, and has had no others.
fn machine_of(all: &[Logged<Place>], now: Timestamp) -> Result<Composed, Failure> {
    let highest = all.iter().map(|job| job.header.job.0);
    let mut next_job = highest.filter(|id| *id <= JOB_ID_MAX).max().unwrap_or(0) + 1;
    let (mut tubes, mut rows) = (BTreeMap::<&TubeName, TubeRow>::new(), Vec::new());
    let default = TubeName::default_tube();
    // Every cluster begins with it.
    tubes.insert(&default, tube_row(1, &default));
    let (mut places, mut renamed, mut next_sequence) = (BTreeMap::new(), Vec::new(), 1);
    for (at, job) in all.iter().enumerate() {
        let next_tube = tubes.len() as u64 + 1;
        let tube = tubes
            .entry(&job.tube)
            .or_insert_with(|| tube_row(next_tube, &job.tube));
        tube.total_jobs += 1;
        let old = job.header.job;
        let id = if old.0 <= JOB_ID_MAX {
            old
        } else {
            let new = JobId(next_job);
            next_job += 1;
            renamed.push((old, new));
            new
        };
        let stand = Stand {
            id,
            tube: tube.id,
            sequence: next_sequence,
            body_crc: job.body.crc,
        };
        next_sequence += u64::from(job.header.state == State::Buried);
        places.insert(id, at);
        rows.push(row_of(&job.header, &stand, now));
    }
    let new = Machine::new().rows().next();
    let Some(Row::Meta(mut meta)) = new else {
        return Err(Failure::new(Exit::Defect, "a new cluster has no counters"));
    };
    meta.now = now;
    meta.next_job = next_job;
    meta.next_tube = tubes.len() as u64 + 1;
    meta.next_sequence = next_sequence;
    meta.total_jobs = all.len() as u64;
    meta.feature_level = FEATURE_LEVEL;
    let tubes = tubes.into_values().map(Row::Tube);
    let jobs = rows.into_iter().map(Row::Job);
    let machine = Machine::load(std::iter::once(Row::Meta(meta)).chain(tubes).chain(jobs));
    let machine = machine.map_err(|bad| {
        Failure::new(
            Exit::Failed,
            format!("the jobs do not form a valid state: {bad}"),
        )
    })?;
    Ok(Composed {
        machine,
        places,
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
