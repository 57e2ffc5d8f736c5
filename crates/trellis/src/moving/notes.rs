use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{File, TryLockError},
    io::{BufRead, BufReader, Seek, Write},
    path::{Path, PathBuf},
};

use trellis_types::{JobId, TubeName};

use super::job::{Job, Twin};
use crate::exit::{Exit, Failure};

/// Jobs that may be, or may have been, in both places, by their old ids: tube, and the new id if it is known.
pub(super) type Doubled = BTreeMap<JobId, (TubeName, Option<JobId>)>;

/// What is under way, in memory and, with `--progress`, in a file: whoever comes after a crash reads there which jobs may
/// be in both places.
///
/// The file is text. Its first line says what is moved to where; then come `try OLD@TUBE …` before jobs are put,
/// `put OLD=NEW …` when they have arrived, `back OLD` when a copy was deleted again, `twice OLD@TUBE` or
/// `twice OLD@TUBE=NEW` for one that may be done twice, and `end` when nothing of it is open any more.
/// `create QUEUE` precedes the creation of a queue, and `created QUEUE` follows its last setting.
#[derive(Debug, Default)]
pub(super) struct Notes {
    file: Option<(File, PathBuf)>,
    /// May have arrived: there was no answer.
    tried: Vec<(JobId, TubeName)>,
    /// Have arrived, and may still be where they were.
    twins: Vec<Twin>,
    /// Whether an `end` is due.
    begun: bool,
    doubled: Doubled,
    /// Queues that this import creates and has not fully configured.
    unfinished: BTreeSet<String>,
    /// All that have arrived; kept for who asks for it.
    arrived: Option<BTreeSet<JobId>>,
}

