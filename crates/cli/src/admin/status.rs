//! Formatting of admin port responses.

use std::fmt::Write as _;

use serde::Deserialize;
use serde_json::{Map, Value};
use trellis_api::{
    admin::{MemberStatus, UnreachableGroup, UpgradeStatus},
    assessment::Assessment,
    phrases,
};

use crate::{
    client::{AdminResponse, Client},
    exit::{Exit, Failure},
    output::{
        json::{format_nested, write_field},
        print,
        table::{align_columns, optional_cell},
    },
};

/// Requests a status whose assessment uses new evidence.
const PROBING_STATUS_PATH: &str = "/v1/status?probe=true";

/// The status fields by section, in the order that is most useful for troubleshooting.
/// docs/operations/troubleshooting.md#status-fields explains most of them.
const STATUS_SECTIONS: [&[&str]; 4] = [
    &[
        "name",
        "node",
        "version",
        "cluster",
        "group",
        "stage",
        "waits_for",
        "role",
        "leads",
        "leader",
        "term",
    ],
    &[
        "doors_open",
        "origin",
        "draining",
        "drain",
        "puts_refused_here",
        "puts_refused",
        "puts_refused_for",
        "left_out",
        "short_of_disk",
        "quarantined",
        "in_doubt",
        "changes",
        "peer_tls",
        "peer_tls_next",
    ],
    &[
        "last_log",
        "committed",
        "commit_wait_ms",
        "applied",
        "flushed",
        "snapshot",
        "purged",
        "digest",
        "digest_mismatches",
        "feature_level",
        "feature_level_max",
        "upgrade",
    ],
    &[
        "jobs",
        "jobs_max",
        "memory_used_bytes",
        "memory_allowed_bytes",
        "tubes",
        "job_bytes",
        "job_bytes_max",
        "time_ms",
        "disk",
    ],
];

/// The fields of `/v1/status` that commands interpret. A node that was quarantined at startup omits
/// some of them.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct StatusSummary {
    /// The current step of a graceful drain.
    pub drain: Option<String>,
    pub(super) name: String,
    pub(super) leads: bool,
    pub(super) committed: u64,
    pub(super) assessment: Option<Assessment>,
    pub(super) leader: Option<String>,
    pub(super) members: Vec<MemberStatus>,
    pub(super) unreachable_groups: Vec<UnreachableGroup>,
    /// Whether the node is ready, or `None` if it does not report that.
    ready: Option<bool>,
    pub(super) not_ready: Vec<String>,
    pub(super) forked: Option<String>,
    commit_wait_ms: u64,
    upgrade: Option<UpgradeStatus>,
}

impl StatusSummary {
    pub(super) fn voters(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|member| member.voter)
    }
}

/// Has the client's node assess the cluster from new evidence.
pub(super) fn assess(client: &Client) -> Result<Assessment, Failure> {
    let status: StatusSummary = client.get(PROBING_STATUS_PATH)?.parse()?;
    status.assessment.ok_or_else(|| {
        let reason = format!(
            "{} makes no assessment: it is quarantined, or runs a release that is too old",
            status.name
        );
        Failure::new(Exit::Failed, reason)
    })
}

/// Whether a majority of the voters runs, as far as a list of members shows. A drained voter is
/// absent but still votes, so a leader also counts as evidence.
pub(super) fn has_quorum(members: &[MemberStatus]) -> bool {
    let voters = || members.iter().filter(|member| member.voter);
    let present = voters().filter(|voter| voter.present).count();
    present > voters().count() / 2 || voters().any(|voter| voter.leader)
}

/// Whether the assessment counts `member` as an available voter.
pub(super) fn counts(assessment: &Assessment, member: &MemberStatus) -> bool {
    assessment
        .voters
        .iter()
        .any(|voter| voter.node == member.node && voter.counts)
}

/// The response to `GET /readyz`, from a node or a proxy.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Readiness {
    ok: bool,
    checks: Vec<Check>,
    /// The current stage of startup, or `None` once the node has started.
    stage: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Check {
    name: String,
    ok: bool,
    found: String,
}

