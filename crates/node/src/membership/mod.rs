//! Cluster membership: how a cluster is created, how nodes join and leave it, and whether a node that starts may
//! participate in Raft.
//!
//! A node has a stable *name*, from its configuration, and a random *ID*, which is stored in its data directory. A node
//! that loses its disk keeps its name but gets a new ID, so it cannot vote in place of its former self. A node is
//! *bound* to a cluster once it has synced that cluster's ID to its disk.
//!
//! # Bootstrapping a cluster
//!
//! 1. All nodes start with empty disks and the same `initial_members`. Each sends a *hello* request to the others, to
//!    find out whether a cluster already exists.
//! 2. If none does, the node with the smallest name, the *initializer*, waits until all the others respond. It
//!    generates a cluster ID and binds itself to it.
//! 3. The initializer asks the others to bind themselves. A node refuses if it is bound to another cluster or has a
//!    different list.
//! 4. When all are bound, the initializer writes the first log entry, which makes all initial members voters. Raft then
//!    elects a leader.
//!
//! Every initial member is bound before the first entry exists, and a bound node accepts no other cluster ID. An
//! initializer that loses its disk therefore cannot create a second cluster with the same peers. See `bootstrap_plan`
//! and `bootstrap_task`.
//!
//! # Replacing a dead node
//!
//! 1. The operator starts a node with the dead node's name and an empty disk. Its hellos to the addresses in
//!    `initial_members` or `join` find a cluster that lists this name under another ID, so it binds itself and asks to
//!    join.
//! 2. The leader refuses until the old node is *dead*: it is unreachable, and its incarnation, which owns its client
//!    sessions, has expired. The new node keeps retrying.
//! 3. The leader adds the new node as a learner, and Raft replicates the log or a snapshot to it.
//! 4. When the learner has caught up and the other voters are live, one joint configuration change promotes it and
//!    removes the dead voter.
//! 5. The leader *retires* the old ID. If the old node ever returns, it learns of this and stops.
//!
//! An unreachable voter is never removed unless a replacement arrives or an operator asks. A node with a new name joins
//! in the same way, but needs the `join` setting or an invitation. See `membership_plan`, `reconcile` and `admin`.
//!
//! # Every start
//!
//! Before it runs Raft, a node checks with its peers that it has not been removed, that its data directory is not a
//! stale copy, and that no other process uses its ID. See `startup_task`, `hello` and `duplicate`.
//!
//! The decisions are functions without I/O or a clock, which have unit tests. The tasks around them gather the inputs,
//! carry out one decision, and repeat. See design 12 and 13, and ADR 0006.

pub(crate) mod admin;
pub(crate) mod bootstrap_plan;
pub(crate) mod bootstrap_task;
pub(crate) mod context;
pub(crate) mod convert;
pub(crate) mod data_plane_control;
pub(crate) mod duplicate;
pub(crate) mod fast_election;
pub(crate) mod hello;
pub(crate) mod membership_plan;
pub mod memory;
pub(crate) mod missing;
pub(crate) mod probe;
pub(crate) mod reconcile;
pub(crate) mod replacement;
pub(crate) mod startup_task;
pub(crate) mod storage;
mod survey;

pub use admin::AdminError;
pub(crate) use admin::{CHANGE_TIMEOUT, HOPS_MAX};
pub use bootstrap_plan::Seed;
pub(crate) use bootstrap_plan::{BindRequest, BootstrapConfig, BootstrapStep, DiscoveryRound};
pub use context::FatalError;
pub(crate) use context::{ClusterContext, Stage, format_cluster_id};
pub use data_plane_control::DataPlaneControl;
pub(crate) use duplicate::watch_duplicates;
pub(crate) use fast_election::watch_leader;
pub use hello::HelloError;
pub(crate) use hello::{
    DuplicateNode, DurableProgress, HelloDecision, HelloResponse, LocalProgress, ParticipateReason,
    decide_hello,
};
pub(crate) use membership_plan::{
    ClusterView, MemberView, MembershipError, MembershipStep, next_step,
};
pub(crate) use missing::contact_missing_members;
pub(crate) use probe::{MemberProbe, probe_unreachable_members};
pub(crate) use reconcile::{cluster_view, reconcile_membership};
pub(crate) use replacement::await_initial_members;
pub(crate) use startup_task::{start_participating, watch_feature_level, watch_for_removal};
pub use storage::{Disk, Identity, MemberSettings, MemberSettingsError};
pub use survey::{SurveyResponse, survey};
