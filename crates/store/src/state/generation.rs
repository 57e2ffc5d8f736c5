use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BoundColumnFamily, ColumnFamilyDescriptor, DB, FlushOptions, IteratorMode, Options, WriteBatch,
    WriteOptions,
};
use trellis_consensus::{Loaded, Membership, Position};
use trellis_queue::{Key, Row};
use trellis_rpc::queue::decode_row;
use trellis_types::{
    JobId,
    seeded::{Bug, planted},
};

use super::body_files::BodyFiles;
use super::families::{
    APPLIED, ARCHIVE, BODIES, DIGEST, FAMILIES, MACHINE, MEMBERSHIP, META, ORPHAN, WAITS,
    archive_options, family_options, orphan, place_of,
};
use super::front::Known;
use super::loading::{load_of, position_of};
use super::moment::Moment;
use super::window::Window;
use crate::codec;
use crate::free_space::free_space;
use crate::journal;
use crate::options::StateOptions;
use crate::rocks::{self, Troubles};

/// Tables and blob files that the state keeps open. While a snapshot is installed there are two
/// states, and all of them have to do with what clients leave (1,024 descriptors).
const OPEN_FILES: i32 = 384;

/// One RocksDB instance with a state in it. Installing a snapshot makes a new one; the old one's
/// files go when the last reader has let go of it.
pub(crate) struct Generation {
    pub(super) db: DB,
    pub(super) archive_options: Options,
    /// Held to flush, and exclusively to add a family. RocksDB chooses the families of a flush before it stops writes,
    /// so it could otherwise make a window durable without its history.
    pub(super) family_list: RwLock<()>,
    troubles: Troubles,
    number: u64,
    /// The share of files with bodies that compactions rewrite, as RocksDB was told.
    rewritten: Mutex<String>,
    // Dropped after the instance, in this order.
    remains: Remains,
}

/// Removes the folder, if nobody wants it any more.
struct Remains {
    path: PathBuf,
    obsolete: AtomicBool,
}

impl Drop for Remains {
    fn drop(&mut self) {
        if self.obsolete.load(Ordering::Relaxed)
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            // The next start removes it.
            tracing::warn!(path = %self.path.display(), %error, "cannot remove an old state");
        }
    }
}

