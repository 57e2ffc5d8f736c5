//! The inputs of a running disk scenario.

use std::{fmt::Display, sync::mpsc::Sender};

use anyhow::Result;

use crate::cluster::{Cluster, LoopbackSetup, Programs, WatchedCluster};

/// The settings that apply to all disk scenarios of one invocation.
#[derive(Clone, Debug)]
pub struct DiskSettings {
    pub programs: Programs,
    /// The name of the workload profile.
    pub profile: String,
    /// How often a scenario repeats its fault.
    pub rounds: u32,
    /// How long each side of a comparison is measured, in seconds.
    pub seconds: u64,
    /// The Git commit of the source, which is stored in the results.
    pub commit: String,
}

/// One run of a scenario.
pub(super) struct ScenarioContext<'a> {
    pub(super) name: &'static str,
    pub(super) seed: u64,
    pub(super) settings: &'a DiskSettings,
    /// Receives the exits that the scenario has not caused.
    pub(super) exits: Sender<String>,
}

impl ScenarioContext<'_> {
    /// Launches three nodes with the default settings, each on its own faulty disk.
    pub(super) fn launch(&self) -> Result<WatchedCluster> {
        self.launch_with(&LoopbackSetup::default())
    }

    pub(super) fn launch_with(&self, setup: &LoopbackSetup) -> Result<WatchedCluster> {
        Ok(WatchedCluster {
            cluster: Cluster::launch_on_loopback(&self.settings.programs, setup)?,
            exits: self.exits.clone(),
        })
    }

    pub(super) fn log(&self, message: impl Display) {
        println!("  {message}");
    }
}
