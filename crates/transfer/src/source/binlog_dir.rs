//! Reads the jobs in the binlog directory of a stopped beanstalkd.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
};

use rustix::fs::{FlockOperation, fcntl_lock};
use trellis_cli::{
    exit::{Exit, Failure},
    output::notice,
};
use trellis_types::TubeName;
use trellis_wire::binlog::{BinlogError, Decoder, FileEnd, LoggedJob, Replay, State};

use super::{
    bodies::{BinlogBodies, BodyPosition, BodyReader},
    file::{FileSource, check_tubes},
    managed::ManagedMetadata,
};

/// The size of each read from a binlog file.
const READ_BYTES: usize = 1024 * 1024;

/// Replays all binlog files in `path`, without changing them or keeping the bodies in memory.
pub(crate) fn read(path: &Path, tubes: &[TubeName]) -> Result<FileSource, Failure> {
    let to_failure = |error: io::Error| {
        Failure::new(
            Exit::DataDir,
            format!("cannot read {}: {error}", path.display()),
        )
    };
    let numbers = file_numbers(path).map_err(to_failure)?;
    if numbers.is_empty() {
        let reason = format!(
            "{} contains no binlog.N files; expected the directory passed to beanstalkd's -b",
            path.display()
        );
        return Err(Failure::new(Exit::DataDir, reason));
    }
    let lock = lock(path)?;
    let (mut replay, mut damages, mut incompatible) = (Replay::default(), Vec::new(), None);
    for pair in numbers.windows(2) {
        match pair[1] - pair[0] {
            0 | 1 => {}
            2 => damages.push(format!("binlog.{} is missing", pair[0] + 1)),
            _ => damages.push(format!(
                "binlog.{} to {} are missing",
                pair[0] + 1,
                pair[1] - 1
            )),
        }
    }
    let mut has_record = false;
    for file_or_block in numbers {
        let name = format!("binlog.{file_or_block}");
        let end = read_file(&path.join(&name), |record| {
            has_record = true;
            let offset = record.body_offset;
            let content = record.content.map(|(tube, body)| {
                let crc = crc32c::crc32c(&body);
                (
                    tube,
                    BodyPosition {
                        file_or_block,
                        offset,
                        crc,
                    },
                )
            });
            replay.apply(record.header, content);
        });
        match end.map_err(to_failure)? {
            FileEnd::Complete => {}
            FileEnd::TornRecord { job, .. } => {
                let job_clause = job.map(|job| format!(", job {job},")).unwrap_or_default();
                let note = format!(
                    "{name}: skipping the last record{job_clause} because a crash truncated it"
                );
                notice(&note);
            }
            FileEnd::Corrupt {
                offset,
                job,
                error: fault,
            } => {
                let damage = match (job, fault) {
                    (Some(job), BinlogError::Truncated) => format!("{name} ends inside job {job}"),
                    (None, BinlogError::Truncated) => format!("{name} ends inside a record"),
                    (Some(job), _) => {
                        format!("{name} is damaged at byte {offset}, job {job}: {fault}")
                    }
                    (None, _) => format!("{name} is damaged at byte {offset}: {fault}"),
                };
                if matches!(
                    fault,
                    BinlogError::UnsupportedVersion(_)
                        | BinlogError::BigEndian
                        | BinlogError::ThirtyTwoBits
                ) {
                    incompatible = Some(format!("{}/{name}: {fault}", path.display()));
                }
                damages.push(damage);
            }
        }
    }
    if let (Some(reason), false) = (incompatible, has_record) {
        return Err(Failure::new(Exit::Incompatible, reason));
    }
    if replay.missing_jobs() > 0 {
        damages.push(format!(
            "the bodies of {} jobs are missing",
            replay.missing_jobs()
        ));
    }
    let mut jobs: Vec<_> = replay
        .into_jobs()
        .filter(|job| tubes.is_empty() || tubes.contains(&job.tube))
        .collect();
    if damages.is_empty() {
        check_tubes(path, tubes, |name| jobs.iter().any(|job| job.tube == *name))?;
    }
    // Group the jobs by tube, because each change of tube costs a `use` command. Within a tube,
    // buried jobs go last, in order of burial.
    jobs.sort_by(|left, right| {
        let sort_key = |job: &LoggedJob<BodyPosition>| match job.header.state {
            State::Buried => (1, job.order),
            _ => (0, job.header.job.0),
        };
        (&left.tube, sort_key(left)).cmp(&(&right.tube, sort_key(right)))
    });
    let bodies = BinlogBodies {
        path: path.to_owned(),
        open_file: None,
        _lock: lock,
    };
    Ok(FileSource {
        jobs,
        damages,
        bodies: BodyReader::Binlog(bodies),
        managed: ManagedMetadata::default(),
    })
}

/// Returns the numbers of the directory's `binlog.N` files, in ascending order.
pub(crate) fn file_numbers(path: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("binlog."));
        let number = number.and_then(|digits| Some((digits, digits.parse::<u64>().ok()?)));
        numbers.extend(
            number
                .filter(|(digits, parsed)| parsed.to_string() == *digits)
                .map(|parsed| parsed.1),
        );
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Takes a shared lock on the `lock` file, which fails while beanstalkd runs in the directory.
/// Returns `None` if the file cannot be opened, because a copied directory may lack it.
pub(crate) fn lock(path: &Path) -> Result<Option<File>, Failure> {
    let Ok(file) = File::open(path.join("lock")) else {
        return Ok(None);
    };
    if fcntl_lock(&file, FlockOperation::NonBlockingLockShared).is_err() {
        let reason = format!(
            "a beanstalkd is running in {}: stop it, or import its jobs with --from HOST:PORT",
            path.display()
        );
        return Err(Failure::new(Exit::DataDir, reason));
    }
    Ok(Some(file))
}

fn read_file(
    path: &Path,
    mut on_record: impl FnMut(trellis_wire::binlog::Record),
) -> io::Result<FileEnd> {
    let mut file = File::open(path)?;
    let (mut decoder, mut bytes) = (Decoder::new(), vec![0; READ_BYTES]);
    loop {
        match file.read(&mut bytes) {
            Ok(0) => return Ok(decoder.finish()),
            Ok(count) => decoder.feed(&bytes[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        while let Some(record) = decoder.step() {
            on_record(record);
        }
    }
}
