//! Decides which groups and rules are current after group 0 was restored or recovered, from the
//! tables of all groups. It does no I/O.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use trellis_queue::{GroupEntry, ReplacedCluster, RoutingRule, RoutingTable};
use trellis_rpc::{codec::decode_routing_table, pb};
use trellis_types::GroupId;

use super::{
    lineage::Lineage,
    table::{format_groups, lists, rules},
    version::{revision, upper_bound},
};

/// What one cluster has reported.
#[derive(Clone, Debug)]
pub(super) struct GroupView {
    pub(super) entry: GroupEntry,
    /// It lists no groups if the cluster has no table.
    pub(super) table: RoutingTable,
    pub(super) lineage: Lineage,
}

impl GroupView {
    pub(super) fn new(number: GroupId, reply: &pb::AdoptReply) -> Self {
        let table = reply.table.clone().and_then(decode_routing_table);
        Self {
            entry: GroupEntry {
                number,
                cluster_id: [reply.cluster_high, reply.cluster_low],
                addresses: reply.addresses.clone(),
            },
            table: table.unwrap_or_default(),
            lineage: Lineage::remote(reply),
        }
    }

    /// Whether an up-to-date group 0 created the table for this very cluster. Such a cluster has
    /// taken part in every placement since. A restored table names the cluster's predecessor.
    pub(super) fn is_up_to_date(&self) -> bool {
        lists(&self.table, self.entry.number, self.entry.cluster_id)
            && revision(self.table.version) > 0
    }

    /// Whether the cluster has reported a table, and it differs from `table`.
    pub(super) fn reports_other_than(&self, table: &RoutingTable) -> bool {
        !self.table.groups.is_empty() && self.table != *table
    }

    /// Whether the cluster would take a table from `other`.
    pub(super) fn accepts(&self, other: &Self) -> bool {
        self.table.groups.is_empty() || self.lineage.trusts(other.entry.cluster_id)
    }
}

/// The views of group 0, and of the other clusters that have responded.
#[derive(Debug)]
pub(super) struct Views {
    pub(super) group_0: GroupView,
    pub(super) others: Vec<GroupView>,
}

impl Views {
    pub(super) fn all(&self) -> impl Iterator<Item = &GroupView> {
        std::iter::once(&self.group_0).chain(&self.others)
    }

    pub(super) fn of(&self, entry: &GroupEntry) -> Option<&GroupView> {
        self.all()
            .find(|view| view.entry.cluster_id == entry.cluster_id)
    }

    pub(super) fn is_replaced(&self, cluster_id: [u64; 2]) -> bool {
        self.all().any(|view| view.lineage.has_replaced(cluster_id))
    }

    /// Returns the table that group 0 has, or should have. Its version is the one to exceed.
    pub(super) fn merged(&self) -> RoutingTable {
        if self.group_0.is_up_to_date() {
            return self.group_0.table.clone();
        }
        let mut newest_first = vec![&self.group_0];
        newest_first.extend(
            self.others
                .iter()
                .filter(|view| !self.is_replaced(view.entry.cluster_id)),
        );
        newest_first
            .sort_by_key(|view| Reverse((view.is_up_to_date(), revision(view.table.version))));
        let mut groups: BTreeMap<GroupId, GroupEntry> = BTreeMap::new();
        for entry in newest_first.iter().flat_map(|view| &view.table.groups) {
            let chosen = groups.entry(entry.number).or_insert_with(|| entry.clone());
            let is_in_service = !chosen.addresses.is_empty();
            if self.is_replaced(chosen.cluster_id) && !self.is_replaced(entry.cluster_id) {
                chosen.clone_from(entry);
            } else if is_in_service && chosen.cluster_id == entry.cluster_id {
                // An older table can have the newer addresses, from `group replace`.
                chosen.addresses.extend_from_slice(&entry.addresses);
                chosen.addresses.sort();
                chosen.addresses.dedup();
            }
        }
        for entry in groups
            .values_mut()
            .filter(|entry| !entry.addresses.is_empty())
        {
            if let Some(view) = self.of(entry) {
                entry.addresses.clone_from(&view.entry.addresses);
            }
        }
        groups.insert(GroupId(0), self.group_0.entry.clone());
        let version = self
            .all()
            .map(|view| view.table.version)
            .fold(0, upper_bound);
        RoutingTable::new(
            version,
            groups.into_values().collect(),
            rules(&newest_first[0].table),
        )
    }

    /// Returns the clusters that any group knows in the place of `entry`.
    pub(super) fn predecessors(&self, entry: &GroupEntry) -> Vec<ReplacedCluster> {
        let known: BTreeSet<_> = self.all().flat_map(|view| view.lineage.known()).collect();
        known
            .into_iter()
            .filter(|(group, cluster_id)| *group == entry.number && *cluster_id != entry.cluster_id)
            .map(|(group, cluster_id)| ReplacedCluster { group, cluster_id })
            .collect()
    }
}

