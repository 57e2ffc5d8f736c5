//! Tracks the jobs that an import has in flight, so that a later run can recover after a crash.
//!
//! With `--progress`, the state is also appended to a text file. Its first line names the source
//! and the target. In the other lines, `OLD` is a job's ID in the source and `NEW` its ID in the
//! target:
//!
//! - `cluster ID …`: the target's cluster IDs, one for each shard. beanstalkd has none.
//! - `try OLD@TUBE …`: these jobs are about to be put. The line is synced first, so no copy can
//!   exist without a record.
//! - `crc OLD=CRC …`: the checksums of their bodies, if the source is a file.
//! - `put OLD=NEW …`: the target has acknowledged these jobs.
//! - `back OLD`: the copy was deleted again.
//! - `twice OLD@TUBE` or `twice OLD@TUBE=NEW`: the job may be processed twice.
//! - `end`: the batch is complete.
//! - `create QUEUE`: the queue is about to be created. This line is also synced.
//! - `created QUEUE`: the queue has all its settings.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, TryLockError},
    io::{self, BufRead, BufReader, Seek, Write},
    path::{Path, PathBuf},
};

use trellis_cli::exit::{Exit, Failure};
use trellis_types::{JobId, TubeName};

use crate::job::{Job, PendingMove};

/// The jobs that may be processed twice. Maps each source ID to the tube and, if known, the target
/// ID.
pub(crate) type PossibleDuplicates = BTreeMap<JobId, (TubeName, Option<JobId>)>;

/// The state of an import. Without `--progress` it has no file and exists only in memory.
#[derive(Debug, Default)]
pub(crate) struct ProgressFile {
    file: Option<(File, PathBuf)>,
    /// The cluster IDs that the target had in earlier runs.
    clusters: BTreeSet<String>,
    /// The jobs of the current batch that the target has not acknowledged. They may or may not have
    /// been inserted.
    unconfirmed: Vec<(JobId, TubeName)>,
    /// The jobs of the current batch that were copied, and may still be in the source.
    pending_moves: Vec<PendingMove>,
    /// Whether a batch of jobs has been recorded as started but not yet as complete.
    batch_open: bool,
    duplicates: PossibleDuplicates,
    /// The queues that this import has started to create and has not fully configured.
    unfinished: BTreeSet<String>,
    /// The source IDs of all copied jobs. `None` if the import does not need them.
    copied: Option<BTreeSet<JobId>>,
    /// The checksums that earlier runs have recorded. Releases before 0.6.0 recorded none.
    checksums: BTreeMap<JobId, u32>,
}

fn open_for_update(path: &Path) -> Result<File, Failure> {
    File::options()
        .create(true)
        .truncate(false)
        .read(true)
        .write(true)
        .open(path)
        .map_err(|error| disk_failure(path, &error))
}

/// Opens or creates the file, and locks it against other imports.
fn open_locked(path: &Path) -> Result<File, Failure> {
    let file = open_for_update(path)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::Error(error)) => Err(disk_failure(path, &error)),
        Err(TryLockError::WouldBlock) => {
            let reason = format!("{} is in use by another import", path.display());
            Err(Failure::new(Exit::DataDir, reason))
        }
    }
}

fn disk_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Disk, format!("{}: {error}", path.display()))
}

/// Checks the first line, and returns its length. Returns 0 if the file has only the start of that
/// line, as after a crash. Any other file is not this import's to overwrite.
fn read_description(lines: impl BufRead, path: &Path, description: &str) -> Result<u64, Failure> {
    /// How much longer than the description a foreign line may be and still be shown in full.
    const EXCESS_BYTES_MAX: u64 = 256;
    let mut line = Vec::new();
    lines
        .take(description.len() as u64 + EXCESS_BYTES_MAX)
        .read_until(b'\n', &mut line)
        .map_err(|error| disk_failure(path, &error))?;
    if description.as_bytes().starts_with(&line) {
        return Ok(0);
    }
    // People edit this line, and their editor may add a byte order mark and carriage returns.
    let text = String::from_utf8_lossy(&line);
    let text = text
        .trim_start_matches('\u{feff}')
        .trim_end_matches(['\r', '\n']);
    if text == description && line.ends_with(b"\n") {
        return Ok(line.len() as u64);
    }
    let reason = format!(
        "{} belongs to {text:?}, not to {description:?}: use another file. If only the server's address has changed, \
         edit the first line of the file",
        path.display()
    );
    Err(Failure::new(Exit::Usage, reason))
}

