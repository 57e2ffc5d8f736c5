//! The options with which a cluster is launched.

use std::path::PathBuf;

/// The executables from which a cluster is made.
#[derive(Clone, Debug)]
pub struct Programs {
    /// The `trellis` binary under test.
    pub server: PathBuf,
    /// A program whose subcommand `mount` serves a faulty file system: `trellis-chaos` or
    /// `trellis-chaos-disk`.
    pub disk: PathBuf,
}

/// The optional parts of the test environment that a scenario needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    /// Nodes reach each other through proxies that can delay, throttle and reset connections.
    pub proxied: bool,
    /// Clients connect through HAProxy as well as directly to the nodes.
    pub load_balanced: bool,
    /// Each node has a wall clock that can be changed.
    pub fake_clocks: bool,
    /// Each node's data directory is on its own small file system, which can be filled up.
    pub small_volumes: bool,
    /// Each node's data directory is on a FUSE file system that injects faults. This cannot be
    /// combined with `small_volumes`.
    pub faulty_disks: bool,
    /// The cluster has two groups, between which the tubes are divided.
    pub sharded: bool,
    /// A group has five members instead of three.
    pub five_nodes: bool,
    /// Only the first node is started, and is the only initial member. All nodes have `rejoin`, as
    /// in the chart, so the others join when they are started.
    pub single_founder: bool,
    /// A node exits if a sync takes 10 s.
    pub short_sync_timeout: bool,
}

impl Setup {
    /// Returns a setup with all the parts that `self` or `other` needs.
    pub fn union(self, other: Self) -> Self {
        Self {
            proxied: self.proxied || other.proxied,
            load_balanced: self.load_balanced || other.load_balanced,
            fake_clocks: self.fake_clocks || other.fake_clocks,
            small_volumes: self.small_volumes || other.small_volumes,
            faulty_disks: self.faulty_disks || other.faulty_disks,
            sharded: self.sharded || other.sharded,
            five_nodes: self.five_nodes || other.five_nodes,
            single_founder: self.single_founder || other.single_founder,
            short_sync_timeout: self.short_sync_timeout || other.short_sync_timeout,
        }
    }
}

/// The options of a cluster on loopback, whose nodes all have faulty disks.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoopbackSetup {
    /// Additional settings for every node, as `KEY=VALUE`.
    pub(crate) settings: Vec<String>,
    /// Whether syncs also wait for the real disk.
    pub(crate) sync_backing_files: bool,
}
