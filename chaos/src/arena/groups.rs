use std::time::Duration;

use anyhow::{Result, bail};
use rand::{RngExt, rngs::StdRng};
use trellis_checker::{
    history::{Errands, Group},
    workload::scenario::QUEUE_PREFIX,
};
use trellis_types::TubeName;

use super::{Arena, NODES, PLACES, READY_MAX, name, peer_name};

/// How long a change of groups or of their tubes may take.
const ORDER_MAX: Duration = Duration::from_secs(60);

/// The tube that moves between the groups.
pub(crate) const MOVING: &str = "moving";

/// The nodes with which a group begins.
pub(super) fn first_members(group: usize) -> Vec<usize> {
    let first = group * PLACES;
    (first..first + NODES).collect()
}

/// Groups that share their tubes. A nemesis sees one of them, and breaks what it would break of a cluster.
impl Arena {
    /// The members of all groups.
    pub fn everyone(&self) -> Vec<usize> {
        self.members.concat()
    }

    /// The members of the groups that a nemesis does not see.
    pub fn others(&self) -> Vec<usize> {
        let mut others = self.everyone();
        others.retain(|node| !self.members().contains(node));
        others
    }

    /// Where a node can join the group that a nemesis sees.
    pub fn free_place(&self) -> Option<usize> {
        let mut strangers = self.strangers().into_iter();
        strangers.find(|place| place / PLACES == self.group)
    }

    /// From now on a nemesis sees this group.
    pub fn turn_to(&mut self, group: usize) {
        self.group = group;
    }

    /// Draws the group that the next nemesis sees.
    pub fn draw_group(&mut self, random: &mut StdRng) -> usize {
        self.group = match self.members.len() {
            // Nothing is drawn where there is no choice: seeds go on to mean what they did.
            1 => 0,
            groups => random.random_range(0..groups),
        };
        self.group
    }

    /// Does something in sight of each group in turn.
    pub(super) fn in_each_group<T>(
        &mut self,
        mut act: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let before = self.group;
        let mut done = Vec::new();
        for group in 0..self.members.len() {
            self.group = group;
            done.push(act(self));
        }
        self.group = before;
        done.into_iter().collect()
    }

    /// Takes the other groups into the first.
    pub(super) fn join_groups(&mut self) -> Result<()> {
        let others: Vec<_> = self.members.iter().skip(1).map(|group| group[0]).collect();
        for node in others {
            let body = format!(r#"{{"address":"{}"}}"#, peer_name(node));
            let answer = self.order(0, "POST", "/v1/groups", &body, ORDER_MAX)?;
            if answer.status != 200 {
                bail!("{} is not taken in: {}", name(node), answer.body);
            }
            self.settle(READY_MAX)?;
        }
        Ok(())
    }

    /// Gives a tube to a group. What was said if that was refused.
    ///
    /// # Errors
    ///
    /// Nobody answers.
    pub fn place(&self, asked: usize, tube: &str, group: usize) -> Result<Option<String>> {
        let body = format!(r#"{{"pattern":"{tube}","groups":[{group}]}}"#);
        let answer = self.order(asked, "POST", "/v1/routing", &body, ORDER_MAX)?;
        Ok((answer.status != 200).then_some(answer.body))
    }

    /// Spreads tubes over the groups, and adds those that show best what several groups promise. What a history has
    /// to know of it.
    ///
    /// # Errors
    ///
    /// A tube can't be placed.
    pub fn spread(&self, tubes: &[TubeName]) -> Result<(Vec<Group>, Option<Errands>)> {
        let count = self.members.len();
        if count == 1 {
            return Ok((Vec::new(), None));
        }
        let moving = tube(MOVING);
        let mut groups: Vec<_> = (0..count)
            .map(|group| Group {
                nodes: first_members(group).into_iter().map(name).collect(),
                others: vec![name(group * PLACES + NODES)],
                tubes: vec![moving.clone()],
            })
            .collect();
        let each = |what: &str| -> Vec<_> {
            let names = (0..count).map(|group| tube(&format!("{what}-{group}")));
            names.collect()
        };
        let mut doubted = [each("doubted"), each("doubted-too")];
        let errands = [each("waited"), each("kept")];
        let errand_tubes = errands.iter().chain(&doubted).map(Vec::as_slice);
        let numbered = errand_tubes
            .chain([tubes])
            .flat_map(|tubes| tubes.iter().enumerate());
        for (number, tube) in numbered {
            let group = number % count;
            // The first owns whatever nobody placed.
            if group > 0
                && let Some(why) = self.place(self.members[group][0], tube.as_str(), group)?
            {
                bail!("{tube} can't be placed in group {group}: {why}");
            }
            groups[group].tubes.push(tube.clone());
        }
        for group in 1..count {
            let pattern = format!("{QUEUE_PREFIX}{group}*");
            if let Some(why) = self.place(self.members[group][0], &pattern, group)? {
                bail!("cannot place {pattern} in group {group}: {why}");
            }
        }
        // One has its job in the first group, the other in the last.
        doubted[1].reverse();
        let [waited, kept] = errands;
        let errands = Errands {
            waited,
            moving: vec![moving],
            doubted,
            kept,
        };
        Ok((groups, Some(errands)))
    }
}

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).unwrap_or_else(|_| TubeName::default_tube())
}
