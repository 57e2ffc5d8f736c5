//! The state as a backup. Nobody waits for it, and nothing of it is kept on disk.

use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use trellis_consensus::Position;
use trellis_queue::{JobRow, Machine, Row};
use trellis_rpc::{ClusterId, pb, queue::decode_row};
use trellis_types::NodeId;

use super::StateMirror;
use super::moment::Moment;
use crate::backup::BackupWriter;
use crate::codec;
use crate::snapshot::Pace;

/// A moment of the state that is on its way to the disk.
#[derive(Debug)]
pub struct Frozen {
    upto: Position,
    epoch: u64,
    jobs: u64,
    body_bytes: u64,
}

/// Whose state a backup is of.
#[derive(Clone, Debug)]
pub struct BackupOrigin {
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
const LOOK_ROWS: u64 = 10_000;

impl StateMirror {
    /// Marks the state as it is now for [`Self::save`]. Quick. To be called between two entries, when who
    /// is answered from the last one has its bodies.
    ///
    /// # Errors
    ///
    /// There is no state yet, or the disk has failed.
    pub fn freeze(&self, machine: &Machine) -> io::Result<Frozen> {
        self.shared.failure.check()?;
        let (upto, epoch) = self.shared.freeze(machine)?;
        let server = machine.server();
        Ok(Frozen {
            upto,
            epoch,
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
    pub fn save(
        &self,
        frozen: &Frozen,
        origin: &BackupOrigin,
        may_go_on: &dyn Fn() -> Result<(), String>,
        out: &mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.shared.wait_written(frozen.upto.index, frozen.epoch)? {
            return Err(io::Error::other(
                "this node has just received its state from the leader: try again",
            ));
        }
        let generation = self.shared.generation();
        let moment = generation.moment();
        let damaged = |error: &io::Error| {
            let what = "cannot read the state";
            self.shared.failure.because(what, error)
        };
        let Some(digest) = moment.digest().map_err(|error| damaged(&error))? else {
            return Err(io::Error::other(
                "an older version wrote this node's state: try again after the next put",
            ));
        };
        let (counters, head) =
            head(&moment, digest, frozen, origin).map_err(|error| damaged(&error))?;
        let rows = moment.rows().map_err(|error| damaged(&error))?;

        let mut backup = BackupWriter::begin(head, out)?;
        backup.add(counters, None, Bytes::new())?;
        let mut pace = Pace::begin(false);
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
                    backup.give_up(format!("its state cannot be read: {error}"));
                    return Err(damaged(&error));
                }
            };
            pace.keep(row.len() + body.len());
            backup.add(row, job.as_ref(), body)?;
            if count % LOOK_ROWS == 0
                && let Err(why) = may_go_on()
            {
                backup.give_up(why.clone());
                return Err(io::Error::other(why));
            }
        }
        backup.finish()
    }
}

fn decode_job(row: &[u8]) -> io::Result<JobRow> {
    match decode_row(row).map_err(codec::invalid)? {
        Row::Job(job) => Ok(job),
        other => Err(codec::invalid(format!(
            "unexpected row {:?} among the jobs",
            other.key()
        ))),
    }
}

/// The row of counters, and what stands before all rows.
fn head(
    moment: &Moment<'_>,
    digest: u64,
    frozen: &Frozen,
    origin: &BackupOrigin,
) -> io::Result<(Bytes, pb::BackupHead)> {
    let counters = moment.counters()?;
    let Row::Meta(meta) = decode_row(&counters).map_err(codec::invalid)? else {
        return Err(codec::invalid("the counters row has an unexpected type"));
    };
    let written = SystemTime::now().duration_since(UNIX_EPOCH);
    let head = pb::BackupHead {
        layout: crate::backup::LAYOUT,
        level: meta.feature_level,
        version: origin.version.clone(),
        cluster: Bytes::copy_from_slice(&origin.cluster.0.to_be_bytes()),
        node: origin.node.0,
        node_name: origin.name.clone(),
        position: Some(moment.position()?.into()),
        digest,
        at: meta.now.0,
        written: written.map_or(0, |since| since.as_millis() as u64),
        jobs: frozen.jobs,
        body_bytes: frozen.body_bytes,
    };
    Ok((counters, head))
}
