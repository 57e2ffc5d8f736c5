//! Derives an assessment from the statuses of nodes whose release makes none. `upgrade check` needs
//! this because it runs the new binary before any node does.

use trellis_api::{
    admin::MemberStatus,
    assessment::{Assessment, VoterVerdict},
};

use super::status::StatusSummary;

/// Returns the highest index that a member has reported as applied.
pub(super) fn highest_applied(status: &StatusSummary) -> Option<u64> {
    status
        .members
        .iter()
        .filter_map(|member| member.applied)
        .max()
}

/// Assesses the voters in `status`, which must have applied the index `target`. `responses` are
/// the statuses of all nodes that responded, because only a node itself reports some conditions.
pub(super) fn assess(
    status: &StatusSummary,
    responses: &[StatusSummary],
    target: Option<u64>,
) -> Assessment {
    let verdicts = status.voters().map(|voter| {
        let own_status = responses
            .iter()
            .find(|response| response.node == voter.node);
        let reason = problem(voter, status, own_status, target);
        VoterVerdict {
            node: voter.node.clone(),
            name: voter.name.clone(),
            counts: reason.is_none(),
            reason,
            may_stop: false,
        }
    });
    let voters: Vec<_> = verdicts.collect();
    let counting = voters.iter().filter(|voter| voter.counts).count();
    let spare = counting.saturating_sub(voters.len() / 2 + 1);
    let mut assessment = Assessment {
        voters,
        ..Assessment::default()
    };
    if status.leader.is_some() {
        assessment.failure_tolerance = u32::try_from(spare).ok();
        assessment.note = Some(format!(
            "{} runs an earlier release, so disks, connections and files are not tested",
            status.name
        ));
    } else {
        assessment.note = Some("there is no leader".to_owned());
    }
    assessment
}

fn problem(
    voter: &MemberStatus,
    status: &StatusSummary,
    own_status: Option<&StatusSummary>,
    target: Option<u64>,
) -> Option<String> {
    // If most disks are low, the cluster refuses puts, and those voters still store the rest.
    let is_among_few_low_disks = status.short_of_disk.contains(&voter.name)
        && status.short_of_disk.len() * 2 < status.voters().count();
    if voter.quarantined == Some(true) {
        Some("is quarantined".to_owned())
    } else if is_among_few_low_disks || own_status.is_some_and(|own| own.left_out) {
        Some("is low on disk space".to_owned())
    } else if own_status.is_some_and(|own| own.draining) {
        Some("is draining".to_owned())
    } else if let Some(evidence) = &voter.slow {
        Some(format!("is slow ({evidence})"))
    } else if let Some(reason) = &voter.not_catching_up {
        Some(format!("is not catching up ({reason})"))
    } else if !voter.present {
        let cause = voter.why_absent.as_deref().unwrap_or("no recent contact");
        Some(format!("is absent ({cause})"))
    } else if voter.applied < target {
        Some("has not applied the latest entries".to_owned())
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the problems of three voters, according to the status of the first.
    fn problems(change: impl FnOnce(&mut StatusSummary)) -> String {
        let members = ["a", "b", "c"].map(|name| {
            serde_json::json!({ "node": name, "name": name, "voter": true, "present": true, "applied": 9 })
        });
        let status = serde_json::json!({ "node": "a", "leader": "a", "members": members });
        let mut status: StatusSummary = serde_json::from_value(status).expect("a status");
        change(&mut status);
        let assessment = assess(
            &status,
            std::slice::from_ref(&status),
            highest_applied(&status),
        );
        assessment.problems().join("; ")
    }

    #[test]
    fn uses_everything_that_an_earlier_release_reports() {
        for (found, expected) in [
            (problems(|_| {}), ""),
            (problems(|status| status.draining = true), "a is draining"),
            (
                problems(|status| status.left_out = true),
                "a is low on disk space",
            ),
            (
                problems(|status| status.short_of_disk = vec!["b".into()]),
                "b is low on disk space",
            ),
            (
                problems(|status| status.short_of_disk = vec!["b".into(), "c".into()]),
                "",
            ),
            (
                problems(|status| status.members[1].present = false),
                "b is absent (no recent contact)",
            ),
            (
                problems(|status| status.members[1].quarantined = Some(true)),
                "b is quarantined",
            ),
            (
                problems(|status| status.members[1].not_catching_up = Some("stuck".into())),
                "b is not catching up (stuck)",
            ),
            (
                problems(|status| status.members[1].applied = Some(8)),
                "b has not applied the latest entries",
            ),
        ] {
            assert_eq!(found, expected);
        }
    }
}
