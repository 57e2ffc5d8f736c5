//! [`Groups`], through which the rest of the process reaches and administers the other groups.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tonic::Status;
use trellis_api::admin::{GroupsOverview, UnreachableGroup};
use trellis_cluster::{AdminError, ClusterContext};
use trellis_queue::{GroupEntry, RoutingTable};
use trellis_rpc::{
    ChannelKind, PeerChannel,
    pb::{self, group_change_request::GroupChange, link_client::LinkClient},
};
use trellis_types::GroupId;

use super::{admin::submit_change, link::peer_api::Forwarding, overview::overview};
use crate::DataPlane;

/// A node's interface to the other groups of a sharded cluster. Clones are cheap and share their
/// state.
#[derive(Clone)]
pub struct Groups {
    pub(crate) context: Arc<ClusterContext>,
    pub(crate) data_plane: DataPlane,
    pub(super) forwarding: Arc<Forwarding>,
    /// The feature levels that the other groups reported at the latest check.
    pub(super) levels: Arc<Mutex<BTreeMap<GroupId, u32>>>,
}

impl Groups {
    pub(crate) fn new(context: Arc<ClusterContext>, data_plane: DataPlane) -> Self {
        Self {
            context,
            data_plane,
            forwarding: Arc::default(),
            levels: Arc::default(),
        }
    }

    /// Returns a group's addresses in the order in which to try them.
    pub(super) fn addresses<'a>(
        &self,
        group: &'a GroupEntry,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        self.data_plane
            .0
            .sharding
            .client
            .addresses(self.context.id(), group, ChannelKind::Clients)
    }

    /// Returns a client for forwarded requests and probes.
    pub(super) fn client(
        &self,
        group: GroupId,
        address: &str,
    ) -> Result<LinkClient<PeerChannel>, Status> {
        self.data_plane.0.sharding.client.shared(
            &self.context.peers,
            group,
            address,
            ChannelKind::Clients,
        )
    }

    /// Makes later calls try the node at `address` last.
    pub(super) fn avoid(&self, group: GroupId, address: &str) {
        self.data_plane
            .0
            .sharding
            .client
            .avoid(group, address, ChannelKind::Clients);
    }

    /// Returns this node's group and the routing table, or `None` if the cluster is not sharded.
    pub fn routing(&self) -> Option<(GroupId, Arc<RoutingTable>)> {
        self.data_plane.0.sharding.table()
    }

    /// Lists the groups, and the rules that assign tubes to them.
    pub fn overview(&self) -> GroupsOverview {
        let levels = self.levels.lock().clone();
        overview(&self.context, levels)
    }

    /// Returns the other groups that this node could not reach at its latest check.
    pub fn unreachable(&self) -> Vec<UnreachableGroup> {
        self.data_plane.0.sharding.outages.reports()
    }

    pub(super) fn set_level(&self, group: GroupId, level: Option<u32>) {
        let mut levels = self.levels.lock();
        match level {
            Some(level) => levels.insert(group, level),
            None => levels.remove(&group),
        };
    }

    /// Whether `group` has been unreachable for so long that requests for it are refused at once.
    pub(super) fn is_down(&self, group: GroupId) -> bool {
        self.data_plane.0.sharding.outages.is_down(group)
    }

    /// Adds the new cluster at the peer address `address` as another group.
    pub async fn add_group(&self, address: &str) -> Result<String, AdminError> {
        submit_change(&self.context, GroupChange::Add(address.to_owned())).await
    }

    /// Replaces group `number` with the cluster at the peer address `address`, which is a restored
    /// copy of that group. With `empty`, it is a new cluster instead, and the group's jobs are
    /// given up. With `force`, a node of the current group that does not answer counts as stopped.
    pub async fn replace_group(
        &self,
        number: u16,
        address: &str,
        empty: bool,
        force: bool,
    ) -> Result<String, AdminError> {
        let replace = pb::group_change_request::Replace {
            number: number.into(),
            address: address.to_owned(),
            empty,
            force,
        };
        submit_change(&self.context, GroupChange::Replace(replace)).await
    }

    /// Removes an empty group that owns no tubes.
    pub async fn remove_group(&self, number: u16) -> Result<String, AdminError> {
        submit_change(&self.context, GroupChange::Remove(number.into())).await
    }

    /// Assigns each tube that matches `pattern` to one of `groups`. A pattern is a tube name, or a
    /// prefix followed by `*`. If `groups` is empty, the pattern's rule is removed.
    ///
    /// # Errors
    ///
    /// Fails, for example, if a matching tube still has jobs in another group after `wait_s`
    /// seconds.
    pub async fn place_tubes(
        &self,
        pattern: &str,
        groups: &[u16],
        wait_s: u32,
    ) -> Result<String, AdminError> {
        self.place(pattern, groups, wait_s, false).await
    }

    /// As [`Self::place_tubes`]. With `force`, it assigns one tube to the group in which the tube's
    /// jobs are stranded, even if its current owner has jobs in it too.
    pub async fn place(
        &self,
        pattern: &str,
        groups: &[u16],
        wait_s: u32,
        force: bool,
    ) -> Result<String, AdminError> {
        let placement = pb::group_change_request::Place {
            pattern: pattern.to_owned(),
            to: groups.iter().map(|group| u32::from(*group)).collect(),
            wait_s,
            force,
        };
        submit_change(&self.context, GroupChange::Place(placement)).await
    }
}
