use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;
use prost::Message;
use trellis_consensus::TooNew;
use trellis_rpc::pb::{self, backup_mark::Mark};

use super::{BLOCK_BYTES_MAX, BadBackup, LAYOUT, MARK_BYTES_MAX, SKIPPABLE, WORD};

/// Reads a backup block by block. Each is checked before it is handed out, and kept as it came for
/// whoever copies it.
pub struct BackupReader<R> {
    input: R,
    /// Bytes read so far.
    at: u64,
    /// What was read last, as it came: the head, a block with its mark, or the end.
    raw: Vec<u8>,
    /// Where in it the block begins.
    begin: usize,
    head: pb::BackupHead,
    /// What its mark says; of no block at first.
    block: pb::BackupBlock,
    end: Option<pb::BackupEnd>,
}

impl<R: Read> BackupReader<R> {
    /// One that has read nothing yet.
    fn before(input: R) -> Self {
        Self {
            input,
            at: 0,
            raw: Vec::new(),
            begin: 0,
            head: pb::BackupHead::default(),
            block: pb::BackupBlock::default(),
            end: None,
        }
    }

    /// Reads the head.
    ///
    /// # Errors
    ///
    /// [`BadBackup`].
    pub fn open(input: R) -> Result<Self, BadBackup> {
        let mut reader = Self::before(input);
        match reader.next_mark() {
            Ok(Mark::Head(head)) => reader.head = head,
            Ok(Mark::Broken(why)) => return Err(BadBackup::Broken(why)),
            Ok(_) => return Err(BadBackup::NotOurs),
            // What does not begin like one is something else.
            Err(_) if !SKIPPABLE.starts_with(&reader.raw[..reader.raw.len().min(4)]) => {
                return Err(BadBackup::NotOurs);
            }
            Err(error) => return Err(error),
        }
        let head = &reader.head;
        if head.layout > LAYOUT || TooNew::check(head.level).is_err() {
            let version = head.version.clone();
            return Err(BadBackup::Newer { version });
        }
        Ok(reader)
    }

    /// What it is a backup of.
    pub fn head(&self) -> &pb::BackupHead {
        &self.head
    }

    /// What it holds; `None` before all blocks are read.
    pub fn end(&self) -> Option<&pb::BackupEnd> {
        self.end.as_ref()
    }

    /// How many jobs were read, up to the end of the present block.
    pub fn jobs(&self) -> u64 {
        self.block.jobs
    }

    /// How many bytes were read.
    pub fn bytes(&self) -> u64 {
        self.at
    }

    /// What was read last, as it came: all of these one behind the other are the backup.
    pub fn raw(&self) -> &[u8] {
        &self.raw
    }

    /// Goes on to the next block; `false` behind the last one, once it is sure that the backup is whole.
    ///
    /// # Errors
    ///
    /// [`BadBackup`].
    pub fn next_block(&mut self) -> Result<bool, BadBackup> {
        if self.end.is_some() {
            return Ok(false);
        }
        match self.next_mark()? {
            Mark::Block(block) => {
                let follows = block.number == self.block.number + 1;
                if !follows || block.bytes > BLOCK_BYTES_MAX || block.plain_bytes > BLOCK_BYTES_MAX
                {
                    let what = format!("the marker belongs to block {}", block.number);
                    return Err(BadBackup::damaged(self.place(), what));
                }
                self.begin = self.raw.len();
                self.read(u64::from(block.bytes))?;
                if crc32c::crc32c(&self.raw[self.begin..]) != block.crc {
                    return Err(BadBackup::damaged(self.place(), "checksum mismatch"));
                }
                self.block = block;
                Ok(true)
            }
            Mark::End(end) => {
                if end.blocks != self.block.number {
                    let what = format!(
                        "expected {} blocks, found {}",
                        end.blocks, self.block.number
                    );
                    return Err(BadBackup::damaged("the trailer", what));
                }
                let mut more = [0];
                if read_some(&mut self.input, &mut more).map_err(BadBackup::Read)? > 0 {
                    return Err(BadBackup::damaged("after the trailer", "unexpected data"));
                }
                self.end = Some(end);
                Ok(false)
            }
            Mark::Broken(why) => Err(BadBackup::Broken(why)),
            Mark::Head(_) => Err(BadBackup::damaged(self.place(), "duplicate header")),
        }
    }

