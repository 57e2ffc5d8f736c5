//! The states of a cluster in which the commands are run, and the users who run them.

use std::ops::Range;

use super::users::User;
use Situation::*;

/// The suffix `Tls` means that the nodes require TLS of their peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Situation {
    /// All three nodes are running.
    Serving,
    ServingTls,
    /// Node 2 is stopped, but the command is run on node 0, which the majority needs.
    Degraded,
    /// Node 2 is stopped, and lacks a job that the others have accepted since.
    OneStopped,
    OneStoppedTls,
    /// Node 2 has lost its data, and the others are serving.
    OneEmpty,
    OneEmptyTls,
    AllStopped,
    /// Only a backup is left.
    AllEmpty,
    /// Node 0 was just recovered, and has the only copy of the jobs.
    Recovered,
    /// Nodes 0 and 1 are two shards with jobs. Node 2 is an unrelated, empty cluster.
    Sharded,
    ShardedTls,
    /// Root runs the command on the stopped nodes of another user.
    Root,
    /// Root runs the command on the empty directories of another user.
    RootOnEmpty,
    /// A user without access runs the command on stopped nodes.
    UnrelatedUser,
    /// A user with access by group takes over stopped nodes, as on OpenShift.
    GroupMember,
}

/// The slowest come first.
pub(super) const SAME_USER: &[Situation] = &[
    Serving,
    ServingTls,
    AllStopped,
    OneStopped,
    OneStoppedTls,
    Recovered,
    Degraded,
    AllEmpty,
    OneEmpty,
    OneEmptyTls,
    Sharded,
    ShardedTls,
];

pub(super) const OTHER_USER: &[Situation] = &[GroupMember, Root, RootOnEmpty, UnrelatedUser];

const NOBODY: User = User {
    uid: 65_534,
    gid: 65_534,
};

impl Situation {
    pub(super) fn has_tls(self) -> bool {
        matches!(self, ServingTls | OneStoppedTls | OneEmptyTls | ShardedTls)
    }

    pub(super) fn is_sharded(self) -> bool {
        matches!(self, Sharded | ShardedTls)
    }

    /// The nodes that must serve all jobs in the end.
    pub(super) fn members(self) -> Range<usize> {
        if self.is_sharded() { 0..2 } else { 0..3 }
    }

    /// The nodes on which each command is run.
    pub(super) fn targets(self) -> Range<usize> {
        match self {
            Degraded | Recovered => 0..1,
            OneStopped | OneStoppedTls | OneEmpty | OneEmptyTls => 2..3,
            _ => self.members(),
        }
    }

    pub(super) fn is_stopped(self, node: usize) -> bool {
        match self {
            Serving | ServingTls | Sharded | ShardedTls => false,
            Degraded | OneStopped | OneStoppedTls | OneEmpty | OneEmptyTls => node == 2,
            AllStopped | AllEmpty | Recovered | Root | RootOnEmpty | UnrelatedUser
            | GroupMember => true,
        }
    }

    pub(super) fn has_lost_data(self, node: usize) -> bool {
        match self {
            OneEmpty | OneEmptyTls => node == 2,
            Recovered => node != 0,
            AllEmpty | RootOnEmpty => true,
            _ => false,
        }
    }

    /// The owner of the data directories, unless that is the test's own user.
    pub(super) fn owner(self) -> Option<User> {
        OTHER_USER.contains(&self).then_some(NOBODY)
    }

    /// The user who runs the commands, unless that is the test's own user.
    pub(super) fn operator(self) -> Option<User> {
        let uid = NOBODY.uid - 1;
        match self {
            UnrelatedUser => Some(User { uid, gid: uid }),
            GroupMember => Some(User { uid, ..NOBODY }),
            _ => None,
        }
    }
}
