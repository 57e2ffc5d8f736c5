use std::io;

use bytes::Bytes;
use prost::Message;
use prost::encoding::message;
use trellis_queue::{JobRow, JobState};
use trellis_rpc::pb::{self, backup_marker::Marker};
use zstd::bulk::Compressor;

use super::{BLOCK_BYTES, MARKER_PREFIX, SKIPPABLE_FRAME_MAGIC};

/// zstd's quickest ordinary level: the node has clients to serve.
const COMPRESSION_LEVEL: i32 = 1;

/// The field of [`pb::BackupRecords`].
const RECORDS_FIELD: u32 = 1;

/// Writes a backup, piece by piece.
pub(crate) struct BackupWriter<'a> {
    out: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    compressor: Compressor<'static>,
    /// The open block.
    block: Vec<u8>,
    trailer: pb::BackupTrailer,
    jobs: u64,
}

impl<'a> BackupWriter<'a> {
    /// Begins with `head`; pieces go to `out`, a block each.
    ///
    /// # Errors
    ///
    /// What `out` said.
    pub(crate) fn new(
        header: pb::BackupHeader,
        out: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<Self> {
        let mut compressor = Compressor::new(COMPRESSION_LEVEL)?;
        // For those who read it with zstd alone.
        compressor.include_checksum(true)?;
        out(encode_marker(Marker::Header(header)))?;
        Ok(Self {
            out,
            compressor,
            block: Vec::with_capacity(BLOCK_BYTES),
            trailer: pb::BackupTrailer::default(),
            jobs: 0,
        })
    }

    /// Adds a row as it lies in the state; `job` is what it is, if it is one, and `body` that job's.
    ///
    /// # Errors
    ///
    /// What `out` said.
    pub(crate) fn add(&mut self, row: Bytes, job: Option<&JobRow>, body: Bytes) -> io::Result<()> {
        let trailer = &mut self.trailer;
        trailer.rows += 1;
        trailer.body_bytes += body.len() as u64;
        if let Some(job) = job {
            self.jobs += 1;
            *match job.state {
                JobState::Ready => &mut trailer.ready,
                JobState::Delayed { .. } => &mut trailer.delayed,
                JobState::Reserved { .. } => &mut trailer.reserved,
                JobState::Buried { .. } => &mut trailer.buried,
            } += 1;
        }
        // Messages one behind the other are one message with the fields of all.
        message::encode(
            RECORDS_FIELD,
            &pb::BackupRecord { row, body },
            &mut self.block,
        );
        if self.block.len() < BLOCK_BYTES {
            return Ok(());
        }
        self.close_block()
    }

    fn close_block(&mut self) -> io::Result<()> {
        let frame = self.compressor.compress(&self.block)?;
        let too_large = |_| io::Error::other("a backup block is too large");
        self.trailer.blocks += 1;
        let mut chunk = encode_marker(Marker::Block(pb::BackupBlock {
            number: self.trailer.blocks,
            compressed_bytes: frame.len().try_into().map_err(too_large)?,
            crc: crc32c::crc32c(&frame),
            uncompressed_bytes: self.block.len().try_into().map_err(too_large)?,
            jobs: self.jobs,
        }));
        chunk.extend_from_slice(&frame);
        self.block.clear();
        (self.out)(chunk)
    }

    /// Makes it whole.
    ///
    /// # Errors
    ///
    /// What `out` said.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        if !self.block.is_empty() {
            self.close_block()?;
        }
        (self.out)(encode_marker(Marker::Trailer(self.trailer)))
    }

    /// Says why the rest will never come, if anybody still listens.
    pub(crate) fn abort(self, reason: String) {
        // The reader sees that the end is missing.
        let _ = (self.out)(encode_marker(Marker::Aborted(reason)));
    }
}

/// A skippable frame.
fn encode_marker(mark: Marker) -> Vec<u8> {
    let message = pb::BackupMarker { marker: Some(mark) }.encode_to_vec();
    let bytes = (MARKER_PREFIX.len() + 4 + message.len()) as u32;
    let crc = crc32c::crc32c(&message).to_le_bytes();
    [
        &SKIPPABLE_FRAME_MAGIC[..],
        &bytes.to_le_bytes(),
        MARKER_PREFIX,
        &crc,
        &message,
    ]
    .concat()
}
