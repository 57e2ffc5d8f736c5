//! Errors from opening a data directory and from changing the node's identity.

use std::io;
use std::path::PathBuf;

use trellis_rpc::ClusterId;
use trellis_types::{JobId, manual_link};

/// A data directory cannot be used. The messages are written for the operator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process holds the directory's lock.
    #[error(
        "the data directory {} is in use{}; stop that process first, or give this node another directory",
        dir.display(),
        match pid { Some(pid) => format!(" by process {pid}"), None => String::new() }
    )]
    InUse {
        dir: PathBuf,
        /// The content of the directory's `pid` file, if it has one.
        pid: Option<String>,
    },

    /// This process runs as root, and the directory belongs to the user with the ID `owner`.
    #[error(
        "{} belongs to another user, who could not open the files that root creates; nothing was changed",
        dir.display()
    )]
    OtherUser { dir: PathBuf, owner: u32 },

    /// A newer version of Trellis wrote the directory.
    #[error(
        "the data directory {} has format {found}, but this binary reads only formats up to {supported}; use the newer \
         version of Trellis that wrote it ({})",
        dir.display(),
        manual_link("docs/operations/troubleshooting.md#the-binary-is-too-old")
    )]
    NewerFormat {
        dir: PathBuf,
        /// The number in the `FORMAT` file.
        found: u32,
        /// The newest format that this binary reads.
        supported: u32,
    },

    /// An older version of Trellis wrote the directory, in a format that is no longer supported.
    #[error(
        "the data directory {} has format {found}, but this binary reads only format {supported} and newer; use the \
         older version of Trellis that wrote it, or give this node an empty directory so that it rejoins and copies \
         the data from the other nodes",
        dir.display()
    )]
    OlderFormat {
        dir: PathBuf,
        /// The number in the `FORMAT` file.
        found: u32,
        /// The oldest format that this binary reads.
        supported: u32,
    },

    /// The `FORMAT` file is invalid, or is missing although the directory has a log or a state.
    #[error(
        "the data directory {} has data but no valid FORMAT file, so it is damaged or does not belong to Trellis; \
         give this node an empty directory",
        dir.display()
    )]
    NoFormat { dir: PathBuf },

    /// The directory is not a data directory, and contains files that Trellis did not create.
    #[error(
        "the data directory {} contains {found}{}; nothing was changed: give this node an empty directory, or its \
         previous one",
        dir.display(),
        if *is_node { ", which is itself a node's data directory (did you mean that one?)" }
        else if found == "lock" || found.starts_with("binlog.") { ", like a binlog of beanstalkd, whose jobs `trellis import --binlog` copies" }
        else { ", which does not belong to Trellis" }
    )]
    ForeignFiles {
        dir: PathBuf,
        /// The name of one such file or subdirectory.
        found: String,
        /// Whether `found` is itself a data directory.
        is_node: bool,
    },

    /// A restore into the directory was interrupted.
    #[error(
        "a restore into the data directory {} was interrupted: run `trellis restore` again",
        dir.display()
    )]
    IncompleteRestore { dir: PathBuf },

    /// A restore requires an empty directory, but this one already contains a node.
    #[error(
        "the data directory {} already contains a node; nothing was changed: `trellis restore` creates a new \
         cluster and requires an empty directory; to replace that node, rename its directory first",
        dir.display()
    )]
    ContainsNode { dir: PathBuf },

    /// The Raft log is damaged, or does not match the stored state.
    #[error(
        "the log in {} is damaged ({detail}); nothing was changed",
        dir.display()
    )]
    LogDamaged { dir: PathBuf, detail: String },

    /// The stored state is damaged.
    #[error(
        "the state in {} is damaged ({detail}); nothing was changed",
        dir.display()
    )]
    StateDamaged { dir: PathBuf, detail: String },

    /// The directory has a quarantine file that forbids opening it.
    #[error(
        "the data directory {} is quarantined: {reason}",
        dir.display()
    )]
    Quarantined {
        dir: PathBuf,
        /// The cause of the quarantine, and advice for the operator.
        reason: String,
    },

    /// The operation requires an existing node, but the directory contains none.
    #[error("the data directory {} contains no node", dir.display())]
    NoNode { dir: PathBuf },

    /// A file system operation failed.
    #[error("{action} {}", dir.display())]
    Io {
        /// The start of the message, such as "cannot open the log in".
        action: &'static str,
        dir: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// A change of the node's identity was rejected or has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// The node is already bound to a different cluster.
    #[error("this node is bound to cluster {bound} and refuses cluster {requested}")]
    OtherCluster {
        bound: ClusterId,
        requested: ClusterId,
    },

    /// A node can be unbound only while its log has neither entries nor a purge point.
    #[error(
        "this node has log entries and cannot be unbound from its cluster; give it an empty data directory to start \
         over"
    )]
    HasLog,

    /// The write failed, and the store has stopped.
    #[error("cannot write the node's identity")]
    Io(#[from] io::Error),
}

/// Returns the error for reading a body that a salvage has discarded. It does not stop the store.
pub(crate) fn discarded_body(job: JobId) -> io::Error {
    io::Error::other(format!(
        "the damaged body of job {job} was discarded; delete that job"
    ))
}
