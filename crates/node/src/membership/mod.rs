//! Who belongs to the cluster, and whether this node may take part in it: identity, forming, joining,
//! hello, changes of members, and who stands in for a leader that is gone.
//!
//! Every decision is a function or a small state machine without sockets, clock or disk, tried out beside
//! itself; the tasks around them look, decide, act, and look again.
//!
//! Source: design 12 and 13.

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
