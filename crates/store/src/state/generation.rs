//! One RocksDB database with a stored state: opening it, writing windows to it, and flushing it.
//!
//! Writes bypass RocksDB's write-ahead log, because the Raft log already serves that purpose. Each
//! window is one `WriteBatch`, and flushes are atomic across all column families. Whenever RocksDB
//! flushes, the rows in its files are therefore those at the end of some window.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BottommostLevelCompaction, BoundColumnFamily, ColumnFamilyDescriptor, CompactOptions, DB,
    FlushOptions, IteratorMode, Options, WriteBatch,
};
use trellis_consensus::{LoadedState, Membership, Position};
use trellis_queue::{Key, Row};
use trellis_rpc::codec::decode_row;
use trellis_types::JobId;

use super::blob_gc::BlobStats;
use super::deferred_copies::DeferredCopies;
use super::dirty_set::PersistedIds;
use super::loading::{load_state, read_body, read_position};
use super::read_view::ReadView;
use super::schema::{
    APPLIED_KEY, BLOCKED_RESERVES_CF, BODIES_CF, DIGEST_KEY, FAMILIES, HISTORY_CF, MEMBERSHIP_KEY,
    META_CF, META_ROW_KEY, ORPHAN_PREFIX, decode_job_key, family_options, history_options,
    locate_row, orphan_key,
};
use super::window::WriteWindow;
use crate::codec;
use crate::free_space::free_space;
use crate::options::StateOptions;
use crate::rocks::{self, BackgroundError};
use crate::rocksdb_manifest;

/// The maximum number of table and blob files that a generation keeps open. Two generations are
/// open during an install, and both must fit in the 1,024 file descriptors that the node normally
/// sets aside for uses other than client connections.
const OPEN_FILES_MAX: i32 = 384;

/// One RocksDB database, in `state/<number>/`. Installing a snapshot creates the next generation.
/// Unless the node is quarantined, the old one is then retired, and its files are deleted when its
/// last reader drops it.
pub(crate) struct Generation {
    pub(super) db: DB,
    pub(super) history_options: Options,
    pub(super) copies: DeferredCopies,
    /// The bytes of bodies that were copied into history, and are not yet counted toward the next
    /// flush.
    pub(super) copied_bytes: AtomicU64,
    /// See [`StateOptions::body_read_time`].
    pub(super) body_read_time: Duration,
    /// Held shared during a flush, and exclusively while a family is created. RocksDB chooses the
    /// families of a flush before it stops writes, so it could otherwise make a window durable
    /// without its history.
    pub(super) family_list_lock: RwLock<()>,
    pub(super) history_readers: Mutex<Vec<Weak<dyn WindowObserver>>>,
    background_error: BackgroundError,
    number: u64,
    /// The value of `blob_garbage_collection_age_cutoff` that each family currently uses.
    gc_age_cutoffs: Mutex<BTreeMap<&'static str, String>>,
    // This field must follow `db`, so that the database is closed before its directory is deleted.
    dir_guard: DirGuard,
}

/// A reader that must act before later windows change the database.
pub(super) trait WindowObserver: Send + Sync {
    /// The writer calls this before it writes any part of a window, which is a batch of changed
    /// rows. `index` is that of the last log entry whose changes the window contains.
    fn before_window(&self, index: u64);
}

/// Deletes a generation's directory on drop, if the generation was retired.
struct DirGuard {
    path: PathBuf,
    obsolete: AtomicBool,
}

impl Drop for DirGuard {
    fn drop(&mut self) {
        if self.obsolete.load(Ordering::Relaxed)
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            // The next start removes the directory.
            tracing::warn!(path = %self.path.display(), %error, "cannot remove an old state");
        }
    }
}