/// Formats a node's status: readiness, fields, then members. The status is untyped, so that the
/// fields of newer releases are shown too.
pub fn format_status(status: &Value) -> String {
    let (Some(fields), Ok(summary)) = (status.as_object(), StatusSummary::deserialize(status))
    else {
        return format_nested(status);
    };
    let mut text = format_readiness(&summary);
    text.push_str(&format_cluster_warnings(&summary));
    text.push_str(&format_member_problems(&summary.members));
    if let Some(assessment) = &summary.assessment {
        text.push_str(&format_findings(assessment));
    }
    // The first lines and the member table show these fields.
    let mut printed = vec![
        "ready",
        "not_ready",
        "assessment",
        "forked",
        "unreachable_groups",
        "members",
    ];
    for section in STATUS_SECTIONS {
        let section: Map<String, Value> = section
            .iter()
            .filter_map(|key| Some(((*key).to_owned(), fields.get(*key)?.clone())))
            .filter(|(_, value)| has_value(value))
            .collect();
        if !section.is_empty() {
            text.push('\n');
        }
        for key in STATUS_SECTIONS.iter().copied().flatten() {
            if *key == "upgrade"
                && section.contains_key(*key)
                && let Some(upgrade) = &summary.upgrade
            {
                let sentence = Value::String(format_upgrade(upgrade));
                write_field(&mut text, key, &sentence, 0);
            } else if let Some(value) = section.get(*key) {
                write_field(&mut text, key, value, 0);
            }
        }
    }
    printed.extend(STATUS_SECTIONS.iter().copied().flatten());
    // Print the remaining fields, such as those of newer releases.
    for (key, value) in fields {
        if !printed.contains(&key.as_str()) && has_value(value) {
            write_field(&mut text, key, value, 0);
        }
    }
    if fields.contains_key("members") {
        text.push('\n');
        text.push_str(&member_table(&summary.members));
    }
    text
}

/// Describes what an upgrade is waiting for: outdated members, or the end of the period in which a
/// rollback is possible.
fn format_upgrade(upgrade: &UpgradeStatus) -> String {
    let level = upgrade.level;
    if !upgrade.behind.is_empty() {
        let outdated = upgrade.behind.join(", ");
        return format!("to level {level} after the upgrade of {outdated}");
    }
    if upgrade.rises_in_s == Some(0) {
        return format!("to level {level} as soon as no member is down, draining or joining");
    }
    let when = match upgrade.rises_in_s {
        Some(seconds) => format!(" in {} h {} min", seconds / 3_600, seconds / 60 % 60),
        None => " after one day".to_owned(),
    };
    format!(
        "to level {level}{when}, or immediately with `trellis upgrade finish`; until then, any node can return to the previous release"
    )
}

/// Formats a `/readyz` response: readiness, then each check.
pub fn format_health(body: &Value) -> String {
    // Any other body, such as the error page of a load balancer, means that the node is not ready.
    let Readiness { ok, checks, stage } = Readiness::deserialize(body).unwrap_or_default();
    let mut text = if ok {
        "ready\n".to_owned()
    } else {
        let failed = checks.iter().filter(|check| !check.ok);
        let mut reasons: Vec<&str> = failed.map(|check| check.found.as_str()).collect();
        if reasons.is_empty() {
            reasons.extend(stage.as_deref());
        }
        format!("not ready: {}\n", reasons.join("; "))
    };
    for Check { name, ok, found } in checks {
        let label = check_label(ok, &found);
        // Writing to a string cannot fail.
        let _ = writeln!(text, "  {label}  {name:<10}  {found}");
    }
    text
}

/// Returns the mark of a health check. In JSON, `ok` says only that the check leaves the node
/// ready, so the text decides.
fn check_label(ok: bool, found: &str) -> &'static str {
    const PROBLEMS: [&str; 3] = [
        phrases::CHECK_REFUSED,
        phrases::CHECK_STALLED,
        phrases::CHECK_UNRESOLVED,
    ];
    if !ok {
        "NO"
    } else if found == phrases::CHECK_UNKNOWN {
        "??"
    } else if PROBLEMS.iter().any(|prefix| found.starts_with(prefix)) {
        "!!"
    } else {
        "ok"
    }
}

/// Formats the line that says whether the node is ready, or why not, and how many voters can fail.
/// It is empty if the node does not report readiness.
pub(super) fn format_readiness(status: &StatusSummary) -> String {
    let readiness = match status.ready {
        Some(true) => {
            let reachable = status.voters().filter(|voter| voter.present).count();
            format!(
                "ready; {reachable} of {} voters reachable",
                status.voters().count()
            )
        }
        Some(false) => format!("NOT READY: {}", status.not_ready.join("; ")),
        None => return String::new(),
    };
    let tolerance = match &status.assessment {
        Some(Assessment {
            failure_tolerance: Some(count),
            ..
        }) => count.to_string(),
        Some(Assessment {
            note: Some(note), ..
        }) => format!("unknown ({note})"),
        _ => "unknown (this node reports none)".to_owned(),
    };
    format!("{readiness}; failure tolerance {tolerance}\n")
}

