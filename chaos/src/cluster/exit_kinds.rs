//! The ways in which a node's process can end.

use std::{os::unix::process::ExitStatusExt as _, process::ExitStatus};

use rustix::process::Signal;

/// The exit code of a node that has found damage in its data directory.
pub(crate) const EXIT_DAMAGED: i32 = 65;

/// The exit code of a node whose write or sync has failed.
pub(crate) const EXIT_DISK_FAILED: i32 = 74;

/// The exit code of a node that must be restarted to be rebuilt.
pub(super) const EXIT_REBUILDING: i32 = 75;

/// The exit code of a node whose data directory does not fit its cluster, because it is stale or
/// belongs to a removed member.
pub(crate) const EXIT_INCOMPATIBLE: i32 = 76;

/// Why a node exits with [`EXIT_INCOMPATIBLE`]. Only its message tells the guards apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    Removed,
    Stale,
}

impl Rejection {
    pub(super) fn phrase(self) -> &'static str {
        match self {
            Self::Removed => "was removed from the cluster",
            Self::Stale => "this data directory is an outdated copy",
        }
    }
}

/// A way in which a process can end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    Code(i32),
    Signal(Signal),
    Rejected(Rejection),
}

impl Exit {
    pub(super) fn matches(self, status: ExitStatus, log_tail: &str) -> bool {
        match self {
            Self::Code(code) => status.code() == Some(code),
            Self::Signal(signal) => status.signal() == Some(signal.as_raw()),
            Self::Rejected(rejection) => {
                status.code() == Some(EXIT_INCOMPATIBLE) && log_tail.contains(rejection.phrase())
            }
        }
    }
}
