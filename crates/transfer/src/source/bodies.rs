//! Reads the bodies of the jobs in a backup or a binlog directory on demand.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufReader},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use trellis_cli::exit::{Exit, Failure};
use trellis_rpc::pb;
use trellis_store::{BackupError, BackupReader};
use trellis_types::JobId;
use trellis_wire::binlog::LoggedJob;

use crate::backup::backup_failure;

/// Where a job's body is stored, and its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BodyPosition {
    /// The number of the binlog file or backup block.
    pub(crate) file_or_block: u64,
    /// The body's byte offset in its binlog file, or its record index in its backup block.
    pub(crate) offset: u64,
    pub(crate) crc: u32,
}

pub(crate) enum BodyReader {
    Binlog(BinlogBodies),
    Backup(Box<BackupBodies>),
    Unpacked(UnpackedBodies),
}

impl BodyReader {
    /// Reads a job's body, without the metadata that is stored after it.
    pub(crate) fn read(&mut self, job: &LoggedJob<BodyPosition>) -> Result<Bytes, Failure> {
        match self {
            Self::Binlog(bodies) => bodies.read(job),
            Self::Backup(bodies) => Ok(bodies.read(job)?.0),
            Self::Unpacked(bodies) => Ok(bodies.read(job)?.0),
        }
    }

    /// Reads the metadata that is stored after a message's body. It is empty for a binlog.
    pub(crate) fn trailer(&mut self, job: &LoggedJob<BodyPosition>) -> Result<Bytes, Failure> {
        match self {
            Self::Binlog(_) => Ok(Bytes::new()),
            Self::Backup(bodies) => Ok(bodies.read(job)?.1),
            Self::Unpacked(bodies) => Ok(bodies.read(job)?.1),
        }
    }
}

/// Reads job bodies from a backup, one block at a time.
pub(crate) struct BackupBodies {
    pub(crate) name: String,
    pub(crate) reader: BackupReader<BufReader<File>>,
    /// The byte offset of each block, by block number.
    pub(crate) block_offsets: BTreeMap<u64, u64>,
    pub(crate) cached_block: (u64, Vec<pb::BackupRecord>),
}

impl BackupBodies {
    /// Returns a job's body and the metadata that is stored after it.
    pub(crate) fn read(
        &mut self,
        job: &LoggedJob<BodyPosition>,
    ) -> Result<(Bytes, Bytes), Failure> {
        let BodyPosition {
            file_or_block,
            offset: index,
            ..
        } = job.body;
        if self.cached_block.0 != file_or_block {
            let records = self
                .read_block(file_or_block)
                .map_err(|error| backup_failure(&self.name, &error))?;
            self.cached_block = (file_or_block, records);
        }
        let record = usize::try_from(index)
            .ok()
            .and_then(|index| self.cached_block.1.get(index));
        let changed =
            || BackupError::Read(io::Error::other("the file changed while it was being read"));
        let record = record.ok_or_else(|| backup_failure(&self.name, &changed()))?;
        Ok(split_trailer(record.body.clone(), job))
    }

    fn read_block(&mut self, number: u64) -> Result<Vec<pb::BackupRecord>, BackupError> {
        let offset = self.block_offsets.get(&number).copied().unwrap_or_default();
        self.reader.seek_to_block(number, offset)?;
        self.reader.next_block()?;
        self.reader.records()
    }
}

fn split_trailer(mut stored: Bytes, job: &LoggedJob<BodyPosition>) -> (Bytes, Bytes) {
    let trailer = stored.split_off(stored.len().min(job.header.body_bytes as usize));
    (stored, trailer)
}

/// Keeps bodies of a backup in a file without a name, from which they can be read in any order. A
/// block of the backup has jobs of many queues, and would be decompressed again for each queue.
pub(crate) struct UnpackedBodies {
    directory: PathBuf,
    file: File,
    length: u64,
    /// The offset and length of each body, with its metadata.
    extents: BTreeMap<JobId, (u64, usize)>,
}

impl UnpackedBodies {
    /// Creates the file beside `backup`, because the temporary directory may be in memory.
    pub(crate) fn beside(backup: &Path) -> Result<Self, Failure> {
        let path = backup.with_extension("bodies");
        let directory = path.parent().unwrap_or(&path).to_owned();
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(true);
        let opened = options.mode(0o600).open(&path);
        let file = opened
            .and_then(|file| fs::remove_file(&path).map(|()| file))
            .map_err(|error| unpack_failure(&directory, &error))?;
        Ok(Self {
            directory,
            file,
            length: 0,
            extents: BTreeMap::new(),
        })
    }

    pub(crate) fn add(&mut self, job: JobId, stored: &[u8]) -> Result<(), Failure> {
        self.file
            .write_all_at(stored, self.length)
            .map_err(|error| unpack_failure(&self.directory, &error))?;
        self.extents.insert(job, (self.length, stored.len()));
        self.length += stored.len() as u64;
        Ok(())
    }

    /// Returns a job's body and the metadata that is stored after it.
    fn read(&self, job: &LoggedJob<BodyPosition>) -> Result<(Bytes, Bytes), Failure> {
        let (offset, length) = self.extents[&job.header.job];
        let mut stored = vec![0; length];
        self.file
            .read_exact_at(&mut stored, offset)
            .map_err(|error| unpack_failure(&self.directory, &error))?;
        Ok(split_trailer(stored.into(), job))
    }
}

fn unpack_failure(directory: &Path, error: &io::Error) -> Failure {
    let reason = format!("cannot unpack jobs in {}: {error}", directory.display());
    Failure::new(Exit::Disk, reason)
}

/// Reads job bodies from a binlog directory.
pub(crate) struct BinlogBodies {
    pub(crate) path: PathBuf,
    pub(crate) open_file: Option<(u64, File)>,
    /// Prevents beanstalkd from starting in the directory during the import.
    pub(crate) _lock: Option<File>,
}

impl BinlogBodies {
    pub(crate) fn read(&mut self, job: &LoggedJob<BodyPosition>) -> Result<Bytes, Failure> {
        let BodyPosition {
            file_or_block: file,
            offset,
            ..
        } = job.body;
        let path = self.path.join(format!("binlog.{file}"));
        let to_failure = |error: io::Error| {
            let reason = format!("{}, job {}: {error}", path.display(), job.header.job);
            Failure::new(Exit::Disk, reason)
        };
        let handle = match self.open_file.take() {
            Some((number, handle)) if number == file => handle,
            _ => File::open(&path).map_err(to_failure)?,
        };
        // `body_bytes` is safe to allocate, because the first pass over the binlog has already read
        // a body of this length.
        let mut body = vec![0; job.header.body_bytes as usize];
        handle
            .read_exact_at(&mut body, offset)
            .map_err(to_failure)?;
        self.open_file = Some((file, handle));
        Ok(body.into())
    }
}