impl ProgressFile {
    /// Opens or creates the file, locks it and replays its records. Its first line must equal
    /// `description`.
    ///
    /// `track_copied` enables [`Self::is_copied`], for sources from which jobs are not deleted.
    pub(crate) fn open(
        path: Option<&Path>,
        description: &str,
        track_copied: bool,
    ) -> Result<Self, Failure> {
        let mut progress_file = Self {
            copied: track_copied.then(BTreeSet::new),
            ..Self::default()
        };
        let Some(path) = path else {
            return Ok(progress_file);
        };
        let to_failure = |error| disk_failure(path, &error);
        let mut file = open_locked(path)?;
        let valid_bytes = progress_file.read(&file, path, description)?;
        // Drop a last line that a crash left incomplete.
        file.set_len(valid_bytes).map_err(to_failure)?;
        file.seek(io::SeekFrom::End(0)).map_err(to_failure)?;
        progress_file.file = Some((file, path.to_owned()));
        if valid_bytes == 0 {
            progress_file.write(&format!("{description}\n"), true)?;
            // Sync the directory, so that the new file survives a power failure.
            let dir = path
                .parent()
                .filter(|parent| !parent.as_os_str().is_empty());
            let dir = File::open(dir.unwrap_or(Path::new(".")));
            dir.and_then(|parent| parent.sync_all())
                .map_err(to_failure)?;
        }
        Ok(progress_file)
    }

    /// Reads the progress of earlier runs, and fails if [`Self::open`] could not use the file. It
    /// takes no lock, so it can count what a running import has left, and leaves no new file.
    pub(crate) fn peek(path: Option<&Path>, description: &str) -> Result<Self, Failure> {
        let mut progress_file = Self::open(None, description, true)?;
        if let Some(path) = path {
            let is_new = path.symlink_metadata().is_err();
            let file = open_for_update(path)?;
            if is_new {
                fs::remove_file(path).map_err(|error| disk_failure(path, &error))?;
            }
            progress_file.read(&file, path, description)?;
        }
        Ok(progress_file)
    }

    /// Replays the file's records, and returns the total length of its complete lines.
    fn read(&mut self, file: &File, path: &Path, description: &str) -> Result<u64, Failure> {
        let mut lines = BufReader::new(file);
        let mut valid_bytes = read_description(&mut lines, path, description)?;
        let mut line = Vec::new();
        for number in 2_u64.. {
            line.clear();
            let read = lines.read_until(b'\n', &mut line);
            let read = read.map_err(|error| disk_failure(path, &error))?;
            let Some(text) = line.strip_suffix(b"\n") else {
                break;
            };
            valid_bytes += read as u64;
            let text = String::from_utf8_lossy(text);
            if self.apply_line(text.trim_end_matches('\r')).is_none() {
                let reason = format!("{}, line {number}: invalid progress record", path.display());
                return Err(Failure::new(Exit::Damaged, reason));
            }
        }
        Ok(valid_bytes)
    }