impl Generation {
    /// Opens the database in `path`, or creates it for generation 1. It deletes orphaned bodies,
    /// and history segments that are ahead of the state.
    ///
    /// # Errors
    ///
    /// `InvalidData` if files are damaged or missing.
    pub(crate) fn open(path: &Path, number: u64, options: &StateOptions) -> io::Result<Self> {
        rocksdb_manifest::check_and_repair(path)?;
        let exists = Self::exists(path, number)?;
        let (mut db_options, background_error) = rocks::instance_options();
        db_options.create_if_missing(!exists);
        db_options.set_max_background_jobs(3);
        db_options.set_max_open_files(OPEN_FILES_MAX);
        // Jobs are mostly read in the order in which they were written, so the kernel's readahead
        // saves most reads.
        db_options.set_advise_random_on_open(false);
        // Without a write-ahead log, flushing only one family would leave the families at different
        // applied indexes after a crash.
        db_options.set_atomic_flush(true);
        let mut families = family_options(options);
        let history_options = history_options(options);
        if exists {
            let names = DB::list_cf(&db_options, path).map_err(rocks::open_error)?;
            if names.iter().any(|name| name == HISTORY_CF) {
                families.push(ColumnFamilyDescriptor::new(
                    HISTORY_CF,
                    history_options.clone(),
                ));
            }
        }
        let db = DB::open_cf_descriptors(&db_options, path, families).map_err(rocks::open_error)?;
        let generation = Self {
            copies: DeferredCopies::open(&db)?,
            copied_bytes: AtomicU64::new(0),
            body_read_time: options.body_read_time,
            db,
            history_options,
            family_list_lock: RwLock::default(),
            history_readers: Mutex::default(),
            background_error,
            number,
            gc_age_cutoffs: Mutex::default(),
            dir_guard: DirGuard {
                path: path.to_owned(),
                obsolete: AtomicBool::new(false),
            },
        };
        generation.delete_orphaned_bodies()?;
        generation.delete_history_ahead_of_state()?;
        Ok(generation)
    }

    /// Whether the database of generation `number` has been created in `path`. The error is
    /// `InvalidData` if it was created and has been lost.
    pub(crate) fn exists(path: &Path, number: u64) -> io::Result<bool> {
        let exists = path.join("CURRENT").try_exists()?;
        if !exists && (number > 1 || has_tables(path)?) {
            return Err(codec::invalid_data(format!(
                "generation {number} or its CURRENT file is missing"
            )));
        }
        Ok(exists)
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Marks the generation as replaced, so that its directory is deleted when the last reference
    /// is dropped.
    pub(crate) fn retire(&self) {
        self.dir_guard.obsolete.store(true, Ordering::Relaxed);
    }

    /// Returns the applied position of the last written window, and the membership at that
    /// position.
    pub(crate) fn position(&self) -> io::Result<(Option<Position>, Membership)> {
        read_position(&self.db)
    }

    /// Reads which rows may be stored, so that windows can omit the deletion of other rows.
    pub(super) fn persisted_ids(&self) -> io::Result<PersistedIds> {
        let mut ids = PersistedIds::default();
        let meta = &rocks::family(&self.db, META_CF)?;
        if let Some(row) = self
            .db
            .get_cf(meta, META_ROW_KEY)
            .map_err(rocks::io_error)?
            && let Row::Meta(row) = decode_row(&row).map_err(codec::invalid_data)?
        {
            ids.next_tube = row.next_tube;
            ids.next_job = row.next_job;
            ids.next_sequence = row.next_sequence;
        }
        let blocked_reserves = &rocks::family(&self.db, BLOCKED_RESERVES_CF)?;
        for item in self.db.iterator_cf(blocked_reserves, IteratorMode::Start) {
            let (_, row) = item.map_err(rocks::io_error)?;
            if let Row::BlockedReserve(row) = decode_row(&row).map_err(codec::invalid_data)? {
                ids.blocked_reserves.insert(row.session);
            }
        }
        Ok(ids)
    }

    /// Loads the state machine, which takes about 1 µs per job. Bodies are not read.
    ///
    /// # Errors
    ///
    /// `InvalidData` if a row is invalid or the digest does not match.
    pub(crate) fn load(&self) -> io::Result<LoadedState> {
        load_state(&self.db)
    }

    /// Writes a window's history records, and then the rest of the window as one atomic batch. It
    /// becomes durable with the next flush.
    pub(crate) fn write(&self, window: &WriteWindow) -> io::Result<()> {
        for reader in self.history_readers.lock().iter().filter_map(Weak::upgrade) {
            reader.before_window(window.applied.index);
        }
        let incomplete = self.write_records(window)?;
        self.move_failed_jobs(window)?;
        let meta = &rocks::family(&self.db, META_CF)?;
        let bodies = &rocks::family(&self.db, BODIES_CF)?;
        let mut batch = WriteBatch::with_capacity_bytes(window.bytes);
        self.remove_resolved_jobs(window, &mut batch)?;
        // RocksDB inserts keys faster in sorted order.
        let mut rows: Vec<_> = window.rows.iter().collect();
        rows.sort_unstable_by_key(|(key, _)| *key);
        // Sorting also groups most rows by family, so the handle is looked up only when the family
        // changes.
        let mut family = (META_CF, meta.clone());
        for (key, row) in rows {
            let (family_name, db_key) = locate_row(*key);
            if family.0 != family_name {
                family = (family_name, rocks::family(&self.db, family_name)?);
            }
            let family = &family.1;
            match row {
                Some(row) => batch.put_cf(family, db_key, &window.encoded_rows[row.clone()]),
                None => batch.delete_cf(family, db_key),
            }
            if let (Key::HistorySegment(number), None) = (key, row) {
                self.delete_history_segment(*number, &mut batch);
            }
        }
        for (job, body) in &window.bodies {
            batch.put_cf(bodies, job.0.to_be_bytes(), body);
        }
        for job in &window.new_orphans {
            batch.put_cf(meta, orphan_key(*job), b"");
        }
        for job in &window.deleted_orphans {
            batch.delete_cf(meta, orphan_key(*job));
        }
        batch.put_cf(meta, APPLIED_KEY, codec::encode_position(window.applied));
        batch.put_cf(meta, DIGEST_KEY, window.digest.to_be_bytes());
        batch.put_cf(
            meta,
            MEMBERSHIP_KEY,
            codec::encode_membership(&window.membership),
        );
        self.copies
            .commit(&self.db, batch, incomplete, &window.deleted_bodies)
    }

    /// Makes all written windows durable, and blocks until they are. It also reports an earlier
    /// background error.
    pub(crate) fn flush(&self) -> io::Result<()> {
        let _family_list = self.family_list_lock.read();
        let families: Vec<_> = self.families().collect();
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db
            .flush_cfs_opt(&families.iter().collect::<Vec<_>>(), &options)
            .map_err(rocks::io_error)?;
        self.update_blob_gc()?;
        self.check_health()
    }

    fn families(&self) -> impl Iterator<Item = Arc<BoundColumnFamily<'_>>> {
        let names = FAMILIES.into_iter().chain([HISTORY_CF]);
        names.filter_map(|name| self.db.cf_handle(name))
    }

