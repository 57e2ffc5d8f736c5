//! Conversions between the protobuf messages of the `Peer` service and the membership types.

use std::time::Duration;

use bytes::Bytes;
use trellis_consensus::{Membership, time};
use trellis_rpc::{ClusterId, pb};
use trellis_types::{Epoch, NodeId};

use crate::{
    DiskSpace, Seed,
    bootstrap::plan::BindRequest,
    health::{digests::DigestSample, member_table::MemberReport},
    startup::hello::{DuplicateNode, DurableProgress, HelloResponse},
};

pub(crate) fn encode_cluster_id(cluster: ClusterId) -> Bytes {
    Bytes::copy_from_slice(&cluster.0.to_be_bytes())
}

/// Returns `None` if `raw` is not sixteen bytes long, or encodes [`ClusterId::NONE`].
pub(crate) fn decode_cluster_id(raw: &[u8]) -> Option<ClusterId> {
    let raw: [u8; 16] = raw.try_into().ok()?;
    Some(ClusterId(u128::from_be_bytes(raw))).filter(|cluster| *cluster != ClusterId::NONE)
}

pub(crate) fn decode_hello(reply: pb::HelloReply) -> HelloResponse {
    HelloResponse {
        from: NodeId(reply.from),
        name: reply.name,
        version: reply.version,
        cluster: reply.cluster.as_deref().and_then(decode_cluster_id),
        has_log: reply.has_log,
        is_leader: reply.is_leader,
        leader: reply.leader.map(NodeId),
        membership: reply.membership.map(Membership::from).unwrap_or_default(),
        caller_progress: DurableProgress {
            epoch: Epoch(reply.caller_epoch),
            term: reply.caller_term,
            flushed: reply.caller_flushed,
        },
        removed: reply.caller_removed,
        duplicate: reply.duplicate.map(|duplicate| DuplicateNode {
            address: duplicate.address,
            unresponsive: duplicate.unresponsive,
        }),
        awaited_members: reply.awaited_members,
        founding_obstacle: reply.founding_obstacle,
    }
}

pub(crate) fn decode_seed(seed: pb::Seed) -> Seed {
    Seed {
        name: seed.name,
        address: seed.address,
    }
}

/// Returns `None` if the request has no valid cluster ID.
pub(crate) fn decode_bind_request(request: pb::BindRequest) -> Option<BindRequest> {
    Some(BindRequest {
        cluster: decode_cluster_id(&request.cluster)?,
        from: request.from_name,
        initial_members: request
            .initial_members
            .into_iter()
            .map(decode_seed)
            .collect(),
    })
}

pub(crate) fn encode_member_report(
    node: NodeId,
    report: MemberReport,
    age: Duration,
) -> pb::MemberReport {
    pb::MemberReport {
        node: node.0,
        epoch: report.durable.epoch.0,
        term: report.durable.term,
        flushed: report.durable.flushed,
        applied: report.applied,
        disk_free: report.disk.free,
        disk_total: report.disk.total,
        level: report.level,
        version: report.version,
        age_ms: time::millis(age),
        address: report.address,
        quarantined: report.quarantined,
        jobs_max: report.jobs_max,
        peer_tls: report.peer_tls,
        tls_error: report.tls_error,
        wall_ms: report.wall_ms,
    }
}

pub(crate) fn decode_member_report(message: pb::MemberReport) -> (NodeId, MemberReport, Duration) {
    let report = MemberReport {
        durable: DurableProgress {
            epoch: Epoch(message.epoch),
            term: message.term,
            flushed: message.flushed,
        },
        applied: message.applied,
        disk: DiskSpace {
            free: message.disk_free,
            total: message.disk_total,
        },
        level: message.level,
        version: message.version,
        address: message.address,
        quarantined: message.quarantined,
        requested_level: 0,
        is_serving: false,
        cannot_lead: false,
        jobs_max: message.jobs_max,
        peer_tls: message.peer_tls,
        tls_error: message.tls_error,
        wall_ms: message.wall_ms,
    };
    (
        NodeId(message.node),
        report,
        Duration::from_millis(message.age_ms),
    )
}

pub(crate) fn decode_sample(message: pb::DigestSample) -> DigestSample {
    DigestSample {
        index: message.index,
        digest: message.digest,
    }
}

pub(crate) fn encode_sample(sample: DigestSample) -> pb::DigestSample {
    pb::DigestSample {
        index: sample.index,
        digest: sample.digest,
    }
}