impl Generation {
    /// Opens or creates the state in `path`.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the files are damaged; else what the disk said.
    pub(crate) fn open(path: &Path, number: u64, options: &StateOptions) -> io::Result<Self> {
        journal::check(path)?;
        let is_there = path.join("CURRENT").exists();
        if !is_there && (number > 1 || has_tables(path)?) {
            return Err(codec::invalid(format!(
                "generation {number} or its CURRENT file is missing"
            )));
        }
        let (mut instance, troubles) = rocks::instance_options();
        instance.create_if_missing(!is_there);
        instance.set_max_background_jobs(3);
        instance.set_max_open_files(OPEN_FILES);
        // The write-ahead log is off, so a flush of one family alone would leave a state that
        // never was.
        instance.set_atomic_flush(true);
        let mut families = family_options(options);
        let archive_options = archive_options(options);
        if is_there {
            let names = DB::list_cf(&instance, path).map_err(rocks::open_error)?;
            if names.iter().any(|name| name == ARCHIVE) {
                families.push(ColumnFamilyDescriptor::new(
                    ARCHIVE,
                    archive_options.clone(),
                ));
            }
        }
        let db = DB::open_cf_descriptors(&instance, path, families).map_err(rocks::open_error)?;
        let generation = Self {
            db,
            archive_options,
            family_list: RwLock::default(),
            troubles,
            number,
            rewritten: Mutex::new("0".to_owned()),
            remains: Remains {
                path: path.to_owned(),
                obsolete: AtomicBool::new(false),
            },
        };
        generation.drop_orphans()?;
        generation.drop_early_segments()?;
        Ok(generation)
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// The folder goes as soon as nobody reads in it any more.
    pub(crate) fn retire(&self) {
        self.remains.obsolete.store(true, Ordering::Relaxed);
    }

    /// Which entry the state is at, and the membership then.
    pub(crate) fn position(&self) -> io::Result<(Option<Position>, Membership)> {
        position_of(&self.db)
    }

    /// What windows need not delete because it was never here.
    ///
    /// # Errors
    ///
    /// As [`Generation::load`].
    pub(super) fn known(&self) -> io::Result<Known> {
        let mut known = Known::default();
        let meta = &rocks::family(&self.db, META)?;
        if let Some(row) = self.db.get_cf(meta, MACHINE).map_err(rocks::io_error)?
            && let Row::Meta(row) = decode_row(&row).map_err(codec::invalid)?
        {
            known.next_tube = row.next_tube;
            known.next_job = row.next_job;
            known.next_sequence = row.next_sequence;
        }
        let waits = &rocks::family(&self.db, WAITS)?;
        for item in self.db.iterator_cf(waits, IteratorMode::Start) {
            let (_, row) = item.map_err(rocks::io_error)?;
            if let Row::Wait(row) = decode_row(&row).map_err(codec::invalid)? {
                known.waits.insert(row.session);
            }
        }
        Ok(known)
    }

    /// Reads everything but the bodies, about 1 µs a job.
    ///
    /// # Errors
    ///
    /// `InvalidData` if it is no state; else what the disk said.
    pub(crate) fn load(&self) -> io::Result<Loaded> {
        load_of(&self.db)
    }

    /// Writes a window as one batch. It is durable with the next flush.
    ///
    /// # Errors
    ///
    /// What the disk said.
    pub(crate) fn write(&self, window: &Window) -> io::Result<()> {
        self.write_records(&window.records)?;
        let meta = &rocks::family(&self.db, META)?;
        let bodies = &rocks::family(&self.db, BODIES)?;
        let mut batch = WriteBatch::with_capacity_bytes(window.bytes);
        // In the order of the keys the disk finds one beside the other.
        let mut rows: Vec<_> = window.rows.iter().collect();
        rows.sort_unstable_by_key(|(key, _)| *key);
        // Looked up once for the rows of one family, which stand together.
        let mut family = (META, meta.clone());
        for (key, row) in rows {
            let (its, name) = place_of(*key);
            if family.0 != its {
                family = (its, rocks::family(&self.db, its)?);
            }
            let family = &family.1;
            match row {
                Some(row) => batch.put_cf(family, name, &window.text[row.clone()]),
                None => batch.delete_cf(family, name),
            }
            if let (Key::Segment(number), None) = (key, row) {
                self.delete_segment(*number, &mut batch);
            }
        }
        for (job, body) in &window.bodies {
            batch.put_cf(bodies, job.0.to_be_bytes(), body);
        }
        for job in &window.dropped {
            batch.delete_cf(bodies, job.0.to_be_bytes());
        }
        for job in &window.orphaned {
            batch.put_cf(meta, orphan(*job), b"");
        }
        for job in &window.settled {
            batch.delete_cf(meta, orphan(*job));
        }
        if planted(Bug::AppliedIndexNotAtomic) {
            let rows = std::mem::take(&mut batch);
            self.db
                .write_opt(rows, &unlogged())
                .map_err(rocks::io_error)?;
        }
        batch.put_cf(meta, APPLIED, codec::encode_position(window.applied));
        batch.put_cf(meta, DIGEST, window.digest.to_be_bytes());
        batch.put_cf(
            meta,
            MEMBERSHIP,
            codec::encode_membership(&window.membership),
        );
        self.db
            .write_opt(batch, &unlogged())
            .map_err(rocks::io_error)
    }

    /// Makes everything written before durable; blocks until it is.
    ///
    /// # Errors
    ///
    /// What the disk said, now or in the background before.
    pub(crate) fn flush(&self) -> io::Result<()> {
        let _list = self.family_list.read();
        let families: Vec<_> = self.families().collect();
        let mut how = FlushOptions::default();
        how.set_wait(true);
        self.db
            .flush_cfs_opt(&families.iter().collect::<Vec<_>>(), &how)
            .map_err(rocks::io_error)?;
        self.collect_bodies()?;
        self.health()
    }

    fn families(&self) -> impl Iterator<Item = Arc<BoundColumnFamily<'_>>> {
        let names = FAMILIES.into_iter().chain([ARCHIVE]);
        names.filter_map(|name| self.db.cf_handle(name))
    }

