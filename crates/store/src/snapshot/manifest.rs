//! The `manifest` file of a snapshot, and the rules for the names of a snapshot's files. This file
//! is unrelated to RocksDB's MANIFEST.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use prost::Message;
use trellis_consensus::{Membership, Position, SnapshotFile};
use trellis_rpc::pb;

use super::rate_limiter::RateLimiter;
use crate::codec;
use crate::data_dir;

/// Describes a snapshot and lists its files. It is written last, so a snapshot without one is
/// incomplete.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Manifest {
    pub(super) position: Position,
    pub(super) membership: Membership,
    pub(super) files: Vec<SnapshotFile>,
}

const FILE_NAME: &str = "manifest";

impl Manifest {
    /// Reads the manifest in `dir`, or returns `None` if there is none.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the manifest is damaged.
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let raw = match fs::read(dir.join(FILE_NAME)) {
            Ok(raw) => raw,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let (crc, message) = raw
            .split_first_chunk::<4>()
            .ok_or_else(|| codec::invalid_data("the manifest is truncated"))?;
        if crc32c::crc32c(message) != u32::from_le_bytes(*crc) {
            return Err(codec::invalid_data("the manifest has an invalid checksum"));
        }
        let manifest = pb::SnapshotManifest::decode(message).map_err(codec::invalid_data)?;
        let position = manifest
            .position
            .ok_or_else(|| codec::invalid_data("the manifest has no log position"))?;
        Ok(Some(Self {
            position: position.into(),
            membership: manifest.membership.unwrap_or_default().into(),
            files: manifest
                .files
                .into_iter()
                .map(|file| SnapshotFile {
                    name: file.name,
                    len: file.len,
                    crc32c: file.crc,
                })
                .collect(),
        }))
    }

    /// Durably writes the manifest to `dir`, as a CRC-32C followed by a protobuf message.
    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        let manifest = pb::SnapshotManifest {
            vote: None,
            position: Some(self.position.into()),
            membership: Some((&self.membership).into()),
            files: self
                .files
                .iter()
                .map(|file| pb::SnapshotFile {
                    name: file.name.clone(),
                    len: file.len,
                    crc: file.crc32c,
                })
                .collect(),
        };
        let message = manifest.encode_to_vec();
        let crc = crc32c::crc32c(&message).to_le_bytes();
        data_dir::replace_file(&dir.join(FILE_NAME), &[&crc[..], &message].concat())
    }
}

/// The size of each read while a file's checksum is computed.
const READ_BYTES: usize = 256 * 1024;

/// Returns the length and CRC-32C of a file, reading it at the rate of `limiter`. It also syncs the
/// file unless `is_durable`, which means that RocksDB has already synced it.
pub(super) fn checksum_file(
    path: &Path,
    is_durable: bool,
    limiter: &mut RateLimiter,
) -> io::Result<(u64, u32)> {
    let mut file = File::open(path)?;
    let mut buffer = vec![0; READ_BYTES];
    let (mut len, mut crc) = (0, 0);
    loop {
        match file.read(&mut buffer)? {
            0 => break,
            read => {
                len += read as u64;
                crc = crc32c::crc32c_append(crc, &buffer[..read]);
                limiter.throttle(read);
            }
        }
    }
    if !is_durable {
        file.sync_all()?;
    }
    Ok((len, crc))
}

/// Whether a file name from a peer is safe to create. It must not be a path, a hidden file, or the
/// name of one of RocksDB's scratch files.
pub(super) fn is_safe_file_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !name.is_empty()
        && name.len() <= 64
        && !name.starts_with('.')
        && name.bytes().all(is_allowed)
        && !is_scratch(name)
}

/// Whether `name` is one of RocksDB's lock, log or temporary files, which are not part of a
/// snapshot.
pub(super) fn is_scratch(name: &str) -> bool {
    name == "LOCK" || name.starts_with("LOG") || name.ends_with(".dbtmp") || name.ends_with(".log")
}

/// Whether `name` is a table or blob file. RocksDB never modifies these, so several directories can
/// share them through hard links.
pub(super) fn is_immutable(name: &str) -> bool {
    name.ends_with(".sst") || name.ends_with(".blob")
}
