//! Collects the evidence about all members, and assesses it.

use std::{collections::BTreeMap, time::Duration};

use trellis_api::{
    assessment::{Assessment, Warning, WarningKind},
    phrases::DRAINING,
};
use trellis_consensus::{Consensus, Member, Membership, RaftMetrics, time};
use trellis_rpc::{TLS_FAILURE, pb::SelfCheck};
use trellis_tls::OWN_CERTIFICATE;
use trellis_types::{NodeId, manual_link};

use super::{
    differences::NodeValues,
    verdict::{self, Condition, Evidence},
};
use crate::{
    ClusterContext,
    health::{contact::Contacts, stall::STALL_TIMEOUT},
    timeouts::STATUS_REPORT_AGE_MAX,
};

/// What a guard has just tried.
#[derive(Default)]
pub(super) struct Trial {
    /// The index of the entry that it has appended, which a voter must have synced.
    pub(super) index: u64,
    /// The self-checks that it has received, or why a voter has sent none.
    pub(super) self_checks: BTreeMap<NodeId, Result<SelfCheck, String>>,
}

struct Collector<'a> {
    context: &'a ClusterContext,
    consensus: &'a Consensus,
    metrics: RaftMetrics,
    contacts: Contacts,
    trial: &'a Trial,
    /// The fresh self-checks.
    self_checks: BTreeMap<NodeId, SelfCheck>,
}

/// Assesses the cluster. This node must be the leader.
pub(super) fn assess(context: &ClusterContext, consensus: &Consensus, trial: &Trial) -> Assessment {
    let membership = consensus.membership();
    let collector = Collector {
        context,
        consensus,
        metrics: consensus.metrics(),
        contacts: Contacts::now(context),
        trial,
        self_checks: fresh_self_checks(context, trial),
    };
    let voters = membership
        .members
        .values()
        .filter(|member| membership.is_voter(member.id));
    let evidence = voters
        .map(|member| (member.id, collector.evidence(member)))
        .collect();
    Assessment {
        warnings: collector.warnings(&membership),
        ..verdict::decide(&evidence, &membership, context.active_leader())
    }
}

fn fresh_self_checks(context: &ClusterContext, trial: &Trial) -> BTreeMap<NodeId, SelfCheck> {
    let mut reported = context.assessment.self_checks.lock();
    reported.retain(|_, (_, received_at)| time::since(*received_at) <= STATUS_REPORT_AGE_MAX);
    let reported = reported
        .iter()
        .map(|(node, (check, _))| (*node, check.clone()));
    let mut checks: BTreeMap<_, _> = reported.collect();
    for (node, check) in &trial.self_checks {
        if let Ok(check) = check {
            checks.insert(*node, check.clone());
        }
    }
    checks
}

/// Returns the last index that `node` has synced, as far as this leader knows.
pub(super) fn synced_index(
    context: &ClusterContext,
    consensus: &Consensus,
    metrics: &RaftMetrics,
    node: NodeId,
) -> Option<u64> {
    if node == context.id() {
        return consensus.flushed().map(|position| position.index);
    }
    metrics.peers.iter().find(|peer| peer.node == node)?.matched
}

