//! The snapshots of the in-memory state store, each of which is a single file.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};

use crate::{Membership, Position, Snapshot, SnapshotFile, SnapshotReceiver};

pub(super) struct MemorySnapshot {
    pub(super) position: Position,
    pub(super) membership: Membership,
    pub(super) file: Bytes,
}

impl Snapshot for MemorySnapshot {
    fn position(&self) -> Position {
        self.position
    }

    fn membership(&self) -> Membership {
        self.membership.clone()
    }

    fn files(&self) -> Vec<SnapshotFile> {
        let crc32c = crc32c::crc32c(&self.file);
        vec![SnapshotFile {
            name: "state".into(),
            len: self.file.len() as u64,
            crc32c,
        }]
    }

    fn verify(&self) -> io::Result<()> {
        Ok(())
    }

    fn read(&self, _name: &str, offset: u64, len: usize) -> io::Result<Bytes> {
        let from = usize::try_from(offset)
            .unwrap_or(usize::MAX)
            .min(self.file.len());
        let to = from.saturating_add(len).min(self.file.len());
        Ok(self.file.slice(from..to))
    }
}

#[derive(Default)]
pub(super) struct MemoryReceiver {
    pub(super) file: Option<SnapshotFile>,
    pub(super) data: BytesMut,
}

impl SnapshotReceiver for MemoryReceiver {
    fn begin_file(&mut self, file: &SnapshotFile) -> io::Result<()> {
        match (&self.file, file.name.as_str()) {
            (None, "state") => {
                self.file = Some(file.clone());
                Ok(())
            }
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.data.put_slice(chunk);
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        let file = self.file.as_ref().ok_or(io::ErrorKind::InvalidData)?;
        let is_valid =
            file.len == self.data.len() as u64 && file.crc32c == crc32c::crc32c(&self.data);
        if is_valid {
            Ok(())
        } else {
            Err(io::ErrorKind::InvalidData.into())
        }
    }
}
