//! The evidence that a node collects about itself: its disk, its new connections and its warnings.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::sleep_until;
use trellis_api::assessment::{Warning, WarningKind};
use trellis_consensus::{Member, blocking, time};
use trellis_rpc::pb::{self, self_check};
use trellis_types::NodeId;

use super::state::ConnectionProbe;
use crate::{
    ClusterContext,
    bootstrap::{
        alone,
        replacement::{self, fork_cause, fork_next_step},
    },
    health::contact::Contacts,
    peer_client,
    timeouts::{REPORT_INTERVAL, STATUS_REPORT_AGE_MAX},
};

/// How often a working connection is tested again. Established connections outlive a wrong
/// certificate or firewall rule, so only a new one shows what would happen in an election.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// An older result is no evidence.
const PROBE_AGE_MAX: Duration = Duration::from_secs(40);
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The padding of a probe exceeds a jumbo frame, so that it fills at least one packet.
static PADDING: [u8; 10_000] = [0; 10_000];

/// Builds this node's self-check from what it already knows.
pub(crate) fn build(context: &ClusterContext) -> pb::SelfCheck {
    let warnings = own_warnings(context);
    let probes = context.assessment.probes.lock().clone();
    let inspectors = context.assessment.inspectors.lock().clone();
    pb::SelfCheck {
        impairment: context.impairment().map(str::to_owned),
        connections: probes
            .into_iter()
            .filter(|(_, probe)| time::since(probe.started_at) <= PROBE_AGE_MAX)
            .map(|(node, probe)| self_check::ConnectionProbe {
                node: node.0,
                error: probe.error,
            })
            .collect(),
        warnings: warnings
            .into_iter()
            .map(|warning| self_check::Warning {
                name: warning.name,
                cause: warning.cause,
                next_step: warning.next_step,
            })
            .collect(),
        security: inspectors
            .iter()
            .flat_map(|inspector| inspector.security_settings())
            .map(|(name, value)| self_check::Setting { name, value })
            .collect(),
    }
}

/// Builds this node's self-check after reading its files again and connecting to `voters`.
pub(crate) async fn repeat(context: &ClusterContext, voters: &[NodeId]) -> pb::SelfCheck {
    let inspectors = context.assessment.inspectors.lock().clone();
    let refresh = blocking(move || {
        inspectors.iter().for_each(|inspector| inspector.refresh());
        Ok(())
    });
    // This fails only while the process is exiting.
    let _ = refresh.await;
    probe_voters(context, |node| voters.contains(&node)).await;
    build(context)
}

pub(super) fn own_warnings(context: &ClusterContext) -> Vec<Warning> {
    let scrub_record = context.disk.scrub_record();
    let mut warnings = Vec::from_iter(context.scrub_schedule.lock().warning(scrub_record));
    warnings.extend(context.assessment.inspector_warnings());
    if let Some(cause) = fork_cause(context) {
        warnings.push(Warning::new(
            WarningKind::SplitBrain,
            cause,
            fork_next_step(),
        ));
    }
    warnings.extend(alone::separate_clusters_warning(context));
    warnings.extend(replacement::warning(context).or_else(|| alone::warning(context)));
    warnings
}

/// Tests new connections to the other voters that are running. Never returns.
pub(crate) async fn probe_periodically(context: Arc<ClusterContext>) {
    let is_due = |contacts: &Contacts, node: NodeId| {
        let mut probes = context.assessment.probes.lock();
        if !contacts.with(node).stores() {
            // The voter may return with another certificate or address. But a probe that is newer
            // than its silence has tested that, as in a new cluster before the first reports.
            let is_old =
                |probe: &ConnectionProbe| time::since(probe.started_at) > STATUS_REPORT_AGE_MAX;
            if probes.get(&node).is_some_and(is_old) {
                probes.remove(&node);
            }
            return false;
        }
        probes.get(&node).is_none_or(|probe| {
            let interval = if probe.error.is_some() {
                PROBE_TIMEOUT
            } else {
                PROBE_INTERVAL
            };
            time::since(probe.started_at) >= interval
        })
    };
    loop {
        let contacts = Contacts::now(&context);
        probe_voters(&context, |node| is_due(&contacts, node)).await;
        sleep_until(time::next_tick(REPORT_INTERVAL)).await;
    }
}

async fn probe_voters(context: &ClusterContext, is_wanted: impl Fn(NodeId) -> bool) {
    let membership = context.membership();
    let is_peer = |node: NodeId| node != context.id() && membership.is_voter(node);
    context
        .assessment
        .probes
        .lock()
        .retain(|node, _| is_peer(*node));
    let mut probes = Vec::new();
    for member in membership.members.values() {
        if is_peer(member.id) && is_wanted(member.id) {
            probes.push(probe(context, member));
        }
    }
    join_all(probes).await;
}

async fn probe(context: &ClusterContext, member: &Member) {
    let started_at = time::now();
    let request = pb::HelloRequest {
        padding: Bytes::from_static(&PADDING),
        ..pb::HelloRequest::default()
    };
    // The channel for the default ID is not cached, so this opens a new connection.
    let reply = peer_client::hello(
        &context.peers,
        NodeId::default(),
        &member.address,
        PROBE_TIMEOUT,
        request,
    )
    .await;
    let error = match &reply {
        Ok(reply) if reply.from == member.id.0 => None,
        Ok(_) => Some(format!("another node responds at {}", member.address)),
        Err(error) => Some(error.to_string()),
    };
    let mut probes = context.assessment.probes.lock();
    if probes
        .get(&member.id)
        .is_none_or(|latest| latest.started_at <= started_at)
    {
        probes.insert(member.id, ConnectionProbe { started_at, error });
    }
}