    /// Sets how many of the oldest blob files compactions may rewrite to remove deleted values.
    fn update_blob_gc(&self) -> io::Result<()> {
        [BODIES_CF, HISTORY_CF]
            .into_iter()
            .try_for_each(|name| self.update_blob_gc_of(name))
    }

    fn update_blob_gc_of(&self, name: &'static str) -> io::Result<()> {
        let Some(family) = &self.db.cf_handle(name) else {
            return Ok(());
        };
        let read_property = |property: &str| {
            let value = self.db.property_int_value_cf(family, property);
            value
                .map(Option::unwrap_or_default)
                .map_err(rocks::io_error)
        };
        let stats = BlobStats {
            files: read_property("rocksdb.num-blob-files")?,
            bytes: read_property("rocksdb.live-blob-file-size")?,
            garbage_bytes: read_property("rocksdb.live-blob-file-garbage-size")?,
            free_bytes: free_space(&self.dir_guard.path)?.free,
        };
        let cutoff = stats.gc_age_cutoff();
        let mut cutoffs = self.gc_age_cutoffs.lock();
        let current = cutoffs.entry(name).or_insert_with(|| "0".to_owned());
        if *current != cutoff {
            let option = ("blob_garbage_collection_age_cutoff", &*cutoff);
            self.db
                .set_options_cf(family, &[option])
                .map_err(rocks::io_error)?;
            *current = cutoff;
        }
        Ok(())
    }

    /// Returns an error if a background flush or compaction has failed.
    pub(crate) fn check_health(&self) -> io::Result<()> {
        rocks::check_health(&self.db, &self.background_error)
    }

