//! Builds the leader's [`ClusterView`] from Raft's metrics, the state machine and the members'
//! reports.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use trellis_consensus::{Consensus, time};
use trellis_queue::FEATURE_LEVEL;
use trellis_types::NodeId;

use super::plan::{ClusterView, MemberView};
use crate::{
    ClusterContext,
    assessment::current,
    election::{campaign::Fitness, poll::poll_fitness},
    health::contact::Contacts,
    timeouts::LIVE_REPORT_AGE_MAX,
};

/// Builds the view from which the leader chooses its successor, and asks the candidates for their
/// fitness. Their reports would not do: a new leader has received none yet, so it would take every
/// voter for fit, and unfit voters would pass leadership in a circle.
pub(crate) async fn transfer_view(context: &ClusterContext, consensus: &Consensus) -> ClusterView {
    let mut view = cluster_view(context, consensus);
    let candidates = view.transfer_candidates();
    let mut polls = Vec::new();
    for id in candidates {
        if let Some(member) = view.membership.members.get(&id) {
            polls.push(async move { (id, poll_fitness(context, member).await) });
        }
    }
    let answers = join_all(polls).await;
    let low_disk = context.low_disk_minority();
    let assessment = current::get(context);
    for (id, fitness) in answers {
        // Until it is excluded, such a voter considers itself fit, but would not keep leadership.
        let awaits_exclusion = low_disk.contains(&id);
        let member_view = view.member_views.entry(id).or_default();
        member_view.unfit |= awaits_exclusion || fitness != Some(Fitness::Fit);
        member_view.draining = fitness == Some(Fitness::Draining);
        member_view.counts = assessment.voter(id).is_some_and(|voter| voter.counts);
    }
    view
}

/// Builds the leader's current view of the cluster.
pub(crate) fn cluster_view(context: &ClusterContext, consensus: &Consensus) -> ClusterView {
    let membership = consensus.membership();
    let metrics = consensus.metrics();
    let last_index = metrics.last_log.unwrap_or_default();
    let (open, unretired, level) = consensus.with_machine(|machine| {
        let mut open = BTreeSet::new();
        let mut unretired = BTreeSet::new();
        for incarnation in machine.incarnations() {
            if !machine.is_retired(incarnation.node) {
                unretired.insert(incarnation.node);
            }
            if incarnation.open.is_some() {
                open.insert(incarnation.node);
            }
        }
        (open, unretired, machine.server().feature_level)
    });
    // A request for a feature level counts only while the report that carried it is recent.
    let requests = context.member_table.all().into_iter();
    let requests = requests.filter(|(_, _, age)| *age <= LIVE_REPORT_AGE_MAX);
    let target_level = requests
        .map(|(_, report, _)| report.requested_level)
        .chain([
            context.upgrade.requested_level(),
            context.upgrade.auto_finish_level(),
        ])
        .max();
    let contacts = Contacts::now(context);
    let low_on_disk = context.low_disk_minority();
    let view_of = |id: NodeId| {
        if id == context.id() {
            return MemberView {
                serves: true,
                stores: true,
                reports: true,
                runs: true,
                answers_hello: true,
                acknowledges: true,
                has_open_incarnation: open.contains(&id),
                lag: Some(0),
                sync_delay: Some(Duration::ZERO),
                level: Some(FEATURE_LEVEL),
                address: consensus.address_of(id),
                quarantined: context.faults.quarantine_reason.get().is_some(),
                unfit: false,
                draining: false,
                counts: false,
            };
        }
        let row = context.member_table.get(id);
        let contact = contacts.with(id);
        let has_fresh_report = contact.has_reported_within(LIVE_REPORT_AGE_MAX);
        // A member that is down may return with an older version. A new cluster has no level to
        // return to, and must get one even so.
        let is_level_current = has_fresh_report || level == 0;
        let progress = metrics.peers.iter().find(|peer| peer.node == id);
        let matched = progress.and_then(|peer| peer.matched);
        MemberView {
            serves: contact.serves(),
            stores: contact.stores() && !low_on_disk.contains(&id),
            reports: has_fresh_report,
            runs: contact.runs(),
            answers_hello: contact.answers_hello(),
            acknowledges: contact.acknowledges(),
            has_open_incarnation: open.contains(&id),
            quarantined: row.as_ref().is_some_and(|(report, _)| report.quarantined),
            unfit: context.slow_reason(id).is_some()
                || row.as_ref().is_some_and(|(report, _)| report.cannot_lead),
            draining: false,
            counts: false,
            lag: matched.map(|index| last_index.saturating_sub(index)),
            sync_delay: matched
                .and_then(|index| context.log_history.lock().commit_age(index, time::now())),
            level: match &row {
                Some((report, _)) if is_level_current && report.level > 0 => Some(report.level),
                _ => None,
            },
            address: row
                .map(|(report, _)| report.address)
                .filter(|address| consensus.address_of(id).as_ref() == Some(address)),
        }
    };
    let member_views = membership
        .members
        .keys()
        .map(|id| (*id, view_of(*id)))
        .collect();
    ClusterView {
        leader: context.id(),
        membership,
        member_views,
        level,
        target_level: target_level.unwrap_or_default(),
        unretired,
    }
}
