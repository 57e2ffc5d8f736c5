//! Reads a backup block by block.

use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;
use prost::Message;
use trellis_consensus::UnsupportedLevelError;
use trellis_queue::Row;
use trellis_rpc::{
    ClusterId,
    codec::{decode_row, history::SavedHistory},
    pb::{self, backup_marker::Marker},
};
use trellis_types::GroupId;

use super::{
    BLOCK_BYTES_MAX, BackupError, LAYOUT_VERSION, MARKER_BYTES_MAX, MARKER_PREFIX,
    SKIPPABLE_FRAME_MAGIC,
};

/// Which shard a backup belongs to, and which clusters preceded the one that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupLineage {
    /// 0 for an unsharded cluster.
    pub group: GroupId,
    /// The clusters from which it was restored or recovered, oldest first.
    pub ancestors: Vec<ClusterId>,
}

/// Reads a backup block by block, verifying the number and checksum of each. It also exposes the
/// raw bytes, so that a caller can copy the backup while checking it.
pub struct BackupReader<R> {
    input: R,
    /// The number of bytes read so far.
    offset: u64,
    /// The raw bytes of the part that was read last: the header, a block with its marker, or the
    /// trailer.
    raw: Vec<u8>,
    /// The offset of the compressed block in `raw`.
    block_start: usize,
    header: pb::BackupHeader,
    /// The marker of the current block. Its number is 0 before the first block.
    block: pb::BackupBlock,
    trailer: Option<pb::BackupTrailer>,
    lineage: Option<BackupLineage>,
}

impl<R: Read> BackupReader<R> {
    /// Returns a reader that has not read the header yet.
    fn new(input: R) -> Self {
        Self {
            input,
            offset: 0,
            raw: Vec::new(),
            block_start: 0,
            header: pb::BackupHeader::default(),
            block: pb::BackupBlock::default(),
            trailer: None,
            lineage: None,
        }
    }

    /// Reads the header, and checks that this binary supports the backup.
    pub fn open(input: R) -> Result<Self, BackupError> {
        let mut reader = Self::new(input);
        match reader.read_marker() {
            Ok(Marker::Header(header)) => reader.header = header,
            Ok(Marker::Aborted(reason)) => return Err(BackupError::Aborted(reason)),
            Ok(_) => return Err(BackupError::NotABackup),
            // Without the magic number, the input is some other file and not a damaged backup.
            Err(_)
                if !SKIPPABLE_FRAME_MAGIC.starts_with(&reader.raw[..reader.raw.len().min(4)]) =>
            {
                return Err(BackupError::NotABackup);
            }
            Err(error) => return Err(error),
        }
        let header = &reader.header;
        if header.layout_version > LAYOUT_VERSION
            || UnsupportedLevelError::check(header.feature_level).is_err()
        {
            let version = header.version.clone();
            return Err(BackupError::TooNew { version });
        }
        Ok(reader)
    }

    pub fn header(&self) -> &pb::BackupHeader {
        &self.header
    }

    /// Returns the trailer with the backup's totals, or `None` until all blocks have been read.
    pub fn trailer(&self) -> Option<&pb::BackupTrailer> {
        self.trailer.as_ref()
    }

    /// Returns the backup's shard and ancestors, or `None` until the first block has been read.
    pub fn lineage(&self) -> Option<&BackupLineage> {
        self.lineage.as_ref()
    }

    /// Returns the number of jobs up to and including the current block.
    pub fn jobs(&self) -> u64 {
        self.block.jobs
    }

    pub fn bytes_read(&self) -> u64 {
        self.offset
    }

    /// Returns the raw bytes of the part that was read last. Concatenating these after every step
    /// reproduces the backup.
    pub fn raw(&self) -> &[u8] {
        &self.raw
    }

    /// Reads and verifies the next block. Returns false after the last block, once the trailer has
    /// confirmed that the backup is complete.
    pub fn next_block(&mut self) -> Result<bool, BackupError> {
        if self.trailer.is_some() {
            return Ok(false);
        }
        match self.read_marker()? {
            Marker::Block(block) => {
                let is_next = block.number == self.block.number + 1;
                if !is_next
                    || block.compressed_bytes > BLOCK_BYTES_MAX
                    || block.uncompressed_bytes > BLOCK_BYTES_MAX
                {
                    let detail = format!("the marker belongs to block {}", block.number);
                    return Err(BackupError::damaged(self.location(), detail));
                }
                self.block_start = self.raw.len();
                self.read(u64::from(block.compressed_bytes))?;
                if crc32c::crc32c(&self.raw[self.block_start..]) != block.crc {
                    return Err(BackupError::damaged(self.location(), "checksum mismatch"));
                }
                self.block = block;
                if self.block.number == 1 {
                    self.lineage = self.read_lineage()?;
                }
                Ok(true)
            }
            Marker::Trailer(trailer) => {
                if trailer.blocks != self.block.number {
                    let detail = format!(
                        "expected {} blocks, found {}",
                        trailer.blocks, self.block.number
                    );
                    return Err(BackupError::damaged("the trailer", detail));
                }
                let mut extra = [0];
                if read_some(&mut self.input, &mut extra).map_err(BackupError::Read)? > 0 {
                    return Err(BackupError::damaged("after the trailer", "unexpected data"));
                }
                self.trailer = Some(trailer);
                Ok(false)
            }
            Marker::Aborted(reason) => Err(BackupError::Aborted(reason)),
            Marker::Header(_) => Err(BackupError::damaged(self.location(), "duplicate header")),
        }
    }

