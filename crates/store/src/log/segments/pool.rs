use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::sector::SECTOR_BYTES;
use super::segment::{Segment, SegmentSpec};

/// After this the making of a spare is tried again on a disk that had no room, and a file that
/// somebody still reads is looked at again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A spare is made ahead of its time only where there is room for so many: to try whether there is
/// any would take the last of it, again and again, from the state, which must not fail to write.
const FREE_SEGMENTS_MIN: u64 = 2;

/// Says how many bytes the file system has room for.
pub(super) type FreeSpaceProbe = Box<dyn Fn() -> io::Result<u64> + Send + Sync>;

/// Segments that hold nothing that counts: the next ones to be written. A thread sees to it that
/// there is always one, so that no write waits for its making.
///
/// As many are kept as were used between two purges, up to a bound; so a log that grows and is purged, again and
/// again, makes no new files.
pub(super) struct SegmentPool {
    context: Arc<PoolContext>,
    thread: Option<JoinHandle<()>>,
}

struct PoolContext {
    dir: PathBuf,
    /// Of each.
    segment_sectors: u32,
    sync: bool,
    /// How many are kept.
    spares_max: usize,
    free_bytes: FreeSpaceProbe,
    state: Mutex<SegmentPoolState>,
    changed: Condvar,
}

struct SegmentPoolState {
    spares: Vec<Arc<Segment>>,
    /// To be removed.
    surplus: Vec<Arc<Segment>>,
    /// The fewest spares there were since the last purge: so many are more than are needed.
    fewest_spares: usize,
    /// The number of the next file.
    next_file_number: u64,
    is_creating: bool,
    /// The disk had no room for one.
    is_disk_full: bool,
    error: Option<(io::ErrorKind, String)>,
    is_closed: bool,
}

impl SegmentPool {
    /// Segments of `sectors` sectors each in `dir`, `most` at most; the next new one has number `next`.
    pub(super) fn new(
        dir: PathBuf,
        (segment_sectors, spares_max, sync): (u32, usize, bool),
        spares: Vec<Arc<Segment>>,
        next_file_number: u64,
        free_bytes: FreeSpaceProbe,
    ) -> io::Result<Self> {
        let (spares, surplus) = spares
            .into_iter()
            .partition(|candidate| candidate.sectors == segment_sectors);
        let context = Arc::new(PoolContext {
            dir,
            segment_sectors,
            sync,
            spares_max,
            free_bytes,
            state: Mutex::new(SegmentPoolState {
                spares,
                surplus,
                fewest_spares: 0,
                next_file_number,
                is_creating: false,
                is_disk_full: false,
                error: None,
                is_closed: false,
            }),
            changed: Condvar::new(),
        });
        let thread_context = context.clone();
        let thread = std::thread::Builder::new()
            .name("log-spares".into())
            .spawn(move || thread_context.run())?;
        Ok(Self {
            context,
            thread: Some(thread),
        })
    }

    /// A segment to write into. Made here only if there is none although the thread did what it
    /// could.
    ///
    /// # Errors
    ///
    /// What the disk said.
    pub(super) fn take(&self) -> io::Result<Arc<Segment>> {
        let context = &self.context;
        let mut state = context.state.lock();
        loop {
            // Who reads in one that was just freed would find something else in it.
            let unreferenced = state
                .spares
                .iter()
                .position(|candidate| Arc::strong_count(candidate) == 1);
            if let Some(position) = unreferenced {
                let segment = state.spares.remove(position);
                state.fewest_spares = state.fewest_spares.min(state.spares.len());
                context.changed.notify_all();
                return Ok(segment);
            }
            if !state.is_creating {
                break;
            }
            context.changed.wait(&mut state);
        }
        let number = state.allocate_file_number();
        drop(state);
        Segment::create_zeroed(context.spec(number), context.segment_sectors).map(Arc::new)
    }

    /// One of its own for `content`, which is larger than a segment: it is written with it, so that
    /// nothing is written twice.
    ///
    /// # Errors
    ///
    /// What the disk said.
    pub(super) fn create_oversized(&self, content: &[u8]) -> io::Result<Arc<Segment>> {
        let number = self.context.state.lock().allocate_file_number();
        Segment::create_with_content(self.context.spec(number), content).map(Arc::new)
    }

    /// A purge freed these.
    pub(super) fn recycle(&self, freed: impl IntoIterator<Item = Arc<Segment>>) {
        let context = &self.context;
        let mut state = context.state.lock();
        let (spares, other_sizes): (Vec<_>, Vec<_>) = freed
            .into_iter()
            .partition(|candidate| candidate.sectors == context.segment_sectors);
        state.surplus.extend(other_sizes);
        let unused = state.fewest_spares.saturating_sub(1);
        state.move_to_surplus(unused);
        state.spares.extend(spares);
        let too_many = state.spares.len().saturating_sub(context.spares_max);
        state.move_to_surplus(too_many);
        state.fewest_spares = state.spares.len();
        context.changed.notify_all();
    }

