//! Exit codes, and the error that ends a command.

use std::process::ExitCode;

/// The exit code of the process.
///
/// Codes follow BSD's `sysexits.h` where possible, so they do not collide with those of shells (126
/// and above). `docs/operations/troubleshooting.md#exit-codes` lists them. The meaning of a code
/// never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success. For `serve` and `local`: a clean shutdown after a signal.
    Done = 0,
    /// A check failed or a request was refused.
    Failed = 1,
    /// The command line, or the input of a command, is invalid.
    Usage = 64,
    /// A data directory, backup or progress file is corrupt. A node's corrupt data directory is
    /// quarantined until `trellis rebuild`.
    Damaged = 65,
    /// A required server does not respond.
    Unreachable = 69,
    /// An internal error, such as a panic. Data on disk is as of the last sync.
    Defect = 70,
    /// An operating system error other than a disk error: an address in use, an unknown user, too
    /// few descriptors.
    System = 71,
    /// The data directory cannot be created, or another process has locked it.
    DataDir = 73,
    /// A disk write or sync failed or hung, so the node stopped. Check the disk before restarting
    /// it. Other commands use it for a file that they cannot read or write, including standard
    /// output.
    Disk = 74,
    /// A temporary failure, such as an interrupted command or a node that must restart to rejoin
    /// its cluster. A retry may succeed.
    Temporary = 75,
    /// The data directory has an unknown format or belongs to a stale or removed member, the
    /// cluster's feature level is too new, or a peer is too old.
    Incompatible = 76,
    /// The configuration is invalid.
    Config = 78,
}

impl Exit {
    /// Returns the variant for `code` if a restart with the same configuration would fail in the
    /// same way.
    pub fn permanent(code: i32) -> Option<Self> {
        [
            Self::Usage,
            Self::System,
            Self::DataDir,
            Self::Incompatible,
            Self::Config,
        ]
        .into_iter()
        .find(|exit| *exit as i32 == code)
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

/// The error that ends a command.
#[derive(Debug)]
pub struct Failure {
    /// The exit code.
    pub exit: Exit,
    /// One sentence for standard error.
    pub message: String,
}

impl Failure {
    /// Prefixes the message with `subject` and a colon.
    pub fn context(self, subject: impl std::fmt::Display) -> Self {
        Self::new(self.exit, format!("{subject}: {}", self.message))
    }

    /// Creates an error.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self {
            exit,
            message: message.into(),
        }
    }
}
