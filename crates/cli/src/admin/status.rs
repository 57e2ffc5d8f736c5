//! Formatting of admin port responses.

use std::fmt::Write as _;

use serde_json::{Map, Value};

use crate::{
    client::AdminResponse,
    exit::Failure,
    output::{
        json::{format_nested, format_scalar, write_field},
        print,
        table::align_columns,
    },
};

/// The status fields by section, in the order that is most useful for troubleshooting.
/// docs/operations/troubleshooting.md explains most of them.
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

/// Formats a node's status: readiness, fields, then members.
pub fn format_status(status: &Value) -> String {
    let Some(fields) = status.as_object() else {
        return format_nested(status);
    };
    let mut text = format_readiness(status, "not_ready");
    text.push_str(&format_cluster_warnings(status));
    text.push_str(&format_member_problems(status));
    // The first lines and the member table show these fields.
    let mut printed = vec![
        "ready",
        "not_ready",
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
                && let Some(value) = section.get(*key)
            {
                let sentence = Value::String(format_upgrade(value));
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
        text.push_str(&member_table(status));
    }
    text
}

/// Describes what an upgrade is waiting for: outdated members, or the end of the period in which a
/// rollback is possible.
fn format_upgrade(status: &Value) -> String {
    let level = format_scalar(&status["level"]);
    let outdated = status["behind"].as_array().into_iter().flatten();
    let outdated: Vec<String> = outdated.map(format_scalar).collect();
    if !outdated.is_empty() {
        let outdated = outdated.join(", ");
        return format!("to level {level} after the upgrade of {outdated}");
    }
    let when = match status["rises_in_s"].as_u64() {
        Some(seconds) => format!(" in {} h {} min", seconds / 3_600, seconds / 60 % 60),
        None => " after one day".to_owned(),
    };
    format!(
        "to level {level}{when}, or immediately with `trellis upgrade finish`; until then, any node can be downgraded"
    )
}

/// Formats a `/readyz` response: readiness, then each check.
pub fn format_health(report: &Value) -> String {
    let checks = report.get("checks").and_then(Value::as_array);
    let checks: Vec<&Value> = checks.into_iter().flatten().collect();
    let passed = |check: &Value| check.get("ok") == Some(&Value::Bool(true));
    let mut text = match report.get("ok") {
        Some(Value::Bool(true)) => "ready\n".to_owned(),
        _ => {
            let found = checks.iter().filter(|check| !passed(check));
            let mut found: Vec<String> =
                found.map(|check| format_scalar(&check["found"])).collect();
            if found.is_empty() {
                found.extend(report.get("stage").map(format_scalar));
            }
            format!("not ready: {}\n", found.join("; "))
        }
    };
    for check in checks {
        let label = if passed(check) { "ok" } else { "NO" };
        let (name, found) = (
            format_scalar(&check["name"]),
            format_scalar(&check["found"]),
        );
        // Writing to a string cannot fail.
        let _ = writeln!(text, "  {label}  {name:<10}  {found}");
    }
    text
}

/// Formats the line that says whether the node is ready, or why not. It is empty if the node's
/// release does not report this.
pub(super) fn format_readiness(report: &Value, reasons: &str) -> String {
    match report.get("ready") {
        Some(Value::Bool(true)) => {
            let members = report.get("members").and_then(Value::as_array);
            let voters: Vec<&Value> = members
                .into_iter()
                .flatten()
                .filter(|member| member["voter"] == true)
                .collect();
            let present = voters.iter().filter(|voter| voter["present"] == true);
            format!(
                "ready; {} of {} voters reachable\n",
                present.count(),
                voters.len()
            )
        }
        Some(_) => {
            let reasons = report.get(reasons).and_then(Value::as_array);
            let reasons: Vec<String> = reasons.into_iter().flatten().map(format_scalar).collect();
            format!("NOT READY: {}\n", reasons.join("; "))
        }
        None => String::new(),
    }
}

/// One line for a split brain, for stalled commits and for each unreachable shard. A node is ready
/// despite these.
fn format_cluster_warnings(status: &Value) -> String {
    let fork = status["forked"].as_str();
    let fork = fork.map(|_| {
        format!(
            "SPLIT BRAIN (forked): {}\n",
            format_scalar(&status["forked"])
        )
    });
    let groups = status["unreachable_groups"]
        .as_array()
        .into_iter()
        .flatten();
    let groups = groups.map(|group| {
        let (number, reason) = (&group["group"], format_scalar(&group["reason"]));
        format!("shard {number} is unreachable: {reason} (see `trellis group list`)\n")
    });
    let wait = status["commit_wait_ms"].as_u64().map(|ms| ms / 1_000);
    let stall = wait.filter(|seconds| *seconds >= 2).map(|seconds| {
        format!(
            "commits have stalled: entries have waited {seconds} s for a majority to sync them\n"
        )
    });
    fork.into_iter().chain(stall).chain(groups).collect()
}

/// One line per unreachable or slow member, with the reason.
fn format_member_problems(report: &Value) -> String {
    let members = report.get("members").and_then(Value::as_array);
    let lines = members.into_iter().flatten().filter_map(|member| {
        let problem = |field, state| Some((state, member.get(field)?.as_str()?));
        let (state, reason) = problem("slow", "slow").or(problem("why_absent", "unreachable"))?;
        let (name, address) = (
            format_scalar(&member["name"]),
            format_scalar(&member["address"]),
        );
        Some(format!("{name} at {address} is {state}: {reason}\n"))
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
pub fn member_table(members: &Value) -> String {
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
    let members = members.get("members").and_then(Value::as_array);
    rows.extend(members.into_iter().flatten().map(|member| {
        COLUMNS.map(|column| {
            member
                .get(column)
                .map_or_else(|| "-".to_owned(), format_scalar)
        })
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
                { "name": "a", "voter": true, "present": true, "version": "1", "lag": 0 },
                { "name": "b", "address": "b:1", "voter": true, "present": false, "why_absent": "no route" },
            ],
        });
        assert_eq!(
            format_status(&ready),
            "ready; 1 of 2 voters reachable\n\
             b at b:1 is unreachable: no route\n\
             \nname: a\nterm: 3\n\
             \ndisk: free: 1, total: 2\nshoe_size: 44\n\
             \nname  node  address  version  voter  leader  present  quarantined  lag\n\
             a     -     -        1        true   -       true     -            0\n\
             b     -     b:1      -        true   -       false    -            -\n"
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
            "NOT READY: no leader; closed\n\nstage: running\n"
        );
    }

    #[test]
    fn a_split_brain_and_lost_shards_follow_readiness() {
        let status = json!({
            "ready": true, "forked": "two clusters have the same jobs", "group": 0,
            "unreachable_groups": [{ "group": 1, "reason": "no node responds at b:1" }],
        });
        assert_eq!(
            format_status(&status),
            "ready; 0 of 0 voters reachable\n\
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
