use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use rustix::fs::{FlockOperation, fcntl_lock};
use trellis_types::TubeName;
use trellis_wire::binlog::{Decoder, End, Fault, Logged, Replay, State};

use crate::exit::{Exit, Failure};

use super::{
    managed::Managed,
    store::{Bodies, Place, Store, check_tubes},
};

/// Bytes of a log file that are read at once.
const READ_BYTES: usize = 1024 * 1024;

/// The bodies in a log folder.
pub(super) struct FolderBodies {
    path: PathBuf,
    open: Option<(u64, File)>,
    /// Keeps a beanstalkd from starting meanwhile.
    _lock: Option<File>,
}

/// Reads all records in the log folder of a beanstalkd that does not run. Bodies stay where they are, and nothing is changed.
pub(super) fn read(path: &Path, tubes: &[TubeName]) -> Result<Store, Failure> {
    let failed = |error: io::Error| {
        Failure::new(
            Exit::DataDir,
            format!("cannot read {}: {error}", path.display()),
        )
    };
    let numbers = numbers(path).map_err(failed)?;
    if numbers.is_empty() {
        let why = format!(
            "{} contains no binlog.N files; expected the directory passed to beanstalkd's -b",
            path.display()
        );
        return Err(Failure::new(Exit::DataDir, why));
    }
    let lock = lock(path)?;
    let (mut replay, mut damages, mut foreign) = (Replay::default(), Vec::new(), None);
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
    for number in numbers {
        let name = format!("binlog.{number}");
        let end = read_file(&path.join(&name), |record| {
            has_record = true;
            let at = record.body_at;
            let content = record.content.map(|(tube, body)| {
                let crc = crc32c::crc32c(&body);
                (tube, Place { number, at, crc })
            });
            replay.record(record.header, content);
        });
        match end.map_err(failed)? {
            End::Whole => {}
            End::Unfinished { job, .. } => {
                let whose = job.map(|job| format!(", job {job},")).unwrap_or_default();
                let note =
                    format!("{name}: skipping the last record{whose} because a crash truncated it");
                crate::telemetry::say(&note, None);
            }
            End::Damaged { at, job, fault } => {
                let damage = match (job, fault) {
                    (Some(job), Fault::Cut) => format!("{name} ends inside job {job}"),
                    (None, Fault::Cut) => format!("{name} ends inside a record"),
                    (Some(job), _) => {
                        format!("{name} is damaged at byte {at}, job {job}: {fault}")
                    }
                    (None, _) => format!("{name} is damaged at byte {at}: {fault}"),
                };
                if matches!(
                    fault,
                    Fault::Version(_) | Fault::BigEndian | Fault::ThirtyTwoBits
                ) {
                    foreign = Some(format!("{}/{name}: {fault}", path.display()));
                }
                damages.push(damage);
            }
        }
    }
    if let (Some(why), false) = (foreign, has_record) {
        return Err(Failure::new(Exit::Incompatible, why));
    }
    if replay.missing() > 0 {
        damages.push(format!(
            "the bodies of {} jobs are missing",
            replay.missing()
        ));
    }
    let mut jobs: Vec<_> = replay
        .into_jobs()
        .filter(|job| tubes.is_empty() || tubes.contains(&job.tube))
        .collect();
    if damages.is_empty() {
        check_tubes(path, tubes, |name| jobs.iter().any(|job| job.tube == *name))?;
    }
    // By tube: a target is told each time that it changes.
    jobs.sort_by(|one, other| {
        let place = |job: &Logged<Place>| match job.header.state {
            State::Buried => (1, job.order),
            _ => (0, job.header.job.0),
        };
        (&one.tube, place(one)).cmp(&(&other.tube, place(other)))
    });
    let bodies = FolderBodies {
        path: path.to_owned(),
        open: None,
        _lock: lock,
    };
    Ok(Store {
        jobs,
        damages,
        bodies: Bodies::Folder(bodies),
        managed: Managed::default(),
    })
}

impl FolderBodies {
    /// A job's body.
    pub(super) fn read(&mut self, job: &Logged<Place>) -> Result<Bytes, Failure> {
        let Place {
            number: file, at, ..
        } = job.body;
        let path = self.path.join(format!("binlog.{file}"));
        let failed = |error: io::Error| {
            let why = format!("{}, job {}: {error}", path.display(), job.header.job);
            Failure::new(Exit::Disk, why)
        };
        let open = match self.open.take() {
            Some((number, open)) if number == file => open,
            _ => File::open(&path).map_err(failed)?,
        };
        // The bytes were there when the folder was read.
        let mut body = vec![0; job.header.body_bytes as usize];
        open.read_exact_at(&mut body, at).map_err(failed)?;
        self.open = Some((file, open));
        Ok(body.into())
    }
}

/// The numbers of the folder's log files, in order.
pub(super) fn numbers(path: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("binlog."));
        let number = number.and_then(|digits| Some((digits, digits.parse::<u64>().ok()?)));
        numbers.extend(
            number
                .filter(|(digits, it)| it.to_string() == *digits)
                .map(|it| it.1),
        );
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// beanstalkd holds a lock on `lock` while it runs. A copied folder may lack that file.
pub(super) fn lock(path: &Path) -> Result<Option<File>, Failure> {
    let Ok(file) = File::open(path.join("lock")) else {
        return Ok(None);
    };
    if fcntl_lock(&file, FlockOperation::NonBlockingLockShared).is_err() {
        let why = format!(
            "a beanstalkd is running in {}: stop it, or import its jobs with --from HOST:PORT",
            path.display()
        );
        return Err(Failure::new(Exit::DataDir, why));
    }
    Ok(Some(file))
}

fn read_file(path: &Path, mut take: impl FnMut(trellis_wire::binlog::Record)) -> io::Result<End> {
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
            take(record);
        }
    }
}
