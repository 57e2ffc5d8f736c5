//! The interface for reading message history from a state store (ADR 0019).

use std::{collections::BTreeMap, io, ops::Range};

use bytes::Bytes;

/// A view of the stored message history. It includes the records of all entries up to the one at
/// which the view was created, except that records deleted since then may be missing.
pub trait HistorySource: Send {
    /// Passes the keys and values in the range `keys` to `visit` in key order, until it returns
    /// false. This may block.
    ///
    /// Fails if the disk fails or a snapshot has replaced the state.
    fn scan(
        &self,
        keys: Range<Vec<u8>>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<()>;
}

/// A history that is held entirely in memory.
impl HistorySource for BTreeMap<Vec<u8>, Bytes> {
    fn scan(
        &self,
        keys: Range<Vec<u8>>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<()> {
        self.range(keys).all(|(key, value)| visit(key, value));
        Ok(())
    }
}
