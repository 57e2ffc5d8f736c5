//! Gives a reader of history the records that belong to the state that it has read.
//!
//! A reader makes many scans, and failed jobs can move between segments meanwhile (ADR 0040).
//! Without one RocksDB snapshot for all scans, it could find a job but miss its resolution.

use std::sync::{Arc, OnceLock};

use rocksdb::Snapshot;
use yoke::{Yoke, Yokeable};

use super::generation::{Generation, WindowObserver};

/// A snapshot borrows its database. This wrapper lets a [`Yoke`] store the two together.
#[derive(Yokeable)]
struct BorrowedSnapshot<'a>(Snapshot<'a>);

type OwnedSnapshot = Yoke<BorrowedSnapshot<'static>, Arc<Generation>>;

/// The history of a generation as it is after one window.
pub(super) struct HistoryView {
    snapshot: OnceLock<OwnedSnapshot>,
    generation: Arc<Generation>,
    /// The applied index of that window, or 0 if it has already been written.
    index: u64,
}

impl HistoryView {
    /// Creates the view. The caller must be between two entries, so that no later records exist.
    pub(super) fn new(generation: Arc<Generation>, index: u64) -> Arc<Self> {
        let view = Arc::new(Self {
            snapshot: OnceLock::new(),
            generation: generation.clone(),
            index,
        });
        let observer: Arc<dyn WindowObserver> = view.clone();
        let mut readers = generation.history_readers.lock();
        readers.retain(|reader| reader.strong_count() > 0);
        readers.push(Arc::downgrade(&observer));
        view
    }

    pub(super) fn generation(&self) -> &Generation {
        &self.generation
    }

    /// Returns the view's snapshot. The view's window must have been written.
    pub(super) fn snapshot(&self) -> &Snapshot<'_> {
        let snapshot = self.snapshot.get_or_init(|| {
            OwnedSnapshot::attach_to_cart(self.generation.clone(), |generation: &Generation| {
                BorrowedSnapshot(generation.db.snapshot())
            })
        });
        &snapshot.get().0
    }
}

impl WindowObserver for HistoryView {
    fn before_window(&self, index: u64) {
        if index > self.index {
            self.snapshot();
        }
    }
}
