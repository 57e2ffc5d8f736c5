//! Detects faults of other groups' nodes, through which workers may reach this group's queues
//! (docs/adr/0015).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use trellis_queue::{Machine, RoutingTable};
use trellis_rpc::pb;
use trellis_types::Timestamp;

use super::link::forward::client;
use crate::{
    Core,
    incidents::{Faults, IncidentReport, SeenIncidents},
    leader::LeaderEvent,
    membership::SharedState,
};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A node that takes longer counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(750);

/// The waiting pulls of an unreachable node still get messages until HTTP/2 keep-alives close its connections.
const LINGERS_MS: u64 = 6_000;

/// Probes while this node leads, and reports each round to the leader's task. Never returns.
pub(crate) async fn probe_other_groups(state: Arc<SharedState>, core: Core) {
    let mut tables = core.0.groups.subscribe();
    if tables.wait_for(Option::is_some).await.is_err() {
        return;
    }
    let mut observer = Observer::default();
    loop {
        sleep(PROBE_INTERVAL).await;
        let leader = core.0.leading.lock().clone();
        let (Some(leader), Some((home, table)), Some(at)) =
            (leader, core.0.groups.table(), core.cluster_time())
        else {
            continue;
        };
        if core.look(Machine::feature_level) < Some(trellis_queue::LEVEL_3) {
            continue;
        }
        let others = table.groups.iter().filter(|group| group.number != home);
        let probes = others
            .flat_map(|group| &group.addresses)
            .map(async |address| (address.clone(), probe(&state, &table, address).await));
        let faults = observer.observe(join_all(probes.collect::<Vec<_>>()).await, at);
        // If the term is over, the next leader records a fault anyway.
        let _ = leader.events.send(LeaderEvent::Probed { at, faults }).await;
    }
}

/// Compares each round of probes with the previous one. A node that stays down is no fault, because it has no workers.
/// Neither is a whole group.
#[derive(Default)]
struct Observer {
    /// The nodes that serve clients, by address, each with its origin.
    serving: BTreeMap<String, ((u64, u64), SeenIncidents)>,
    lingers_until: Timestamp,
}

impl Observer {
    fn observe(&mut self, replies: Vec<(String, Option<pb::ProbeReply>)>, at: Timestamp) -> Faults {
        let mut faults = Faults::default();
        let mut previous = std::mem::take(&mut self.serving);
        for (address, reply) in replies {
            let Some(reply) = reply.filter(|reply| reply.node != 0) else {
                continue;
            };
            let origin = (reply.node, reply.run);
            let known = previous.remove(&address).filter(|it| it.0 == origin);
            faults.cluster |= known.is_none();
            let (_, mut seen) = known.unwrap_or_default();
            let report = IncidentReport {
                total: reply.incidents,
                queues: reply.queue_incidents,
            };
            seen.update(report, &mut faults);
            self.serving.insert(address, (origin, seen));
        }
        if !previous.is_empty() {
            self.lingers_until = at.after_ms(LINGERS_MS);
        }
        faults.cluster |= at < self.lingers_until;
        faults
    }
}

async fn probe(state: &SharedState, table: &RoutingTable, address: &str) -> Option<pb::ProbeReply> {
    let mut client = client(state, table, address).ok()?;
    let reply = timeout(PROBE_TIMEOUT, client.probe(pb::ProbeRequest {})).await;
    match reply.ok()? {
        Ok(reply) => Some(reply.into_inner()),
        // A node of feature level 2 is alive, but cannot identify its process.
        Err(status) if status.code() == tonic::Code::Unimplemented => Some(pb::ProbeReply {
            node: u64::MAX,
            ..pb::ProbeReply::default()
        }),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_beginning_and_the_end_of_an_outage_are_faults() {
        let mut observer = Observer::default();
        let mut is_fault = |second: u64, node: Option<u64>| {
            let reply = node.map(|node| pb::ProbeReply {
                node,
                ..pb::ProbeReply::default()
            });
            let faults = observer.observe(vec![("a".to_owned(), reply)], Timestamp(second * 1_000));
            faults.cluster
        };
        assert!(is_fault(0, Some(7)) && !is_fault(1, Some(7)));
        assert!(is_fault(2, None) && is_fault(7, None));
        // It restarts again and again, but finds no majority.
        assert!((8..20).all(|second| !is_fault(second, (second % 2 == 0).then_some(0))));
        assert!(is_fault(20, Some(7)) && !is_fault(21, Some(7)));
    }
}
