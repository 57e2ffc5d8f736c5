//! `trellis export`, which converts a backup into a beanstalkd binlog directory.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use bytes::BytesMut;
use serde_json::json;
use trellis_cli::{
    exit::{Exit, Failure},
    output::{notice, print},
    utc,
};
use trellis_types::{
    JobId, Priority, TubeName,
    limits::{BODY_BYTES_DEFAULT, BODY_BYTES_MAX},
};
use trellis_wire::binlog::{Header, State, encode_job, encode_update, encode_version};

use crate::{
    args::ExportArgs,
    report::job_count_text,
    source::{backup_file, binlog_dir, file::FileSource},
};

/// beanstalkd's default size for a binlog file. The last job in a file may extend beyond it.
const BINLOG_FILE_BYTES: u64 = 10 * 1024 * 1024;

/// The suffix of a binlog file until the export is complete.
const PARTIAL_SUFFIX: &str = ".part";

/// Writes the binlog, and prints how to start beanstalkd on it.
pub(crate) fn export(args: &ExportArgs) -> Result<(), Failure> {
    let mut source = backup_file::read(&args.file, &args.tubes, false)?;
    let dir = &args.binlog;
    let mut writer = BinlogWriter::create(dir)?;
    let longest = writer.write(&mut source)?;
    writer
        .finish()
        .map_err(|error| write_failure(dir, &error))?;

    let losses = source.losses_as_plain_jobs(&args.tubes);
    for loss in &losses {
        notice(loss);
    }
    let count = source.jobs.len() as u64;
    // When beanstalkd reads its binlog, the CRLF after each body counts toward the size limit.
    let size_limit_min = (longest + 2).max(BODY_BYTES_DEFAULT);
    if args.json {
        // A backup does not record `body_bytes_max`. A script runs this command as it is, so it has
        // a limit that no cluster exceeds.
        let size_limit = size_limit_min.max(BODY_BYTES_MAX);
        let summary = json!({
            "jobs": count,
            "folder": dir,
            "longest": longest,
            "size_limit_min": size_limit_min,
            "command": format!("beanstalkd -b {} -z {size_limit}", dir.display()),
            "lost": losses,
        });
        print(&format!("{summary:#}\n"));
    } else {
        print(&format!(
            "wrote {} to {dir}, from the backup of {}. Make beanstalkd's user the owner of the directory, then start \
             beanstalkd with -b {dir} and a -z of at least {size_limit_min}. Keep your current size limit \
             (body_bytes_max) if it is higher\n",
            job_count_text(count),
            utc::format_time(source.managed.taken_at_ms()),
            dir = dir.display(),
        ));
    }
    Ok(())
}

/// Returns the records of a job that was put and deleted. beanstalkd continues after the highest ID
/// in its binlog. Without these records it would reuse the IDs of finished jobs, which an
/// application may have stored.
fn deleted_job(job: JobId, created_ms: u64) -> BytesMut {
    let mut header = Header {
        job,
        priority: Priority(0),
        delay_ns: 0,
        ttr_ns: 1_000_000_000,
        body_bytes: 0,
        // A reader takes a header without this time for damage.
        created_ns: created_ms.saturating_mul(1_000_000).max(1),
        deadline_ns: 0,
        reserves: 0,
        timeouts: 0,
        releases: 0,
        buries: 0,
        kicks: 0,
        state: State::Ready,
    };
    let mut records = BytesMut::new();
    encode_job(&header, &TubeName::default_tube(), &[], &mut records);
    header.state = State::Deleted;
    encode_update(&header, &mut records);
    records
}

fn write_failure(dir: &Path, error: &io::Error) -> Failure {
    let dir = dir.display();
    let reason = format!("cannot write {dir}, so the output was discarded: {error}");
    Failure::new(Exit::Disk, reason)
}

/// Writes binlog files under temporary names and renames them at the end, so that a beanstalkd that
/// starts too early does not read a partial file.
struct BinlogWriter<'a> {
    dir: &'a Path,
    partial_files: Vec<PathBuf>,
    current: Option<(File, u64)>,
    /// The directory's `lock` file, if it has one. It keeps beanstalkd from starting a binlog that
    /// the final rename would replace.
    _lock: Option<File>,
}

