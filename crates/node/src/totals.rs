//! Keeps the cumulative counters of `stats` from decreasing when a node restarts or is absent.
//!
//! Counting in the log would cost an entry for each read. Instead, every node remembers the highest totals that it has
//! heard of each node, and nodes exchange these tables. A restarted node continues from what the others remember of it,
//! so a crash loses only the counts that no `stats` has reported yet.

use std::collections::BTreeMap;

use trellis_rpc::pb;
use trellis_types::NodeId;
use trellis_wire::beanstalk::Counted;

use crate::Counters;

/// The commands by [`Counted::index`], followed by the accepted connections.
type Row = [u64; Counted::ALL.len() + 1];

#[derive(Debug, Default)]
pub(crate) struct Totals {
    /// The highest totals of each node, including this one and former members.
    rows: BTreeMap<NodeId, Row>,
    /// The counters of this process that are already included in `rows`.
    included: Row,
}

fn row_of(commands: &[u64], connections: u64) -> Row {
    let mut row = [0; Counted::ALL.len() + 1];
    for (total, count) in row.iter_mut().zip(commands) {
        *total = *count;
    }
    row[Counted::ALL.len()] = connections;
    row
}

impl Totals {
    /// Adds what this process has counted since the last call.
    pub(crate) fn update(&mut self, me: NodeId, counters: &Counters) {
        let current = row_of(&counters.commands, counters.connections_total);
        let own = self.rows.entry(me).or_default();
        for ((total, included), current) in own.iter_mut().zip(&mut self.included).zip(current) {
            *total = total.saturating_add(current.saturating_sub(*included));
            *included = current.max(*included);
        }
    }

    /// Raises the totals to those that another node has reported.
    pub(crate) fn merge(&mut self, reported: &[pb::NodeTotals]) {
        for report in reported {
            let known = self.rows.entry(NodeId(report.node)).or_default();
            for (total, other) in known
                .iter_mut()
                .zip(row_of(&report.commands, report.connections))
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

    /// Replaces the cumulative counters with the sums over all nodes.
    pub(crate) fn sum_into(&self, counters: &mut Counters) {
        let sum = |index: usize| {
            self.rows
                .values()
                .fold(0, |sum: u64, row| sum.saturating_add(row[index]))
        };
        counters.commands = std::array::from_fn(sum);
        counters.connections_total = sum(Counted::ALL.len());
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

    fn sum(totals: &Totals) -> u64 {
        let mut counters = Counters::default();
        totals.sum_into(&mut counters);
        counters.connections_total
    }

    #[test]
    fn a_restarted_node_continues_from_what_the_others_remember() {
        let (mut survivor, mut before) = (Totals::default(), Totals::default());
        survivor.update(NodeId(1), &connections(10));
        before.update(NodeId(2), &connections(100));
        survivor.merge(&before.report());
        assert_eq!(sum(&survivor), 110);

        let mut after = Totals::default();
        survivor.merge(&after.report());
        assert_eq!(sum(&survivor), 110);
        after.merge(&survivor.report());
        after.update(NodeId(2), &connections(3));
        after.update(NodeId(2), &connections(5));
        survivor.merge(&after.report());
        assert_eq!((sum(&survivor), sum(&after)), (115, 115));
    }
}