    /// Returns a consistent view of the current state, which later writes do not affect.
    pub(super) fn read_view(&self) -> ReadView<'_> {
        ReadView::new(&self.db)
    }

    /// Reads the body of `job`, or returns `None` if it is not stored. Empty bodies are never
    /// stored, so an empty value marks a body that a salvage has discarded.
    pub(crate) fn body(&self, job: JobId) -> io::Result<Option<Bytes>> {
        Ok(read_body(&self.db, job)?.map(Bytes::from))
    }

    /// Creates a RocksDB checkpoint in the new directory `path`. It is durable, includes all
    /// windows written so far, and hard-links the table and blob files.
    pub(crate) fn checkpoint(&self, path: &Path) -> io::Result<()> {
        let _family_list = self.family_list_lock.read();
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(path))
            .map_err(rocks::io_error)
    }

    /// Returns the approximate size of the state in table files, blob files and memtables.
    pub(crate) fn bytes(&self) -> u64 {
        self.sum_properties(&[
            "rocksdb.live-sst-files-size",
            "rocksdb.live-blob-file-size",
            "rocksdb.cur-size-all-mem-tables",
        ])
    }

    fn sum_properties(&self, properties: &[&str]) -> u64 {
        let family_sum = |family| -> u64 {
            let value = |name: &&str| self.db.property_int_value_cf(&family, *name).ok()?;
            properties.iter().filter_map(value).sum()
        };
        self.families().map(family_sum).sum()
    }

    /// Returns the size of the table files, which is the data that compactions normally copy.
    pub(crate) fn table_bytes(&self) -> u64 {
        self.sum_properties(&["rocksdb.total-sst-files-size"])
    }

    /// Compacts all column families to free the space of deleted rows.
    pub(crate) fn compact(&self) -> io::Result<()> {
        self.update_blob_gc()?;
        let _family_list = self.family_list_lock.read();
        for family in self.families() {
            self.db
                .compact_range_cf(&family, None::<&[u8]>, None::<&[u8]>);
        }
        // Only now does RocksDB know which bodies are deleted. The others keep their blob files
        // until they are copied.
        self.update_blob_gc()?;
        let cutoffs = self.gc_age_cutoffs.lock().clone();
        for (name, _) in cutoffs.iter().filter(|(_, cutoff)| *cutoff == "1") {
            let mut options = CompactOptions::default();
            options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
            let family = rocks::family(&self.db, name)?;
            self.db
                .compact_range_cf_opt(&family, None::<&[u8]>, None::<&[u8]>, &options);
        }
        self.update_blob_gc()
    }

    /// Stores a raw row, to simulate a kind of row that only a newer version knows.
    #[cfg(test)]
    pub(crate) fn put_in_default_family(&self, name: &[u8], row: &[u8]) {
        let mut batch = WriteBatch::default();
        batch.put(name, row);
        rocks::write_without_wal(&self.db, batch).unwrap();
    }

    /// Deletes the bodies that have an orphan marker, along with the markers. Their jobs are
    /// deleted, and their pins belonged to an earlier process or another node.
    fn delete_orphaned_bodies(&self) -> io::Result<()> {
        let meta = &rocks::family(&self.db, META_CF)?;
        let (mut batch, mut orphans) = (WriteBatch::default(), Vec::new());
        for item in self.db.iterator_cf(
            meta,
            IteratorMode::From(ORPHAN_PREFIX, rocksdb::Direction::Forward),
        ) {
            let (key, _) = item.map_err(rocks::io_error)?;
            let Some(job) = key.strip_prefix(ORPHAN_PREFIX) else {
                break;
            };
            orphans.push(decode_job_key(job)?);
            batch.delete_cf(meta, &key);
        }
        if batch.is_empty() {
            return Ok(());
        }
        self.copies.commit(&self.db, batch, Vec::new(), &orphans)
    }
}

/// Whether `path` contains a table file, which shows that a database has existed there.
fn has_tables(path: &Path) -> io::Result<bool> {
    match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
        Ok(items) => {
            for item in items {
                if item?.path().extension().is_some_and(|kind| kind == "sst") {
                    return Ok(true);
                }
            }
            Ok(false)
        }
    }
}
