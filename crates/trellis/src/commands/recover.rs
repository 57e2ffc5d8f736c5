//! `trellis recover`: turns a surviving node into the first node of a new cluster, after a majority
//! is permanently lost.
//!
//! The command opens the stopped node's data directory and queries the other members. Recovery can
//! lose acknowledged changes, so it is refused if the responses show a better option, such as a
//! cluster that still has a majority or a survivor with a newer log. Without `--give-up`, the
//! command only prints a report.

use std::path::Path;

use serde_json::{Value, json};
use trellis_cli::{
    output::{job_count, print},
    utc,
};
use trellis_consensus::{Member, Position};
use trellis_node::cluster::SurveyResponse;
use trellis_store::{OfflineReplica, OpenError, StoreOptions};
use trellis_types::NodeId;

use crate::{
    args::ServeArgs,
    config::settings::{Settings, load_settings},
    exit::{Exit, Failure},
    peers::{self, PeerResponses},
    serve::{process::restrict_umask, storage},
};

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
    let survivor = match OfflineReplica::open(dir, StoreOptions::default()) {
        Err(OpenError::NoNode { .. }) if if_needed => {
            return skip(format!("{} contains no cluster data", dir.display()));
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
    if let (true, Some(previous), Some(requested)) = (if_needed, previous, give_up)
        && previous.eq_ignore_ascii_case(requested)
    {
        survivor.finish_recovery().map_err(write_failure)?;
        return skip(format!("this node has already replaced cluster {previous}"));
    }
    let responses = survey_members(&settings, &survivor)?;
    let cluster = survivor
        .identity()
        .cluster
        .map(|cluster| cluster.to_string());
    let cluster = cluster.unwrap_or_default();
    let refusal = refusal_reason(&survivor, &responses, force);
    let mut report = build_report(&survivor, &cluster, &responses);
    report["refused"] = json!(refusal);

    let Some(requested) = give_up else {
        if as_json {
            print(&format!("{report:#}\n"))
        } else {
            print(&format_report(&report, dir))
        }
        return Ok(());
    };
    if requested.to_lowercase() != cluster {
        let reason =
            format!("--give-up is {requested:?}, but this node belongs to cluster {cluster}");
        return Err(Failure::new(Exit::Usage, reason));
    }
    if let Some(reason) = refusal {
        return Err(Failure::new(Exit::Failed, reason));
    }
    let name = survivor.identity().name.clone();
    let new_cluster = survivor.force_new_cluster().map_err(write_failure)?;
    if as_json {
        report["recovered"] = true.into();
        report["new_cluster"] = new_cluster.to_string().into();
        print(&format!("{report:#}\n"));
    } else {
        print(&format!(
            "{name} is now the first node of cluster {new_cluster} and has kept all its data: start it, then start the \
             other nodes with empty directories (`trellis rebuild --data-dir DIR` moves their data aside)\n"
        ));
    }
    Ok(())
}

/// Queries all other members, at the addresses in the survivor's stored membership.
fn survey_members(
    settings: &Settings,
    survivor: &OfflineReplica,
) -> Result<PeerResponses, Failure> {
    let me = survivor.identity().node;
    let members = survivor.membership().members.values();
    peers::survey_blocking(
        settings,
        members.filter(|member| member.id != me).cloned().collect(),
    )
}

/// Returns the members that responded with the expected node ID and the survivor's cluster ID.
fn responding_members<'a>(
    survivor: &OfflineReplica,
    responses: &'a PeerResponses,
) -> impl Iterator<Item = (&'a Member, &'a SurveyResponse)> {
    let cluster = survivor.identity().cluster;
    responses
        .iter()
        .filter_map(|(member, result)| Some((member, result.as_ref().ok()?)))
        .filter(move |(member, response)| response.node == member.id && response.cluster == cluster)
}

/// Returns why this node must not be recovered, with advice on what to do instead, or `None` if it
/// may be.
fn refusal_reason(
    survivor: &OfflineReplica,
    responses: &PeerResponses,
    force: bool,
) -> Option<String> {
    let me = survivor.identity().node;
    let responding: Vec<_> = responding_members(survivor, responses).collect();
    if let Some((member, _)) = responding
        .iter()
        .find(|(_, response)| response.leader.is_some())
    {
        return Some(format!(
            "{} has a leader, so the cluster is still running; start this node, or give it an empty directory",
            member.name
        ));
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
    let available = responding.iter().map(|(member, _)| member.id).chain([me]);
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

fn build_report(survivor: &OfflineReplica, cluster: &str, responses: &PeerResponses) -> Value {
    let last = survivor.last_position();
    let machine = survivor.machine();
    let (server, last_ms) = (machine.server(), machine.now().0);
    let responses = responses.iter().map(|(member, result)| {
        let is_responding = responding_members(survivor, responses).any(|(responder, _)| responder.id == member.id);
        let description = match result {
            Ok(response) if is_responding => {
                format!("responds but has no leader; its log ends with {}", format_position(response.last_log))
            }
            Ok(_) => "the address now belongs to another node".to_owned(),
            Err(reason) => reason.clone(),
        };
        json!({ "name": member.name, "address": member.address, "present": is_responding, "says": description })
    });
    json!({
        "cluster": cluster,
        "name": survivor.identity().name,
        "node": NodeId(survivor.identity().node.0).to_string(),
        "last": format_position(Some(last)),
        "last_ms": last_ms,
        "last_at": utc::format_time(last_ms),
        "jobs": server.ready + server.reserved + server.delayed + server.buried,
        "ready": server.ready,
        "reserved": server.reserved,
        "delayed": server.delayed,
        "buried": server.buried,
        "has_lost_entries": survivor.is_ahead(),
        "others": responses.collect::<Vec<_>>(),
    })
}

fn format_report(report: &Value, dir: &Path) -> String {
    let text = |key: &str| report[key].as_str().unwrap_or_default();
    let mut lines = format!(
        "{} of cluster {} has {}: {} ready, {} reserved, {} delayed, {} buried\n\
         its log ends with {} (term/index), written about {}\n",
        text("name"),
        text("cluster"),
        job_count(report["jobs"].as_u64().unwrap_or_default()),
        report["ready"],
        report["reserved"],
        report["delayed"],
        report["buried"],
        text("last"),
        text("last_at"),
    );
    for other in report["others"].as_array().into_iter().flatten() {
        let field = |key: &str| other[key].as_str().unwrap_or_default();
        lines.push_str(&format!(
            "{} at {}: {}\n",
            field("name"),
            field("address"),
            field("says")
        ));
    }
    let advice = if report["has_lost_entries"] == true {
        "This node has committed entries that its cluster has lost, so recover it even if other logs are newer"
    } else {
        "If other nodes survive, run this command on each. Recover one that has entries that the cluster has lost, \
             and otherwise the one whose log ends with the highest term, then index"
    };
    lines.push_str(&match report["refused"].as_str() {
        Some(reason) => format!("recovery refused: {reason}\n"),
        None => format!(
            "changes acknowledged after {} that did not reach this node will be lost. {advice}.\nto recover \
             this node: trellis recover --data-dir {} --give-up {}\n",
            text("last_at"),
            dir.display(),
            text("cluster"),
        ),
    });
    lines
}
