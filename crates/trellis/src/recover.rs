//! `trellis recover`: one node goes on alone when a majority of its cluster is lost.

use std::path::Path;

use serde_json::{Value, json};
use trellis_cli::output::print;
use trellis_consensus::{Member, Position};
use trellis_node::membership::Sighting;
use trellis_store::{OpenError, StoreOptions, Survivor};
use trellis_types::NodeId;

use crate::{
    args::ServeArgs,
    exit::{Exit, Failure},
    others::{self, Others},
    serve::{self, storage},
    settings::Settings,
    settings_of, utc,
};

/// `trellis recover`
pub(crate) fn run(
    args: &ServeArgs,
    give_up: Option<&str>,
    if_needed: bool,
    only_on: Option<&str>,
    force: bool,
    as_json: bool,
) -> Result<(), Failure> {
    let (_, settings) = settings_of(args)?;
    let folder = &settings.data_dir;
    let skip = |why: String| {
        match as_json {
            true => print(&format!(
                "{:#}\n",
                json!({ "recovered": false, "why": why })
            )),
            false => print(&format!("nothing to do: {why}\n")),
        }
        Ok(())
    };
    if let Some(name) = only_on.filter(|name| *name != settings.name) {
        return skip(format!("this node is {}, not {name}", settings.name));
    }
    serve::private();
    let survivor = match Survivor::open(folder, StoreOptions::default()) {
        Err(OpenError::NoNode { .. }) if if_needed => {
            return skip(format!("{} contains no cluster data", folder.display()));
        }
        result => result.map_err(storage::refused)?,
    };
    let unwritable = |error| {
        let why = format!("cannot write {}: {error}", folder.display());
        Failure::new(Exit::Disk, why)
    };
    let previous = survivor.identity().succeeds.map(|it| it.to_string());
    if let (true, Some(previous), Some(named)) = (if_needed, previous, give_up)
        && previous.eq_ignore_ascii_case(named)
    {
        survivor.finish_recovery().map_err(unwritable)?;
        return skip(format!("this node has already replaced cluster {previous}"));
    }
    let others = ask_others(&settings, &survivor)?;
    let cluster = survivor
        .identity()
        .cluster
        .map(|cluster| cluster.to_string());
    let cluster = cluster.unwrap_or_default();
    let refused = why_not(&survivor, &others, force);
    let mut said = facts(&survivor, &cluster, &others);
    said["refused"] = json!(refused);

    let Some(named) = give_up else {
        match as_json {
            true => print(&format!("{said:#}\n")),
            false => print(&described(&said, folder)),
        }
        return Ok(());
    };
    if named.to_lowercase() != cluster {
        let why = format!("--give-up is {named:?}, but this node belongs to cluster {cluster}");
        return Err(Failure::new(Exit::Usage, why));
    }
    if let Some(why) = refused {
        return Err(Failure::new(Exit::Failed, why));
    }
    let name = survivor.identity().name.clone();
    let new = survivor.go_on_alone().map_err(unwritable)?;
    if as_json {
        said["recovered"] = true.into();
        said["new_cluster"] = new.to_string().into();
        print(&format!("{said:#}\n"));
    } else {
        print(&format!(
            "{name} is now the first node of cluster {new} and has kept all its data: start it, then start the \
             other nodes with empty directories (`trellis rebuild --data-dir DIR` moves their data aside)\n"
        ));
    }
    Ok(())
}

/// All other members, where the survivor last knew them.
fn ask_others(settings: &Settings, survivor: &Survivor) -> Result<Others, Failure> {
    let me = survivor.identity().node;
    let members = survivor.membership().members.values();
    others::ask(
        settings,
        members.filter(|member| member.id != me).cloned().collect(),
    )
}

/// Those who are still what the survivor's membership says.
fn present<'a>(
    survivor: &Survivor,
    others: &'a Others,
) -> impl Iterator<Item = (&'a Member, &'a Sighting)> {
    let cluster = survivor.identity().cluster;
    others
        .iter()
        .filter_map(|(member, heard)| Some((member, heard.as_ref().ok()?)))
        .filter(move |(member, seen)| seen.node == member.id && seen.cluster == cluster)
}

