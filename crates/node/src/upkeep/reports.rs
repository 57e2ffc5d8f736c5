//! Each node tells the leader how it is, and learns how the others are: the table of runs, terms
//! and flushed indexes, room on disks, versions, and whether the states are equal.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::{error, warn};
use trellis_consensus::{Consensus, blocking};
use trellis_queue::FEATURE_LEVEL;
use trellis_rpc::{Lane, pb};
use trellis_types::{NodeId, Run};

use super::{Difference, DigestSample, DiskSpace, Judgement, Seen, security, upgrade};
use crate::membership::{Known, SharedState, convert};

/// How often a node reports. The figures that hellos are checked against are at most this old.
const REPORT_PACE: Duration = Duration::from_millis(500);

/// And so often while its disk may be short soon: whoever writes fast fills it between two reports.
const NEAR_MARK_PACE: Duration = Duration::from_millis(100);

/// Digests of one report that are looked at: more than any version tells.
const SAMPLES_MAX: usize = 64;

/// Reports for as long as the node takes part. Never returns.
pub(crate) async fn report(state: Arc<SharedState>, consensus: Consensus) {
    let mut space = DiskSpace::default();
    loop {
        let is_near = state.disk_mark.is_near(space);
        sleep(if is_near { NEAR_MARK_PACE } else { REPORT_PACE }).await;
        // With every report: entries behind the applied index that it names count as not there yet.
        let disk = state.disk.clone();
        match blocking(move || disk.space()).await {
            Ok(now) => space = now,
            Err(error) => warn!(%error, "cannot determine free disk space"),
        }
        let own = own(&state, &consensus, space);
        // The own row is what status and upkeep read, too.
        let (id, seen, age) = row(&own);
        state.table.learn(id, seen, age);
        upgrade::look(&state);
        if state.leads().is_some() {
            watch_peers(&state, &consensus);
            judge_self(&state).await;
        } else if let Some(leader) = state.followed() {
            tell(&state, leader, own).await;
        }
    }
}

fn own(state: &SharedState, consensus: &Consensus, space: DiskSpace) -> pb::Report {
    let metrics = consensus.metrics();
    let samples = state.observed.digests.telling();
    let flushed = consensus.flushed().map_or(0, |position| position.index);
    pb::Report {
        node: state.id().0,
        run: state.identity.run().0,
        // What a candidate or follower knows may not be on its disk yet; a leader's term is.
        term: state.leads().unwrap_or_default(),
        // Only what is committed can't be truncated any more.
        flushed: flushed.min(consensus.committed()),
        applied: metrics.applied.unwrap_or_default(),
        disk_free: space.free,
        disk_total: space.total,
        level: FEATURE_LEVEL,
        version: state.version.clone(),
        address: state.address.clone(),
        digests: samples.into_iter().map(convert::sample_message).collect(),
        quarantined: state.quarantined.get().is_some(),
        wants_level: state.upgrade.wanted(),
        jobs_max: state.jobs_max,
        peer_tls: state.peers.security().mode.word().to_owned(),
        tls_trouble: security::trouble(state).unwrap_or_default(),
    }
}

