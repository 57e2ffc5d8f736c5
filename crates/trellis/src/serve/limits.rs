//! Fits the number of connections to the process's memory.

/// Lowers `connections_max` to one connection per 64 KiB of memory.
///
/// An idle connection takes about 8 KiB including its socket, and a busy one three times as much
/// outside the shared budgets. Most of the memory must remain available for jobs.
pub(super) fn fit_to_memory(bytes: u64, connections_max: usize) -> usize {
    let allowed = crate::memory::share(bytes, 64 * 1024, connections_max);
    if allowed < connections_max {
        tracing::info!(
            memory_bytes = bytes,
            connections_max = allowed,
            "the connection limit is lower than configured: each connection needs 64 KiB of the memory limit"
        );
    }
    allowed
}