/// Lists the rules and groups that change when the cluster of `view` takes the table `after`.
pub(super) fn changes(view: &GroupView, after: &RoutingTable) -> Vec<String> {
    let number = view.entry.number;
    let before = &view.table;
    let describe = |rule: &RoutingRule| {
        if rule.to.is_empty() {
            format!("the unfinished removal of the rule for {}", rule.pattern)
        } else {
            format!(
                "the rule that assigns {} to {}",
                rule.pattern,
                format_groups(&rule.to)
            )
        }
    };
    let old: BTreeSet<String> = before.rules().map(describe).collect();
    let new: BTreeSet<String> = after.rules().map(describe).collect();
    let mut lines = Vec::new();
    lines.extend(
        old.difference(&new)
            .map(|rule| format!("shard {number} drops {rule}")),
    );
    lines.extend(
        new.difference(&old)
            .map(|rule| format!("shard {number} gains {rule}")),
    );
    for entry in before
        .groups
        .iter()
        .filter(|entry| !entry.addresses.is_empty())
    {
        if after
            .group(entry.number)
            .is_none_or(|kept| kept.addresses.is_empty())
        {
            lines.push(format!(
                "shard {number} drops shard {} at {}",
                entry.number,
                entry.addresses.join(", ")
            ));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::version::AMENDMENT;

    /// The tens of a cluster's ID are its group: 10, 11 and 12 are copies of group 1.
    fn entry(id: u16) -> GroupEntry {
        GroupEntry {
            number: GroupId(id / 10),
            cluster_id: [0, id.into()],
            addresses: vec![format!("host-{id}")],
        }
    }

    /// The cluster `id`, whose table assigns `pattern` to group 1.
    fn view(id: u16, version: u64, listed: &[u16], replaced: &[u16], pattern: &str) -> GroupView {
        let rule = RoutingRule {
            pattern: pattern.to_owned(),
            to: vec![GroupId(1)],
            from: None,
        };
        let table = RoutingTable::new(version, listed.iter().copied().map(entry).collect(), [rule]);
        let replaced = replaced.iter().map(|&id| ReplacedCluster {
            group: entry(id).number,
            cluster_id: entry(id).cluster_id,
        });
        let reply = pb::AdoptReply {
            group: (id / 10).into(),
            cluster_low: id.into(),
            addresses: entry(id).addresses,
            table: Some((&table).into()),
            replaced_clusters: replaced.map(Into::into).collect(),
            ..pb::AdoptReply::default()
        };
        GroupView::new(entry(id).number, &reply)
    }

    fn merge(group_0: GroupView, others: Vec<GroupView>) -> RoutingTable {
        Views { group_0, others }.merged()
    }

    #[test]
    fn the_newer_backup_wins_however_often_the_older_was_amended() {
        let group_0 = view(2, 3 + 9 * AMENDMENT, &[1, 11], &[1, 10], "old");
        let table = merge(
            group_0.clone(),
            vec![view(11, 7 + AMENDMENT, &[2, 10], &[1, 10], "new")],
        );
        assert_eq!(table.version, 7 + 9 * AMENDMENT);
        assert_eq!(table.groups, [2, 11].map(entry));
        assert_eq!(
            changes(&group_0, &table),
            [
                "shard 0 drops the rule that assigns old to shard 1",
                "shard 0 gains the rule that assigns new to shard 1"
            ]
        );
    }

    #[test]
    fn a_survivor_wins_with_its_pending_rule() {
        let mut survivor = view(10, 4, &[2, 10], &[1], "new");
        let mut pending = rules(&survivor.table);
        pending[0].from = Some(Vec::new());
        survivor.table = RoutingTable::new(4, survivor.table.groups.clone(), pending.clone());
        let table = merge(view(2, 20, &[1, 10], &[1], "abandoned"), vec![survivor]);
        assert_eq!(rules(&table), pending);
    }

    #[test]
    fn an_empty_or_replaced_cluster_is_no_survivor() {
        let others = vec![
            view(11, AMENDMENT, &[2, 11, 20], &[], "old"),
            view(20, 3, &[1, 10, 20], &[], "old"),
            view(21, 7, &[2, 10, 20], &[1, 20], "new"),
        ];
        let table = merge(view(2, 3, &[1, 11, 21], &[1, 10, 20], "old"), others);
        assert_eq!(rules(&table)[0].pattern, "new");
        assert_eq!(table.groups, [2, 11, 21].map(entry));
    }

    #[test]
    fn later_additions_replacements_and_removals_are_kept() {
        let group_0 = view(2, 3, &[1, 10, 20, 30], &[1], "far");
        let mut survivor = view(10, 9, &[2, 10, 21, 30, 40], &[1], "far");
        survivor.table.groups[3].addresses.clear();
        let table = merge(group_0.clone(), vec![survivor.clone()]);
        assert_eq!(table, survivor.table);
        assert_eq!(
            changes(&group_0, &table),
            ["shard 0 drops shard 3 at host-30"]
        );
    }

    #[test]
    fn a_surviving_group_0_keeps_its_table() {
        let group_0 = view(1, 5, &[1, 11], &[10], "new");
        let restored = view(11, 20, &[1, 10], &[10], "abandoned");
        assert_eq!(merge(group_0.clone(), vec![restored]), group_0.table);
    }
}
