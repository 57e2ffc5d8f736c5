//! Writes a backup from a state machine in memory, for imports.

use std::io;

use bytes::Bytes;
use trellis_consensus::Position;
use trellis_queue::{Machine, Row};
use trellis_rpc::{codec::append_row, pb};
use trellis_types::{JobId, NodeId};

use super::{BackupWriter, LAYOUT_VERSION};

/// Writes a backup of `machine`, whose jobs have not been part of any cluster, and passes it to
/// `out` in chunks. `read_body` supplies the body of each job.
///
/// `written_at_ms` is the Unix time that corresponds to the state machine's current time.
pub fn compose_backup(
    machine: &Machine,
    version: &str,
    written_at_ms: u64,
    read_body: &mut dyn FnMut(JobId) -> io::Result<Bytes>,
    out: &mut dyn FnMut(Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    let server = machine.server();
    // The backup needs a log position, so pretend that a single entry created this state.
    let position = Position {
        term: 1,
        leader: NodeId(0),
        index: 1,
    };
    let header = pb::BackupHeader {
        layout_version: LAYOUT_VERSION,
        feature_level: server.feature_level,
        version: version.to_owned(),
        cluster: Bytes::from_static(&[0; 16]),
        node: 0,
        node_name: "import".to_owned(),
        position: Some(position.into()),
        digest: machine.digest(),
        cluster_time_ms: machine.now().0,
        written_at_ms,
        jobs: server.ready + server.reserved + server.delayed + server.buried,
        body_bytes: server.job_bytes,
        only_tubes: String::new(),
    };
    let mut backup = BackupWriter::new(header, out)?;
    for row in machine.rows() {
        let mut encoded = Vec::new();
        append_row(&row, &mut encoded);
        match row {
            Row::Job(job) => backup.add(encoded.into(), Some(&job), read_body(job.id)?)?,
            _ => backup.add(encoded.into(), None, Bytes::new())?,
        }
    }
    backup.finish()
}
