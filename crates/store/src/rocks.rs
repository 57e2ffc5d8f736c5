//! The basic options of every RocksDB database that a node opens, and the conversion of RocksDB's
//! errors.

use std::io;
use std::sync::{Arc, OnceLock};

use rocksdb::{BoundColumnFamily, DB, Error, ErrorKind, InfoLogger, LogLevel, Options};

/// The size at which RocksDB replaces its MANIFEST, which grows with every flush and is copied into
/// every snapshot. RocksDB raises this limit by itself for a state with many files.
const MANIFEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The first corruption or out-of-space error that RocksDB has logged. RocksDB otherwise exposes
/// only the number of background errors, not their kind.
#[derive(Clone, Default)]
pub(crate) struct BackgroundError(Arc<OnceLock<String>>);

impl BackgroundError {
    fn observe_log_line(&self, line: &str) {
        if line.contains("Corruption: ") || line.contains("No space left on device") {
            // Later errors are usually consequences of the first.
            let _ = self.0.set(line.to_owned());
        }
    }
}

/// Returns options under which an idle database writes nothing: it dumps no statistics and has no
/// log file of its own. Its messages go to `tracing` instead.
pub(crate) fn instance_options() -> (Options, BackgroundError) {
    let background_error = BackgroundError::default();
    let observer = background_error.clone();
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_max_background_jobs(2);
    options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
    options.set_info_logger(InfoLogger::new_callback_logger(
        LogLevel::Warn,
        move |level, line| {
            let line = line.trim_end();
            match level {
                LogLevel::Error | LogLevel::Fatal => {
                    observer.observe_log_line(line);
                    tracing::error!(line, "RocksDB");
                }
                LogLevel::Warn => tracing::warn!(line, "RocksDB"),
                // RocksDB logs a thousand lines of options whenever it opens a database.
                LogLevel::Debug | LogLevel::Info | LogLevel::Header => {
                    tracing::trace!(line, "RocksDB")
                }
            }
        },
    ));
    (options, background_error)
}

/// Bypasses RocksDB's write-ahead log, so that the batch becomes durable only with the next flush.
pub(crate) fn write_without_wal(db: &DB, batch: rocksdb::WriteBatch) -> io::Result<()> {
    db.write_without_wal(batch).map_err(io_error)
}

/// Returns the handle of an open column family.
pub(crate) fn family<'a>(db: &'a DB, name: &str) -> io::Result<Arc<BoundColumnFamily<'a>>> {
    db.cf_handle(name)
        .ok_or_else(|| io::Error::other(format!("RocksDB has no column family {name}")))
}

/// Returns an error if a background flush or compaction has failed. RocksDB would otherwise report
/// that only much later.
pub(crate) fn check_health(db: &DB, background_error: &BackgroundError) -> io::Result<()> {
    match db.property_int_value(rocksdb::properties::BACKGROUND_ERRORS) {
        Ok(None | Some(0)) => Ok(()),
        Ok(Some(count)) => Err(match background_error.0.get() {
            Some(message) if message.contains("No space left on device") => {
                io::Error::new(io::ErrorKind::StorageFull, message.clone())
            }
            Some(message) => io::Error::new(io::ErrorKind::InvalidData, message.clone()),
            None => io::Error::other(format!(
                "RocksDB reported {count} background error(s); see its warnings in the log"
            )),
        }),
        Err(error) => Err(io_error(error)),
    }
}

/// Converts an error from opening a database that should exist. Missing files, unexpected column
/// families and unreadable files count as damage, as corruption does.
pub(crate) fn open_error(error: Error) -> io::Error {
    let unreadable = ["No such file or directory", "Input/output error"];
    let is_damage = match error.kind() {
        ErrorKind::Corruption | ErrorKind::NotFound | ErrorKind::InvalidArgument => true,
        ErrorKind::IOError => unreadable.iter().any(|text| error.as_ref().contains(text)),
        _ => false,
    };
    if is_damage {
        io::Error::new(io::ErrorKind::InvalidData, error.into_string())
    } else {
        io_error(error)
    }
}

/// Converts a RocksDB error, keeping its message. Corruption becomes `InvalidData`, and a full disk
/// `StorageFull`.
pub(crate) fn io_error(error: Error) -> io::Error {
    let kind = match error.kind() {
        ErrorKind::Corruption => io::ErrorKind::InvalidData,
        ErrorKind::NotFound => io::ErrorKind::NotFound,
        _ if error.as_ref().contains("No space left on device") => io::ErrorKind::StorageFull,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error.into_string())
}

/// Whether a read failed because the data is damaged or unreadable, and not for a passing reason
/// such as a lack of file descriptors. RocksDB reports an unreadable sector only as text.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
    ) || error.to_string().contains("Input/output error")
}
