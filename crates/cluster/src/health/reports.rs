//! The periodic exchange of reports between each node and the leader.
//!
//! A node reports its durable progress, disk space, version, feature level and recent state
//! digests. The leader stores the report in its member table and compares the digests. It responds
//! with the whole table, its own digests at the same indexes, and its conclusion about the node's
//! state.
//!
//! Every node thus has a recent view of all members. It uses that view to answer hellos, to decide
//! about low disk space, and for its status. Reports do not enter the log. See design 11.5 and
//! 12.5.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::sleep_until;
use tonic::Status;
use tracing::{error, warn};
use trellis_consensus::{Consensus, blocking, time};
use trellis_queue::FEATURE_LEVEL;
use trellis_rpc::pb;
use trellis_types::{Epoch, NodeId};

use super::{
    digests::DigestSample,
    divergence::{Consistency, DigestMismatch},
    freshness,
    member_table::MemberReport,
    tls, writes,
};
use crate::{
    ClusterContext, DiskSpace,
    assessment::{current, self_check},
    convert,
    election::campaign::Fitness,
    peer_client,
    startup::hello::DurableProgress,
    timeouts::REPORT_INTERVAL,
    upgrade::progress::track_supported_level,
};

/// The interval while the node's disk is nearly low. A fast producer could fill the disk between
/// two regular reports.
const LOW_DISK_REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// The leader reads at most this many digests from a report, which is more than any version sends.
const SAMPLES_MAX: usize = 64;

/// Periodically builds this node's report, stores it locally, and sends it to the leader. Never
/// returns.
pub(crate) async fn report_periodically(context: Arc<ClusterContext>, consensus: Consensus) {
    let mut space = DiskSpace::default();
    loop {
        let is_nearly_low = context.disk_threshold.is_nearly_low(space);
        sleep_until(time::next_tick(if is_nearly_low {
            LOW_DISK_REPORT_INTERVAL
        } else {
            REPORT_INTERVAL
        }))
        .await;
        // Measure for every report, because the write budget assumes that the free space reflects
        // the entries up to the report's applied index.
        let disk = context.disk.clone();
        match blocking(move || disk.space()).await {
            Ok(measured) => space = measured,
            Err(error) => warn!(%error, "cannot determine free disk space"),
        }
        let own_report = build_report(&context, &consensus, space);
        // The status and the maintenance task read this node's own row too.
        let (id, row, age) = to_row(&own_report);
        context.member_table.update(id, row, age);
        context
            .assessment
            .record_self_check(id, own_report.self_check.clone());
        track_supported_level(&context);
        if context.leader_term().is_some() {
            record_peer_progress(&context, &consensus);
            current::renew(&context, &consensus);
            check_own_consistency(&context).await;
        } else if let Some(leader) = context.followed_leader() {
            send_report(&context, leader, own_report).await;
        }
        freshness::track_leader(&context, &consensus);
        writes::track_peers(&context, &current::get(&context));
    }
}

fn build_report(
    context: &ClusterContext,
    consensus: &Consensus,
    space: DiskSpace,
) -> pb::NodeReport {
    let metrics = consensus.metrics();
    let samples = context.applied_info.digests.report_samples();
    let flushed = consensus.flushed().map_or(0, |position| position.index);
    pb::NodeReport {
        node: context.id().0,
        epoch: context.identity.get().epoch.0,
        // The term of a candidate or follower may not be on its disk yet, so only a leader reports
        // one.
        term: context.leader_term().unwrap_or_default(),
        // Uncommitted entries can still be truncated, so they must not be reported as durable.
        flushed: flushed.min(consensus.committed()),
        applied: metrics.applied.unwrap_or_default(),
        disk_free: space.free,
        disk_total: space.total,
        level: FEATURE_LEVEL,
        version: context.version.clone(),
        address: context.address.clone(),
        digests: samples.into_iter().map(convert::encode_sample).collect(),
        quarantined: context.faults.quarantine_reason.get().is_some(),
        requested_level: context.upgrade.requested_level(),
        is_serving: context
            .data_plane
            .get()
            .is_some_and(|data_plane| data_plane.incarnation().is_some()),
        cannot_lead: context.fitness() != Fitness::Fit,
        self_check: Some(self_check::build(context)),
        jobs_max: context.jobs_max,
        peer_tls: context.peers.tls_status().mode.as_str().to_owned(),
        tls_error: tls::tls_error(context).unwrap_or_default(),
        wall_ms: context
            .data_plane
            .get()
            .map(|data_plane| data_plane.clock_report().wall_ms),
    }
}

