use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use bytes::BytesMut;
use serde_json::json;
use trellis_cli::output::print;
use trellis_types::limits::BODY_BYTES_DEFAULT;
use trellis_wire::binlog::{Header, State, encode_job, encode_version};

use super::{backup_file, folder, report::jobs, store::Store};
use crate::{
    args::ExportArgs,
    exit::{Exit, Failure},
};

/// Bytes of a log file, as beanstalkd has them without `-s`. A last job may go beyond.
const FILE_BYTES: u64 = 10 * 1024 * 1024;

/// Ends the name of a file that doesn't count yet.
const PART: &str = ".part";

/// `trellis export`: a backup becomes the log folder of a beanstalkd.
pub(super) fn export(args: &ExportArgs) -> Result<(), Failure> {
    let mut store = backup_file::read(&args.file, &args.tubes, false)?;
    let folder = &args.binlog;
    let failed = |error: io::Error| {
        let why = format!(
            "cannot write {}, so the output was discarded: {error}",
            folder.display()
        );
        Failure::new(Exit::Disk, why)
    };
    if folder.exists() {
        if !folder::numbers(folder).map_err(failed)?.is_empty() {
            let why = format!("{} already contains a binlog", folder.display());
            return Err(Failure::new(Exit::DataDir, why));
        }
        folder::lock(folder)?;
    } else {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(folder);
        made.map_err(failed)?;
    }
    let mut parts = Parts {
        folder,
        written: Vec::new(),
        open: None,
    };
    let longest = parts.write(&mut store)?;
    parts.finish().map_err(failed)?;

    let lost = store.lost_as_plain(&args.tubes);
    for loss in &lost {
        crate::telemetry::say(loss, None);
    }
    let count = store.jobs.len() as u64;
    let command = format!(
        "beanstalkd -b {} -z {}",
        folder.display(),
        // While it reads the folder beanstalkd counts the end of line that stands behind each body.
        (longest + 2).max(BODY_BYTES_DEFAULT)
    );
    if args.json {
        let said = json!({ "jobs": count, "folder": folder, "longest": longest, "command": command, "lost": lost });
        print(&format!("{said:#}\n"));
    } else {
        print(&format!(
            "wrote {} to {}. Make beanstalkd's user the owner of the directory, then run: {command}\n",
            jobs(count),
            folder.display()
        ));
    }
    Ok(())
}

/// Log files that get their names when all are whole: a beanstalkd that starts before finds none.
struct Parts<'a> {
    folder: &'a Path,
    written: Vec<PathBuf>,
    open: Option<(File, u64)>,
}

impl Parts<'_> {
    /// Writes all jobs; the length of the longest.
    fn write(&mut self, store: &mut Store) -> Result<u32, Failure> {
        let (mut longest, mut record) = (0, BytesMut::new());
        for job in &store.jobs {
            let body = store.bodies.read(job)?;
            longest = longest.max(job.header.body_bytes);
            let mut header: Header = job.header;
            if header.state == State::Buried {
                // beanstalkd counts one more when it starts.
                header.buries = header.buries.saturating_sub(1);
            }
            record.clear();
            encode_job(&header, &job.tube, &body, &mut record);
            self.append(&record).map_err(|error| {
                let folder = self.folder.display();
                let why = format!("cannot write {folder}, so the output was discarded: {error}");
                Failure::new(Exit::Disk, why)
            })?;
        }
        Ok(longest)
    }

    fn append(&mut self, record: &[u8]) -> io::Result<()> {
        let (mut file, mut bytes) = match self.open.take() {
            Some((file, bytes)) if bytes < FILE_BYTES => (file, bytes),
            full => {
                if let Some((file, _)) = full {
                    file.sync_all()?;
                }
                let name = format!("binlog.{}{PART}", self.written.len() + 1);
                let path = self.folder.join(name);
                self.written.push(path.clone());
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
        self.open = Some((file, bytes));
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        if let Some((file, _)) = self.open.take() {
            file.sync_all()?;
        }
        for part in &self.written {
            fs::rename(part, part.with_extension(""))?;
        }
        self.written.clear();
        File::open(self.folder)?.sync_all()
    }
}

impl Drop for Parts<'_> {
    fn drop(&mut self) {
        for part in &self.written {
            // Its name says that it is none.
            let _ = fs::remove_file(part);
        }
    }
}
