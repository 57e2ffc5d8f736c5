//! `trellis recover`: turns a surviving node into the first node of a new cluster, after a majority
//! is permanently lost.
//!
//! The command opens the stopped node's data directory and queries the other members. Recovery can
//! lose acknowledged changes, so it is refused if the responses show a better option, such as a
//! cluster that still has a majority or a survivor with a newer log. Without `--give-up`, the
//! command only prints a report.

use serde::Serialize;
use serde_json::json;
use trellis_cli::{
    output::{job_count, print, print_stderr, sorted_json},
    utc,
};
use trellis_consensus::{Member, Position};
use trellis_node::cluster::SurveyResponse;
use trellis_store::{OfflineReplica, OpenError};
use trellis_types::manual_link;

use crate::{
    args::ServeArgs,
    config::settings::{Settings, load_settings},
    exit::{Exit, Failure},
    recovery::{
        advice,
        peers::{self, PeerResponses},
    },
    serve::{process::restrict_umask, storage},
};

/// Describes the surviving node's data, and what the node knows about the other members. The field
/// names are the keys of `--json`.
#[derive(Default, Serialize)]
struct SurvivorReport {
    cluster: String,
    name: String,
    node: String,
    /// The end of the log, as `term/index`.
    last: String,
    /// The cluster time of the last entry.
    last_ms: u64,
    last_at: String,
    jobs: u64,
    ready: u64,
    reserved: u64,
    delayed: u64,
    buried: u64,
    /// Whether this node holds committed log entries that the rest of its cluster has lost.
    has_lost_entries: bool,
    others: Vec<OtherMember>,
    /// Why the node must not be recovered.
    refused: Option<String>,
}

#[derive(Default, Serialize)]
struct OtherMember {
    name: String,
    address: String,
    present: bool,
    /// The member's response, or the reason why it did not respond.
    says: String,
}

/// The JSON report of a recovery that took place.
#[derive(Default, Serialize)]
struct RecoveryReport {
    #[serde(flatten)]
    survivor: SurvivorReport,
    /// Always true here. The separate report of a skipped recovery has this key set to false.
    recovered: bool,
    new_cluster: String,
}

/// Runs `trellis recover`.
pub(crate) fn run(
    args: &ServeArgs,
    give_up: Option<&str>,
    if_needed: bool,
    only_on: Option<&str>,
    force: bool,
    as_json: bool,
) -> Result<(), Failure> {
    let (_, settings) = load_settings(args)?;
    let dir = &settings.data_dir;
    let skip = |reason: String| {
        if as_json {
            print(&format!(
                "{:#}\n",
                json!({ "recovered": false, "why": reason })
            ))
        } else {
            print(&format!("nothing to do: {reason}\n"))
        }
        Ok(())
    };
    if let Some(name) = only_on.filter(|name| *name != settings.name) {
        return skip(format!("this node is {}, not {name}", settings.name));
    }
    restrict_umask();
    let survivor = match OfflineReplica::open(dir, settings.sizes().store) {
        Err(OpenError::NoNode { .. }) if if_needed => {
            let mut reasons = vec![format!("{} contains no cluster data", dir.display())];
            reasons.extend(advice::moved_data(dir));
            return skip(reasons.join("; "));
        }
        Err(error @ (OpenError::LogDamaged { .. } | OpenError::StateDamaged { .. })) => {
            let page = manual_link("docs/operations/troubleshooting.md#damaged-data");
            let reason = format!("{error}; recover another node, or restore a backup ({page})");
            return Err(Failure::new(Exit::Damaged, reason));
        }
        result => result.map_err(storage::open_failure)?,
    };
    let write_failure = |error| {
        let reason = format!("cannot write {}: {error}", dir.display());
        Failure::new(Exit::Disk, reason)
    };
    let previous = survivor
        .identity()
        .replaced_cluster
        .map(|id| id.to_string());
    if let (Some(previous), Some(requested)) = (previous, give_up)
        && previous.eq_ignore_ascii_case(requested)
    {
        if !if_needed {
            let reason = format!(
                "this node has already replaced cluster {previous}: start it; if the recovery was interrupted, first \
                 repeat this command with --if-needed"
            );
            return Err(Failure::new(Exit::Usage, reason));
        }
        survivor.finish_recovery().map_err(write_failure)?;
        return skip(format!("this node has already replaced cluster {previous}"));
    }
    let responses = survey_members(&settings, &survivor)?;
    let report = build_report(&survivor, &responses, force);
    let SurvivorReport { cluster, name, .. } = &report;
    let new_level = advice::new_level(survivor.machine().feature_level());

    let Some(requested) = give_up else {
        if as_json {
            print(&sorted_json(&report))
        } else {
            let words = if force { "recover --force" } else { "recover" };
            print(&format_report(
                &report,
                &new_level,
                &advice::command(words, args),
            ));
            if let Some(moved) = advice::moved_data(dir) {
                print(&format!("{moved}\n"));
            }
        }
        return Ok(());
    };
    if requested.to_lowercase() != *cluster {
        let reason =
            format!("--give-up is {requested:?}, but this node belongs to cluster {cluster}");
        return Err(Failure::new(Exit::Usage, reason));
    }
    if let Some(reason) = &report.refused {
        return Err(Failure::new(Exit::Failed, reason));
    }
    print_stderr(&peers::unreachable_warnings(&responses));
    let new_cluster = survivor.force_new_cluster().map_err(write_failure)?;
    if as_json {
        print(&sorted_json(&RecoveryReport {
            survivor: report,
            recovered: true,
            new_cluster: new_cluster.to_string(),
        }));
    } else {
        print(&format!(
            "{name} is now the first node of cluster {new_cluster} and has kept all its data\n{new_level}{}",
            advice::complete_cluster(name, args)
        ));
    }
    Ok(())
}

