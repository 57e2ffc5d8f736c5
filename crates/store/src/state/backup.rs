//! Streams a backup from the stored state while the node keeps running (ADR 0011).
//!
//! The backup reads from a RocksDB snapshot, so it neither blocks `apply` nor copies any files.

use std::io;

use bytes::Bytes;
use trellis_consensus::Position;
use trellis_queue::{Machine, Row};
use trellis_rpc::{ClusterId, codec::decode_row, pb};
use trellis_types::{NodeId, Timestamp};

use super::RocksStateStore;
use super::read_view::{ReadView, StoredRow};
use super::saved_history::read_history;
use super::tube_rows::rows_of_tubes;
use crate::backup::BackupWriter;
use crate::codec;
use crate::snapshot::RateLimiter;

/// The applied position that a backup must include, with the totals at that position for progress
/// reports.
#[derive(Debug)]
pub struct BackupPoint {
    position: Position,
    install_count: u64,
    jobs: u64,
    body_bytes: u64,
}

/// Identifies the source of a backup in its header.
#[derive(Clone, Debug)]
pub struct BackupMetadata {
    pub cluster: ClusterId,
    /// The node that writes the backup.
    pub node: NodeId,
    /// That node's name.
    pub name: String,
    /// That node's version of Trellis.
    pub version: String,
    /// The current cluster time, if that node knows it.
    pub cluster_time: Option<Timestamp>,
    /// The current time, in milliseconds since 1970.
    pub wall_ms: u64,
    /// A tube name, or a prefix followed by `*`, if the backup is to hold only those tubes.
    pub only_tubes: Option<String>,
}

/// The number of rows or parts of history between two calls of `may_continue`.
const ROWS_PER_CHECK: u64 = 10_000;

/// Why a backup ends early.
enum Interruption {
    /// The state cannot be read, which stops the store.
    Read(io::Error),
    /// The node cannot complete the backup, and tells the reader why.
    Refusal(io::Error),
    /// The reader is gone.
    Write(io::Error),
}

impl From<io::Error> for Interruption {
    fn from(error: io::Error) -> Self {
        Self::Read(error)
    }
}

/// Limits the rate of a backup, and asks periodically whether it may continue.
struct Pace<'a> {
    limiter: RateLimiter,
    rows: u64,
    may_continue: &'a dyn Fn() -> Result<(), String>,
}

impl Pace<'_> {
    fn after_row(&mut self, bytes: usize) -> Result<(), Interruption> {
        self.limiter.throttle(bytes);
        self.rows += 1;
        if !self.rows.is_multiple_of(ROWS_PER_CHECK) {
            return Ok(());
        }
        (self.may_continue)().map_err(|reason| Interruption::Refusal(io::Error::other(reason)))
    }
}

impl RocksStateStore {
    /// Closes the open window, and returns the position for [`Self::write_backup`]. This does not
    /// wait for the disk. It must be called between two entries, after the replies to the last
    /// entry have pinned their bodies.
    ///
    /// # Errors
    ///
    /// No entry has been applied yet, or the store has stopped.
    pub fn begin_backup(&self, machine: &Machine) -> io::Result<BackupPoint> {
        self.context.failure.check()?;
        let (position, install_count) = self.context.close_pending_window(machine)?;
        let server = machine.server();
        Ok(BackupPoint {
            position,
            install_count,
            jobs: server.ready + server.reserved + server.delayed + server.buried,
            body_bytes: server.job_bytes,
        })
    }

