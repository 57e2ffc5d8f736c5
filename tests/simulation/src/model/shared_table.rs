//! A copy-on-write session table.

use std::{
    hash::{DefaultHasher, Hasher},
    ops::{Deref, DerefMut},
    sync::{Arc, OnceLock},
};

use trellis_node::model::ModelSessionTable;

/// A session table that cloned worlds share until one of them changes it. Most steps change at most
/// one table, so this saves copying and hashing the other.
#[derive(Clone)]
pub(crate) struct SharedTable {
    table: Arc<ModelSessionTable>,
    fingerprint: OnceLock<u64>,
}

impl SharedTable {
    pub(crate) fn new(table: ModelSessionTable) -> Self {
        Self {
            table: Arc::new(table),
            fingerprint: OnceLock::new(),
        }
    }

    /// Returns the table's fingerprint, which is cached until the next mutable access.
    pub(crate) fn cached_fingerprint(&self) -> u64 {
        *self.fingerprint.get_or_init(|| {
            let mut hash = DefaultHasher::new();
            self.table.fingerprint(&mut hash);
            hash.finish()
        })
    }
}

impl Deref for SharedTable {
    type Target = ModelSessionTable;

    fn deref(&self) -> &ModelSessionTable {
        &self.table
    }
}

impl DerefMut for SharedTable {
    fn deref_mut(&mut self) -> &mut ModelSessionTable {
        self.fingerprint.take();
        Arc::make_mut(&mut self.table)
    }
}
