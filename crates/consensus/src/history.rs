//! How message history is read from a state store (docs/adr/0019).

use std::{collections::BTreeMap, io, ops::Range};

use bytes::Bytes;

/// The stored history, including every record up to the entry at which this was created. Records that are deleted later
/// may be missing.
pub trait HistorySource: Send {
    /// Passes the entries in a range to `visit` in key order, until it returns false. May block.
    ///
    /// # Errors
    ///
    /// The disk fails, or a snapshot has replaced the state.
    fn scan(
        &self,
        keys: Range<Vec<u8>>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<()>;
}

/// History in memory.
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
