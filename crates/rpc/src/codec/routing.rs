//! Converts the routing table to and from protobuf.

use trellis_queue::{GroupEntry, ReplacedCluster, RoutingRule, RoutingTable};
use trellis_types::GroupId;

use crate::pb::{self, routing_table as proto};

impl From<ReplacedCluster> for pb::ReplacedCluster {
    fn from(cluster: ReplacedCluster) -> Self {
        let [cluster_high, cluster_low] = cluster.cluster_id;
        Self {
            group: cluster.group.0.into(),
            cluster_high,
            cluster_low,
        }
    }
}

impl From<pb::ReplacedCluster> for ReplacedCluster {
    fn from(cluster: pb::ReplacedCluster) -> Self {
        Self {
            group: GroupId(u16::try_from(cluster.group).unwrap_or(u16::MAX)),
            cluster_id: [cluster.cluster_high, cluster.cluster_low],
        }
    }
}

impl From<&RoutingTable> for pb::RoutingTable {
    fn from(table: &RoutingTable) -> Self {
        let numbers = |groups: &[GroupId]| groups.iter().map(|group| group.0.into()).collect();
        let group = |group: &GroupEntry| {
            let [cluster_high, cluster_low] = group.cluster_id;
            proto::GroupEntry {
                number: group.number.0.into(),
                cluster_high,
                cluster_low,
                addresses: group.addresses.clone(),
            }
        };
        let rule = |rule: &RoutingRule| proto::RoutingRule {
            pattern: rule.pattern.clone(),
            to: numbers(&rule.to),
            pending: rule.from.as_ref().map(|from| proto::PendingPlacement {
                from: numbers(from),
            }),
        };
        Self {
            version: table.version,
            groups: table.groups.iter().map(group).collect(),
            rules: table.rules().map(rule).collect(),
        }
    }
}

/// Returns `None` if a group number does not fit in 16 bits.
pub fn decode_routing_table(table: pb::RoutingTable) -> Option<RoutingTable> {
    let number = |number: u32| u16::try_from(number).ok().map(GroupId);
    let numbers = |list: Vec<u32>| list.into_iter().map(number).collect::<Option<Vec<_>>>();
    let group = |group: proto::GroupEntry| {
        Some(GroupEntry {
            number: number(group.number)?,
            cluster_id: [group.cluster_high, group.cluster_low],
            addresses: group.addresses,
        })
    };
    let rule = |rule: proto::RoutingRule| {
        Some(RoutingRule {
            pattern: rule.pattern,
            to: numbers(rule.to)?,
            from: match rule.pending {
                None => None,
                Some(placing) => Some(numbers(placing.from)?),
            },
        })
    };
    let groups = table.groups.into_iter().map(group);
    let rules = table.rules.into_iter().map(rule);
    Some(RoutingTable::new(
        table.version,
        groups.collect::<Option<_>>()?,
        rules.collect::<Option<Vec<_>>>()?,
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn sample_table() -> RoutingTable {
        let rule = |pattern: &str, from| RoutingRule {
            pattern: pattern.to_owned(),
            to: vec![GroupId(1), GroupId(0)],
            from,
        };
        let group = GroupEntry {
            number: GroupId(511),
            cluster_id: [u64::MAX, 1],
            addresses: vec!["a:1".to_owned(), "b:2".to_owned()],
        };
        let rules = [
            rule("a*", None),
            rule("a", Some(Vec::new())),
            rule("*", Some(vec![GroupId(2)])),
        ];
        RoutingTable::new(7, vec![group], rules)
    }
}
