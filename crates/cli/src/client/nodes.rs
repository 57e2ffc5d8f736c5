//! The list of addresses of a client.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

/// The URLs of a client, of which one is used until it fails. There is at least one.
pub(super) struct Nodes {
    pub(super) urls: Vec<String>,
    current: AtomicUsize,
    /// Whether the current node has responded since it became current.
    pub(super) is_responding: AtomicBool,
}

impl Nodes {
    pub(super) fn new(urls: Vec<String>) -> Self {
        Self {
            urls,
            current: AtomicUsize::new(0),
            is_responding: AtomicBool::new(false),
        }
    }

    /// Iterates over all nodes with their indexes, starting with the current one.
    pub(super) fn starting_at_current(&self) -> impl Iterator<Item = (usize, &str)> {
        let urls = self.urls.iter().map(String::as_str).enumerate().cycle();
        urls.skip(self.current.load(Relaxed)).take(self.urls.len())
    }

    /// Makes the next node current, if `failed` still is. If each thread that saw the failure
    /// advanced, they could cycle back to the failed node.
    pub(super) fn advance(&self, failed: usize) {
        let next = (failed + 1) % self.urls.len();
        let advanced = self
            .current
            .compare_exchange(failed, next, Relaxed, Relaxed);
        if advanced.is_ok() {
            self.is_responding.store(false, Relaxed);
        }
    }
}
