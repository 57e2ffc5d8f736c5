use std::time::Duration;

use anyhow::{Result, bail};
use rand::{RngExt, rngs::StdRng};
use trellis_checker::{
    history::{GroupLayout, ProbeTubes},
    workload::scenario::QUEUE_PREFIX,
};
use trellis_types::TubeName;

use super::{Cluster, HOSTS_PER_GROUP, INITIAL_MEMBERS, READY_TIMEOUT, node_name, peer_address};

/// How long a change of groups or of their tubes may take.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The tube that moves between the groups.
pub(crate) const MOVING_TUBE: &str = "moving";

/// The nodes with which a group begins.
pub(super) fn initial_members(group: usize) -> Vec<usize> {
    let first = group * HOSTS_PER_GROUP;
    (first..first + INITIAL_MEMBERS).collect()
}

/// Groups that share their tubes. A nemesis sees one of them, and breaks what it would break of a cluster.
impl Cluster {
    /// The members of all groups.
    pub fn all_members(&self) -> Vec<usize> {
        self.members.concat()
    }

    /// The members of the groups that a nemesis does not see.
    pub fn other_group_members(&self) -> Vec<usize> {
        let mut others = self.all_members();
        others.retain(|node| !self.members().contains(node));
        others
    }

    /// Where a node can join the group that a nemesis sees.
    pub fn free_host(&self) -> Option<usize> {
        let mut non_members = self.non_members().into_iter();
        non_members.find(|node| node / HOSTS_PER_GROUP == self.current_group)
    }

    /// From now on a nemesis sees this group.
    pub fn select_group(&mut self, group: usize) {
        self.current_group = group;
    }

    /// Draws the group that the next nemesis sees.
    pub fn select_random_group(&mut self, random: &mut StdRng) -> usize {
        self.current_group = match self.members.len() {
            // Nothing is drawn where there is no choice: seeds go on to mean what they did.
            1 => 0,
            groups => random.random_range(0..groups),
        };
        self.current_group
    }

    /// Does something in sight of each group in turn.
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

    /// Takes the other groups into the first.
    pub(super) fn join_groups(&mut self) -> Result<()> {
        let others: Vec<_> = self.members.iter().skip(1).map(|group| group[0]).collect();
        for node in others {
            let body = format!(r#"{{"address":"{}"}}"#, peer_address(node));
            let response = self.admin_request(0, "POST", "/v1/groups", &body, ADMIN_TIMEOUT)?;
            if response.status != 200 {
                bail!("{} is not taken in: {}", node_name(node), response.body);
            }
            self.wait_until_ready(READY_TIMEOUT)?;
        }
        Ok(())
    }

    /// Gives a tube to a group. What was said if that was refused.
    ///
    /// # Errors
    ///
    /// Nobody answers.
    pub fn assign_tube(&self, via_node: usize, tube: &str, group: usize) -> Result<Option<String>> {
        let body = format!(r#"{{"pattern":"{tube}","groups":[{group}]}}"#);
        let response = self.admin_request(via_node, "POST", "/v1/routing", &body, ADMIN_TIMEOUT)?;
        Ok((response.status != 200).then_some(response.body))
    }

    /// Spreads tubes over the groups, and adds those that show best what several groups promise. What a history has
    /// to know of it.
    ///
    /// # Errors
    ///
    /// A tube can't be placed.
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
                nodes: initial_members(group).into_iter().map(node_name).collect(),
                others: vec![node_name(group * HOSTS_PER_GROUP + INITIAL_MEMBERS)],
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
            // The first owns whatever nobody placed.
            if group > 0
                && let Some(reason) =
                    self.assign_tube(self.members[group][0], tube.as_str(), group)?
            {
                bail!("{tube} can't be placed in group {group}: {reason}");
            }
            groups[group].tubes.push(tube.clone());
        }
        for group in 1..count {
            let pattern = format!("{QUEUE_PREFIX}{group}*");
            if let Some(reason) = self.assign_tube(self.members[group][0], &pattern, group)? {
                bail!("cannot place {pattern} in group {group}: {reason}");
            }
        }
        // One has its job in the first group, the other in the last.
        never_empty[1].reverse();
        let [waited, kept] = probes;
        let probes = ProbeTubes {
            waited,
            moving: vec![moving],
            doubted: never_empty,
            kept,
        };
        Ok((groups, Some(probes)))
    }
}

fn tube_name(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).unwrap_or_else(|_| TubeName::default_tube())
}
