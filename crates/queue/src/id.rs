//! The internal ID of a tube.

/// A tube's internal ID. A tube that is removed and created again gets a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TubeId(pub u64);
