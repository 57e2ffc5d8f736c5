//! Support for sharded clusters: selecting the current group, joining groups, and assigning tubes
//! to them.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::{RngExt, rngs::StdRng};
use trellis_checker::{
    history::{GroupLayout, ProbeTubes},
    workload::scenario::QUEUE_PREFIX,
};
use trellis_types::TubeName;

use super::{
    Cluster, READY_TIMEOUT,
    topology::{node_name, peer_address},
};

/// The timeout of a request that adds a group or changes the routing table.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The tube that the nemesis `place-tube` moves between the groups.
pub(crate) const MOVING_TUBE: &str = "moving";

impl Cluster {
    /// Returns the members of all groups.
    pub fn all_members(&self) -> Vec<usize> {
        self.members.concat()
    }

    pub fn group_count(&self) -> usize {
        self.members.len()
    }

    /// Returns the members of all groups except the current one.
    pub fn other_group_members(&self) -> Vec<usize> {
        let mut others = self.all_members();
        others.retain(|node| !self.members().contains(node));
        others
    }

    /// Returns a node of the current group's hosts that is not a member and so can join.
    pub fn free_host(&self) -> Option<usize> {
        let mut non_members = self.non_members().into_iter();
        non_members.find(|node| self.group_size.group_of(*node) == self.current_group)
    }

    /// Makes `group` the current group.
    pub fn select_group(&mut self, group: usize) {
        self.current_group = group;
    }

    /// Makes a random group the current one, and returns it.
    pub fn select_random_group(&mut self, random: &mut StdRng) -> usize {
        self.current_group = match self.members.len() {
            // Consume no random number for a single group, so that existing seeds still produce the
            // same faults.
            1 => 0,
            groups => random.random_range(0..groups),
        };
        self.current_group
    }

    /// Calls `action` with each group as the current one, and then restores the current group. It
    /// returns the first error only after all calls.
    pub(super) fn for_each_group<T>(
        &mut self,
        mut action: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let previous_group = self.current_group;
        let mut results = Vec::new();
        for group in 0..self.members.len() {
            self.current_group = group;
            results.push(action(self));
        }
        self.current_group = previous_group;
        results.into_iter().collect()
    }

    /// Adds the other groups to the routing table of group 0.
    pub(super) fn join_groups(&mut self) -> Result<()> {
        let others: Vec<_> = self.members.iter().skip(1).map(|group| group[0]).collect();
        for node in others {
            self.trust(node, 0)?;
            let body = format!(r#"{{"address":"{}"}}"#, peer_address(node));
            let response = self.admin_request(0, "POST", "/v1/groups", &body, ADMIN_TIMEOUT)?;
            if response.status != 200 {
                bail!(
                    "cannot add the group of {}: {}",
                    node_name(node),
                    response.body
                );
            }
            self.wait_until_ready(READY_TIMEOUT)?;
        }
        Ok(())
    }

    /// Asks `via_node` to route a tube or tube pattern to `group`. Returns the response body if the
    /// request was refused, and `None` on success.
    pub fn assign_tube(&self, via_node: usize, tube: &str, group: usize) -> Result<Option<String>> {
        let body = format!(r#"{{"pattern":"{tube}","groups":[{group}]}}"#);
        let response = self.admin_request(via_node, "POST", "/v1/routing", &body, ADMIN_TIMEOUT)?;
        Ok((response.status != 200).then_some(response.body))
    }

    /// Distributes the workload's tubes and managed queues over the groups, and adds probe tubes
    /// that test the invariants of sharding.
    ///
    /// Returns the layout and the probe tubes for the history's header. With a single group, it
    /// does nothing and both are empty.
    pub fn distribute_tubes(
        &self,
        tubes: &[TubeName],
    ) -> Result<(Vec<GroupLayout>, Option<ProbeTubes>)> {
        let count = self.members.len();
        if count == 1 {
            return Ok((Vec::new(), None));
        }
        let moving = tube_name(MOVING_TUBE);
        let mut groups: Vec<_> = (0..count)
            .map(|group| GroupLayout {
                nodes: self
                    .group_size
                    .initial_members(group)
                    .into_iter()
                    .map(node_name)
                    .collect(),
                others: vec![node_name(self.group_size.spare_node(group))],
                tubes: vec![moving.clone()],
            })
            .collect();
        let per_group = |prefix: &str| -> Vec<_> {
            let names = (0..count).map(|group| tube_name(&format!("{prefix}-{group}")));
            names.collect()
        };
        let mut never_empty = [per_group("doubted"), per_group("doubted-too")];
        let probes = [per_group("waited"), per_group("kept")];
        let probe_tubes = probes.iter().chain(&never_empty).map(Vec::as_slice);
        let numbered = probe_tubes
            .chain([tubes])
            .flat_map(|tubes| tubes.iter().enumerate());
        for (number, tube) in numbered {
            let group = number % count;
            // Group 0 owns every tube that is not assigned elsewhere.
            if group > 0
                && let Some(reason) =
                    self.assign_tube(self.members[group][0], tube.as_str(), group)?
            {
                bail!("cannot place {tube} in group {group}: {reason}");
            }
            groups[group].tubes.push(tube.clone());
        }
        for group in 1..count {
            let pattern = format!("{QUEUE_PREFIX}{group}*");
            if let Some(reason) = self.assign_tube(self.members[group][0], &pattern, group)? {
                bail!("cannot place {pattern} in group {group}: {reason}");
            }
        }
        // A probe client keeps a job in the first tube of its list. Reversing one list tests this
        // in the last group as well as in the first.
        never_empty[1].reverse();
        let [waited, kept] = probes;
        let probes = ProbeTubes {
            waited,
            moving: vec![moving],
            polled: never_empty,
            kept,
        };
        Ok((groups, Some(probes)))
    }
}

fn tube_name(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).unwrap_or_else(|_| TubeName::default_tube())
}