/// Why the cluster is not to be given up, and what helps instead.
fn why_not(survivor: &Survivor, others: &Others, force: bool) -> Option<String> {
    let me = survivor.identity().node;
    let present: Vec<_> = present(survivor, others).collect();
    if let Some((member, _)) = present.iter().find(|(_, seen)| seen.leader.is_some()) {
        return Some(format!(
            "{} has a leader, so the cluster is still running; start this node, or give it an empty directory",
            member.name
        ));
    }
    if survivor.is_ahead() {
        // The others have newer terms, but their logs lack committed entries.
        let running = present.first();
        return running.map(|(member, _)| {
            format!(
                "{} is still running: stop all other nodes first",
                member.name
            )
        });
    }
    let with_me = present.iter().map(|(member, _)| member.id).chain([me]);
    // Alone and quarantined: an earlier call ended before the quarantine did.
    let goes_on = survivor.quarantined().is_none() || !present.is_empty();
    if goes_on && survivor.membership().is_majority(&with_me.collect()) {
        let names: Vec<&str> = present
            .iter()
            .map(|(member, _)| member.name.as_str())
            .collect();
        return Some(match names.is_empty() {
            true => "this node is a majority by itself: start it".to_owned(),
            false => format!(
                "this node forms a majority with {}: start it, and no data is lost",
                names.join(", ")
            ),
        });
    }
    let newer = |seen: &Sighting| is_newer(seen.last, survivor.last());
    if let Some((member, seen)) = present.iter().find(|(_, seen)| newer(seen)) {
        return Some(format!(
            "{} at {} has a newer log, up to {}: stop that node and recover it instead",
            member.name,
            member.address,
            shown(seen.last)
        ));
    }
    match survivor.quarantined() {
        Some(why) if !force => Some(format!(
            "this node is quarantined: {why}; recover another node, or pass --force"
        )),
        _ => None,
    }
}

/// By term, then index: who could be elected.
fn is_newer(theirs: Option<Position>, ours: Position) -> bool {
    let rank = |position: Position| (position.term, position.index);
    theirs.is_some_and(|theirs| rank(theirs) > rank(ours))
}

fn shown(position: Option<Position>) -> String {
    match position {
        Some(position) => format!("{}/{}", position.term, position.index),
        None => "unknown".to_owned(),
    }
}

fn facts(survivor: &Survivor, cluster: &str, others: &Others) -> Value {
    let last = survivor.last();
    let machine = survivor.machine();
    let (server, at) = (machine.server(), machine.now().0);
    let others = others.iter().map(|(member, heard)| {
        let is_present = present(survivor, others).any(|(it, _)| it.id == member.id);
        let says = match heard {
            Ok(seen) if is_present => {
                format!("responds but has no leader; its log ends with {}", shown(seen.last))
            }
            Ok(_) => "the address now belongs to another node".to_owned(),
            Err(why) => why.clone(),
        };
        json!({ "name": member.name, "address": member.address, "present": is_present, "says": says })
    });
    json!({
        "cluster": cluster,
        "name": survivor.identity().name,
        "node": NodeId(survivor.identity().node.0).to_string(),
        "last": shown(Some(last)),
        "last_ms": at,
        "last_at": utc::shown(at),
        "jobs": server.ready + server.reserved + server.delayed + server.buried,
        "ready": server.ready,
        "reserved": server.reserved,
        "delayed": server.delayed,
        "buried": server.buried,
        "has_lost_entries": survivor.is_ahead(),
        "others": others.collect::<Vec<_>>(),
    })
}

fn described(said: &Value, folder: &Path) -> String {
    let text = |key: &str| said[key].as_str().unwrap_or_default();
    let mut lines = format!(
        "{} of cluster {} has {} jobs: {} ready, {} reserved, {} delayed, {} buried\n\
         its log ends with {} (term/index), written about {}\n",
        text("name"),
        text("cluster"),
        said["jobs"],
        said["ready"],
        said["reserved"],
        said["delayed"],
        said["buried"],
        text("last"),
        text("last_at"),
    );
    for other in said["others"].as_array().into_iter().flatten() {
        let of = |key: &str| other[key].as_str().unwrap_or_default();
        lines.push_str(&format!(
            "{} at {}: {}\n",
            of("name"),
            of("address"),
            of("says")
        ));
    }
    let choice = match said["has_lost_entries"] == true {
        true => {
            "This node has committed entries that its cluster has lost, so recover it even if other logs are newer"
        }
        false => {
            "If other nodes survive, run this command on each. Recover one that has entries that the cluster has lost, \
             and otherwise the one whose log ends with the highest term, then index"
        }
    };
    lines.push_str(&match said["refused"].as_str() {
        Some(why) => format!("recovery refused: {why}\n"),
        None => format!(
            "changes acknowledged after {} that did not reach this node will be lost. {choice}.\nto recover \
             this node: trellis recover --data-dir {} --give-up {}\n",
            text("last_at"),
            folder.display(),
            text("cluster"),
        ),
    });
    lines
}
