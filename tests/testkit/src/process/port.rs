//! Allocates loopback ports that do not collide between concurrent test processes.
//!
//! A server binds its port some time after the test has chosen it, and again after a restart. Each
//! block of ports is therefore protected by a [`ResourceLock`], which other test processes respect
//! even while nothing listens on the ports.

use std::{
    collections::VecDeque,
    fs, io,
    net::{Ipv4Addr, TcpListener},
    ops::Range,
    process,
    sync::{Mutex, PoisonError},
};

use crate::reservation::ResourceLock;

/// The ports lie below the kernel's default ephemeral range, so that no outgoing connection takes
/// one before the server binds it.
const FIRST_PORT: u16 = 20_000;
const LAST_PORT: u16 = 32_000;

/// The data directories in `tests/folders` record these ports, and a node that opens one contacts
/// them. If another test served the restored backup of the same cluster there, that node would
/// rightly stop, because its cluster has been replaced.
const ARCHIVED_PORTS: Range<u16> = 23_990..24_020;

/// Ports are reserved in blocks of this size, enough for three nodes.
const BLOCK_SIZE: u16 = 30;

/// How many of its latest reservations a process keeps, so that a test that starts hundreds of
/// servers in turn does not exhaust the range.
const RESERVATIONS_MAX: usize = 64;

/// Reserves a free port on loopback. It stays reserved while nothing listens on it, so its server
/// can be restarted. A process keeps only its latest 64 reservations.
pub fn free_port() -> io::Result<u16> {
    reserve_blocks(1)
}

/// Reserves 30 consecutive ports, enough for three nodes, and returns the first. See [`free_port`].
pub fn free_base_port() -> io::Result<u16> {
    free_base_port_for(3)
}

/// Like [`free_base_port`], with ten ports for each of `nodes` nodes.
pub(super) fn free_base_port_for(nodes: u16) -> io::Result<u16> {
    reserve_blocks(nodes.div_ceil(3))
}

fn reserve_blocks(blocks: u16) -> io::Result<u16> {
    static RESERVED: Mutex<VecDeque<(u16, Vec<ResourceLock>)>> = Mutex::new(VecDeque::new());
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    let count = (LAST_PORT - FIRST_PORT) / BLOCK_SIZE;
    // Starting at the pid makes it unlikely that a test reuses the ports of one that has just
    // ended.
    let start = reserved
        .back()
        .map_or((process::id() % u32::from(count)) as u16, |(block, _)| {
            block + 1
        });
    for block in (start..count).chain(0..start) {
        let base = FIRST_PORT + block * BLOCK_SIZE;
        if let Some(reservations) = try_reserve(base, blocks)? {
            if reserved.len() == RESERVATIONS_MAX {
                reserved.pop_front();
            }
            reserved.push_back((block, reservations));
            return Ok(base);
        }
    }
    Err(io::Error::other("no free port found"))
}

/// Returns `None` if one of the ports is reserved or in use.
fn try_reserve(base: u16, blocks: u16) -> io::Result<Option<Vec<ResourceLock>>> {
    let mut ports = base..base + blocks * BLOCK_SIZE;
    if ports.clone().any(|port| ARCHIVED_PORTS.contains(&port)) {
        return Ok(None);
    }
    let reservations: Option<Vec<_>> = ports
        .clone()
        .step_by(BLOCK_SIZE.into())
        .map(|first| ResourceLock::acquire(&format!("ports/{first}")))
        .collect::<io::Result<_>>()?;
    // Probe only after reserving: a probe would make the bind of another test's server fail.
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    Ok(reservations.filter(|_| ports.all(is_free)))
}

/// Whether the process `pid` listens on this IPv4 port. Connecting would not prove that, because
/// another process may have taken the port.
pub(super) fn is_listening(pid: u32, port: u16) -> bool {
    let Ok(table) = fs::read_to_string("/proc/net/tcp") else {
        return false;
    };
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else {
        return false;
    };
    let sockets: Vec<_> = descriptors
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .map(|link| link.to_string_lossy().into_owned())
        .collect();
    // The columns are: sl local_address rem_address st tx:rx tr:when retrnsmt uid timeout inode.
    // State `0A` is LISTEN.
    table.lines().skip(1).any(|line| {
        let mut columns = line.split_whitespace();
        let local = columns.nth(1).unwrap_or_default();
        let listening = columns.nth(1) == Some("0A");
        let inode = columns.nth(5).unwrap_or_default();
        let this_port = local.ends_with(&format!(":{port:04X}"));
        listening && this_port && sockets.contains(&format!("socket:[{inode}]"))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// On a busy machine, an outgoing connection could take an ephemeral port before the node binds
    /// it.
    #[test]
    fn ports_are_outside_the_ephemeral_range() {
        let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").expect("a range");
        let mut ends = range.split_whitespace().map(|end| end.parse::<u16>());
        let (Some(Ok(first)), Some(Ok(last))) = (ends.next(), ends.next()) else {
            panic!("no range: {range}");
        };
        for _ in 0..500 {
            let base = free_base_port().expect("a port");
            for port in base..base + 30 {
                assert!(!(first..=last).contains(&port), "{port} is in {range}");
            }
        }
    }

    #[test]
    fn ports_stay_reserved_while_nothing_listens() {
        let base = free_base_port_for(6).expect("ports");
        for first in [base, base + BLOCK_SIZE] {
            assert!(
                try_reserve(first, 1).expect("a socket").is_none(),
                "{first}"
            );
        }
    }

    #[test]
    fn the_ports_of_archived_clusters_are_never_reserved() {
        let first = ARCHIVED_PORTS.start;
        for (base, blocks) in [(first, 1), (first - BLOCK_SIZE, 2)] {
            assert!(try_reserve(base, blocks).expect("a socket").is_none());
        }
    }

    #[test]
    fn successive_ports_are_distinct() {
        let ports: Vec<u16> = (0..100)
            .flat_map(|_| {
                [
                    free_port().expect("a port"),
                    free_base_port().expect("a port"),
                ]
            })
            .collect();
        let distinct: BTreeSet<_> = ports.iter().collect();
        assert_eq!(distinct.len(), ports.len(), "{ports:?}");
    }
}