/// Queries all other members, at the addresses in the survivor's stored membership and in its
/// settings. The cluster may have moved since the survivor stopped.
fn survey_members(
    settings: &Settings,
    survivor: &OfflineReplica,
) -> Result<PeerResponses, Failure> {
    let me = survivor.identity().node;
    let members = survivor.membership().members.values();
    let mut others: Vec<Member> = members.filter(|member| member.id != me).cloned().collect();
    for configured in peers::configured(settings) {
        if others
            .iter()
            .all(|other| other.address != configured.address)
        {
            others.push(configured);
        }
    }
    peers::survey_blocking(settings, others)
}

/// Whether a response comes from a node of the survivor's cluster. A node that has joined since
/// the survivor stopped counts, unless it is still empty.
fn is_member(survivor: &OfflineReplica, response: &SurveyResponse) -> bool {
    let is_known = survivor.membership().members.contains_key(&response.node);
    response.cluster == survivor.identity().cluster && (is_known || response.has_log)
}

/// Returns why this node must not be recovered, with advice on what to do instead, or `None` if it
/// may be.
fn refusal_reason(
    survivor: &OfflineReplica,
    responses: &PeerResponses,
    force: bool,
) -> Option<String> {
    let me = survivor.identity().node;
    let (responding, strangers): (Vec<_>, Vec<_>) = responses
        .iter()
        .filter_map(|(member, result)| Some((member, result.as_ref().ok()?)))
        .partition(|(_, response)| is_member(survivor, response));
    if let Some((member, _)) = responding
        .iter()
        .find(|(_, response)| response.leader.is_some())
    {
        return Some(format!(
            "{} has a leader, so the cluster is still running; start this node, or give it an empty directory",
            member.name
        ));
    }
    if !force {
        if let Some(refusal) = peers::unanswered(responses) {
            return Some(refusal);
        }
        if let Some((member, _)) = strangers.iter().find(|(_, response)| response.has_log) {
            return Some(format!(
                "the node at {} belongs to another cluster; if you have already recovered or restored that node, run \
                 `trellis rebuild` on this one; otherwise stop that node, or pass --force if its cluster is unrelated",
                member.address
            ));
        }
    }
    if survivor.is_ahead() {
        // This node has committed entries that the others lack, so their newer terms do not matter.
        // They only have to be stopped.
        let running = responding.first();
        return running.map(|(member, _)| {
            format!(
                "{} is still running: stop all other nodes first",
                member.name
            )
        });
    }
    let available = responding
        .iter()
        .map(|(_, response)| response.node)
        .chain([me]);
    // A quarantined node that is a majority by itself may be recovered with `--force`. An earlier
    // recovery may have been interrupted before it lifted the quarantine.
    let is_startable = survivor.quarantine_reason().is_none() || !responding.is_empty();
    if is_startable && survivor.membership().is_majority(&available.collect()) {
        let names: Vec<&str> = responding
            .iter()
            .map(|(member, _)| member.name.as_str())
            .collect();
        return Some(if names.is_empty() {
            "this node is a majority by itself: start it".to_owned()
        } else {
            format!(
                "this node forms a majority with {}: start it, and no data is lost",
                names.join(", ")
            )
        });
    }
    let has_newer_log =
        |response: &SurveyResponse| is_newer(response.last_log, survivor.last_position());
    if let Some((member, response)) = responding
        .iter()
        .find(|(_, response)| has_newer_log(response))
    {
        return Some(format!(
            "{} at {} has a newer log, up to {}: stop that node and recover it instead",
            member.name,
            member.address,
            format_position(response.last_log)
        ));
    }
    match survivor.quarantine_reason() {
        Some(reason) if !force => Some(format!(
            "this node is quarantined: {reason}; recover another node, or pass --force"
        )),
        _ => None,
    }
}

