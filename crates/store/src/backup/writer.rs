//! Encodes rows and bodies in the backup format.

use std::io;

use bytes::Bytes;
use prost::Message;
use prost::encoding::message;
use trellis_queue::{JobRow, JobState};
use trellis_rpc::codec::history::SavedHistory;
use trellis_rpc::pb::{self, backup_marker::Marker};
use zstd::bulk::Compressor;

use super::{BLOCK_BYTES, MARKER_PREFIX, SKIPPABLE_FRAME_MAGIC};

/// zstd's fastest regular level, because the node serves clients while it writes a backup.
const COMPRESSION_LEVEL: i32 = 1;

/// The protobuf field number of `records` in [`pb::BackupRecords`].
const RECORDS_FIELD: u32 = 1;

/// Writes a backup as a sequence of chunks: the header, one chunk per block, and the trailer.
pub(crate) struct BackupWriter<'a> {
    out: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    compressor: Compressor<'static>,
    /// The uncompressed records of the current block.
    block: Vec<u8>,
    trailer: pb::BackupTrailer,
    jobs: u64,
}

impl<'a> BackupWriter<'a> {
    /// Starts a backup by passing its header to `out`.
    pub(crate) fn new(
        header: pb::BackupHeader,
        out: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<Self> {
        let mut compressor = Compressor::new(COMPRESSION_LEVEL)?;
        // Plain zstd tools skip the markers, and verify only this checksum.
        compressor.include_checksum(true)?;
        out(encode_marker(Marker::Header(header)))?;
        Ok(Self {
            out,
            compressor,
            block: Vec::with_capacity(BLOCK_BYTES),
            trailer: pb::BackupTrailer {
                failed_jobs: Some(0),
                ..pb::BackupTrailer::default()
            },
            jobs: 0,
        })
    }

    /// Adds an encoded row. For a job, `job` is the decoded row and `body` its body; otherwise
    /// `body` is empty.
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
        // In protobuf, concatenating the elements of a repeated field yields a valid message.
        message::encode(
            RECORDS_FIELD,
            &pb::BackupRecord { row, body },
            &mut self.block,
        );
        self.close_block_if_full()
    }

    /// Adds a part of message history, which must follow all rows. Returns its uncompressed size.
    pub(crate) fn add_history(&mut self, part: SavedHistory) -> io::Result<usize> {
        let content = part.encode();
        *self.trailer.failed_jobs.get_or_insert(0) += content.failed_jobs.len() as u64;
        content.encode(&mut self.block)?;
        self.close_block_if_full()?;
        Ok(content.encoded_len())
    }

    fn close_block_if_full(&mut self) -> io::Result<()> {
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

    /// Writes the last block and the trailer.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        if !self.block.is_empty() {
            self.close_block()?;
        }
        (self.out)(encode_marker(Marker::Trailer(self.trailer)))
    }

    /// Ends the backup with `reason` in place of the trailer.
    pub(crate) fn abort(self, reason: String) {
        // If this fails too, the reader still notices that the trailer is missing.
        let _ = (self.out)(encode_marker(Marker::Aborted(reason)));
    }
}

/// Encodes a marker as a skippable zstd frame.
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
