//! The file `clock`, which holds the node's latest clock checkpoint (design 4.4).
//!
//! It consists of the encoded checkpoint and its CRC-32C. Without the file, a downtime does not
//! count toward timers. That loses no job, so a damaged file is ignored.

use std::{fs, io, path::Path};

use prost::Message as _;
use trellis_rpc::pb::ClockCheckpoint;

use crate::data_dir::{replace_file, sync_dir};

pub(crate) const CLOCK_FILE: &str = "clock";

/// Durably replaces the checkpoint in the data directory `dir`.
pub fn write_clock_checkpoint(dir: &Path, checkpoint: ClockCheckpoint) -> io::Result<()> {
    let mut content = checkpoint.encode_to_vec();
    content.extend(crc32c::crc32c(&content).to_le_bytes());
    replace_file(&dir.join(CLOCK_FILE), &content).inspect_err(|_| {
        // The old checkpoint may miss a clock step. A removal succeeds even on a full disk.
        let _ = remove(dir);
    })
}

/// Returns the checkpoint in `dir`, or `None` if it has no valid one. The store must have been
/// opened first, because that removes an outdated checkpoint.
pub fn read_clock_checkpoint(dir: &Path) -> Option<ClockCheckpoint> {
    let content = fs::read(dir.join(CLOCK_FILE)).ok()?;
    let (encoded, checksum) = content.split_last_chunk()?;
    if encoded.is_empty() || crc32c::crc32c(encoded) != u32::from_le_bytes(*checksum) {
        return None;
    }
    ClockCheckpoint::decode(encoded).ok()
}

pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(CLOCK_FILE)) {
        Ok(()) => sync_dir(dir),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_checkpoint_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let checkpoint = ClockCheckpoint {
            cluster_time: 5_000,
            wall_ms: 9_000,
        };
        write_clock_checkpoint(dir.path(), checkpoint).unwrap();
        assert_eq!(read_clock_checkpoint(dir.path()), Some(checkpoint));

        let path = dir.path().join(CLOCK_FILE);
        let intact = fs::read(&path).unwrap();
        for index in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[index] ^= 1;
            for damaged in [flipped, intact[..index].to_vec(), vec![0; index]] {
                fs::write(&path, &damaged).unwrap();
                assert_eq!(read_clock_checkpoint(dir.path()), None, "{damaged:?}");
            }
        }
    }
}
