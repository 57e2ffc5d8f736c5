//! Layer 4: a node's part in its cluster. This crate decides how a cluster is created, how nodes
//! join and leave it, and whether a node that starts may participate in Raft. It also reports the
//! node's health and maintains its storage.
//!
//! [`create_context`] and [`start_tasks`] start it, and [`ClusterHandle`] is the operator's
//! interface. It serves no clients: it reaches the data plane, which is in the layer above, only
//! through [`DataPlaneControl`].
//!
//! A node has a stable *name*, from its configuration, and a random *ID*, which is stored in its
//! data directory. A node that loses its disk keeps its name but gets a new ID, so it cannot vote
//! in place of its former self. A node is *bound* to a cluster once it has synced that cluster's ID
//! to its disk.
//!
//! # Bootstrapping a cluster
//!
//! 1. All nodes start with empty disks and the same `initial_members`. Each sends a *hello* request
//!    to the others, to find out whether a cluster already exists.
//! 2. If none does, the node with the smallest name, the *initializer*, waits until all the others
//!    respond. It generates a cluster ID and binds itself to it.
//! 3. The initializer asks the others to bind themselves. A node refuses if it is bound to another
//!    cluster or has a different list.
//! 4. When all are bound, the initializer writes the first log entry, which makes all initial
//!    members voters. Raft then elects a leader.
//!
//! Every initial member is bound before the first entry exists, and a bound node accepts no other
//! cluster ID. An initializer that loses its disk therefore cannot create a second cluster with the
//! same peers. See `bootstrap`.
//!
//! # Replacing a dead node
//!
//! 1. The operator starts a node with the dead node's name and an empty disk. Its hellos to the
//!    addresses in `initial_members` or `join` find a cluster that lists this name under another
//!    ID, so it binds itself and asks to join.
//! 2. The leader refuses until the old node is *dead*: it is unreachable, and its incarnation,
//!    which owns its client sessions, has ended. That normally takes one node lease. The new node
//!    keeps retrying.
//! 3. The leader adds the new node as a learner, and Raft replicates the log or a snapshot to it.
//! 4. When the learner has caught up and the other voters are live, one joint configuration change
//!    promotes it and removes the dead voter.
//! 5. The leader *retires* the old ID. If the old node ever returns, it learns of this and stops.
//!
//! An unreachable voter is never removed unless a replacement arrives or an operator asks. A node
//! with a new name joins in the same way, but needs the `join` setting or an invitation. One at an
//! unlisted address needs an invitation. Every change needs a leader, so a majority of voters must
//! be running. See `bootstrap` for the new node's side, and `membership` for the leader's.
//!
//! # Every start
//!
//! Before it runs Raft, a node checks with its peers that it has not been removed, that its data
//! directory is not a stale copy, and that no other process uses its ID. See `startup`.
//!
//! # Admission
//!
//! A node accepts calls only from nodes that it has found at an expected address. See `admission`.
//!
//! # Members that fail
//!
//! `health::contact` judges whether another member is there. `faults` lists what can be wrong with
//! this node, and `election::handover` lists every reason for which a leader steps down.
//!
//! # Structure
//!
//! The decisions are functions without I/O or a clock, which have unit tests. The tasks around them
//! gather the inputs, carry out one decision, and repeat. See design 12 and 13, and ADR 0006.

mod admission;
mod assessment;
mod boot;
mod bootstrap;
mod context;
mod convert;
mod data_plane_control;
mod drain;
mod election;
mod error;
mod fault_state;
mod faults;
mod handle;
mod health;
mod lifecycle;
mod maintenance;
mod membership;
mod membership_service;
mod observer;
mod peer_client;
mod settings;
mod slow;
mod startup;
mod storage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod timeouts;
mod upgrade;

pub use admission::{
    guard::{PeerAdmission, require_admission},
    store::load_admission,
};
pub use assessment::state::Inspector;
pub use boot::{create_context, start_tasks};
pub use bootstrap::plan::Seed;
pub use context::ClusterContext;
pub use data_plane_control::DataPlaneControl;
pub use drain::{DRAIN_FAILED, DRAINED, DrainLimits};
pub use error::{AdminError, BootError, FatalError};
pub use handle::ClusterHandle;
pub use health::{
    checks::{CHECKS, Check, Health},
    status::{Digest, Status},
};
pub use maintenance::disk::{DiskSpace, DiskThreshold, JOB_OVERHEAD_BYTES, WRITE_AMPLIFICATION};
pub use maintenance::rebuild_source::{RebuildSource, verify_rebuild_source};
pub use membership::admin::{change_reply, no_leader_reply, propose};
pub use membership_service::MembershipService;
pub use peer_client::{HOPS_MAX, NoResponse, forward_target};
pub use settings::{MemberSettings, MemberSettingsError};
pub use slow::judge::SLOW_NODE_DELAY_DEFAULT;
pub use startup::{
    hello::HelloError,
    survey::{SurveyResponse, survey},
};
pub use storage::{Disk, Identity, IdentityChange, IdentityRecord, ScrubOutcome, ScrubRecord};
pub use trellis_api::admin::{MemberStatus, UpgradeStatus};
