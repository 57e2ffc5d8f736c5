//! The free and total space of a volume, which the store measures and every node reports to the
//! leader.

use serde::Serialize;

/// The space on a data directory's volume, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DiskSpace {
    /// The space that is available to an unprivileged process.
    pub free: u64,
    /// The size of the volume, or 0 if it is unknown.
    pub total: u64,
}

impl DiskSpace {
    /// Returns `None` if the space has not been measured or reported.
    pub fn if_known(self) -> Option<Self> {
        (self.total != 0).then_some(self)
    }
}