impl Notes {
    /// Opens FILE, or begins it. `remember` keeps which jobs have arrived, for sources from which nothing is deleted.
    pub(super) fn open(path: Option<&Path>, what: &str, remember: bool) -> Result<Self, Failure> {
        let mut notes = Self {
            arrived: remember.then(BTreeSet::new),
            ..Self::default()
        };
        let Some(path) = path else {
            return Ok(notes);
        };
        let failed = |error| Failure::new(Exit::Disk, format!("{}: {error}", path.display()));
        let mut file = File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(path)
            .map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::Error(error)) => return Err(failed(error)),
            Err(TryLockError::WouldBlock) => {
                let why = format!("{} is in use by another import", path.display());
                return Err(Failure::new(Exit::DataDir, why));
            }
        }
        let whole = notes.read(&file, path, what)?;
        // A line that a crash cut short was never acted upon.
        file.set_len(whole).map_err(failed)?;
        file.seek(std::io::SeekFrom::End(0)).map_err(failed)?;
        notes.file = Some((file, path.to_owned()));
        if whole == 0 {
            notes.write(&format!("{what}\n"), true)?;
            // The name, too, must outlive a power cut.
            let folder = path.parent().filter(|it| !it.as_os_str().is_empty());
            let folder = File::open(folder.unwrap_or(Path::new(".")));
            folder.and_then(|it| it.sync_all()).map_err(failed)?;
        }
        Ok(notes)
    }

    /// What earlier runs have done, without creating or changing the file.
    pub(super) fn peek(path: Option<&Path>, what: &str) -> Result<Self, Failure> {
        let mut notes = Self::open(None, what, true)?;
        if let Some(path) = path
            && let Ok(file) = File::open(path)
        {
            notes.read(&file, path, what)?;
        }
        Ok(notes)
    }

    /// Reads what is there; how many bytes are whole lines.
    fn read(&mut self, file: &File, path: &Path, what: &str) -> Result<u64, Failure> {
        let mut lines = BufReader::new(file);
        let (mut whole, mut number, mut line) = (0, 0, Vec::new());
        loop {
            line.clear();
            let read = lines.read_until(b'\n', &mut line);
            let read = read.map_err(|error| {
                Failure::new(Exit::Disk, format!("{}: {error}", path.display()))
            })?;
            let Some(text) = line.strip_suffix(b"\n") else {
                return Ok(whole);
            };
            whole += read as u64;
            number += 1;
            let text = String::from_utf8_lossy(text);
            if number == 1 {
                if text != what {
                    let why = format!(
                        "{} belongs to \"{text}\", not to \"{what}\": use another file. If only the server's \
                         address has changed, edit the first line of the file",
                        path.display()
                    );
                    return Err(Failure::new(Exit::Usage, why));
                }
            } else if self.take_in(&text).is_none() {
                let why = format!("{}, line {number}: invalid progress record", path.display());
                return Err(Failure::new(Exit::Damaged, why));
            }
        }
    }

    fn take_in(&mut self, line: &str) -> Option<()> {
        let mut words = line.split(' ');
        match words.next()? {
            "try" => {
                self.begun = true;
                for word in words {
                    self.tried.push(named(word)?);
                }
            }
            "put" => {
                for word in words {
                    let (old, new) = word.split_once('=')?;
                    self.has_arrived(JobId(old.parse().ok()?), JobId(new.parse().ok()?))?;
                }
            }
            "back" => {
                for word in words {
                    self.was_taken_back(JobId(word.parse().ok()?));
                }
            }
            "twice" => {
                let word = words.next()?;
                let (old, new) = match word.split_once('=') {
                    Some((old, new)) => (old, Some(JobId(new.parse().ok()?))),
                    None => (word, None),
                };
                let (old, tube) = named(old)?;
                self.doubled.insert(old, (tube, new));
            }
            "create" => {
                self.unfinished.insert(words.next()?.to_owned());
            }
            "created" => {
                self.unfinished.remove(words.next()?);
            }
            "end" => self.forget(),
            _ => return None,
        }
        Some(())
    }

    fn has_arrived(&mut self, old: JobId, new: JobId) -> Option<()> {
        let at = self.tried.iter().position(|(tried, _)| *tried == old)?;
        let (_, tube) = self.tried.remove(at);
        self.twins.push(Twin { old, new, tube });
        if let Some(arrived) = &mut self.arrived {
            arrived.insert(old);
        }
        Some(())
    }

    fn was_taken_back(&mut self, old: JobId) {
        self.twins.retain(|twin| twin.old != old);
        if let Some(arrived) = &mut self.arrived {
            arrived.remove(&old);
        }
    }

    fn forget(&mut self) {
        self.begun = false;
        self.tried.clear();
        self.twins.clear();
    }

    pub(super) fn is_unfinished(&self, queue: &TubeName) -> bool {
        self.unfinished.contains(queue.as_str())
    }

    pub(super) fn unfinished(&self) -> Vec<String> {
        self.unfinished.iter().cloned().collect()
    }

    /// This queue is about to be created.
    pub(super) fn begin_queue(&mut self, queue: &TubeName) -> Result<(), Failure> {
        self.unfinished.insert(queue.to_string());
        self.write(&format!("create {queue}\n"), true)
    }

    /// This queue has all its settings.
    pub(super) fn end_queue(&mut self, queue: &TubeName) -> Result<(), Failure> {
        self.unfinished.remove(queue.as_str());
        self.write(&format!("created {queue}\n"), false)
    }

    /// Jobs whose put had no answer.
    pub(super) fn tried(&self) -> &[(JobId, TubeName)] {
        &self.tried
    }

    /// Jobs that have arrived and may still be where they were.
    pub(super) fn twins(&self) -> &[Twin] {
        &self.twins
    }

    /// Whether this one has arrived, now or in an earlier run.
    pub(super) fn knows(&self, old: JobId) -> bool {
        self.arrived.as_ref().is_some_and(|all| all.contains(&old))
    }

    /// These are about to be put. Synced: a machine that loses its power must know of them afterwards.
    pub(super) fn begin(&mut self, jobs: &[Job]) -> Result<(), Failure> {
        self.begun = true;
        let mut line = "try".to_owned();
        for job in jobs {
            line += &format!(" {}@{}", job.id, job.tube);
            self.tried.push((job.id, job.tube.clone()));
        }
        self.write(&(line + "\n"), true)
    }

    /// These have arrived: (old id, new id).
    pub(super) fn arrived(&mut self, ids: &[(JobId, JobId)]) -> Result<(), Failure> {
        if ids.is_empty() {
            return Ok(());
        }
        let mut line = "put".to_owned();
        for (old, new) in ids {
            line += &format!(" {old}={new}");
            self.has_arrived(*old, *new);
        }
        self.write(&(line + "\n"), false)
    }

    /// The copy of this one is gone again.
    pub(super) fn taken_back(&mut self, old: JobId) -> Result<(), Failure> {
        self.was_taken_back(old);
        self.write(&format!("back {old}\n"), false)
    }

    /// This one may be done twice.
    pub(super) fn doubled(
        &mut self,
        old: JobId,
        tube: &TubeName,
        new: Option<JobId>,
    ) -> Result<(), Failure> {
        self.doubled.insert(old, (tube.clone(), new));
        let new = new.map(|new| format!("={new}")).unwrap_or_default();
        self.write(&format!("twice {old}@{tube}{new}\n"), false)
    }

    /// All that were named so, in earlier runs, too.
    pub(super) fn into_doubled(self) -> Doubled {
        self.doubled
    }

    /// This one is in one place only.
    pub(super) fn settled(&mut self, old: JobId) {
        self.twins.retain(|twin| twin.old != old);
    }

    /// Of those that were tried none is open any more: each has arrived, was refused, or is named.
    pub(super) fn answered(&mut self) {
        self.tried.clear();
    }

    /// Nothing of what was begun is open any more.
    pub(super) fn end(&mut self) -> Result<(), Failure> {
        if !self.begun {
            return Ok(());
        }
        self.forget();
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

/// `OLD@TUBE`
fn named(word: &str) -> Option<(JobId, TubeName)> {
    let (old, tube) = word.split_once('@')?;
    let tube = TubeName::parse(tube.as_bytes()).ok()?;
    Some((JobId(old.parse().ok()?), tube))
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
    fn a_run_after_a_crash_finds_what_was_under_way() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("progress");
        let open = |remember| Notes::open(Some(&path), "a to b", remember);

        let mut first = open(false).expect("a new file");
        first.begin(&[job(1), job(2)]).expect("written");
        let ids = [(JobId(1), JobId(11)), (JobId(2), JobId(12))];
        first.arrived(&ids).expect("written");
        first.end().expect("written");
        first
            .begin(&[job(3), job(4), job(5), job(6)])
            .expect("written");
        let ids = [(JobId(3), JobId(13)), (JobId(4), JobId(14))];
        first.arrived(&ids).expect("written");
        first.taken_back(JobId(4)).expect("written");
        let tube = TubeName::default_tube();
        let other = Some(JobId(19));
        first.doubled(JobId(9), &tube, other).expect("written");
        let refused = open(false).expect_err("it is in use");
        assert_eq!(refused.exit, Exit::DataDir, "{}", refused.message);
        drop(first);

        // Cut in the middle of a line.
        let mut text = fs::read(&path).expect("it is there");
        text.extend_from_slice(b"put 5=1");
        fs::write(&path, &text).expect("written");

        let next = open(true).expect("it goes on");
        let (old, new) = (JobId(3), JobId(13));
        assert_eq!(next.twins(), [Twin { old, new, tube }]);
        let tried: Vec<_> = next.tried().iter().map(|(old, _)| old.0).collect();
        assert_eq!(tried, [5, 6]);
        let known: Vec<_> = (1..=6).filter(|id| next.knows(JobId(*id))).collect();
        assert_eq!(known, [1, 2, 3]);
        let doubled = next.into_doubled();
        assert_eq!(doubled[&JobId(9)], (TubeName::default_tube(), other));
    }

    #[test]
    fn a_file_of_another_move_or_a_damaged_one_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("progress");
        fs::write(&path, "a to b\ntry 1@x\nput 2=3\n").expect("written");
        let refused = |what| Notes::open(Some(&path), what, false).expect_err("refused");
        assert_eq!(refused("a to c").exit, Exit::Usage);
        let damaged = refused("a to b");
        assert_eq!(damaged.exit, Exit::Damaged);
        assert!(damaged.message.ends_with("line 3: invalid progress record"));
    }
}