    fn apply_line(&mut self, line: &str) -> Option<()> {
        let mut tokens = line.split(' ');
        match tokens.next()? {
            "cluster" => self.clusters.extend(tokens.map(str::to_owned)),
            "try" => {
                self.batch_open = true;
                for token in tokens {
                    self.unconfirmed.push(parse_job_ref(token)?);
                }
            }
            "crc" => {
                for token in tokens {
                    let (source_id, crc) = token.split_once('=')?;
                    let crc = u32::from_str_radix(crc, 16).ok()?;
                    self.checksums.insert(JobId(source_id.parse().ok()?), crc);
                }
            }
            "put" => {
                for token in tokens {
                    let (source_id, target_id) = token.split_once('=')?;
                    self.mark_copied(
                        JobId(source_id.parse().ok()?),
                        JobId(target_id.parse().ok()?),
                    )?;
                }
            }
            "back" => {
                for token in tokens {
                    self.mark_copy_deleted(JobId(token.parse().ok()?));
                }
            }
            "twice" => {
                let token = tokens.next()?;
                let (source_id, target_id) = match token.split_once('=') {
                    Some((source_id, target_id)) => {
                        (source_id, Some(JobId(target_id.parse().ok()?)))
                    }
                    None => (token, None),
                };
                let (source_id, tube) = parse_job_ref(source_id)?;
                self.duplicates.insert(source_id, (tube, target_id));
            }
            "create" => {
                self.unfinished.insert(tokens.next()?.to_owned());
            }
            "created" => {
                self.unfinished.remove(tokens.next()?);
            }
            "end" => self.clear_batch(),
            _ => return None,
        }
        Some(())
    }

    fn mark_copied(&mut self, source_id: JobId, target_id: JobId) -> Option<()> {
        let index = self
            .unconfirmed
            .iter()
            .position(|(id, _)| *id == source_id)?;
        let (_, tube) = self.unconfirmed.remove(index);
        self.pending_moves.push(PendingMove {
            source_id,
            target_id,
            tube,
        });
        if let Some(copied) = &mut self.copied {
            copied.insert(source_id);
        }
        Some(())
    }

    fn mark_copy_deleted(&mut self, source_id: JobId) {
        self.pending_moves
            .retain(|pending_move| pending_move.source_id != source_id);
        if let Some(copied) = &mut self.copied {
            copied.remove(&source_id);
        }
    }

    fn clear_batch(&mut self) {
        self.batch_open = false;
        self.unconfirmed.clear();
        self.pending_moves.clear();
    }

    pub(crate) fn clusters(&self) -> &BTreeSet<String> {
        &self.clusters
    }

    /// Records the target's cluster IDs, unless the file has them all.
    pub(crate) fn add_clusters(&mut self, ids: BTreeSet<String>) -> Result<(), Failure> {
        if ids.is_subset(&self.clusters) {
            return Ok(());
        }
        let line = Vec::from_iter(ids.iter().map(String::as_str)).join(" ");
        self.clusters.extend(ids);
        self.write(&format!("cluster {line}\n"), true)
    }

    pub(crate) fn is_unfinished(&self, queue: &TubeName) -> bool {
        self.unfinished.contains(queue.as_str())
    }

    pub(crate) fn unfinished(&self) -> Vec<String> {
        self.unfinished.iter().cloned().collect()
    }

    /// Records that the queue is about to be created.
    pub(crate) fn begin_queue(&mut self, queue: &TubeName) -> Result<(), Failure> {
        self.unfinished.insert(queue.to_string());
        self.write(&format!("create {queue}\n"), true)
    }

    /// Records that the queue has all its settings.
    pub(crate) fn end_queue(&mut self, queue: &TubeName) -> Result<(), Failure> {
        self.unfinished.remove(queue.as_str());
        self.write(&format!("created {queue}\n"), false)
    }

    /// Returns the jobs of the current batch that the target has not acknowledged.
    pub(crate) fn unconfirmed(&self) -> &[(JobId, TubeName)] {
        &self.unconfirmed
    }

    /// Returns the jobs of the current batch that were copied and may still be in the source.
    pub(crate) fn pending_moves(&self) -> &[PendingMove] {
        &self.pending_moves
    }

    /// Returns whether this run or an earlier one has copied the job. This is always false unless
    /// [`Self::open`] was called with `track_copied`.
    pub(crate) fn is_copied(&self, source_id: JobId) -> bool {
        self.copied
            .as_ref()
            .is_some_and(|copied| copied.contains(&source_id))
    }

