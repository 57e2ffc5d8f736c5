use std::io;
use std::path::PathBuf;

use trellis_rpc::ClusterId;

/// Why a data folder can't be used. Each says what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process has it.
    #[error(
        "the data directory {} is in use{}; stop that process first, or give this node another directory",
        dir.display(),
        match pid { Some(pid) => format!(" by process {pid}"), None => String::new() }
    )]
    InUse {
        /// Which folder.
        dir: PathBuf,
        /// What its `pid` file says.
        pid: Option<String>,
    },

    /// A later Trellis wrote it.
    #[error(
        "the data directory {} has format {found}, but this binary reads only formats up to {supported}; use the newer \
         version of Trellis that wrote it (docs/errors/feature-level.md)",
        dir.display()
    )]
    NewerFormat {
        /// Which folder.
        dir: PathBuf,
        /// What its FORMAT file says.
        found: u32,
        /// The newest that this binary reads.
        supported: u32,
    },

    /// An earlier Trellis wrote it, and nothing of this one reads it.
    #[error(
        "the data directory {} has format {found}, but this binary reads only format {supported} and newer; use the \
         older version of Trellis that wrote it, or give this node an empty directory so that it rejoins and copies \
         the data from the other nodes",
        dir.display()
    )]
    OlderFormat {
        /// Which folder.
        dir: PathBuf,
        /// What its FORMAT file says.
        found: u32,
        /// The oldest that this binary reads.
        supported: u32,
    },

    /// There is something, but not ours.
    #[error(
        "the data directory {} has data but no valid FORMAT file, so it is damaged or does not belong to Trellis; \
         give this node an empty directory",
        dir.display()
    )]
    NoFormat {
        /// Which folder.
        dir: PathBuf,
    },

    /// There is something of somebody else's, and nothing of ours.
    #[error(
        "the data directory {} contains {found}{}; nothing was changed: give this node an empty directory, or its \
         previous one",
        dir.display(),
        if *is_node { ", which is itself a node's data directory (did you mean that one?)" } else { ", which does not belong to Trellis" }
    )]
    ForeignFiles {
        /// Which folder.
        dir: PathBuf,
        /// What is in it.
        found: String,
        /// Whether that is a data folder.
        is_node: bool,
    },

    /// A backup was being unpacked into it.
    #[error(
        "a restore into the data directory {} was interrupted: run `trellis restore` again",
        dir.display()
    )]
    IncompleteRestore {
        /// Which folder.
        dir: PathBuf,
    },

    /// Only an empty folder will do.
    #[error(
        "the data directory {} already contains a node; nothing was changed: `trellis restore` creates a new \
         cluster and requires an empty directory",
        dir.display()
    )]
    ContainsNode {
        /// Which folder.
        dir: PathBuf,
    },

    /// The log can't be trusted.
    #[error(
        "the log in {} is damaged ({detail}); nothing was changed",
        dir.display()
    )]
    LogDamaged {
        /// Which folder.
        dir: PathBuf,
        /// What was found.
        detail: String,
    },

    /// The state can't be trusted.
    #[error(
        "the state in {} is damaged ({detail}); nothing was changed",
        dir.display()
    )]
    StateDamaged {
        /// Which folder.
        dir: PathBuf,
        /// What was found.
        detail: String,
    },

    /// A note says that the node is out.
    #[error(
        "the data directory {} is quarantined: {reason}",
        dir.display()
    )]
    Quarantined {
        /// Which folder.
        dir: PathBuf,
        /// What was found when it was quarantined, and what to do about it.
        reason: String,
    },

    /// Nothing to rebuild.
    #[error("the data directory {} contains no node", dir.display())]
    NoNode {
        /// Which folder.
        dir: PathBuf,
    },

    /// The file system refused something.
    #[error("{action} {}", dir.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// In which folder.
        dir: PathBuf,
        /// What it said.
        #[source]
        source: io::Error,
    },
}

/// Why an identity can't be changed as asked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// A node binds once.
    #[error("this node is bound to cluster {bound} and refuses cluster {requested}")]
    OtherCluster {
        /// The cluster it belongs to.
        bound: ClusterId,
        /// The one it was asked to join.
        requested: ClusterId,
    },

    /// Only an unformed node may be unbound.
    #[error(
        "this node has log entries and cannot be unbound from its cluster; give it an empty data directory to start \
         over"
    )]
    HasLog,

    /// It could not be written; the process is about to end.
    #[error("cannot write the node's identity")]
    Io(#[from] io::Error),
}
