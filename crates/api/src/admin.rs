//! The members and groups that the admin port reports.
//!
//! The CLI reads these types from nodes of older and newer releases, so an absent field gets its
//! default and an unknown field is ignored. The types are not part of the OpenAPI document.

use serde::{Deserialize, Serialize};
use trellis_types::GroupId;

use crate::cluster::Disk;

/// The response to `GET /v1/members`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Members {
    /// All members of the node's group. Empty while the node is bootstrapping.
    pub members: Vec<MemberStatus>,
}

/// The status of one cluster member, as the responding node sees it. The leader observes members
/// directly. Other nodes use the status reports that the members publish.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    /// The member's ID.
    pub node: String,
    /// The member's stable name.
    pub name: String,
    /// The member's peer address.
    pub address: String,
    /// Whether the member is a voter rather than a learner.
    pub voter: bool,
    /// Whether the member is the leader.
    pub leader: bool,
    /// Whether the member serves clients, which the leader tests with pings. Other nodes learn the
    /// result from the log.
    pub present: bool,
    /// Why the member is not live, according to the node's probe. `None` if it is live, has not
    /// been probed yet, or has an `activity`.
    pub why_absent: Option<String>,
    /// The member's part in a join or replacement, as a phrase that follows its name, such as
    /// `is copying the state: 120 of 500 MB`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub activity: Option<String>,
    /// The evidence that the member is slower than its peers, or `None` if it is not.
    pub slow: Option<String>,
    /// Why the member is failing to catch up with the leader. Absent if the member is catching up
    /// or is not behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_catching_up: Option<String>,
    /// The age of the member's latest report in milliseconds, or `None` if there is none.
    pub report_age_ms: Option<u64>,
    /// The number of entries by which the member trails the leader's log. Only the leader fills
    /// this in.
    pub lag: Option<u64>,
    /// Whether the member is quarantined (out of service because its data cannot be trusted).
    /// `None` if its latest status report says "not quarantined" but is outdated: a node with
    /// corrupt files stops reporting, so that report may no longer be true.
    pub quarantined: Option<bool>,
    /// The last applied index that the member reported.
    pub applied: Option<u64>,
    /// The version of the member's binary.
    pub version: Option<String>,
    /// The space on the member's volume, if it has reported that.
    pub disk: Option<Disk>,
    /// The member's TLS mode for peer connections (`off`, `both` or `required`), if it has reported
    /// one.
    pub peer_tls: Option<String>,
}

/// The progress of an upgrade, as a node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeStatus {
    /// The highest feature level that any member supports.
    pub level: u32,
    /// The members that do not support the feature level in `level`, or have not reported which
    /// level they support.
    pub behind: Vec<String>,
    /// The seconds until the cluster's feature level is raised automatically, or `None` while a
    /// member does not support the new level.
    pub rises_in_s: Option<u64>,
}

/// The response to `GET /v1/groups`: the groups and the tubes that they own.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupsOverview {
    /// The group of the responding node.
    pub group: GroupId,
    /// The version of the routing table. It increases with every change, and is 0 until the first
    /// one.
    pub version: u64,
    /// All groups.
    pub groups: Vec<ListedGroup>,
    /// The placement rules. The longest matching pattern wins, and group 0 owns all other tubes.
    pub rules: Vec<ListedRule>,
}

/// A group in a [`GroupsOverview`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedGroup {
    /// The group number.
    pub group: GroupId,
    /// The group's cluster ID.
    pub cluster: String,
    /// The peer addresses of the group's nodes.
    pub addresses: Vec<String>,
    /// The group's feature level at the node's latest check, a few seconds ago. It is `None` if the
    /// group is unreachable.
    pub feature_level: Option<u32>,
}

/// A placement rule in a [`GroupsOverview`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedRule {
    /// A tube name, or a prefix followed by `*`.
    pub pattern: String,
    /// The owning groups. If there are several, the name of a tube determines its owner.
    pub groups: Vec<GroupId>,
    /// Whether the rule is still being distributed, and so is not in effect yet. The groups that
    /// have received the rule accept no new jobs for the matching tubes.
    pub placing: bool,
}

/// A Raft group, other than the node's own, to which the node cannot send requests.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UnreachableGroup {
    /// The group number.
    pub group: GroupId,
    /// Why the node cannot use the group, as text for an operator.
    pub reason: String,
}