/// One line for each voter that does not count, for each warning, and for what was not checked.
fn format_findings(assessment: &Assessment) -> String {
    let mut text = String::new();
    for voter in &assessment.voters {
        if let Some(reason) = &voter.reason {
            text += &format!("{} does not count: it {reason}\n", voter.name);
        }
    }
    for warning in &assessment.warnings {
        text += &format!("warning: {warning}\n");
    }
    if assessment.failure_tolerance.is_some()
        && let Some(note) = &assessment.note
    {
        text += &format!("note: {note}\n");
    }
    text
}

/// One line for a split brain, for stalled commits and for each unreachable shard. A node is ready
/// despite these.
fn format_cluster_warnings(status: &StatusSummary) -> String {
    let mut text = String::new();
    if let Some(warning) = &status.forked {
        text += &format!("SPLIT BRAIN (forked): {warning}\n");
    }
    let waited_s = status.commit_wait_ms / 1_000;
    if waited_s >= 2 {
        text += &format!(
            "commits have stalled: entries have waited {waited_s} s for a majority to sync them\n"
        );
    }
    for UnreachableGroup { group, reason } in &status.unreachable_groups {
        text += &format!("shard {group} is unreachable: {reason} (see `trellis group list`)\n");
    }
    text
}

/// One line per activity or problem of a member, with the reason.
fn format_member_problems(members: &[MemberStatus]) -> String {
    let lines = members.iter().flat_map(|member| {
        let MemberStatus { name, address, .. } = member;
        let runs = member.why_absent.as_deref() == Some(phrases::RUNS_WITHOUT_SERVING);
        let absence = if runs {
            "out of service"
        } else {
            "unreachable"
        };
        let problems = [
            ("slow", &member.slow),
            ("not catching up", &member.not_catching_up),
            (absence, &member.why_absent),
        ];
        let problems = problems.into_iter().filter_map(move |(state, reason)| {
            Some(format!(
                "{name} at {address} is {state}: {}\n",
                reason.as_ref()?
            ))
        });
        let activity = member.activity.iter();
        activity
            .map(move |activity| format!("{name} at {address} {activity}\n"))
            .chain(problems)
    });
    lines.collect()
}

fn has_value(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Array(items) => !items.is_empty(),
        _ => true,
    }
}

/// Formats the members; `-` marks values that the node does not know.
pub fn member_table(members: &[MemberStatus]) -> String {
    const COLUMNS: [&str; 9] = [
        "name",
        "node",
        "address",
        "version",
        "voter",
        "leader",
        "present",
        "quarantined",
        "lag",
    ];
    let mut rows = vec![COLUMNS.map(str::to_owned)];
    rows.extend(members.iter().map(|member| {
        [
            member.name.clone(),
            member.node.clone(),
            member.address.clone(),
            optional_cell(member.version.as_ref()),
            member.voter.to_string(),
            member.leader.to_string(),
            member.present.to_string(),
            optional_cell(member.quarantined),
            optional_cell(member.lag),
        ]
    }));
    rows[1..].sort();
    align_columns(&rows)
}