impl Collector<'_> {
    fn self_check(&self, node: NodeId) -> Option<&SelfCheck> {
        self.self_checks.get(&node)
    }

    fn evidence(&self, member: &Member) -> Evidence {
        let connections = self.self_check(member.id).map(|check| {
            let probes = check.connections.iter();
            probes
                .map(|probe| (NodeId(probe.node), probe.error.clone().map_or(Ok(()), Err)))
                .collect()
        });
        Evidence {
            name: member.name.clone(),
            condition: self.condition(member.id),
            connections: connections.unwrap_or_default(),
        }
    }

    fn condition(&self, node: NodeId) -> Condition {
        let context = self.context;
        let report = context.member_table.get(node);
        if report.is_some_and(|(report, _)| report.quarantined) {
            return Condition::Lost("is quarantined".to_owned());
        }
        let contact = self.contacts.with(node);
        if !contact.stores() {
            let cause = contact.why_absent().unwrap_or("no recent contact");
            return Condition::Lost(format!("is absent ({cause})"));
        }
        let own_account = self
            .self_check(node)
            .and_then(|check| check.impairment.clone());
        let observed = self.observed_impairment(node);
        // A drain is no fault, so it must not hide one.
        let is_draining = own_account.as_deref() == Some(DRAINING);
        let own_fault = if is_draining { None } else { own_account };
        if let Some(reason) = own_fault.or(observed) {
            return Condition::Impaired(reason);
        }
        if !is_draining && !contact.serves() {
            return Condition::Impaired("is not serving clients".to_owned());
        }
        if let Some(Err(error)) = self.trial.self_checks.get(&node) {
            let reason = format!("did not answer the check ({error})");
            return if is_draining {
                Condition::Impaired(reason)
            } else {
                Condition::Unknown(reason)
            };
        }
        if is_draining {
            return Condition::Draining;
        }
        if self.self_check(node).is_none() {
            return Condition::Unknown("has not reported recently".to_owned());
        }
        Condition::Healthy
    }

    /// Returns what this node has observed that keeps `node` from storing entries in time.
    fn observed_impairment(&self, node: NodeId) -> Option<String> {
        let context = self.context;
        if let Some(evidence) = context.slow_reason(node) {
            return Some(format!("is slow ({evidence})"));
        }
        if let Some(reason) = context.catch_up_failures.lock().get(&node) {
            return Some(format!("is not catching up ({reason})"));
        }
        if context.low_disk_minority().contains(&node) {
            return Some("is low on disk space".to_owned());
        }
        if self
            .sync_delay(node)
            .is_none_or(|delay| delay > STALL_TIMEOUT)
        {
            return Some("has not stored the latest entries".to_owned());
        }
        None
    }

    /// Returns for how long `node` has lacked an entry. `None` means too long to tell.
    fn sync_delay(&self, node: NodeId) -> Option<Duration> {
        let context = self.context;
        let now = time::now();
        let synced = synced_index(context, self.consensus, &self.metrics, node)?;
        if synced < self.trial.index {
            return None;
        }
        // While nothing commits, no voter lacks a committed entry, so uncommitted ones count too.
        let are_commits_stalled = *context.commit_wait.lock() > STALL_TIMEOUT;
        let history = context.log_history.lock();
        if are_commits_stalled {
            return Some(history.appended_for(synced, now));
        }
        history.commit_age(synced, now)
    }

    fn warnings(&self, membership: &Membership) -> Vec<Warning> {
        let mut warnings = Vec::new();
        let mut values = Vec::new();
        for member in membership.members.values() {
            let Some(check) = self.self_check(member.id) else {
                continue;
            };
            warnings.extend(check.warnings.iter().map(|warning| Warning {
                name: warning.name.clone(),
                node: member.name.clone(),
                cause: warning.cause.clone(),
                next_step: warning.next_step.clone(),
            }));
            warnings.extend(refused_certificates(member, check, membership));
            if let Some((report, age)) = self.context.member_table.get(member.id)
                && let Some(wall_ms) = report.wall_ms
            {
                values.push(NodeValues {
                    name: &member.name,
                    wall_ms: wall_ms.saturating_add(time::millis(age)),
                    security: &check.security,
                });
            }
        }
        warnings.extend(
            self.context
                .assessment
                .differences
                .lock()
                .check(&values, time::now()),
        );
        warnings
    }
}

/// Returns a warning for each voter with which `member` could not complete a TLS handshake.
fn refused_certificates(
    member: &Member,
    check: &SelfCheck,
    membership: &Membership,
) -> Vec<Warning> {
    let failures = check.connections.iter().filter_map(|probe| {
        let error = probe
            .error
            .as_ref()
            .filter(|error| error.starts_with(TLS_FAILURE))?;
        let target = membership.members.get(&NodeId(probe.node))?;
        let (holder, verifier) = if error.contains(OWN_CERTIFICATE) {
            (member, target)
        } else {
            (target, member)
        };
        let warning = Warning::new(
            WarningKind::CertificateRefused,
            format!("connecting to {}, {} {error}", target.name, member.name),
            format!(
                "correct the certificate of {}, or ca.crt on {} ({})",
                holder.name,
                verifier.name,
                manual_link("docs/operations/security.md#tls")
            ),
        );
        Some(warning.on(&holder.name))
    });
    failures.collect()
}