/// Compares the ends of two logs as a Raft election does: by term, and then by index.
fn is_newer(theirs: Option<Position>, ours: Position) -> bool {
    let rank = |position: Position| (position.term, position.index);
    theirs.is_some_and(|theirs| rank(theirs) > rank(ours))
}

fn format_position(position: Option<Position>) -> String {
    match position {
        Some(position) => format!("{}/{}", position.term, position.index),
        None => "unknown".to_owned(),
    }
}

fn build_report(
    survivor: &OfflineReplica,
    responses: &PeerResponses,
    force: bool,
) -> SurvivorReport {
    let identity = survivor.identity();
    let machine = survivor.machine();
    let server = machine.server();
    let last_ms = survivor.last_written_ms();
    let others = responses.iter().map(|(member, result)| {
        let present = result
            .as_ref()
            .is_ok_and(|response| is_member(survivor, response));
        let says = match result {
            Ok(response) if present => {
                let last = format_position(response.last_log);
                let leader = if response.leader.is_some() {
                    "and has a leader"
                } else {
                    "but has no leader"
                };
                format!("responds {leader}; its log ends with {last}")
            }
            Ok(response) if response.has_log => "belongs to another cluster".to_owned(),
            Ok(_) => "the address now belongs to another node".to_owned(),
            Err(failure) => failure.reason.clone(),
        };
        OtherMember {
            name: member.name.clone(),
            address: member.address.clone(),
            present,
            says,
        }
    });
    SurvivorReport {
        cluster: identity
            .cluster
            .map_or_else(String::new, |cluster| cluster.to_string()),
        name: identity.name.clone(),
        node: identity.node.to_string(),
        last: format_position(Some(survivor.last_position())),
        last_ms,
        last_at: utc::format_time(last_ms),
        jobs: server.ready + server.reserved + server.delayed + server.buried,
        ready: server.ready,
        reserved: server.reserved,
        delayed: server.delayed,
        buried: server.buried,
        has_lost_entries: survivor.is_ahead(),
        others: others.collect(),
        refused: refusal_reason(survivor, responses, force),
    }
}

fn format_report(report: &SurvivorReport, new_level: &str, command: &str) -> String {
    let SurvivorReport {
        cluster,
        name,
        last,
        last_at,
        ..
    } = report;
    let mut lines = format!(
        "{name} of cluster {cluster} has {}: {} ready, {} reserved, {} delayed, {} buried\n\
         its log ends with {last} (term/index), written about {last_at}\n",
        job_count(report.jobs),
        report.ready,
        report.reserved,
        report.delayed,
        report.buried,
    );
    for other in &report.others {
        lines.push_str(&format!(
            "{} at {}: {}\n",
            other.name, other.address, other.says
        ));
    }
    let advice = if report.has_lost_entries {
        "This node has committed entries that its cluster has lost, so recover it even if other logs are newer"
    } else {
        "If other nodes survive, run this command on each. Recover one that has entries that the cluster has lost, \
             and otherwise the one whose log ends with the highest term, then index"
    };
    lines.push_str(&match &report.refused {
        Some(reason) => format!("recovery refused: {reason}\n"),
        None => format!(
            "changes acknowledged after {last_at} that did not reach this node will be lost. {advice}.\n\
             a member that is unreachable from here may still be serving, so make sure that it is stopped\n\
             {new_level}to recover this node: {command} --give-up {cluster}\n"
        ),
    });
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_keys_are_sorted() {
        let mut report = RecoveryReport::default();
        report.survivor.others.push(OtherMember::default());
        let text = sorted_json(&report);
        let keys: Vec<&str> = text
            .lines()
            .filter_map(|line| line.split('"').nth(1))
            .collect();
        assert_eq!(
            keys.join(" "),
            "buried cluster delayed has_lost_entries jobs last last_at last_ms name new_cluster node \
             others address name present says ready recovered refused reserved"
        );
    }
}
