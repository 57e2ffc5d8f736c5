//! Keeps the cumulative counters of `stats` from decreasing when a node restarts or is unreachable.
//!
//! Counting in the log would cost an entry for each read. Instead, every node stores the highest
//! totals that it has received for each node, and nodes exchange these tables. A restarted node
//! continues from the totals that the others have stored for it, so a crash loses only the counts
//! since the last exchange.

use std::collections::BTreeMap;

use trellis_rpc::pb;
use trellis_types::NodeId;
use trellis_wire::beanstalk::StatsCounter;

use crate::Counters;

/// One node's totals: the commands, indexed by [`StatsCounter::index`], followed by the accepted
/// connections.
type Row = [u64; StatsCounter::ALL.len() + 1];

#[derive(Debug, Default)]
pub(crate) struct TotalsTable {
    /// The highest totals of each node, including this one and former members.
    rows: BTreeMap<NodeId, Row>,
    /// The counters of this process that are already included in `rows`.
    included: Row,
}

fn to_row(commands: &[u64], connections: u64) -> Row {
    let mut row = [0; StatsCounter::ALL.len() + 1];
    for (total, count) in row.iter_mut().zip(commands) {
        *total = *count;
    }
    row[StatsCounter::ALL.len()] = connections;
    row
}

impl TotalsTable {
    /// Adds what this process has counted since the last call.
    pub(crate) fn update(&mut self, node_id: NodeId, counters: &Counters) {
        let current = to_row(&counters.commands, counters.connections_total);
        let row = self.rows.entry(node_id).or_default();
        for ((total, included), current) in row.iter_mut().zip(&mut self.included).zip(current) {
            *total = total.saturating_add(current.saturating_sub(*included));
            *included = current.max(*included);
        }
    }

    /// Raises the totals to those that another node has reported.
    pub(crate) fn merge(&mut self, reported: &[pb::NodeTotals]) {
        for report in reported {
            let row = self.rows.entry(NodeId(report.node)).or_default();
            for (total, other) in row
                .iter_mut()
                .zip(to_row(&report.commands, report.connections))
            {
                *total = other.max(*total);
            }
        }
    }

    pub(crate) fn report(&self) -> Vec<pb::NodeTotals> {
        let rows = self.rows.iter();
        rows.map(|(node, [commands @ .., connections])| pb::NodeTotals {
            node: node.0,
            commands: commands.to_vec(),
            connections: *connections,
        })
        .collect()
    }

    /// Replaces the cumulative values in `counters` with the sums over all nodes.
    pub(crate) fn sum_into(&self, counters: &mut Counters) {
        let sum = |index: usize| {
            self.rows
                .values()
                .fold(0, |sum: u64, row| sum.saturating_add(row[index]))
        };
        counters.commands = std::array::from_fn(sum);
        counters.connections_total = sum(StatsCounter::ALL.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connections(count: u64) -> Counters {
        Counters {
            connections_total: count,
            ..Counters::default()
        }
    }

    fn sum(totals: &TotalsTable) -> u64 {
        let mut counters = Counters::default();
        totals.sum_into(&mut counters);
        counters.connections_total
    }

    #[test]
    fn a_restarted_node_continues_from_what_the_others_remember() {
        let (mut survivor, mut old_process) = (TotalsTable::default(), TotalsTable::default());
        survivor.update(NodeId(1), &connections(10));
        old_process.update(NodeId(2), &connections(100));
        survivor.merge(&old_process.report());
        assert_eq!(sum(&survivor), 110);

        let mut new_process = TotalsTable::default();
        survivor.merge(&new_process.report());
        assert_eq!(sum(&survivor), 110);
        new_process.merge(&survivor.report());
        new_process.update(NodeId(2), &connections(3));
        new_process.update(NodeId(2), &connections(5));
        survivor.merge(&new_process.report());
        assert_eq!((sum(&survivor), sum(&new_process)), (115, 115));
    }
}
