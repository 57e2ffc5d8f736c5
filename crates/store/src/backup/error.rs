//! The errors that reading or restoring a backup can produce.

use std::io;

/// A backup cannot be used. Each message completes a sentence that starts with the backup's name.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The input does not start with a backup's header.
    #[error("is not a Trellis backup")]
    NotABackup,
    /// The backup's format version or feature level is newer than this binary supports.
    #[error(
        "was written by Trellis {version}, which is too new for this binary: use that version or a newer one"
    )]
    TooNew {
        /// The version of Trellis that wrote the backup.
        version: String,
    },
    /// The backup has only the tubes of this pattern, so no state can be loaded from it.
    #[error(
        "is the copy of a move, and has only the tubes {0:?}: use `trellis import --backup` to read it"
    )]
    OnlyTubes(String),
    /// A checksum, a count or the structure is wrong.
    #[error("is damaged: {location}: {detail}")]
    Damaged {
        /// The damaged part, such as "block 3 at byte 1024".
        location: String,
        detail: String,
    },
    /// The input ends before the trailer.
    #[error("is incomplete: it ends at byte {length}, in {location}")]
    Truncated {
        /// The length of the input, in bytes.
        length: u64,
        /// The part in which the input ends.
        location: String,
    },
    /// The node that wrote the backup gave up, and recorded this reason in place of the trailer.
    #[error("is incomplete: the node stopped writing it, because {0}")]
    Aborted(String),
    /// Reading the input failed.
    #[error("cannot be read: {0}")]
    Read(io::Error),
    /// Storing the backup's content failed.
    #[error("cannot be unpacked: {0}")]
    Write(io::Error),
}

impl BackupError {
    pub(super) fn damaged(location: impl Into<String>, detail: impl std::fmt::Display) -> Self {
        Self::Damaged {
            location: location.into(),
            detail: detail.to_string(),
        }
    }
}
