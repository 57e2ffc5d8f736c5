//! The kinds of faults, with their weights and their numbers in the fault report.

use rand::{RngExt, rngs::StdRng};

/// A fault that the nemesis can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// A process is killed and later restarted.
    Kill,
    /// Two processes are killed at the same time.
    KillTwo,
    /// A host loses power. Its unsynced appends are lost, except sometimes a prefix of them.
    PowerCut,
    /// The hosts of all initial members lose power at the same time.
    PowerCutOfAll,
    /// A process is paused. Its kernel keeps accepting data, and its clock jumps when it resumes.
    Freeze,
    /// A freeze that makes the proxy move its sessions, and ends before the node fences itself. The
    /// node then submits writes that the proxy has repeated elsewhere.
    Pause,
    /// A host is cut off from the initial members in both directions. Clients still reach it.
    Isolate,
    /// The links between a host and one or all of the other initial members are cut in one
    /// direction.
    OneWay,
    /// Two hosts are cut off from each other, while the others reach both.
    Bridge,
    /// The link between the clients and a host is cut, in one direction or both.
    ClientsCut,
    /// Links between nodes get higher latency, jitter and packet loss.
    DegradedLinks,
    /// Each sync of a node's log is delayed.
    SlowDisk,
    /// A node's syncs hang for up to 13 s.
    HungDisk,
    /// A node's syncs fail, so its process must stop.
    FailedSync,
    /// A node's volume is reported as nearly full.
    FullDisk,
    /// A node restarts with so little memory that the cluster may refuse new jobs.
    LowMemory,
    /// A host's wall clock jumps forward.
    WallStep,
    /// The initial members take frequent snapshots and keep little of the log, so a lagging node
    /// needs a snapshot.
    FrequentSnapshots,
    /// A node is asked to transfer leadership.
    TransferLeader,
    /// A node shuts down gracefully and is restarted.
    Drain,
    /// A disk is lost, and its node returns with the same name and an empty disk.
    Wipe,
    /// An extra node joins the cluster.
    AddNode,
    /// The extra node is removed from the cluster, after which its process may stop.
    RemoveNode,
    /// An initial member is removed while it has clients, or just after it was killed. It returns
    /// with an empty disk.
    RemoveMember,
    /// A node restarts from an older copy of its disk. If it detects this and stops, it returns
    /// with an empty disk.
    StaleDisk,
    /// A copy of a node's disk is started on another host, while the original is running, frozen or
    /// just killed. The duplicate must not serve clients, and no other node may stop.
    CopiedDisk,
    /// All disks are lost, and a new cluster is restored from a backup taken at that moment.
    Restore,
}

/// Each fault with its relative weight, its number in `docs/internals/fault-report.md`, and its
/// name.
const FAULTS: [(Fault, u32, u32, &str); 27] = [
    (Fault::Kill, 10, 1, "kill"),
    (Fault::KillTwo, 2, 5, "kill two"),
    (Fault::PowerCut, 6, 32, "power cut"),
    (Fault::PowerCutOfAll, 3, 31, "power cut of all"),
    (Fault::Freeze, 8, 6, "freeze"),
    (Fault::Pause, 3, 7, "pause"),
    (Fault::Isolate, 8, 12, "isolate"),
    (Fault::OneWay, 7, 13, "one way"),
    (Fault::Bridge, 5, 14, "bridge"),
    (Fault::ClientsCut, 3, 16, "clients cut"),
    (Fault::DegradedLinks, 6, 17, "weather"),
    (Fault::SlowDisk, 5, 29, "slow disk"),
    (Fault::HungDisk, 4, 28, "hung disk"),
    (Fault::FailedSync, 4, 27, "failed sync"),
    (Fault::FullDisk, 2, 30, "full disk"),
    (Fault::LowMemory, 4, 58, "low memory"),
    (Fault::WallStep, 4, 23, "wall clock step"),
    (Fault::FrequentSnapshots, 7, 45, "snapshots"),
    (Fault::TransferLeader, 4, 67, "transfer"),
    (Fault::Drain, 4, 43, "drain and restart"),
    (Fault::Wipe, 4, 42, "wipe"),
    (Fault::AddNode, 3, 40, "a node joins"),
    (Fault::RemoveNode, 4, 41, "the node is removed"),
    (Fault::RemoveMember, 12, 68, "a member is removed"),
    (Fault::StaleDisk, 4, 37, "stale disk"),
    (Fault::CopiedDisk, 15, 53, "copied disk"),
    (Fault::Restore, 5, 47, "restore"),
];

impl Fault {
    /// The faults that take a node from its workers. Some seeds inject only these, in turn.
    pub(super) const OF_ONE_NODE: [Self; 7] = [
        Self::Pause,
        Self::Kill,
        Self::RemoveMember,
        Self::Pause,
        Self::Drain,
        Self::Kill,
        Self::PowerCut,
    ];

    /// The faults that accompany clock faults. They keep the names of the voters, whose clocks the
    /// checker follows, and do not require the other nodes to keep running.
    pub(super) const BESIDE_CLOCKS: [Self; 15] = [
        Self::Kill,
        Self::KillTwo,
        Self::PowerCut,
        Self::PowerCutOfAll,
        Self::Freeze,
        Self::Isolate,
        Self::OneWay,
        Self::Bridge,
        Self::DegradedLinks,
        Self::SlowDisk,
        Self::FailedSync,
        Self::FrequentSnapshots,
        Self::TransferLeader,
        Self::Drain,
        Self::Wipe,
    ];

    /// Chooses a random fault according to the weights.
    pub(super) fn choose(random: &mut StdRng) -> Self {
        let total_weight: u32 = FAULTS.iter().map(|(_, weight, ..)| weight).sum();
        let mut remaining = random.random_range(0..total_weight);
        for (fault, weight, ..) in FAULTS {
            if remaining < weight {
                return fault;
            }
            remaining -= weight;
        }
        Self::Kill
    }

    fn number_and_name(self) -> (u32, &'static str) {
        let row = FAULTS.iter().find(|(fault, ..)| *fault == self);
        row.map_or((0, "?"), |(_, _, number, name)| (*number, name))
    }

    /// Returns the fault's number in `docs/internals/fault-report.md`.
    pub(super) fn number(self) -> u32 {
        self.number_and_name().0
    }

    pub(super) fn name(self) -> &'static str {
        self.number_and_name().1
    }
}
