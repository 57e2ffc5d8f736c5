use std::io;

/// Why a backup can't be used. Each is the end of a sentence that begins with its name.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BadBackup {
    /// Something else.
    #[error("is not a Trellis backup")]
    NotOurs,
    /// Another version's.
    #[error(
        "was written by Trellis {version}, which is too new for this binary: use that version or a newer one"
    )]
    Newer {
        /// The version that wrote it.
        version: String,
    },
    /// Not what was written.
    #[error("is damaged: {place}: {what}")]
    Damaged {
        /// Where.
        place: String,
        /// How that shows.
        what: String,
    },
    /// The rest is missing.
    #[error("is incomplete: it ends at byte {at}, in {place}")]
    Cut {
        /// Its length.
        at: u64,
        /// Where that is.
        place: String,
    },
    /// The node that wrote it had to stop.
    #[error("is incomplete: the node stopped writing it, because {0}")]
    Broken(String),
    /// It can't be read.
    #[error("cannot be read: {0}")]
    Read(io::Error),
    /// What it holds can't be kept.
    #[error("cannot be unpacked: {0}")]
    Write(io::Error),
}

impl BadBackup {
    pub(super) fn damaged(place: impl Into<String>, what: impl std::fmt::Display) -> Self {
        Self::Damaged {
            place: place.into(),
            what: what.to_string(),
        }
    }
}
