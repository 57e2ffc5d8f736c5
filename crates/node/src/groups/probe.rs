//! Detects faults of other groups' nodes. Workers may reach this group's queues through those
//! nodes, so such a fault must not count against their messages (ADR 0015).

use std::{collections::BTreeMap, iter, time::Duration};

use futures::future::join_all;
use tokio::time::{sleep_until, timeout};
use trellis_consensus::time;
use trellis_rpc::pb;
use trellis_types::{GroupId, Timestamp};

use super::Groups;
use crate::{
    incidents::{Faults, IncidentCursor, IncidentReport},
    leader::LeaderEvent,
};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A node that takes longer to respond counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(750);

/// How long the loss of a node counts as a fault. Its blocked pulls still get messages until HTTP/2
/// keep-alives close its connections.
const OUTAGE_FAULT_MS: u64 = 6_000;

/// Probes all nodes of the other groups and reports each round to the leader task. It probes only
/// while this node leads.
pub(crate) async fn probe_other_groups(groups: Groups) {
    let data_plane = &groups.data_plane;
    let mut tables = data_plane.0.sharding.subscribe();
    if tables.wait_for(Option::is_some).await.is_err() {
        return;
    }
    let mut history = ProbeHistory::default();
    loop {
        sleep_until(time::next_tick(PROBE_INTERVAL)).await;
        let leader = data_plane.0.leader.lock().clone();
        let (Some(leader), Some((home, table)), Some(timestamp)) = (
            leader,
            data_plane.0.sharding.table(),
            data_plane.cluster_time(),
        ) else {
            continue;
        };
        let others = table.groups.iter().filter(|group| group.number != home);
        let probes = others
            .flat_map(|group| iter::repeat(group.number).zip(&group.addresses))
            .map(async |(group, address)| (address.clone(), probe(&groups, group, address).await));
        let faults = history.observe(join_all(probes.collect::<Vec<_>>()).await, timestamp);
        // If the term has ended, the next leader records a fault anyway.
        let _ = leader
            .events
            .send(LeaderEvent::Probed {
                at: timestamp,
                faults,
            })
            .await;
    }
}

/// Compares each round of probes with the previous one. It is a fault when a node starts or stops
/// serving, or reports an incident. A node or group that stays down is not a fault, because it has
/// no workers.
#[derive(Default)]
struct ProbeHistory {
    /// The nodes that serve clients, by address. Each has its node ID and epoch, and the incident
    /// counts of its previous reply.
    serving: BTreeMap<String, ((u64, u64), IncidentCursor)>,
    /// Every round before this time reports a fault, because a node has recently stopped serving.
    fault_until: Timestamp,
}

impl ProbeHistory {
    fn observe(
        &mut self,
        replies: Vec<(String, Option<pb::ProbeReply>)>,
        timestamp: Timestamp,
    ) -> Faults {
        let mut faults = Faults::default();
        let mut previous = std::mem::take(&mut self.serving);
        for (address, reply) in replies {
            let Some(reply) = reply.filter(|reply| reply.node != 0) else {
                continue;
            };
            let incarnation = (reply.node, reply.epoch);
            let entry = previous
                .remove(&address)
                .filter(|stored| stored.0 == incarnation);
            faults.cluster |= entry.is_none();
            let (_, mut cursor) = entry.unwrap_or_default();
            let report = IncidentReport {
                total: reply.incidents,
                queues: reply.queue_incidents,
            };
            cursor.update(report, &mut faults);
            self.serving.insert(address, (incarnation, cursor));
        }
        if !previous.is_empty() {
            self.fault_until = timestamp.after_ms(OUTAGE_FAULT_MS);
        }
        faults.cluster |= timestamp < self.fault_until;
        faults
    }
}

async fn probe(groups: &Groups, group: GroupId, address: &str) -> Option<pb::ProbeReply> {
    let mut client = groups.client(group, address).ok()?;
    let reply = timeout(PROBE_TIMEOUT, client.probe(pb::ProbeRequest {})).await;
    Some(reply.ok()?.ok()?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_beginning_and_the_end_of_an_outage_are_faults() {
        let mut history = ProbeHistory::default();
        let mut is_fault = |second: u64, node: Option<u64>| {
            let reply = node.map(|node| pb::ProbeReply {
                node,
                ..pb::ProbeReply::default()
            });
            let faults = history.observe(vec![("a".to_owned(), reply)], Timestamp(second * 1_000));
            faults.cluster
        };
        assert!(is_fault(0, Some(7)) && !is_fault(1, Some(7)));
        assert!(is_fault(2, None) && is_fault(7, None));
        // The node keeps restarting but finds no majority, so it never serves clients.
        assert!((8..20).all(|second| !is_fault(second, (second % 2 == 0).then_some(0))));
        assert!(is_fault(20, Some(7)) && !is_fault(21, Some(7)));
    }
}
