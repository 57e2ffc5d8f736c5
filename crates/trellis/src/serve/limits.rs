//! Fits the numbers of connections and threads to the process's memory, file descriptors and cores.

use trellis_types::limits;

/// The file descriptors that beanstalkd clients must leave for storage, peers and listeners. With a
/// low descriptor limit, half of it is reserved instead.
const RESERVED_DESCRIPTORS: usize = 1_024;

/// Tries to raise the soft limit on file descriptors to the hard limit. Returns the resulting
/// limit, or `None` if it is unlimited.
pub(crate) fn raise_descriptor_limit() -> Option<usize> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    let available = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    available.and_then(|available| usize::try_from(available).ok())
}

/// Lowers `connections_max` so that clients cannot use up the file descriptors. Storage would treat
/// a failure to open a file as a disk failure.
pub(super) fn fit_to_descriptors(descriptors: Option<usize>, connections_max: usize) -> usize {
    let Some(available) = descriptors else {
        return connections_max;
    };
    let allowed = client_connections(available);
    if allowed < connections_max {
        tracing::info!(
            descriptors = available,
            connections_max = allowed,
            "the connection limit is lower than configured: raise the file descriptor limit (ulimit -n)"
        );
    }
    allowed.min(connections_max)
}

/// Lowers `connections_max` to one connection per 64 KiB of memory.
pub(super) fn fit_to_memory(bytes: u64, connections_max: usize) -> usize {
    let allowed = connections_max.min(crate::memory::Sizes::new(bytes).connections_max);
    if allowed < connections_max {
        tracing::info!(
            memory_bytes = bytes,
            connections_max = allowed,
            "the connection limit is lower than configured: each connection needs 64 KiB of the memory limit"
        );
    }
    allowed
}

/// Returns how many beanstalkd connections fit into `descriptors` after [`RESERVED_DESCRIPTORS`]
/// are set aside.
fn client_connections(descriptors: usize) -> usize {
    descriptors.saturating_sub(RESERVED_DESCRIPTORS.min(descriptors / 2))
}

/// Returns the connection limit of the HTTP API: a quarter of the descriptors that beanstalkd
/// clients leave, up to [`limits::API_CONNECTIONS_MAX`].
pub(super) fn api_connections(descriptors: Option<usize>, clients: usize) -> usize {
    let remaining = descriptors.map_or(usize::MAX, |available| available.saturating_sub(clients));
    (remaining / 4).min(limits::API_CONNECTIONS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_descriptors_for_storage_and_peers() {
        assert_eq!(client_connections(100_000), 98_976);
        assert_eq!(client_connections(1_024), 512);
        assert_eq!(client_connections(0), 0);
        let api = [100_000, 21_024, 1_024].map(|available| {
            api_connections(Some(available), client_connections(available).min(20_000))
        });
        assert_eq!(api, [10_000, 256, 128]);
    }
}
