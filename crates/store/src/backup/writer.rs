use std::io;

use bytes::Bytes;
use prost::Message;
use prost::encoding::message;
use trellis_queue::{JobRow, JobState};
use trellis_rpc::pb::{self, backup_mark::Mark};
use zstd::bulk::Compressor;

use super::{BLOCK_BYTES, SKIPPABLE, WORD};

/// zstd's quickest ordinary level: the node has clients to serve.
const COMPRESSION: i32 = 1;

/// The field of [`pb::BackupRecords`].
const RECORDS: u32 = 1;

/// Writes a backup, piece by piece.
pub(crate) struct BackupWriter<'a> {
    out: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    compressor: Compressor<'static>,
    /// The open block.
    plain: Vec<u8>,
    end: pb::BackupEnd,
    jobs: u64,
}

impl<'a> BackupWriter<'a> {
    /// Begins with `head`; pieces go to `out`, a block each.
    ///
    /// # Errors
    ///
    /// What `out` said.
    pub(crate) fn begin(
        head: pb::BackupHead,
        out: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<Self> {
        let mut compressor = Compressor::new(COMPRESSION)?;
        // For those who read it with zstd alone.
        compressor.include_checksum(true)?;
        out(mark(Mark::Head(head)))?;
        Ok(Self {
            out,
            compressor,
            plain: Vec::with_capacity(BLOCK_BYTES),
            end: pb::BackupEnd::default(),
            jobs: 0,
        })
    }

    /// Adds a row as it lies in the state; `job` is what it is, if it is one, and `body` that job's.
    ///
    /// # Errors
    ///
    /// What `out` said.
    pub(crate) fn add(&mut self, row: Bytes, job: Option<&JobRow>, body: Bytes) -> io::Result<()> {
        let end = &mut self.end;
        end.rows += 1;
        end.body_bytes += body.len() as u64;
        if let Some(job) = job {
            self.jobs += 1;
            *match job.state {
                JobState::Ready => &mut end.ready,
                JobState::Delayed { .. } => &mut end.delayed,
                JobState::Reserved { .. } => &mut end.reserved,
                JobState::Buried { .. } => &mut end.buried,
            } += 1;
        }
        // Messages one behind the other are one message with the fields of all.
        message::encode(RECORDS, &pb::BackupRecord { row, body }, &mut self.plain);
        if self.plain.len() < BLOCK_BYTES {
            return Ok(());
        }
        self.close_block()
    }

    fn close_block(&mut self) -> io::Result<()> {
        let frame = self.compressor.compress(&self.plain)?;
        let too_large = |_| io::Error::other("a backup block is too large");
        self.end.blocks += 1;
        let mut piece = mark(Mark::Block(pb::BackupBlock {
            number: self.end.blocks,
            bytes: frame.len().try_into().map_err(too_large)?,
            crc: crc32c::crc32c(&frame),
            plain_bytes: self.plain.len().try_into().map_err(too_large)?,
            jobs: self.jobs,
        }));
        piece.extend_from_slice(&frame);
        self.plain.clear();
        (self.out)(piece)
    }

    /// Makes it whole.
    ///
    /// # Errors
    ///
    /// What `out` said.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        if !self.plain.is_empty() {
            self.close_block()?;
        }
        (self.out)(mark(Mark::End(self.end)))
    }

    /// Says why the rest will never come, if anybody still listens.
    pub(crate) fn give_up(self, why: String) {
        // The reader sees that the end is missing.
        let _ = (self.out)(mark(Mark::Broken(why)));
    }
}

/// A skippable frame.
fn mark(mark: Mark) -> Vec<u8> {
    let message = pb::BackupMark { mark: Some(mark) }.encode_to_vec();
    let bytes = (WORD.len() + 4 + message.len()) as u32;
    let crc = crc32c::crc32c(&message).to_le_bytes();
    [&SKIPPABLE[..], &bytes.to_le_bytes(), WORD, &crc, &message].concat()
}
