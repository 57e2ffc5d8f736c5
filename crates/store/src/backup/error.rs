use std::io;

/// Why a backup can't be used. Each is the end of a sentence that begins with its name.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// Something else.
    #[error("is not a Trellis backup")]
    NotABackup,
    /// Another version's.
    #[error(
        "was written by Trellis {version}, which is too new for this binary: use that version or a newer one"
    )]
    TooNew {
        /// The version that wrote it.
        version: String,
    },
    /// Not what was written.
    #[error("is damaged: {location}: {detail}")]
    Damaged {
        /// Where.
        location: String,
        /// How that shows.
        detail: String,
    },
    /// The rest is missing.
    #[error("is incomplete: it ends at byte {length}, in {location}")]
    Truncated {
        /// Its length.
        length: u64,
        /// Where that is.
        location: String,
    },
    /// The node that wrote it had to stop.
    #[error("is incomplete: the node stopped writing it, because {0}")]
    Aborted(String),
    /// It can't be read.
    #[error("cannot be read: {0}")]
    Read(io::Error),
    /// What it holds can't be kept.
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
