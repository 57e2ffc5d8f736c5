//! Detects faults of other groups' nodes, through which workers may reach this group's queues
//! (docs/adr/0015).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use trellis_queue::{GroupEntry, Machine, RoutingTable};
use trellis_rpc::pb;
use trellis_types::Timestamp;

use super::link::forward::client;
use crate::{Core, leader::LeaderEvent, membership::SharedState};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A node that takes longer counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(750);

/// The waiting pulls of an unreachable node still get messages until HTTP/2 keep-alives close its connections.
const LINGERS_MS: u64 = 6_000;

/// Probes while this node leads, and reports each round to the leader's task. A node that stays down is no fault,
/// because it has no workers. A group that stays down is one: it blocks the token checks and the pipelined
/// commands of workers. Never returns.
pub(crate) async fn probe_other_groups(state: Arc<SharedState>, core: Core) {
    let mut tables = core.0.groups.subscribe();
    if tables.wait_for(Option::is_some).await.is_err() {
        return;
    }
    let mut previous: BTreeMap<String, Option<pb::ProbeReply>> = BTreeMap::new();
    let mut lingers_until = Timestamp(0);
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
        let mut others = table.groups.iter().filter(|group| group.number != home);
        let probes = others
            .clone()
            .flat_map(|group| &group.addresses)
            .map(async |address| (address.clone(), probe(&state, &table, address).await));
        let replies: BTreeMap<_, _> = join_all(probes.collect::<Vec<_>>())
            .await
            .into_iter()
            .collect();
        if replies
            .iter()
            .any(|(address, reply)| reply.is_none() && previous.get(address) != Some(&None))
        {
            lingers_until = at.after_ms(LINGERS_MS);
        }
        let is_serving =
            |address: &String| matches!(replies.get(address), Some(Some(reply)) if reply.node != 0);
        let is_down = |group: &GroupEntry| !group.addresses.iter().any(is_serving);
        let changed = replies != previous || at < lingers_until || others.any(is_down);
        previous = replies;
        // If the term is over, the next leader records a fault anyway.
        let _ = leader
            .events
            .send(LeaderEvent::Probed { at, changed })
            .await;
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
