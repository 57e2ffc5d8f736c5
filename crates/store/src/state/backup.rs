//! The state as a backup. Nobody waits for it, and nothing of it is kept on disk.

use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use trellis_consensus::Position;
use trellis_queue::{JobRow, Machine, Row};
use trellis_rpc::{ClusterId, codec::decode_row, pb};
use trellis_types::NodeId;

use super::RocksStateStore;
use super::read_view::ReadView;
use crate::backup::BackupWriter;
use crate::codec;
use crate::snapshot::RateLimiter;

/// A moment of the state that is on its way to the disk.
#[derive(Debug)]
pub struct BackupPoint {
    position: Position,
    install_count: u64,
    jobs: u64,
    body_bytes: u64,
}

/// Whose state a backup is of.
#[derive(Clone, Debug)]
pub struct BackupMetadata {
    /// Which cluster.
    pub cluster: ClusterId,
    /// The node that writes it.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The version of its program.
    pub version: String,
}

/// Rows between two looks whether it may go on.
const ROWS_PER_CHECK: u64 = 10_000;

impl RocksStateStore {
    /// Marks the state as it is now for [`Self::save`]. Quick. To be called between two entries, when who
    /// is answered from the last one has its bodies.
    ///
    /// # Errors
    ///
    /// There is no state yet, or the disk has failed.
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

    /// Hands the state to `out` as a backup, piece by piece: as it was at `frozen`, or a moment later.
    /// Blocks for as long as that takes. Deleted jobs keep their room on disk meanwhile, so `may_go_on`
    /// is asked from time to time; what it refuses for is told to whoever reads the backup.
    ///
    /// # Errors
    ///
    /// What `out` said, or why the backup is not whole.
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
        let rows = view.rows().map_err(|error| read_failed(&error))?;

        let mut backup = BackupWriter::new(header, out)?;
        backup.add(meta_row, None, Bytes::new())?;
        let mut limiter = RateLimiter::new(false);
        for (row, count) in rows.zip(1_u64..) {
            let read = row.and_then(|(row, body)| {
                let job = match body.is_some() {
                    true => Some(decode_job(&row)?),
                    false => None,
                };
                Ok((row, job, body.unwrap_or_default()))
            });
            let (row, job, body) = match read {
                Ok(read) => read,
                Err(error) => {
                    backup.abort(format!("its state cannot be read: {error}"));
                    return Err(read_failed(&error));
                }
            };
            limiter.throttle(row.len() + body.len());
            backup.add(row, job.as_ref(), body)?;
            if count % ROWS_PER_CHECK == 0
                && let Err(reason) = may_continue()
            {
                backup.abort(reason.clone());
                return Err(io::Error::other(reason));
            }
        }
        backup.finish()
    }
}

fn decode_job(row: &[u8]) -> io::Result<JobRow> {
    match decode_row(row).map_err(codec::invalid_data)? {
        Row::Job(job) => Ok(job),
        other => Err(codec::invalid_data(format!(
            "unexpected row {:?} among the jobs",
            other.key()
        ))),
    }
}

/// The row of counters, and what stands before all rows.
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
    let written_at = SystemTime::now().duration_since(UNIX_EPOCH);
    let header = pb::BackupHeader {
        layout_version: crate::backup::LAYOUT_VERSION,
        feature_level: meta.feature_level,
        version: metadata.version.clone(),
        cluster: Bytes::copy_from_slice(&metadata.cluster.0.to_be_bytes()),
        node: metadata.node.0,
        node_name: metadata.name.clone(),
        position: Some(view.position()?.into()),
        digest,
        cluster_time_ms: meta.now.0,
        written_at_ms: written_at.map_or(0, |elapsed| elapsed.as_millis() as u64),
        jobs: point.jobs,
        body_bytes: point.body_bytes,
    };
    Ok((meta_row, header))
}