/// Converts a report that was just built or received into a table row of age zero. Its epoch, term
/// and index are on the sender's disk.
fn to_row(report: &pb::NodeReport) -> (NodeId, MemberReport, Duration) {
    let row = MemberReport {
        durable: DurableProgress {
            epoch: Epoch(report.epoch),
            term: report.term,
            flushed: report.flushed,
        },
        applied: report.applied,
        disk: DiskSpace {
            free: report.disk_free,
            total: report.disk_total,
        },
        level: report.level,
        version: report.version.clone(),
        address: report.address.clone(),
        quarantined: report.quarantined,
        requested_level: report.requested_level,
        is_serving: report.is_serving,
        cannot_lead: report.cannot_lead,
        jobs_max: report.jobs_max,
        peer_tls: report.peer_tls.clone(),
        tls_error: report.tls_error.clone(),
        wall_ms: report.wall_ms,
    };
    (NodeId(report.node), row, Duration::ZERO)
}

fn store_peer_report(context: &ClusterContext, node: NodeId, row: MemberReport, age: Duration) {
    if let (Some(wall_ms), Some(data_plane)) = (row.wall_ms, context.data_plane.get()) {
        data_plane.on_wall_clock(node, wall_ms, age);
    }
    context.member_table.update(node, row, age);
}

/// On the leader, adds what followers have acknowledged through Raft to their rows, even if they
/// have not reported since. It also drops the data of former members.
fn record_peer_progress(context: &ClusterContext, consensus: &Consensus) {
    let metrics = consensus.metrics();
    let committed = consensus.committed();
    for peer in metrics.peers {
        let Some((mut row, age)) = context.member_table.get(peer.node) else {
            continue;
        };
        if let Some(matched) = peer.matched {
            // An acknowledgement in this term means that the follower has stored the term.
            row.durable.term = row.durable.term.max(metrics.term);
            row.durable.flushed = row.durable.flushed.max(matched.min(committed));
            context.member_table.update(peer.node, row, age);
        }
    }
    let membership = consensus.membership();
    context
        .member_table
        .retain(|node| membership.members.contains_key(&node));
    let mut divergence = context.divergence.lock();
    divergence.retain(|node| membership.members.contains_key(&node));
}

async fn send_report(context: &Arc<ClusterContext>, leader: NodeId, report: pb::NodeReport) {
    let Some(member) = context.membership().members.remove(&leader) else {
        return;
    };
    let request = pb::ReportRequest {
        report: Some(report),
    };
    let call = peer_client::call(
        &context.peers,
        leader,
        &member.address,
        REPORT_INTERVAL * 2,
        |mut peer| async move { peer.report(request).await },
    );
    // A lost report is not resent, because the next one supersedes it.
    let Ok(reply) = call.await else {
        return;
    };
    *context.last_report_ack.lock() = Some(time::now());
    for message in reply.table {
        let (node, row, age) = convert::decode_member_report(message);
        if node != context.id() {
            store_peer_report(context, node, row, age);
        }
    }
    let failures = reply.catch_up_failures.into_iter();
    context.set_catch_up_failures(
        failures
            .map(|failure| (NodeId(failure.node), failure.reason))
            .collect(),
    );
    current::on_report_reply(context, &reply.assessment);
    track_supported_level(context);
    let age = Duration::from_millis(reply.supported_for_ms);
    context.upgrade.on_leader_report(reply.supported_level, age);
    let leader_samples: Vec<DigestSample> = reply
        .digests
        .into_iter()
        .map(convert::decode_sample)
        .collect();
    compare_digests(context, leader, leader_samples);
    let (index, from) = (reply.differs_at, NodeId(reply.differs_from));
    let consistency = match pb::Consistency::try_from(reply.consistency) {
        Ok(pb::Consistency::Diverged) => Consistency::Diverged { index, from },
        Ok(pb::Consistency::Undecided) => Consistency::Undecided { index, from },
        Ok(pb::Consistency::Consistent) | Err(_) => Consistency::Consistent,
    };
    apply_consistency(context, consistency).await;
}