    /// Removes all but one, for a disk that is short of room.
    ///
    /// # Errors
    ///
    /// What the disk said.
    pub(super) fn reclaim(&self) -> io::Result<()> {
        let mut state = self.context.state.lock();
        let all_but_one = state.spares.len().saturating_sub(1);
        state.move_to_surplus(all_but_one);
        state.fewest_spares = state.spares.len();
        let unused = state.take_unreferenced_surplus();
        drop(state);
        for segment in unused {
            fs::remove_file(&segment.path)?;
        }
        Ok(())
    }

    /// `Err` once the disk failed under the thread. That it is full is no failure before a segment
    /// is needed.
    pub(super) fn check_health(&self) -> io::Result<()> {
        match &self.context.state.lock().error {
            None => Ok(()),
            Some((kind, reason)) => Err(io::Error::new(*kind, reason.clone())),
        }
    }

    /// How many there are.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.context.state.lock().spares.len()
    }
}

impl Drop for SegmentPool {
    fn drop(&mut self) {
        self.context.state.lock().is_closed = true;
        self.context.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // A panic there was reported by the panic itself.
            let _ = thread.join();
        }
    }
}

impl SegmentPoolState {
    fn allocate_file_number(&mut self) -> u64 {
        self.next_file_number += 1;
        self.next_file_number - 1
    }

    /// `count` of the spares are more than are needed.
    fn move_to_surplus(&mut self, count: usize) {
        let kept = self.spares.len().saturating_sub(count);
        let surplus = self.spares.drain(kept..);
        self.surplus.extend(surplus);
    }

    /// Of the surplus, what nobody reads any more.
    fn take_unreferenced_surplus(&mut self) -> Vec<Arc<Segment>> {
        let is_unused = |candidate: &mut Arc<Segment>| Arc::strong_count(candidate) == 1;
        self.surplus.extract_if(.., is_unused).collect()
    }
}

impl PoolContext {
    fn spec(&self, number: u64) -> SegmentSpec<'_> {
        SegmentSpec {
            dir: &self.dir,
            number,
            sync: self.sync,
        }
    }

    /// A file system that does not say has some.
    fn has_free_space(&self) -> bool {
        let required = u64::from(self.segment_sectors) * SECTOR_BYTES as u64 * FREE_SEGMENTS_MIN;
        (self.free_bytes)().map_or(true, |free| free >= required)
    }

    /// What the thread does until it is closed.
    fn run(&self) {
        let mut state = self.state.lock();
        while !state.is_closed {
            let unused = state.take_unreferenced_surplus();
            let needs_spare =
                state.spares.is_empty() && !state.is_disk_full && state.error.is_none();
            if !unused.is_empty() {
                drop(state);
                for segment in unused {
                    if let Err(error) = fs::remove_file(&segment.path) {
                        // The next start takes it for a spare.
                        tracing::warn!(%error, name = segment.name(), "cannot remove a log file");
                    }
                }
                state = self.state.lock();
            } else if needs_spare {
                state.is_creating = true;
                let number = state.allocate_file_number();
                drop(state);
                let created = match self.has_free_space() {
                    true => Segment::create_zeroed(self.spec(number), self.segment_sectors),
                    false => Err(io::ErrorKind::StorageFull.into()),
                };
                state = self.state.lock();
                state.is_creating = false;
                match created {
                    Ok(segment) => state.spares.push(Arc::new(segment)),
                    Err(error) if is_out_of_space(&error) => state.is_disk_full = true,
                    Err(error) => state.error = Some((error.kind(), error.to_string())),
                }
                self.changed.notify_all();
            } else if state.is_disk_full || !state.surplus.is_empty() {
                let waited = self.changed.wait_for(&mut state, RETRY_INTERVAL);
                state.is_disk_full &= !waited.timed_out();
            } else {
                self.changed.wait(&mut state);
            }
        }
    }
}

fn is_out_of_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Instant;

    use super::*;

    /// The thread looked for room every second by taking all there was: for a moment nobody else on
    /// that disk could write, and a state that can't be written stops the node.
    #[test]
    fn a_spare_does_not_use_up_the_last_free_space() {
        let dir = tempfile::tempdir().unwrap();
        let files = || std::fs::read_dir(dir.path()).unwrap().count();
        let (free, probes) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        free.store(2 * 8 * SECTOR_BYTES as u64 - 1, Ordering::SeqCst);
        let probe: FreeSpaceProbe = {
            let (free, probes) = (free.clone(), probes.clone());
            Box::new(move || {
                probes.fetch_add(1, Ordering::SeqCst);
                Ok(free.load(Ordering::SeqCst))
            })
        };
        let pool =
            SegmentPool::new(dir.path().to_owned(), (8, 9, false), Vec::new(), 1, probe).unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        let wait = |description: &str, done: &dyn Fn() -> bool| {
            while !done() {
                assert!(
                    Instant::now() < deadline,
                    "{description}: {} files",
                    files()
                );
                std::thread::sleep(Duration::from_millis(2));
            }
        };
        wait("it looks again", &|| probes.load(Ordering::SeqCst) >= 2);
        assert_eq!(files(), 0);
        pool.check_health().unwrap();
        // Who needs one to write takes what there is.
        drop(pool.take().unwrap());
        assert_eq!(files(), 1);
        free.store(2 * 8 * SECTOR_BYTES as u64, Ordering::SeqCst);
        wait("there is room again", &|| pool.len() == 1);
    }
}