    /// Returns whether an earlier run has recorded a job with this ID, but another body. The tube
    /// may differ, because a job keeps its ID when it becomes a dead letter.
    pub(crate) fn has_other_job(&self, source_id: JobId, body_crc: u32) -> bool {
        let recorded = self.checksums.get(&source_id);
        recorded.is_some_and(|crc| *crc != body_crc)
    }

    /// Records that these jobs are about to be put. The record is synced, so that it survives a
    /// power failure.
    pub(crate) fn begin_batch(&mut self, jobs: &[Job]) -> Result<(), Failure> {
        self.batch_open = true;
        let mut line = "try".to_owned();
        for job in jobs {
            line += &format!(" {}@{}", job.id, job.tube);
            self.unconfirmed.push((job.id, job.tube.clone()));
        }
        if self.copied.is_some() && self.file.is_some() {
            line += "\ncrc";
            for job in jobs {
                let crc = crc32c::crc32c(&job.body);
                line += &format!(" {}={crc:08x}", job.id);
            }
        }
        self.write(&(line + "\n"), true)
    }

    /// Records that the target has acknowledged these jobs, given as source ID and target ID.
    pub(crate) fn record_copied(&mut self, ids: &[(JobId, JobId)]) -> Result<(), Failure> {
        if ids.is_empty() {
            return Ok(());
        }
        let mut line = "put".to_owned();
        for (source_id, target_id) in ids {
            line += &format!(" {source_id}={target_id}");
            self.mark_copied(*source_id, *target_id);
        }
        self.write(&(line + "\n"), false)
    }

    /// Records that the job's copy was deleted from the target.
    pub(crate) fn record_copy_deleted(&mut self, source_id: JobId) -> Result<(), Failure> {
        self.mark_copy_deleted(source_id);
        self.write(&format!("back {source_id}\n"), false)
    }

    /// Records that the job may be processed twice.
    pub(crate) fn record_duplicate(
        &mut self,
        source_id: JobId,
        tube: &TubeName,
        target_id: Option<JobId>,
    ) -> Result<(), Failure> {
        self.duplicates.insert(source_id, (tube.clone(), target_id));
        let target_id = target_id
            .map(|target_id| format!("={target_id}"))
            .unwrap_or_default();
        self.write(&format!("twice {source_id}@{tube}{target_id}\n"), false)
    }

    /// Records that the jobs that an earlier run sent without getting a reply may be processed
    /// twice, because they are put again.
    pub(crate) fn record_unconfirmed_as_duplicates(&mut self) -> Result<(), Failure> {
        for (source_id, tube) in std::mem::take(&mut self.unconfirmed) {
            self.record_duplicate(source_id, &tube, None)?;
        }
        Ok(())
    }

    /// Returns the possible duplicates of this run and of earlier ones.
    pub(crate) fn into_duplicates(self) -> PossibleDuplicates {
        self.duplicates
    }

    /// Removes a pending move that needs no more work. Nothing is written to the file.
    pub(crate) fn complete_move(&mut self, source_id: JobId) {
        self.pending_moves
            .retain(|pending_move| pending_move.source_id != source_id);
    }

    /// Forgets the unconfirmed jobs, each of which was either rejected or recorded as a possible
    /// duplicate.
    pub(crate) fn clear_unconfirmed(&mut self) {
        self.unconfirmed.clear();
    }

    /// Records that the current batch, if there is one, is complete.
    pub(crate) fn end_batch(&mut self) -> Result<(), Failure> {
        if !self.batch_open {
            return Ok(());
        }
        self.clear_batch();
        self.write("end\n", false)
    }

    fn write(&mut self, text: &str, sync: bool) -> Result<(), Failure> {
        let Some((file, path)) = &mut self.file else {
            return Ok(());
        };
        let mut written = file.write_all(text.as_bytes());
        if sync {
            written = written.and_then(|()| file.sync_data());
        }
        written.map_err(|error| Failure::new(Exit::Disk, format!("{}: {error}", path.display())))
    }
}

