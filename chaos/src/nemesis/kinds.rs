//! The table of all nemeses, with the properties by which scenarios combine them.

use super::{
    Nemesis, bit_flips, clocks, disk_space, disks, files, freezes, groups, kills,
    lasting::{Cause, Slowness},
    links, members, packet_loss, partitions, recovery, restarts, snapshots,
};
use crate::cluster::Setup;

/// The properties and the constructor of one nemesis.
#[derive(Clone, Copy)]
pub struct NemesisKind {
    /// The name that appears in results and that `--scenario` accepts.
    pub name: &'static str,
    /// The fault's number in the fault report. Several nemeses can share one.
    pub fault_number: u32,
    /// A short description, which `trellis-chaos list` prints.
    pub description: &'static str,
    /// The environment that the nemesis needs.
    pub setup: Setup,
    /// Whether the fault is meant to make the service unavailable. No minimum rate applies during
    /// its step.
    pub outage: bool,
    /// Whether the fault is meant to slow the service down. No minimum rate applies during its
    /// step.
    pub slow: bool,
    /// Whether it may be the inner fault of a random pair. Such a nemesis can heal its fault while
    /// another is active.
    pub nestable: bool,
    /// Whether it kills processes. This matters only for the inner fault of a random pair, and some
    /// kinds that are not nestable leave it unset.
    pub kills: bool,
    /// Whether no process may be killed during the fault, because one that is blocked in a disk
    /// operation cannot exit.
    pub unkillable: bool,
    /// Whether it is a normal operation, or a failure that no client may notice, so that the
    /// checker must not relax any invariant for it.
    pub harmless: bool,
    /// Whether it lasts for 30 s, during which paced writers measure the service. It is not part of
    /// random pairs.
    pub lasting: bool,
    /// Creates an instance for one use.
    pub create: fn() -> Box<dyn Nemesis>,
}

const DEFAULT_SETUP: Setup = Setup {
    proxied: false,
    load_balanced: false,
    fake_clocks: false,
    small_volumes: false,
    faulty_disks: false,
    sharded: false,
    five_nodes: false,
    single_founder: false,
    short_sync_timeout: false,
};

impl NemesisKind {
    /// Describes a nemesis that needs no optional part of the environment.
    pub const fn new(
        name: &'static str,
        fault_number: u32,
        description: &'static str,
        create: fn() -> Box<dyn Nemesis>,
    ) -> Self {
        Self {
            name,
            fault_number,
            description,
            setup: DEFAULT_SETUP,
            outage: false,
            slow: false,
            nestable: false,
            kills: false,
            unkillable: false,
            harmless: false,
            lasting: false,
            create,
        }
    }

    const fn nestable(mut self) -> Self {
        self.nestable = true;
        self
    }

    const fn kills(mut self) -> Self {
        self.kills = true;
        self
    }

    const fn unkillable(mut self) -> Self {
        self.unkillable = true;
        self
    }

    const fn harmless(mut self) -> Self {
        self.harmless = true;
        self
    }

    const fn outage(mut self) -> Self {
        self.outage = true;
        self
    }

    const fn slow(mut self) -> Self {
        self.slow = true;
        self
    }

    const fn lasting(mut self) -> Self {
        self.lasting = true;
        self.slow()
    }

    const fn proxied(mut self) -> Self {
        self.setup.proxied = true;
        self
    }

    const fn fake_clocks(mut self) -> Self {
        self.setup.fake_clocks = true;
        self
    }

    const fn faulty_disks(mut self) -> Self {
        self.setup.faulty_disks = true;
        self.setup.short_sync_timeout = true;
        self
    }

    const fn sharded(mut self) -> Self {
        self.setup.sharded = true;
        self
    }

    const fn small_volumes(mut self) -> Self {
        self.setup.small_volumes = true;
        self
    }

    /// Returns the nemesis with this name.
    pub fn named(name: &str) -> Option<Self> {
        NEMESIS_KINDS.iter().copied().find(|kind| kind.name == name)
    }
}

