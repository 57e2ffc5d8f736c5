//! The pool of spare segments, which lets the log move to a new segment without waiting for a file
//! to be created.
//!
//! Purged segments are returned to the pool. It keeps about as many as the log used between the
//! last two purges, up to a limit, so a steady workload creates no files. A background thread
//! deletes the surplus, and creates a spare whenever the pool is empty and the disk has space.
//!
//! A reader holds an `Arc` of the segment that it reads. The pool neither reuses nor deletes a
//! segment while such a reference exists.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::sector::SECTOR_BYTES;
use super::segment::{Segment, SegmentSpec};

/// How long the thread waits before it tries again to create a spare on a full disk, or to delete a
/// file that is still being read.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A spare is created in advance only if the disk has space for this many segments. Otherwise each
/// attempt would briefly use up the last free space, and could make a write of the state fail.
const FREE_SEGMENTS_MIN: u64 = 2;

/// Returns the free space of the file system, in bytes.
pub(super) type FreeSpaceProbe = Box<dyn Fn() -> io::Result<u64> + Send + Sync>;

/// Owns the spare segments and the thread that creates and deletes them.
pub(super) struct SegmentPool {
    context: Arc<PoolContext>,
    thread: Option<JoinHandle<()>>,
}

struct PoolContext {
    dir: PathBuf,
    /// The number of sectors in a regular segment. Only segments of this size are reused.
    segment_sectors: u32,
    sync: bool,
    /// The maximum number of spares that are kept after a purge.
    spares_max: usize,
    free_bytes: FreeSpaceProbe,
    state: Mutex<SegmentPoolState>,
    changed: Condvar,
}

struct SegmentPoolState {
    spares: Vec<Arc<Segment>>,
    /// The segments that are to be deleted once no reader uses them.
    surplus: Vec<Arc<Segment>>,
    /// The lowest number of spares since the last purge. That many were not needed.
    fewest_spares: usize,
    next_file_number: u64,
    is_creating: bool,
    /// The latest attempt to create a spare found too little free space.
    is_disk_full: bool,
    /// The error, other than a full disk, with which the thread failed to create a spare.
    error: Option<(io::ErrorKind, String)>,
    is_closed: bool,
}

impl SegmentPool {
    /// Starts the pool with the `spares` that recovery found. Those of a size other than
    /// `segment_sectors` are deleted.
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

    /// Removes a spare from the pool. If none is usable and the thread is not creating one, this
    /// creates a segment itself.
    pub(super) fn take(&self) -> io::Result<Arc<Segment>> {
        let context = &self.context;
        let mut state = context.state.lock();
        loop {
            // Skip segments that a reader still holds, because it would see the new data in place
            // of its frames.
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

    /// Creates a file for a write that is larger than a segment. The file is filled with `content`
    /// directly, so that it is not written twice.
    pub(super) fn create_oversized(&self, content: &[u8]) -> io::Result<Arc<Segment>> {
        let number = self.context.state.lock().allocate_file_number();
        Segment::create_with_content(self.context.spec(number), content).map(Arc::new)
    }

    /// Adds the segments that a purge has freed, and marks the spares that are not needed for
    /// deletion.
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

    /// Reduces the pool to one spare, for a disk that is low on space. It deletes the files at
    /// once, except those that are still being read.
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

    /// Returns an error if the thread has failed to create a spare. A full disk is not an error
    /// until a write needs the segment.
    pub(super) fn check_health(&self) -> io::Result<()> {
        match &self.context.state.lock().error {
            None => Ok(()),
            Some((kind, reason)) => Err(io::Error::new(*kind, reason.clone())),
        }
    }

    /// Returns the number of spares.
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
            // If the thread panicked, the panic hook has already reported it.
            let _ = thread.join();
        }
    }
}

impl SegmentPoolState {
    fn allocate_file_number(&mut self) -> u64 {
        self.next_file_number += 1;
        self.next_file_number - 1
    }

    /// Marks `count` spares for deletion.
    fn move_to_surplus(&mut self, count: usize) {
        let kept = self.spares.len().saturating_sub(count);
        let surplus = self.spares.drain(kept..);
        self.surplus.extend(surplus);
    }

    /// Removes and returns the surplus segments that no reader holds.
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

    /// Whether a spare may be created. If the free space cannot be determined, it is assumed to
    /// suffice.
    fn has_free_space(&self) -> bool {
        let required = u64::from(self.segment_sectors) * SECTOR_BYTES as u64 * FREE_SEGMENTS_MIN;
        (self.free_bytes)().map_or(true, |free| free >= required)
    }

    /// The background thread's loop, which runs until the pool is dropped.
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
                        // The next start finds the file and treats it as a spare.
                        tracing::warn!(%error, name = segment.name(), "cannot remove a log file");
                    }
                }
                state = self.state.lock();
            } else if needs_spare {
                state.is_creating = true;
                let number = state.allocate_file_number();
                drop(state);
                let created = if self.has_free_space() {
                    Segment::create_zeroed(self.spec(number), self.segment_sectors)
                } else {
                    Err(io::ErrorKind::StorageFull.into())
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

    /// Trying to create a spare on a nearly full disk would briefly use up all space. A write of
    /// the state could then fail and stop the node.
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
        // A write that needs a segment creates one regardless of the free space.
        drop(pool.take().unwrap());
        assert_eq!(files(), 1);
        free.store(2 * 8 * SECTOR_BYTES as u64, Ordering::SeqCst);
        wait("there is room again", &|| pool.len() == 1);
    }
}
