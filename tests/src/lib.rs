//! Support code for the process tests: clusters of real nodes, blocking clients, a load generator and a webhook
//! receiver.

mod client;
mod load;
mod network;
mod nodes;
pub mod receiver;
mod releases;
mod roles;
mod small_machines;
pub mod user;

pub use client::Client;
pub use load::{Ledger, Load};
pub use network::NamespaceCluster;
pub use nodes::Nodes;
pub use releases::Release;
pub use roles::{Roles, stats, wait_for};
pub use small_machines::SmallMachines;
pub use trellis_testkit::admin::{get, status};

/// Returns how many rounds a repeated test runs: `TRELLIS_ROUNDS` if it is set to a number, otherwise `default`.
pub fn rounds(default: usize) -> usize {
    let configured = std::env::var("TRELLIS_ROUNDS").ok();
    configured
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

/// Sorts `times`, then prints and returns their median and maximum.
pub fn print_summary(
    label: &str,
    times: &mut [std::time::Duration],
) -> (std::time::Duration, std::time::Duration) {
    times.sort();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    let longest = times.last().copied().unwrap_or_default();
    println!(
        "{label}: median {} ms, longest {} ms of {}",
        median.as_millis(),
        longest.as_millis(),
        times.len()
    );
    (median, longest)
}