/// All nemeses, sorted by fault number.
#[rustfmt::skip]
pub const NEMESIS_KINDS: &[NemesisKind] = &[
    NemesisKind::new("kill-leader", 1, "kill -9 of the leader", || Box::new(kills::Kill::leader())).nestable().kills(),
    NemesisKind::new("dead-leader", 1, "kill -9 of the leader, which stays down", || Box::new(kills::Kill::leader())).lasting(),
    NemesisKind::new("kill-leaders", 2, "repeated kill -9 of the current leader, faster than recovery", || Box::new(kills::RepeatedLeaderKill::default())).nestable().kills(),
    NemesisKind::new("kill-follower", 3, "kill -9 of a follower", || Box::new(kills::Kill::follower())).nestable().kills(),
    NemesisKind::new("kill-both", 3, "kill -9 of a follower, and of the leader while the follower catches up", || Box::new(kills::KillFollowerThenLeader)).kills(),
    NemesisKind::new("kill-all", 4, "kill -9 of all nodes at once, restarted in any order", || Box::new(kills::KillSeveral::new(3))).outage().kills(),
    NemesisKind::new("kill-two", 5, "kill -9 of two of three", || Box::new(kills::KillSeveral::new(2))).outage().kills(),
    NemesisKind::new("freeze-leader", 6, "SIGSTOP of the leader past an election", || Box::new(freezes::Freeze::leader(4))).nestable(),
    NemesisKind::new("freeze-leader-long", 6, "SIGSTOP of the leader past its lease", || Box::new(freezes::Freeze::leader(13))),
    NemesisKind::new("freeze-follower", 7, "SIGSTOP of a follower", || Box::new(freezes::Freeze::follower(4))).nestable(),
    NemesisKind::new("freeze-apart", 7, "SIGSTOP of a node past the lease of its clients' jobs in another group, and not past its own", || Box::new(freezes::Freeze::follower(7))).sharded().nestable(),
    NemesisKind::new("freeze-install", 7, "SIGSTOP of a follower while it is sent a snapshot", || Box::new(snapshots::SnapshotInstall::with_freeze())).small_volumes(),
    NemesisKind::new("terminate-leader", 8, "SIGTERM of the leader", || Box::new(restarts::TerminateLeader)),
    NemesisKind::new("drain", 8, "`drain` of the leader, which is then stopped", || Box::new(restarts::DrainLeader)),
    NemesisKind::new("kill-saving", 9, "kill -9 while a snapshot is being created", || Box::new(snapshots::KillDuringSnapshot)).kills(),
    NemesisKind::new("silence-leader", 12, "the leader is isolated", || Box::new(partitions::Partition::isolated_leader())).nestable(),
    NemesisKind::new("silence-follower", 12, "a follower is isolated", || Box::new(partitions::Partition::isolated_follower())).nestable(),
    NemesisKind::new("deaf-leader", 13, "the leader can send to the other nodes but not receive from them", || Box::new(partitions::Partition::deaf_leader())).nestable(),
    NemesisKind::new("mute-follower", 13, "a follower can receive from the other nodes but not send to them", || Box::new(partitions::Partition::mute_follower())).nestable(),
    NemesisKind::new("bridge", 14, "the leader and one follower cannot reach each other; the third node reaches both", || Box::new(partitions::Partition::bridge())).nestable(),
    NemesisKind::new("peers-of-leader", 15, "the leader loses the other nodes and keeps its clients", || Box::new(partitions::Partition::leader_without_peers())).nestable(),
    NemesisKind::new("clients-of-node", 16, "a node loses its clients and keeps the other nodes", || Box::new(partitions::Partition::from_clients(6))).nestable(),
    NemesisKind::new("loss", 17, "5 to 30 % of all packets are lost", || Box::new(packet_loss::PacketLoss::default())).nestable().slow(),
    NemesisKind::new("delay", 17, "delay and jitter of 50 to 500 ms between nodes", || Box::new(links::LinkDelay)).proxied().slow(),
    NemesisKind::new("narrow-install", 18, "a snapshot transfer over a throttled link is interrupted", || Box::new(snapshots::ThrottledInstall::default())).proxied().small_volumes(),
    NemesisKind::new("cut", 18, "connections between nodes are reset repeatedly", || Box::new(links::LinkResets)).proxied(),
    NemesisKind::new("half-open", 19, "half-open connections: all packets between a node and its clients are dropped", || Box::new(partitions::Partition::from_clients(15))),
    NemesisKind::new("moved", 22, "a node restarts with a new IP address for its host name", || Box::new(restarts::AddressChange::default())),
    NemesisKind::new("clock-leader", 23, "the leader's wall clock is stepped by an hour, forward and back", || Box::new(clocks::ClockSteps)).fake_clocks(),
    NemesisKind::new("clock-failover", 24, "the leader is killed; the others' wall clocks are 10 minutes behind and ahead", || Box::new(clocks::SkewedFailover::default())).fake_clocks(),
    NemesisKind::new("clock-strobe", 25, "a wall clock jumps back and forth by 30 s", || Box::new(clocks::ClockStrobe::default())).fake_clocks().harmless(),
    NemesisKind::new("clock-pause", 25, "the leader is paused, and its wall clock is 5 minutes ahead when it resumes", || Box::new(clocks::PausedMachine::default())).fake_clocks(),
    NemesisKind::new("sync-fails", 27, "one fsync of a leader's log fails", || Box::new(disks::SyncFailure::default())).faulty_disks(),
    NemesisKind::new("sync-hangs", 28, "fsync of the leader's log hangs", || Box::new(disks::SyncHang::default())).faulty_disks().slow().unkillable(),
    NemesisKind::new("disk-slow", 29, "a follower's disk is a hundred times slower", || Box::new(disks::SlowDisk::default())).faulty_disks().slow(),
    NemesisKind::new("syncs-leader", 29, "each sync of the leader takes 300 ms", || Slowness::leader(Cause::Disk)).faulty_disks().lasting(),
    NemesisKind::new("syncs-follower", 29, "each sync of a follower takes 300 ms", || Slowness::follower(Cause::Disk)).faulty_disks().lasting(),
    NemesisKind::new("disk-low", 30, "the disks of a majority are low on space", || Box::new(disk_space::LowDiskSpace::default())).small_volumes().slow(),
    NemesisKind::new("disk-full", 30, "a node's disk is full to the last byte", || Box::new(disk_space::FullDisk::default())).small_volumes().slow(),
    NemesisKind::new("power-cut", 31, "power cut of one node, which loses its unsynced data", || Box::new(disks::PowerCut::new(1))).faulty_disks(),
    NemesisKind::new("power-cut-all", 31, "power cut of all nodes at once", || Box::new(disks::PowerCut::new(3))).faulty_disks().outage(),
    NemesisKind::new("torn-tail", 32, "the log of a killed node ends in half a record", || Box::new(files::TornWrite::default())),
    NemesisKind::new("flip-log", 33, "a bit flips in the middle of a file of a node's log", || Box::new(bit_flips::BitFlip::log())),
    NemesisKind::new("flip-state", 34, "a bit flips in the middle of a file of a node's state", || Box::new(bit_flips::BitFlip::state())),
    NemesisKind::new("flip-snapshot", 35, "a bit flips in the middle of a file of a node's snapshot", || Box::new(bit_flips::BitFlip::snapshot())),
    NemesisKind::new("stale-disk", 37, "a node restarts with a stale copy of its data directory", || Box::new(files::StaleDataDir::default())),
    NemesisKind::new("member-add", 40, "a fourth node joins while the leader is killed", || Box::new(members::AddMember::default())),
    NemesisKind::new("member-remove", 40, "the leader is killed before a removal is committed", || Box::new(members::RemoveMember)).faulty_disks().outage(),
    NemesisKind::new("member-returns", 41, "a removed node restarts with its old data directory", || Box::new(members::RemovedMemberReturns::default())),
    NemesisKind::new("folder-deleted", 42, "a node restarts with an empty data directory and the same name", || Box::new(files::DeletedDataDir::default())),
    NemesisKind::new("rolling-restart", 43, "all nodes restarted one after the other, each when the one before is ready", || Box::new(restarts::RollingRestart)),
    NemesisKind::new("install", 45, "a far-behind follower is sent a snapshot while the log is purged", || Box::new(snapshots::SnapshotInstall::plain())).small_volumes(),
    NemesisKind::new("recover", 47, "all nodes are killed, two lose their disks, and `recover` continues with the third", || Box::new(recovery::Recover)).outage().kills(),
    NemesisKind::new("cut-groups", 54, "two groups cannot reach each other; each has its majority", || Box::new(groups::GroupPartition::default())).sharded().nestable().slow(),
    NemesisKind::new("kill-majority", 55, "kill -9 of two of three of one group; the other group continues", || Box::new(groups::KillMajority::default())).sharded().outage().kills(),
    NemesisKind::new("kill-host", 56, "kill -9 of the node that serves most clients of another group's nodes", || Box::new(groups::KillBusiestNode::default())).sharded().nestable().kills(),
    NemesisKind::new("place-tube", 57, "a tube is placed in the other group and back, under load", || Box::new(groups::MoveTube)).sharded().nestable().harmless(),
    NemesisKind::new("narrow-leader", 60, "the link of the leader carries half of the writes", || Slowness::leader(Cause::NarrowLink)).lasting(),
    NemesisKind::new("narrow-follower", 60, "the link of a follower carries half of the writes", || Slowness::follower(Cause::NarrowLink)).lasting(),
    NemesisKind::new("lossy-leader", 61, "the link of the leader loses 25% of the packets", || Slowness::leader(Cause::LossyLink)).lasting(),
    NemesisKind::new("lossy-follower", 61, "the link of a follower loses 25% of the packets", || Slowness::follower(Cause::LossyLink)).lasting(),
    NemesisKind::new("mtu-leader", 62, "the link of the leader drops packets above 1,400 bytes", || Slowness::leader(Cause::LargePackets)).lasting(),
    NemesisKind::new("mtu-follower", 62, "the link of a follower drops packets above 1,400 bytes", || Slowness::follower(Cause::LargePackets)).lasting(),
    NemesisKind::new("pausing-leader", 63, "the leader is stopped for 0.9 s of each second", || Slowness::leader(Cause::Pauses)).lasting(),
    NemesisKind::new("pausing-follower", 63, "a follower is stopped for 0.9 s of each second", || Slowness::follower(Cause::Pauses)).lasting(),
    NemesisKind::new("syncs-all", 64, "each sync of every node takes 400 ms, and the leader is killed", || Slowness::leader(Cause::AllDisks)).faulty_disks().lasting(),
    NemesisKind::new("exchanged", 65, "all nodes restart at each other's addresses, while their names still lead to the old ones", || Box::new(restarts::AddressExchange)).outage().kills(),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_fault_numbers_are_sorted() {
        for (previous, kind) in NEMESIS_KINDS.iter().zip(&NEMESIS_KINDS[1..]) {
            assert!(previous.fault_number <= kind.fault_number, "{}", kind.name);
        }
        for kind in NEMESIS_KINDS {
            let same = NEMESIS_KINDS.iter().filter(|other| other.name == kind.name);
            assert_eq!(same.count(), 1, "{}", kind.name);
        }
    }
}