/// Parses `OLD@TUBE`.
fn parse_job_ref(token: &str) -> Option<(JobId, TubeName)> {
    let (source_id, tube) = token.split_once('@')?;
    let tube = TubeName::parse(tube.as_bytes()).ok()?;
    Some((JobId(source_id.parse().ok()?), tube))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use bytes::Bytes;
    use trellis_types::{Priority, Seconds};

    use super::*;

    fn job(id: u64) -> Job {
        Job {
            id: JobId(id),
            tube: TubeName::default_tube(),
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(1),
            buried: false,
            body: Bytes::new(),
        }
    }

    #[test]
    fn reopening_after_a_crash_recovers_the_unfinished_batch() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("progress");
        let open = |track_copied| ProgressFile::open(Some(&path), "a to b", track_copied);

        let mut first = open(false).expect("a new file");
        first.begin_batch(&[job(1), job(2)]).expect("written");
        let ids = [(JobId(1), JobId(11)), (JobId(2), JobId(12))];
        first.record_copied(&ids).expect("written");
        first.end_batch().expect("written");
        first
            .begin_batch(&[job(3), job(4), job(5), job(6)])
            .expect("written");
        let ids = [(JobId(3), JobId(13)), (JobId(4), JobId(14))];
        first.record_copied(&ids).expect("written");
        first.record_copy_deleted(JobId(4)).expect("written");
        let tube = TubeName::default_tube();
        let other = Some(JobId(19));
        first
            .record_duplicate(JobId(9), &tube, other)
            .expect("written");
        let refused = open(false).expect_err("it is in use");
        assert_eq!(refused.exit, Exit::DataDir, "{}", refused.message);
        drop(first);

        // Simulate a crash in the middle of a line.
        let mut text = fs::read(&path).expect("it is there");
        text.extend_from_slice(b"put 5=1");
        fs::write(&path, &text).expect("written");

        let next = open(true).expect("the file can be reopened");
        let (source_id, target_id) = (JobId(3), JobId(13));
        assert_eq!(
            next.pending_moves(),
            [PendingMove {
                source_id,
                target_id,
                tube
            }]
        );
        let unconfirmed: Vec<_> = next
            .unconfirmed()
            .iter()
            .map(|(source_id, _)| source_id.0)
            .collect();
        assert_eq!(unconfirmed, [5, 6]);
        let copied: Vec<_> = (1..=6).filter(|id| next.is_copied(JobId(*id))).collect();
        assert_eq!(copied, [1, 2, 3]);
        let duplicates = next.into_duplicates();
        assert_eq!(duplicates[&JobId(9)], (TubeName::default_tube(), other));
    }

    #[test]
    fn a_file_that_an_editor_has_saved_with_a_mark_and_carriage_returns_is_read() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("progress");
        fs::write(&path, "\u{feff}a to b\r\ntry 1@default\r\nput 1=11\r\n").expect("written");
        let file = ProgressFile::open(Some(&path), "a to b", true).expect("it is accepted");
        assert!(file.copied.is_some_and(|copied| copied.contains(&JobId(1))));
    }

    #[test]
    fn a_damaged_file_or_that_of_another_import_is_refused() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("progress");
        fs::write(&path, "a to b\ntry 1@x\nput 2=3\n").expect("written");
        let refused =
            |description| ProgressFile::open(Some(&path), description, false).expect_err("refused");
        assert_eq!(refused("a to c").exit, Exit::Usage);
        let damaged = refused("a to b");
        assert_eq!(damaged.exit, Exit::Damaged);
        assert!(damaged.message.ends_with("line 3: invalid progress record"));
    }

    #[test]
    fn a_file_without_a_line_feed_is_replaced_only_if_it_starts_the_description() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("progress");
        for (before, after) in [
            ("", "a to b\n"),
            ("a t", "a to b\n"),
            ("a to b", "a to b\n"),
            ("a to b2", "a to b2"),
            ("{}", "{}"),
        ] {
            fs::write(&path, before).expect("written");
            let opened = ProgressFile::open(Some(&path), "a to b", false);
            assert_eq!(opened.is_err(), before == after);
            assert_eq!(fs::read_to_string(&path).expect("a file"), after);
        }
    }
}
