//! Converts [`TubeName`] to and from a protobuf field of type `bytes`.

use bytes::Bytes;
use trellis_types::TubeName;

pub(super) fn encode(name: &TubeName) -> Bytes {
    Bytes::copy_from_slice(name.as_str().as_bytes())
}

/// Returns `None` if the name is invalid.
pub(super) fn decode(raw: &[u8]) -> Option<TubeName> {
    TubeName::parse(raw).ok()
}