    /// Tells compactions how many of the oldest files with bodies they may rewrite to get rid of dead ones.
    fn collect_bodies(&self) -> io::Result<()> {
        let bodies = &rocks::family(&self.db, BODIES)?;
        let look = |property: &str| {
            let value = self.db.property_int_value_cf(bodies, property);
            value
                .map(Option::unwrap_or_default)
                .map_err(rocks::io_error)
        };
        let seen = BodyFiles {
            files: look("rocksdb.num-blob-files")?,
            bytes: look("rocksdb.live-blob-file-size")?,
            dead: look("rocksdb.live-blob-file-garbage-size")?,
            free: free_space(&self.remains.path)?.free,
        };
        let share = seen.to_rewrite();
        let mut known = self.rewritten.lock();
        if *known != share {
            let option = ("blob_garbage_collection_age_cutoff", &*share);
            self.db
                .set_options_cf(bodies, &[option])
                .map_err(rocks::io_error)?;
            *known = share;
        }
        Ok(())
    }

    /// `Err` if a flush or compaction failed behind our back.
    pub(crate) fn health(&self) -> io::Result<()> {
        rocks::health(&self.db, &self.troubles)
    }

    /// The state as it is now, whatever is written meanwhile.
    pub(super) fn moment(&self) -> Moment<'_> {
        Moment::of(&self.db)
    }

    /// The body of `job`, if it is there.
    pub(crate) fn body(&self, job: JobId) -> io::Result<Option<Bytes>> {
        let bodies = &rocks::family(&self.db, BODIES)?;
        let found = self.db.get_cf(bodies, job.0.to_be_bytes());
        Ok(found.map_err(rocks::io_error)?.map(Bytes::from))
    }

    /// Hard links of all files into the new folder `path`, consistent and durable, with all that
    /// was written before.
    pub(crate) fn checkpoint(&self, path: &Path) -> io::Result<()> {
        let _list = self.family_list.read();
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(path))
            .map_err(rocks::io_error)
    }

    /// Bytes on disk and in memtables, about.
    pub(crate) fn bytes(&self) -> u64 {
        self.sum_of(&[
            "rocksdb.live-sst-files-size",
            "rocksdb.live-blob-file-size",
            "rocksdb.cur-size-all-mem-tables",
        ])
    }

    fn sum_of(&self, properties: &[&str]) -> u64 {
        let of = |family| -> u64 {
            let value = |name: &&str| self.db.property_int_value_cf(&family, *name).ok()?;
            properties.iter().filter_map(value).sum()
        };
        self.families().map(of).sum()
    }

    /// Bytes of the tables on disk: what compactions copy.
    pub(crate) fn table_bytes(&self) -> u64 {
        self.sum_of(&["rocksdb.total-sst-files-size"])
    }

    /// Gives room of deleted rows back: for a disk that is nearly full.
    pub(crate) fn compact(&self) -> io::Result<()> {
        self.collect_bodies()?;
        let _list = self.family_list.read();
        for family in self.families() {
            self.db
                .compact_range_cf(&family, None::<&[u8]>, None::<&[u8]>);
        }
        Ok(())
    }

    /// As a newer version does.
    #[cfg(test)]
    pub(crate) fn put_in_default(&self, name: &[u8], row: &[u8]) {
        self.db.put_opt(name, row, &unlogged()).unwrap();
    }

    /// Bodies that were owed when the process ended, and whose job was gone.
    fn drop_orphans(&self) -> io::Result<()> {
        let meta = &rocks::family(&self.db, META)?;
        let bodies = &rocks::family(&self.db, BODIES)?;
        let mut batch = WriteBatch::default();
        for item in self.db.iterator_cf(
            meta,
            IteratorMode::From(ORPHAN, rocksdb::Direction::Forward),
        ) {
            let (key, _) = item.map_err(rocks::io_error)?;
            let Some(job) = key.strip_prefix(ORPHAN) else {
                break;
            };
            batch.delete_cf(bodies, job);
            batch.delete_cf(meta, &key);
        }
        if batch.is_empty() {
            return Ok(());
        }
        self.db
            .write_opt(batch, &unlogged())
            .map_err(rocks::io_error)
    }
}

/// Without a write-ahead log: durable with the next flush.
pub(super) fn unlogged() -> WriteOptions {
    let mut how = WriteOptions::default();
    how.disable_wal(true);
    how
}

/// Whether there is anything in `path` that a state has written once.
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
