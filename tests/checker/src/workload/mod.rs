//! Generates workloads from a seed. A [`Script`] chooses a client's next step from the replies that
//! it has received.
//!
//! This module does no I/O. The caller provides sockets and clocks, which may be real or simulated.

mod probe_client;
mod profile;
pub mod scenario;
pub mod schedule;
mod script;
mod step;

pub use profile::{Profile, UnknownProfileError};
pub use script::Script;
pub use step::Step;

use probe_client::ProbeClient;

/// The scripts of all beanstalkd clients of a run. The same seed, profile and replies produce the
/// same steps.
#[derive(Clone, Debug)]
pub struct Workload {
    seed: u64,
    profile: Profile,
}

impl Workload {
    pub fn new(seed: u64, profile: Profile) -> Self {
        Self { seed, profile }
    }

    /// Returns the number of clients, including probe clients.
    pub fn clients(&self) -> u32 {
        let probe_tubes = self.profile.probe_tubes.as_ref();
        self.profile.clients + probe_tubes.map_or(0, |_| ProbeClient::CLIENTS)
    }

    pub fn profile(&self) -> &Profile {
        &self.profile
    }

    /// Returns the script of the client with this number. Probe clients are numbered after the
    /// ordinary ones.
    pub fn script(&self, client: u32) -> Script {
        Script::new(self.seed, &self.profile, client)
    }
}