/// Prints the result of an action, or returns its error.
pub fn print_result(response: AdminResponse) -> Result<(), Failure> {
    let body = response.into_result()?;
    match body["done"].as_str() {
        Some(summary) => print(&format!("{summary}\n")),
        None => print(&format_nested(&body)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_starts_with_readiness_and_ends_with_members() {
        let ready = json!({
            "ready": true, "not_ready": [], "name": "a", "waits_for": null, "in_doubt": null,
            "changes": [], "disk": { "free": 1, "total": 2 }, "term": 3, "shoe_size": 44,
            "members": [
                { "name": "a", "node": "0a", "address": "a:1", "voter": true, "leader": true, "present": true, "version": "1", "lag": 0, "hat_size": 7 },
                { "name": "b", "node": "0b", "address": "b:1", "voter": true, "leader": false, "present": false, "why_absent": "no route" },
            ],
        });
        assert_eq!(
            format_status(&ready),
            "ready; 1 of 2 voters reachable; failure tolerance unknown (this node reports none)\n\
             b at b:1 is unreachable: no route\n\
             \nname: a\nterm: 3\n\
             \ndisk: free: 1, total: 2\nshoe_size: 44\n\
             \nname  node  address  version  voter  leader  present  quarantined  lag\n\
             a     0a    a:1      1        true   true    true     -            0\n\
             b     0b    b:1      -        true   false   false    -            -\n"
        );
        let members = [json!({ "name": "c", "address": "c:1", "slow": "it is late" })];
        let stalled = json!({ "ready": true, "commit_wait_ms": 8_899, "members": members });
        for line in [
            "\nc at c:1 is slow: it is late\n",
            "\ncommits have stalled: entries have waited 8 s",
        ] {
            assert!(format_status(&stalled).contains(line), "{line}");
        }
        let not_ready =
            json!({ "ready": false, "not_ready": ["no leader", "closed"], "stage": "running" });
        assert_eq!(
            format_status(&not_ready),
            "NOT READY: no leader; closed; failure tolerance unknown (this node reports none)\n\nstage: running\n"
        );
    }

    #[test]
    fn status_shows_the_assessment_and_what_members_are_doing() {
        let mut status = json!({
            "ready": true,
            "members": [{ "name": "c", "address": "c:1", "activity": "is copying" }],
            "assessment": {
                "failure_tolerance": 0, "note": "b is old",
                "voters": [{ "name": "a", "counts": true }, { "name": "b", "reason": "is draining" }],
                "warnings": [{ "name": "clock_differs", "node": "a", "cause": "late", "next_step": "set it" }],
            },
        });
        let text = format_status(&status);
        let expected = "; failure tolerance 0\n\
                        c at c:1 is copying\n\
                        b does not count: it is draining\n\
                        warning: clock_differs on a: late; set it\n\
                        note: b is old\n\n";
        assert!(text.contains(expected), "{text}");
        status["assessment"]["failure_tolerance"] = Value::Null;
        assert!(format_status(&status).contains("; failure tolerance unknown (b is old)\n"));
    }

    #[test]
    fn a_status_that_cannot_be_parsed_is_still_shown() {
        let status = json!({ "name": "a", "ready": "soon" });
        assert_eq!(format_status(&status), "name: a\nready: soon\n");
    }

    #[test]
    fn a_split_brain_and_lost_shards_follow_readiness() {
        let status = json!({
            "ready": true, "forked": "two clusters have the same jobs", "group": 0,
            "unreachable_groups": [{ "group": 1, "reason": "no node responds at b:1" }],
        });
        assert_eq!(
            format_status(&status),
            "ready; 0 of 0 voters reachable; failure tolerance unknown (this node reports none)\n\
             SPLIT BRAIN (forked): two clusters have the same jobs\n\
             shard 1 is unreachable: no node responds at b:1 (see `trellis group list`)\n\
             \ngroup: 0\n"
        );
    }

    #[test]
    fn upgrade_shows_outdated_members_or_the_rollback_deadline() {
        let report =
            |upgrade: Value| format_status(&json!({ "feature_level": 1, "upgrade": upgrade }));
        let outdated = report(json!({ "level": 2, "behind": ["b (0.1.0)"], "rises_in_s": null }));
        assert!(
            outdated.contains("upgrade: to level 2 after the upgrade of b (0.1.0)"),
            "{outdated}"
        );
        let ready = report(json!({ "level": 2, "behind": [], "rises_in_s": 86_399 }));
        assert!(
            ready.contains("to level 2 in 23 h 59 min, or immediately with"),
            "{ready}"
        );
        assert_eq!(report(Value::Null), "\nfeature_level: 1\n");
    }

    #[test]
    fn an_unknown_result_is_not_shown_as_ok() {
        let check = json!({ "name": "disk", "ok": true, "found": "not known yet" });
        assert_eq!(
            format_health(&json!({ "ok": true, "checks": [check] })),
            "ready\n  ??  disk        not known yet\n"
        );
    }

    #[test]
    fn a_problem_that_leaves_the_node_ready_is_not_shown_as_ok() {
        for found in ["refused: no space", "stalled: 5 s", "unresolved: differs"] {
            assert_eq!(check_label(true, found), "!!");
            assert_eq!(check_label(false, found), "NO");
        }
        assert_eq!(check_label(true, "not stalled"), "ok");
    }

    #[test]
    fn health_starts_with_readiness() {
        let report = json!({ "ok": false, "checks": [
            { "name": "runtime", "ok": true, "found": "turned" },
            { "name": "leader", "ok": false, "found": "no leader" },
        ]});
        assert_eq!(
            format_health(&report),
            "not ready: no leader\n  ok  runtime     turned\n  NO  leader      no leader\n"
        );
        let starting = json!({ "ok": false, "checks": [], "stage": "storage is being opened" });
        assert_eq!(
            format_health(&starting),
            "not ready: storage is being opened\n"
        );
        assert_eq!(format_health(&json!({ "ok": true })), "ready\n");
    }
}