/// Applies the same conclusion to the leader's own state as a follower would receive.
async fn check_own_consistency(context: &Arc<ClusterContext>) {
    let (local_id, membership) = (context.id(), context.membership());
    let consistency = context
        .divergence
        .lock()
        .consistency(local_id, local_id, &membership);
    apply_consistency(context, consistency).await;
}

/// Acts on the conclusion about this node's state: clears or records an unresolved divergence, or
/// quarantines the node.
async fn apply_consistency(context: &Arc<ClusterContext>, consistency: Consistency) {
    match consistency {
        Consistency::Consistent => context.set_unresolved_divergence(None),
        Consistency::Undecided { index, from } => context.set_unresolved_divergence(Some(format!(
            "the state differs from that of {} at index {index}, and no majority can decide which is correct",
            context.name_of(from)
        ))),
        Consistency::Diverged { index, from } => {
            let reason = format!(
                "the state at index {index} differs from that of {}, which a majority confirms",
                context.name_of(from)
            );
            context.quarantine(reason).await;
        }
    }
}

/// Handles a member's report on the leader, and builds the response.
pub(crate) fn on_report(
    context: &ClusterContext,
    report: pb::NodeReport,
) -> Result<pb::ReportReply, Status> {
    let term = context
        .leader_term()
        .ok_or_else(|| Status::unavailable("this node is not the leader"))?;
    let (node, row, age) = to_row(&report);
    let membership = context.membership();
    if !membership.members.contains_key(&node) {
        return Err(Status::not_found(format!("node {node} is not a member")));
    }
    store_peer_report(context, node, row, age);
    context
        .assessment
        .record_self_check(node, report.self_check);
    let digests = report.digests.into_iter().take(SAMPLES_MAX);
    let samples: Vec<DigestSample> = digests.map(convert::decode_sample).collect();
    compare_digests(context, node, samples.clone());
    let (sender_consistency, own_consistency) = {
        let (local_id, divergence) = (context.id(), context.divergence.lock());
        let consistency_of = |node| divergence.consistency(node, local_id, &membership);
        (consistency_of(node), consistency_of(local_id))
    };
    let (consistency, differs_at, differs_from) = match sender_consistency {
        Consistency::Consistent => (pb::Consistency::Consistent, 0, NodeId::default()),
        Consistency::Undecided { index, from } => (pb::Consistency::Undecided, index, from),
        Consistency::Diverged { index, from } => (pb::Consistency::Diverged, index, from),
    };
    let own_samples = samples.iter().filter_map(|DigestSample { index, .. }| {
        let digest = context.applied_info.digests.at(*index)?;
        Some(convert::encode_sample(DigestSample {
            index: *index,
            digest,
        }))
    });
    let table = context.member_table.all().into_iter();
    let (supported_level, supported_for) = context.upgrade.supported().unwrap_or_default();
    let failures = context.catch_up_failures.lock().clone();
    Ok(pb::ReportReply {
        assessment: current::encode(&current::get(context)),
        catch_up_failures: failures
            .into_iter()
            .map(|(node, reason)| pb::CatchUpFailure {
                node: node.0,
                reason,
            })
            .collect(),
        term,
        leader_is_suspect: own_consistency != Consistency::Consistent,
        consistency: consistency.into(),
        differs_at,
        differs_from: differs_from.0,
        supported_level,
        supported_for_ms: time::millis(supported_for),
        digests: own_samples.collect(),
        table: table
            .map(|(node, row, age)| convert::encode_member_report(node, row, age))
            .collect(),
    })
}

/// Compares another node's samples with the known digests. Each new mismatch is counted and logged
/// once (P7).
fn compare_digests(context: &ClusterContext, node: NodeId, samples: Vec<DigestSample>) {
    let digests = &context.applied_info.digests;
    let mut divergence = context.divergence.lock();
    let mismatches = divergence.add_samples(node, samples, context.id(), |index| digests.at(index));
    for DigestMismatch { index, one, other } in mismatches {
        context.digest_mismatches.fetch_add(1, Ordering::Relaxed);
        error!(index, %one, %other, "two replicas differ");
    }
}