/// A node's own report as a row. What it says of run, term and index is on its disk.
fn row(report: &pb::Report) -> (NodeId, Seen, Duration) {
    let seen = Seen {
        known: Known {
            run: Run(report.run),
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
        wants_level: report.wants_level,
        jobs_max: report.jobs_max,
        peer_tls: report.peer_tls.clone(),
        tls_trouble: report.tls_trouble.clone(),
    };
    (NodeId(report.node), seen, Duration::ZERO)
}

/// What followers have acknowledged of the log counts even if they have not reported since.
fn watch_peers(state: &SharedState, consensus: &Consensus) {
    let metrics = consensus.metrics();
    let committed = consensus.committed();
    for peer in metrics.peers {
        let Some((mut seen, age)) = state.table.get(peer.node) else {
            continue;
        };
        if let Some(matched) = peer.matched {
            // An acknowledgement in this term means that the term is on the follower's disk.
            seen.known.term = seen.known.term.max(metrics.term);
            seen.known.flushed = seen.known.flushed.max(matched.min(committed));
            state.table.learn(peer.node, seen, age);
        }
    }
    let membership = consensus.membership();
    state
        .table
        .retain(|node| membership.members.contains_key(&node));
    let mut divergence = state.divergence.lock();
    divergence.retain(|node| membership.members.contains_key(&node));
}

async fn tell(state: &Arc<SharedState>, leader: NodeId, report: pb::Report) {
    let Some(member) = state.membership().members.remove(&leader) else {
        return;
    };
    let asked = async {
        let mut peer = state.peers.peer(leader, &member.address, Lane::Control)?;
        peer.report(pb::ReportRequest {
            report: Some(report),
        })
        .await
    };
    // A report that is lost is made good by the next.
    let Ok(Ok(reply)) = timeout(REPORT_PACE * 2, asked).await else {
        return;
    };
    *state.report_answered.lock() = Some(crate::now());
    let reply = reply.into_inner();
    for message in reply.table {
        let (node, seen, age) = convert::seen(message);
        if node != state.id() {
            state.table.learn(node, seen, age);
        }
    }
    upgrade::look(state);
    let age = Duration::from_millis(reply.understood_ms);
    state.upgrade.learn(reply.understood_level, age);
    let theirs: Vec<DigestSample> = reply.digests.into_iter().map(convert::sample).collect();
    compare(state, leader, theirs);
    let (index, from) = (reply.differs_at, NodeId(reply.differs_from));
    let judgement = match pb::Judgement::try_from(reply.judgement) {
        Ok(pb::Judgement::Wrong) => Judgement::Wrong { index, from },
        Ok(pb::Judgement::Undecided) => Judgement::Undecided { index, from },
        Ok(pb::Judgement::Sound) | Err(_) => Judgement::Sound,
    };
    accept(state, judgement).await;
}

/// The leader is judged like everybody else.
async fn judge_self(state: &Arc<SharedState>) {
    let (me, membership) = (state.id(), state.membership());
    let judgement = state.divergence.lock().judge(me, me, &membership);
    accept(state, judgement).await;
}

/// What is thought of this node's own state.
async fn accept(state: &Arc<SharedState>, judgement: Judgement) {
    let name = |node: NodeId| match state.membership().members.remove(&node) {
        Some(member) => member.name,
        None => node.to_string(),
    };
    match judgement {
        Judgement::Sound => state.doubt(None),
        Judgement::Undecided { index, from } => state.doubt(Some(format!(
            "the state differs from that of {} at index {index}, and no majority can decide which is correct",
            name(from)
        ))),
        Judgement::Wrong { index, from } => {
            let why = format!(
                "the state at index {index} differs from that of {}, which a majority confirms",
                name(from)
            );
            state.quarantine(why).await;
        }
    }
}

/// The leader's answer to a report.
pub(crate) fn answer(state: &SharedState, report: pb::Report) -> Result<pb::ReportReply, Status> {
    let term = state
        .leads()
        .ok_or_else(|| Status::unavailable("this node is not the leader"))?;
    let (node, seen, age) = row(&report);
    let membership = state.membership();
    if !membership.members.contains_key(&node) {
        return Err(Status::not_found(format!("node {node} is not a member")));
    }
    state.table.learn(node, seen, age);
    let digests = report.digests.into_iter().take(SAMPLES_MAX);
    let samples: Vec<DigestSample> = digests.map(convert::sample).collect();
    compare(state, node, samples.clone());
    let (judged, own) = {
        let (me, divergence) = (state.id(), state.divergence.lock());
        let judge = |node| divergence.judge(node, me, &membership);
        (judge(node), judge(me))
    };
    let (judgement, differs_at, differs_from) = match judged {
        Judgement::Sound => (pb::Judgement::Sound, 0, NodeId::default()),
        Judgement::Undecided { index, from } => (pb::Judgement::Undecided, index, from),
        Judgement::Wrong { index, from } => (pb::Judgement::Wrong, index, from),
    };
    let ours = samples.iter().filter_map(|DigestSample { index, .. }| {
        let digest = state.observed.digests.at(*index)?;
        Some(convert::sample_message(DigestSample {
            index: *index,
            digest,
        }))
    });
    let table = state.table.all().into_iter();
    let (understood, understood_for) = state.upgrade.understood().unwrap_or_default();
    Ok(pb::ReportReply {
        term,
        outvoted: own != Judgement::Sound,
        judgement: judgement.into(),
        differs_at,
        differs_from: differs_from.0,
        understood_level: understood,
        understood_ms: u64::try_from(understood_for.as_millis()).unwrap_or(u64::MAX),
        digests: ours.collect(),
        table: table
            .map(|(node, seen, age)| convert::seen_message(node, seen, age))
            .collect(),
    })
}

/// Takes another node's samples in; a difference is counted and logged once. Promise P7.
fn compare(state: &SharedState, node: NodeId, samples: Vec<DigestSample>) {
    let digests = &state.observed.digests;
    let mut divergence = state.divergence.lock();
    let found = divergence.hear(node, samples, state.id(), |index| digests.at(index));
    for Difference { index, one, other } in found {
        state.digest_mismatches.fetch_add(1, Ordering::Relaxed);
        error!(index, %one, %other, "two replicas differ");
    }
}