    /// Writes a backup of the state at `point` or slightly later, and passes it to `out` in chunks.
    /// This blocks until the backup is complete.
    ///
    /// Deleted jobs keep their disk space meanwhile, so `may_continue` is called periodically. If
    /// it returns an error, the backup is aborted, and the reason is written to it for its reader.
    pub fn write_backup(
        &self,
        point: &BackupPoint,
        metadata: &BackupMetadata,
        may_continue: &dyn Fn() -> Result<(), String>,
        out: &mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self
            .context
            .wait_written(point.position.index, point.install_count)?
        {
            return Err(io::Error::other(
                "this node has just received its state from the leader: try again",
            ));
        }
        let generation = self.context.generation();
        let view = generation.read_view();
        let read_failed = |error: &io::Error| {
            let action = "cannot read the state";
            self.context.failure.stop_on_error(action, error)
        };
        let Some(digest) = view.digest().map_err(|error| read_failed(&error))? else {
            return Err(io::Error::other(
                "an older version wrote this node's state: try again after the next put",
            ));
        };
        let (meta_row, header) =
            build_header(&view, digest, point, metadata).map_err(|error| read_failed(&error))?;
        let rows = select_rows(&view, metadata).map_err(|error| read_failed(&error))?;

        let mut backup = BackupWriter::new(header, out)?;
        backup.add(meta_row, None, Bytes::new())?;
        let mut pace = Pace {
            limiter: RateLimiter::new(false),
            rows: 0,
            may_continue,
        };
        let result = write_rows(rows, &mut backup, &mut pace).and_then(|()| {
            read_history(&generation, &view, metadata.only_tubes.as_deref(), |part| {
                pace.after_row(backup.add_history(part).map_err(Interruption::Write)?)
            })
        });
        match result {
            Ok(()) => backup.finish(),
            Err(Interruption::Read(error)) => {
                backup.abort(format!("its state cannot be read: {error}"));
                Err(read_failed(&error))
            }
            Err(Interruption::Refusal(error)) => {
                backup.abort(error.to_string());
                Err(error)
            }
            Err(Interruption::Write(error)) => Err(error),
        }
    }
}

fn write_rows(
    rows: impl Iterator<Item = io::Result<StoredRow>>,
    backup: &mut BackupWriter<'_>,
    pace: &mut Pace<'_>,
) -> Result<(), Interruption> {
    for row in rows {
        let (row, body) = row?;
        let job = body.as_ref().map(|_| codec::decode_job(&row)).transpose()?;
        let body = body.unwrap_or_default();
        // A restore would reject a backup that lacks a body.
        if let Some(job) = &job
            && job.body_bytes > 0
            && body.is_empty()
        {
            return Err(Interruption::Refusal(crate::error::discarded_body(job.id)));
        }
        let bytes = row.len() + body.len();
        backup
            .add(row, job.as_ref(), body)
            .map_err(Interruption::Write)?;
        pace.after_row(bytes)?;
    }
    Ok(())
}

fn select_rows<'v>(
    view: &'v ReadView<'_>,
    metadata: &BackupMetadata,
) -> io::Result<Box<dyn Iterator<Item = io::Result<StoredRow>> + 'v>> {
    Ok(match &metadata.only_tubes {
        Some(pattern) => Box::new(rows_of_tubes(view, pattern)?),
        None => Box::new(view.rows()?),
    })
}

/// Returns the encoded meta row, and the backup's header.
fn build_header(
    view: &ReadView<'_>,
    digest: u64,
    point: &BackupPoint,
    metadata: &BackupMetadata,
) -> io::Result<(Bytes, pb::BackupHeader)> {
    let meta_row = view.meta_row()?;
    let Row::Meta(meta) = decode_row(&meta_row).map_err(codec::invalid_data)? else {
        return Err(codec::invalid_data(
            "the counters row has an unexpected type",
        ));
    };
    let mut header = pb::BackupHeader {
        layout_version: crate::backup::LAYOUT_VERSION,
        feature_level: meta.feature_level,
        version: metadata.version.clone(),
        cluster: Bytes::copy_from_slice(&metadata.cluster.0.to_be_bytes()),
        node: metadata.node.0,
        node_name: metadata.name.clone(),
        position: Some(view.position()?.into()),
        digest,
        cluster_time_ms: meta.now.max(metadata.cluster_time.unwrap_or_default()).0,
        written_at_ms: metadata.wall_ms,
        jobs: point.jobs,
        body_bytes: point.body_bytes,
        only_tubes: String::new(),
    };
    if let Some(pattern) = &metadata.only_tubes {
        header.only_tubes.clone_from(pattern);
        header.digest = 0;
        header.jobs = 0;
        header.body_bytes = 0;
    }
    Ok((meta_row, header))
}
