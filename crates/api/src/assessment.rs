//! The leader's assessment of its group: which voters count, how many can fail, and what would
//! break the next start or repair (design 19).
//!
//! Nodes also exchange these types, so an absent field gets its default and an unknown field is
//! ignored. Every default means "unknown", which never permits a stop.

use std::fmt;

use serde::{Deserialize, Serialize};
use trellis_types::NodeId;
use utoipa::ToSchema;

use crate::phrases::DRAINING;

/// Whether a shard can lose a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Assessment {
    /// How many voters can fail now without stopping the shard. Null if that is unknown. It
    /// includes the vote of a draining voter, so only `may_stop` says whether a voter may stop.
    pub failure_tolerance: Option<u32>,
    /// Why the tolerance is unknown.
    pub note: Option<String>,
    /// The verdict on each voter.
    pub voters: Vec<VoterVerdict>,
    /// What would break the next start or repair.
    pub warnings: Vec<Warning>,
}

/// The verdict on one voter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct VoterVerdict {
    /// The voter's node ID.
    pub node: String,
    /// The voter's name.
    pub name: String,
    /// Whether there is fresh evidence that it stores new entries in time, and can open new
    /// connections to the other voters that count.
    pub counts: bool,
    /// Why it does not count, as a phrase that follows its name.
    pub reason: Option<String>,
    /// Whether it is already down or quarantined, or a majority counts without it.
    pub may_stop: bool,
}

/// Something that would break the next start or repair. A warning makes no node unready.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Warning {
    /// The kind of warning, such as `data_damaged`. Later versions may add kinds.
    pub name: String,
    /// The name of the node that it concerns.
    pub node: String,
    /// What is wrong.
    pub cause: String,
    /// What the operator should do.
    pub next_step: String,
}

/// The kinds of [`Warning`] that this release raises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WarningKind {
    /// A scrub has found damage in the node's state or log.
    DataDamaged,
    /// The node's scrubs keep failing to complete, so damage would go unnoticed.
    ScrubIncomplete,
    /// Peers refuse the node's certificate, or would at the next connection.
    CertificateRefused,
    /// A certificate is close to its expiry, or past it.
    CertificateRenewalOverdue,
    /// A certificate, token or access file is invalid, and would stop the node's next start.
    ReloadFailed,
    /// A security setting or the access file differs from those of the other nodes.
    SecurityDiffers,
    /// The node's system clock differs from those of the other nodes.
    ClockDiffers,
    /// A restored or recovered cluster still awaits initial members.
    MembersAwaited,
    /// A restored or recovered shard 0 still awaits the routing tables of other shards.
    ShardsAwaited,
    /// The shard stores jobs or queues whose tubes belong to another shard.
    JobsStranded,
    /// Another cluster serves the same jobs.
    SplitBrain,
    /// The node is a cluster of its own, and a node that it lists belongs to another.
    SeparateClusters,
}

impl WarningKind {
    /// Returns the name in the status and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::DataDamaged => "data_damaged",
            Self::ScrubIncomplete => "scrub_incomplete",
            Self::CertificateRefused => "certificate_refused",
            Self::CertificateRenewalOverdue => "certificate_renewal_overdue",
            Self::ReloadFailed => "reload_failed",
            Self::SecurityDiffers => "security_differs",
            Self::ClockDiffers => "clock_differs",
            Self::MembersAwaited => "members_awaited",
            Self::ShardsAwaited => "shards_awaited",
            Self::JobsStranded => "jobs_stranded",
            Self::SplitBrain => "split_brain",
            Self::SeparateClusters => "separate_clusters",
        }
    }
}

impl Warning {
    /// Creates a warning whose node is filled in when it enters an [`Assessment`].
    pub fn new(kind: WarningKind, cause: impl Into<String>, next_step: impl Into<String>) -> Self {
        Self {
            name: kind.name().to_owned(),
            node: String::new(),
            cause: cause.into(),
            next_step: next_step.into(),
        }
    }

    /// Sets the name of the node that the warning concerns.
    #[must_use]
    pub fn on(self, node: &str) -> Self {
        Self {
            node: node.to_owned(),
            ..self
        }
    }

    /// Whether the warning is of this kind.
    pub fn is(&self, kind: WarningKind) -> bool {
        self.name == kind.name()
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            node,
            cause,
            next_step,
        } = self;
        write!(f, "{name} on {node}: {cause}; {next_step}")
    }
}

impl VoterVerdict {
    /// Whether the voter does not count because it is draining.
    pub fn is_draining(&self) -> bool {
        self.reason.as_deref() == Some(DRAINING)
    }
}

impl Assessment {
    /// Returns the verdict on `node`, or `None` if it is not a voter.
    pub fn voter(&self, node: NodeId) -> Option<&VoterVerdict> {
        let node = node.to_string();
        self.voters.iter().find(|voter| voter.node == node)
    }

    /// Describes each voter that does not count, such as `n2 is low on disk space`.
    pub fn problems(&self) -> Vec<String> {
        let describe = |voter: &VoterVerdict| {
            let reason = voter.reason.as_deref().unwrap_or("is in an unknown state");
            format!("{} {reason}", voter.name)
        };
        let voters = self.voters.iter();
        voters.filter(|voter| !voter.counts).map(describe).collect()
    }
}