impl<'a> BinlogWriter<'a> {
    /// Creates `dir` if necessary. Fails if it contains a binlog or beanstalkd runs in it.
    fn create(dir: &'a Path) -> Result<Self, Failure> {
        let to_failure = |error| write_failure(dir, &error);
        let lock = if dir.exists() {
            if !binlog_dir::file_numbers(dir)
                .map_err(to_failure)?
                .is_empty()
            {
                let reason = format!("{} already contains a binlog", dir.display());
                return Err(Failure::new(Exit::DataDir, reason));
            }
            binlog_dir::lock(dir)?
        } else {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
            created.map_err(to_failure)?;
            None
        };
        Ok(Self {
            dir,
            partial_files: Vec::new(),
            current: None,
            _lock: lock,
        })
    }

    /// Writes all jobs, and returns the size of the largest body.
    fn write(&mut self, source: &mut FileSource) -> Result<u32, Failure> {
        let (mut longest, mut record) = (0, BytesMut::new());
        for job in &source.jobs {
            let body = source.bodies.read(job)?;
            longest = longest.max(job.header.body_bytes);
            let mut header: Header = job.header;
            if header.state == State::Buried {
                // Subtract one, because beanstalkd increments `buries` when it loads a buried job.
                header.buries = header.buries.saturating_sub(1);
            }
            record.clear();
            encode_job(&header, &job.tube, &body, &mut record);
            self.append(&record)
                .map_err(|error| write_failure(self.dir, &error))?;
        }
        let highest_id = source.jobs.iter().map(|job| job.header.job).max();
        if let Some(last_id) = source.managed.last_issued_id()
            && Some(last_id) > highest_id
        {
            self.append(&deleted_job(last_id, source.managed.taken_at_ms()))
                .map_err(|error| write_failure(self.dir, &error))?;
        }
        Ok(longest)
    }

    fn append(&mut self, record: &[u8]) -> io::Result<()> {
        let (mut file, mut bytes) = match self.current.take() {
            Some((file, bytes)) if bytes < BINLOG_FILE_BYTES => (file, bytes),
            full => {
                if let Some((file, _)) = full {
                    file.sync_all()?;
                }
                let name = format!("binlog.{}{PARTIAL_SUFFIX}", self.partial_files.len() + 1);
                let path = self.dir.join(name);
                self.partial_files.push(path.clone());
                let mut options = OpenOptions::new();
                let options = options.create(true).truncate(true).write(true).mode(0o600);
                let mut file = options.open(&path)?;
                let mut version = BytesMut::new();
                encode_version(&mut version);
                file.write_all(&version)?;
                (file, version.len() as u64)
            }
        };
        file.write_all(record)?;
        bytes += record.len() as u64;
        self.current = Some((file, bytes));
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        if let Some((file, _)) = self.current.take() {
            file.sync_all()?;
        }
        for part in &self.partial_files {
            fs::rename(part, part.with_extension(""))?;
        }
        self.partial_files.clear();
        File::open(self.dir)?.sync_all()
    }
}

impl Drop for BinlogWriter<'_> {
    fn drop(&mut self) {
        for part in &self.partial_files {
            // If the removal fails, beanstalkd still ignores the file because of its suffix.
            let _ = fs::remove_file(part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the lock file stays open, because closing it releases the lock. The test cannot
    /// try to take the lock, because `fcntl` locks never conflict within one process.
    #[test]
    fn the_lock_is_held_until_the_binlog_is_complete() {
        let dir = tempfile::tempdir().expect("a directory");
        let lock = dir.path().canonicalize().expect("a path").join("lock");
        fs::write(&lock, "").expect("a lock file");
        let is_open = || {
            let descriptors = fs::read_dir("/proc/self/fd").expect("procfs");
            descriptors
                .flatten()
                .any(|entry| fs::read_link(entry.path()).is_ok_and(|path| path == lock))
        };
        let writer = BinlogWriter::create(dir.path()).expect("an unused directory");
        assert!(is_open());
        writer.finish().expect("the directory is synced");
        assert!(!is_open());
    }
}