    /// Decompresses the current block, and returns its rows.
    pub fn records(&self) -> Result<Vec<pb::BackupRecord>, BackupError> {
        Ok(self.decompress()?.records)
    }

    /// Decompresses the current block, and returns its rows and its parts of message history. Those
    /// follow all rows of the backup.
    pub fn content(&self) -> Result<(Vec<pb::BackupRecord>, Vec<SavedHistory>), BackupError> {
        let block = self.decompress()?;
        let history = SavedHistory::decode(&block).map_err(|error| self.damaged_block(error))?;
        Ok((block.records, history))
    }

    fn decompress(&self) -> Result<pb::BackupRecords, BackupError> {
        let decompressed = zstd::bulk::decompress(
            &self.raw[self.block_start..],
            self.block.uncompressed_bytes as usize,
        )
        .map_err(|error| self.damaged_block(error))?;
        pb::BackupRecords::decode(Bytes::from(decompressed))
            .map_err(|error| self.damaged_block(error))
    }

    fn damaged_block(&self, detail: impl std::fmt::Display) -> BackupError {
        BackupError::damaged(format!("block {}", self.block.number), detail)
    }

    /// Reads the meta row, with which the backups of all releases begin.
    fn read_lineage(&self) -> Result<Option<BackupLineage>, BackupError> {
        let meta = self
            .records()?
            .iter()
            .find_map(|record| match decode_row(&record.row) {
                Ok(Row::Meta(meta)) => Some(meta),
                _ => None,
            });
        Ok(meta.map(|meta| BackupLineage {
            group: meta.group(),
            ancestors: (meta.replaced_clusters.iter())
                .filter(|replaced| replaced.group == meta.group())
                .map(|replaced| ClusterId::from_halves(replaced.cluster_id))
                .collect(),
        }))
    }

    /// Describes the part that is being read, for error messages.
    fn location(&self) -> String {
        if self.header.layout_version == 0 {
            return "the header".to_owned();
        }
        let start = self.offset - self.raw.len() as u64;
        format!("block {} at byte {start}", self.block.number + 1)
    }

    fn read_marker(&mut self) -> Result<Marker, BackupError> {
        self.raw.clear();
        self.block_start = 0;
        self.read(8)?;
        let (magic, bytes) = self.raw.split_at(4);
        let bytes = bytes.try_into().map_or(0, u32::from_le_bytes);
        if magic != SKIPPABLE_FRAME_MAGIC || bytes > MARKER_BYTES_MAX {
            return Err(BackupError::damaged(
                self.location(),
                "the marker is missing",
            ));
        }
        self.read(u64::from(bytes))?;
        let content = self.raw[8..].strip_prefix(MARKER_PREFIX);
        let Some((crc, message)) = content.and_then(|content| content.split_first_chunk::<4>())
        else {
            return Err(BackupError::damaged(
                self.location(),
                "the marker is not a Trellis marker",
            ));
        };
        if crc32c::crc32c(message) != u32::from_le_bytes(*crc) {
            return Err(BackupError::damaged(
                self.location(),
                "checksum mismatch in the marker",
            ));
        }
        match pb::BackupMarker::decode(message) {
            Ok(pb::BackupMarker {
                marker: Some(marker),
            }) => Ok(marker),
            Ok(_) => Err(BackupError::damaged(self.location(), "the marker is empty")),
            Err(error) => Err(BackupError::damaged(self.location(), error)),
        }
    }

    /// Appends `bytes` bytes of input to `raw`. The buffer grows as data arrives, so a wrong length
    /// cannot cause a large allocation.
    fn read(&mut self, bytes: u64) -> Result<(), BackupError> {
        let read = (&mut self.input).take(bytes).read_to_end(&mut self.raw);
        let read = read.map_err(BackupError::Read)? as u64;
        self.offset += read;
        if read < bytes {
            return Err(BackupError::Truncated {
                length: self.offset,
                location: self.location(),
            });
        }
        Ok(())
    }
}

impl<R: Read + Seek> BackupReader<R> {
    /// Seeks so that block `number` is read next. `offset` is the value that [`Self::bytes_read`]
    /// had before that block.
    pub fn seek_to_block(&mut self, number: u64, offset: u64) -> Result<(), BackupError> {
        self.input
            .seek(SeekFrom::Start(offset))
            .map_err(BackupError::Read)?;
        self.offset = offset;
        self.trailer = None;
        self.block = pb::BackupBlock {
            number: number.saturating_sub(1),
            ..pb::BackupBlock::default()
        };
        Ok(())
    }
}

/// Returns the trailer if `tail` ends with one. This checks a file for completeness without reading
/// all of it.
pub fn find_trailer(tail: &[u8]) -> Option<pb::BackupTrailer> {
    let starts = (0..tail.len()).filter(|start| tail[*start..].starts_with(&SKIPPABLE_FRAME_MAGIC));
    starts.rev().find_map(|start| {
        let mut reader = BackupReader::new(&tail[start..]);
        match reader.read_marker() {
            Ok(Marker::Trailer(trailer)) if reader.input.is_empty() => Some(trailer),
            _ => None,
        }
    })
}

fn read_some(input: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match input.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}