    /// What the present block holds.
    ///
    /// # Errors
    ///
    /// [`BadBackup::Damaged`].
    pub fn records(&self) -> Result<Vec<pb::BackupRecord>, BadBackup> {
        let damaged = |error: &dyn std::fmt::Display| {
            BadBackup::damaged(format!("block {}", self.block.number), error)
        };
        let plain =
            zstd::bulk::decompress(&self.raw[self.begin..], self.block.plain_bytes as usize)
                .map_err(|error| damaged(&error))?;
        let records = pb::BackupRecords::decode(Bytes::from(plain));
        Ok(records.map_err(|error| damaged(&error))?.records)
    }

    /// Where the reader is, for people.
    fn place(&self) -> String {
        if self.head.layout == 0 {
            return "the header".to_owned();
        }
        let begin = self.at - self.raw.len() as u64;
        format!("block {} at byte {begin}", self.block.number + 1)
    }

    fn next_mark(&mut self) -> Result<Mark, BadBackup> {
        self.raw.clear();
        self.begin = 0;
        self.read(8)?;
        let (magic, bytes) = self.raw.split_at(4);
        let bytes = bytes.try_into().map_or(0, u32::from_le_bytes);
        if magic != SKIPPABLE || bytes > MARK_BYTES_MAX {
            return Err(BadBackup::damaged(self.place(), "the marker is missing"));
        }
        self.read(u64::from(bytes))?;
        let content = self.raw[8..].strip_prefix(WORD);
        let Some((crc, message)) = content.and_then(|content| content.split_first_chunk::<4>())
        else {
            return Err(BadBackup::damaged(
                self.place(),
                "the marker is not a Trellis marker",
            ));
        };
        if crc32c::crc32c(message) != u32::from_le_bytes(*crc) {
            return Err(BadBackup::damaged(
                self.place(),
                "checksum mismatch in the marker",
            ));
        }
        match pb::BackupMark::decode(message) {
            Ok(pb::BackupMark { mark: Some(mark) }) => Ok(mark),
            Ok(_) => Err(BadBackup::damaged(self.place(), "the marker is empty")),
            Err(error) => Err(BadBackup::damaged(self.place(), error)),
        }
    }

    /// Adds so many bytes to `raw`. Room is taken for what has come, not for what was announced.
    fn read(&mut self, bytes: u64) -> Result<(), BadBackup> {
        let read = (&mut self.input).take(bytes).read_to_end(&mut self.raw);
        let read = read.map_err(BadBackup::Read)? as u64;
        self.at += read;
        if read < bytes {
            return Err(BadBackup::Cut {
                at: self.at,
                place: self.place(),
            });
        }
        Ok(())
    }
}

impl<R: Read + Seek> BackupReader<R> {
    /// Makes block `number` the next one; it begins at byte `at`, which is what [`Self::bytes`] said before it.
    ///
    /// # Errors
    ///
    /// [`BadBackup::Read`].
    pub fn go_to(&mut self, number: u64, at: u64) -> Result<(), BadBackup> {
        self.input
            .seek(SeekFrom::Start(at))
            .map_err(BadBackup::Read)?;
        self.at = at;
        self.end = None;
        self.block = pb::BackupBlock {
            number: number.saturating_sub(1),
            ..pb::BackupBlock::default()
        };
        Ok(())
    }
}

/// The end of a backup, if it is the end of `tail`: for a look without reading all of it.
pub fn end_of_backup(tail: &[u8]) -> Option<pb::BackupEnd> {
    let begins = (0..tail.len()).filter(|begin| tail[*begin..].starts_with(&SKIPPABLE));
    begins.rev().find_map(|begin| {
        let mut reader = BackupReader::before(&tail[begin..]);
        match reader.next_mark() {
            Ok(Mark::End(end)) if reader.input.is_empty() => Some(end),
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
