//! `trellis upgrade check`: decides whether nodes can be restarted or stopped without losing the
//! quorum. `trellis upgrade finish`: enables the features of a new version.

use std::{
    net::ToSocketAddrs as _,
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use serde_json::json;
use trellis_api::{
    admin::GroupsOverview,
    assessment::{Assessment, Warning, WarningKind},
};

use super::{
    scale::ordinal,
    status::{StatusSummary, assess, counts, has_quorum, print_result},
};
use crate::{
    args::AdminArgs,
    client::{Client, addresses},
    exit::{Exit, Failure},
    output::{notice, print},
    units::seconds_within,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait for a node's status. A frozen node accepts the connection and never responds.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for a new assessment. The node itself gives up after 8 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `trellis upgrade check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Fail if the cluster has a quorum now but would lose it with only the nodes whose names end
    /// in a number below N.
    #[arg(long, value_name = "N")]
    replicas: Option<u64>,
    /// Only warn about unavailable voters, invalid files and a split brain. Use this for an
    /// upgrade that repairs the cluster.
    #[arg(long)]
    allow_missing: bool,
    /// Succeed if every address is an unknown name, refuses the connection, or is a node without a
    /// cluster, as before the first installation. A timeout or a closed connection still fails.
    #[arg(long)]
    allow_no_cluster: bool,
    /// Retry a failing check for up to this long.
    #[arg(long, value_name = "TIME", default_value_t = 0,
          value_parser = seconds_within::<u64>(0..=604_800))]
    wait: u64,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The statuses of the nodes that belong to a cluster.
struct Survey {
    /// The index of the client whose node is best placed to assess the cluster.
    best_client: usize,
    /// The status of that node.
    best: StatusSummary,
    all: Vec<StatusSummary>,
}

/// Succeeds if a rolling restart, and the requested replica count, keep the quorum.
pub fn check(args: &CheckArgs) -> Result<(), Failure> {
    let deadline = Instant::now() + Duration::from_secs(args.wait);
    loop {
        let addresses = resolve_all(&args.admin);
        let clients = addresses
            .iter()
            .map(|address| connect(&args.admin, address, READ_TIMEOUT))
            .collect::<Result<Vec<_>, _>>()?;
        match check_once(args, &addresses, &clients) {
            Err(_) if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

fn check_once(args: &CheckArgs, addresses: &[String], clients: &[Client]) -> Result<(), Failure> {
    let survey = match survey_nodes(clients)? {
        Ok(survey) => survey,
        Err(failure) if args.allow_no_cluster => {
            print(&format!("no cluster to check: {}\n", failure.message));
            return Ok(());
        }
        Err(failure) => return Err(failure),
    };
    let client = connect(&args.admin, &addresses[survey.best_client], PROBE_TIMEOUT)?;
    let mut assessment = assess(&client).unwrap_or_else(|failure| Assessment {
        note: Some(failure.message),
        ..Assessment::default()
    });
    add_split_brain(&mut assessment, &survey.all);
    let mut remarks = remarks(&assessment);
    if let Some(count) = args.replicas
        && let Some(warning) = check_replicas(&survey.best, &assessment, count)?
    {
        remarks.push(format!("warning: {warning}"));
    }
    match refusal(&assessment) {
        None => print("all voters are available\n"),
        Some(reason) if args.allow_missing => notice(&format!("warning: {reason}")),
        Some(reason) => {
            let message = format!(
                "{reason}; to proceed anyway, add --allow-missing (with Helm, set upgradeCheck.allowMissingVoters=true)"
            );
            remarks.insert(0, message);
            return Err(Failure::new(Exit::Failed, remarks.join("\n")));
        }
    }
    for remark in &remarks {
        notice(remark);
    }
    Ok(())
}

/// Adds a split brain that only a node's status reports, as when its cluster has no leader.
fn add_split_brain(assessment: &mut Assessment, statuses: &[StatusSummary]) {
    let kind = WarningKind::SplitBrain;
    if assessment.warnings.iter().any(|warning| warning.is(kind)) {
        return;
    }
    let reported = statuses.iter().find_map(|status| {
        let cause = status.forked.as_deref()?;
        Some(Warning::new(kind, cause, "then repeat this check").on(&status.name))
    });
    assessment.warnings.extend(reported);
}

fn connect(admin: &AdminArgs, address: &str, timeout: Duration) -> Result<Client, Failure> {
    Client::with_read_timeout(address, &admin.credentials, Some(timeout))
}

/// Returns each IP address of each host, because a headless Kubernetes Service also lists pods that
/// are dead or have no data. An HTTPS URL is not resolved, because the certificate must match its
/// name.
fn resolve_all(admin: &AdminArgs) -> Vec<String> {
    let resolve = |address: &str| {
        let host = address.strip_prefix("http://").unwrap_or(address);
        let resolved = host.trim_end_matches('/').to_socket_addrs();
        let resolved: Vec<String> = resolved
            .into_iter()
            .flatten()
            .map(|socket_address| socket_address.to_string())
            .collect();
        match resolved.len() {
            0 | 1 => vec![address.to_owned()],
            _ => resolved,
        }
    };
    addresses(&admin.addr).flat_map(resolve).collect()
}

/// Reads the status of every node. The inner error means that no cluster was found. The outer one
/// means that a server did not respond, refused the request or is not an admin port, so nothing is
/// known.
fn survey_nodes(clients: &[Client]) -> Result<Result<Survey, Failure>, Failure> {
    let responses: Vec<_> = thread::scope(|scope| {
        let requests: Vec<_> = clients
            .iter()
            .map(|client| scope.spawn(move || client.get_if_listening("/v1/status")))
            .collect();
        requests
            .into_iter()
            .enumerate()
            .filter_map(|(index, request)| Some((index, request.join().ok()?)))
            .collect()
    });
    let mut statuses = Vec::new();
    let mut no_cluster = Failure::new(Exit::Failed, "no node that responds belongs to a cluster");
    let mut refused = None;
    for (index, response) in responses {
        match response {
            // A node that is starting has no status. A 503 in another format comes from a proxy.
            Ok(Ok(response)) if response.status == 503 && response.body["again"].is_boolean() => {
                no_cluster = response.into_result().err().unwrap_or(no_cluster);
            }
            Ok(Ok(response)) => match response.into_result().and_then(parse) {
                Ok(status) => statuses.extend(status.map(|status| (index, status))),
                Err(failure) => refused = Some(failure),
            },
            Ok(Err(failure)) => no_cluster = failure,
            Err(mut failure) => {
                failure.message += ", and that admin_allow, a network policy or a service mesh does not block this client";
                refused = Some(failure);
            }
        }
    }
    statuses.retain(|(_, status)| status.voters().next().is_some());
    let best = statuses.iter().max_by_key(|(_, status)| {
        (
            status.leader.is_some(),
            status.assessment.is_some(),
            status.leads,
            status.committed,
        )
    });
    let best = best.cloned().map(|(best_client, best)| Survey {
        best_client,
        best,
        all: statuses.iter().map(|(_, status)| status.clone()).collect(),
    });
    match (best, refused) {
        (None, Some(failure)) => Err(failure),
        (best, _) => Ok(best.ok_or(no_cluster)),
    }
}

/// Returns `None` for a node that was quarantined before it could open its storage, and so knows no
/// cluster.
fn parse(body: serde_json::Value) -> Result<Option<StatusSummary>, Failure> {
    if body["stage"] == "quarantined" && body.get("members").is_none() {
        return Ok(None);
    }
    let status = if body.get("members").is_some() {
        serde_json::from_value(body).map_err(|error| error.to_string())
    } else {
        Err("it lists no members".to_owned())
    };
    status.map(Some).map_err(|error| {
        let message =
            format!("the response is not a node's status ({error}); is --addr an admin port?");
        Failure::new(Exit::Failed, message)
    })
}

/// Awaited members do not fail the check, because on Kubernetes an upgrade is what starts them.
/// A split brain does, because a node of a replaced cluster may refuse to start again.
/// Separate clusters do, because no other node would serve the jobs of the one that restarts.
fn prevents_restart(warning: &Warning) -> bool {
    warning.is(WarningKind::ReloadFailed)
        || warning.is(WarningKind::SplitBrain)
        || warning.is(WarningKind::SeparateClusters)
}

/// Returns why the nodes should not be restarted. A tolerance of 0 is no reason by itself, because
/// a cluster of one or two nodes never has more.
fn refusal(assessment: &Assessment) -> Option<String> {
    let mut reasons = Vec::new();
    if assessment.failure_tolerance.is_none() {
        let note = assessment.note.as_deref().unwrap_or("evidence is missing");
        reasons.push(format!("the failure tolerance is unknown ({note})"));
    }
    let problems = assessment.problems().join("; ");
    if !problems.is_empty() {
        reasons.push(format!("not all voters are available: {problems}"));
    }
    for voter in assessment.voters.iter().filter(|voter| voter.is_draining()) {
        reasons.push(format!("restart {} to end its drain", voter.name));
    }
    let warnings = assessment.warnings.iter();
    reasons.extend(
        warnings
            .filter(|warning| prevents_restart(warning))
            .map(Warning::to_string),
    );
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

/// Returns a line for each finding that does not fail the check.
fn remarks(assessment: &Assessment) -> Vec<String> {
    let warnings = assessment
        .warnings
        .iter()
        .filter(|warning| !prevents_restart(warning));
    let mut lines: Vec<_> = warnings
        .map(|warning| format!("warning: {warning}"))
        .collect();
    if assessment.failure_tolerance.is_some()
        && let Some(note) = &assessment.note
    {
        lines.push(format!("note: {note}"));
    }
    lines
}

/// Fails if running only `replicas` nodes would lose a quorum that exists now. Returns a warning if
/// it would stop voters without that effect.
fn check_replicas(
    status: &StatusSummary,
    assessment: &Assessment,
    replicas: u64,
) -> Result<Option<String>, Failure> {
    let mut stopped = Vec::new();
    let mut remaining = 0;
    for voter in status.voters() {
        if ordinal(&voter.name)? >= replicas {
            stopped.push(voter.name.as_str());
        } else if counts(assessment, voter) {
            remaining += 1;
        }
    }
    if stopped.is_empty() {
        return Ok(None);
    }
    stopped.sort_unstable();
    let change = format!(
        "a replica count of {replicas} stops the voters {}",
        stopped.join(", ")
    );
    let majority = status.voters().count() / 2 + 1;
    // A recovery must be able to stop a cluster that has lost its quorum. An unknown verdict does
    // not prove that loss, because every election causes one.
    let keeps_quorum = remaining >= majority && assessment.failure_tolerance.is_some();
    if keeps_quorum || !has_quorum(&status.members) {
        return Ok(Some(format!(
            "{change}, which remain members until `trellis scale` removes them"
        )));
    }
    let remedy = match replicas {
        0 => String::new(),
        _ => format!("; run `trellis scale --to {replicas}` first"),
    };
    let message = format!(
        "{change}, and the cluster would lose its quorum{remedy}; to proceed anyway, omit --replicas (with Helm, pass --no-hooks)"
    );
    Err(Failure::new(Exit::Failed, message))
}

/// Runs `trellis upgrade finish`. It acts on one shard, and names the others that still need it.
pub fn finish(admin: &AdminArgs) -> Result<(), Failure> {
    let client = admin.connect()?;
    print_result(client.post("/v1/upgrade/finish", &json!({}))?)?;
    match read_shards(&client) {
        Ok(overview) => print(&format_unfinished_shards(&overview)),
        Err(failure) => notice(&format!(
            "cannot check for other shards: {}; see `trellis group list`",
            failure.message
        )),
    }
    Ok(())
}

fn read_shards(client: &Client) -> Result<GroupsOverview, Failure> {
    client.get("/v1/groups")?.parse()
}

/// Returns a line for each other shard that is not known to have the responding shard's level.
fn format_unfinished_shards(overview: &GroupsOverview) -> String {
    let shards = &overview.groups;
    let own = shards.iter().find(|shard| shard.group == overview.group);
    let own_level = own.and_then(|shard| shard.feature_level);
    let mut text = String::new();
    for shard in shards.iter().filter(|shard| shard.group != overview.group) {
        let state = match shard.feature_level {
            None => "has not reported its feature level".to_owned(),
            Some(level) if Some(level) < own_level => format!("is still at feature level {level}"),
            Some(_) => continue,
        };
        text.push_str(&format!(
            "shard {} {state}: once its nodes run the new version, run `trellis upgrade finish` on one of them \
             (peer addresses: {})\n",
            shard.group,
            shard.addresses.join(", ")
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finish_names_the_shards_with_a_lower_or_unknown_level() {
        let overview = json!({ "group": 1, "groups": [
            { "group": 0, "feature_level": 6, "addresses": ["a:11301"] },
            { "group": 1, "feature_level": 7 },
            { "group": 2, "feature_level": 7 },
            { "group": 3 },
        ] });
        let overview: GroupsOverview = serde_json::from_value(overview).expect("an overview");
        let text = format_unfinished_shards(&overview);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 2, "{text}");
        assert!(
            lines[0].starts_with("shard 0 is still at feature level 6"),
            "{text}"
        );
        assert!(lines[0].contains("a:11301"), "{text}");
        assert!(lines[1].starts_with("shard 3 has not reported"), "{text}");
    }

    #[test]
    fn a_node_that_was_quarantined_at_startup_knows_no_cluster() {
        let quarantined = serde_json::json!({ "name": "a", "stage": "quarantined" });
        assert!(matches!(parse(quarantined), Ok(None)));
        assert!(parse(serde_json::json!({ "name": "a" })).is_err());
    }

    #[test]
    fn only_a_refused_connection_means_no_cluster() {
        use std::{
            io::{Read as _, Write as _},
            net::TcpListener,
        };

        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let check = || survey_nodes(&[Client::anonymous(&address, READ_TIMEOUT)]);
        let from_proxy = "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n";
        for response in ["", from_proxy] {
            thread::scope(|scope| {
                scope.spawn(|| {
                    let (mut stream, _) = listener.accept().expect("a connection");
                    let _ = stream.read(&mut [0; 1024]);
                    stream.write_all(response.as_bytes()).expect("a write");
                });
                assert!(check().is_err(), "{response:?}");
            });
        }
        drop(listener);
        assert!(matches!(check(), Ok(Err(_))));
    }

    fn cluster(voters: u64) -> StatusSummary {
        let member = |number: u64| {
            let name = format!("q-{number}");
            serde_json::json!({ "node": name, "name": name, "voter": true, "present": true })
        };
        let members: Vec<_> = (0..voters).map(member).collect();
        let status = serde_json::json!({ "leader": "q-0", "members": members });
        serde_json::from_value(status).expect("a status")
    }

    fn assessment_of(status: &StatusSummary) -> Assessment {
        let verdicts = status
            .voters()
            .map(|voter| trellis_api::assessment::VoterVerdict {
                node: voter.node.clone(),
                name: voter.name.clone(),
                counts: voter.present,
                ..Default::default()
            });
        let voters: Vec<_> = verdicts.collect();
        let present = voters.iter().filter(|voter| voter.counts).count();
        let spare = present.saturating_sub(voters.len() / 2 + 1);
        Assessment {
            failure_tolerance: u32::try_from(spare).ok(),
            voters,
            ..Assessment::default()
        }
    }

    #[test]
    fn requires_a_known_verdict_and_every_voter() {
        for voters in [1, 2, 3, 5] {
            let mut assessment = assessment_of(&cluster(voters));
            assert_eq!(refusal(&assessment), None);
            assessment.voters[0].counts = false;
            assert!(refusal(&assessment).expect("a refusal").contains("q-0"));
        }
        let unknown = Assessment::default();
        assert!(refusal(&unknown).is_some());
        assert!(check_replicas(&cluster(5), &unknown, 3).is_err());
    }

    #[test]
    fn a_drain_fails_the_check_whatever_the_tolerance_and_the_refusal_says_how_to_end_it() {
        let mut assessment = assessment_of(&cluster(3));
        assessment.voters[0].counts = false;
        assessment.voters[0].reason = Some(trellis_api::phrases::DRAINING.to_owned());
        let reason = refusal(&assessment).expect("a refusal");
        assert!(reason.contains("restart q-0 to end its drain"), "{reason}");
    }

    #[test]
    fn a_split_brain_in_any_status_fails_the_check() {
        let mut statuses = [cluster(3), cluster(3)];
        let mut assessment = assessment_of(&statuses[0]);
        add_split_brain(&mut assessment, &statuses);
        assert_eq!(refusal(&assessment), None);
        statuses[1].forked = Some("two clusters".to_owned());
        add_split_brain(&mut assessment, &statuses);
        let reason = refusal(&assessment).expect("a refusal");
        assert!(reason.contains("two clusters"), "{reason}");
    }

    #[test]
    fn a_warning_either_fails_the_check_or_is_printed() {
        for (kind, fails) in [
            (WarningKind::ReloadFailed, true),
            (WarningKind::SeparateClusters, true),
            (WarningKind::MembersAwaited, false),
            (WarningKind::ClockDiffers, false),
        ] {
            let mut assessment = assessment_of(&cluster(3));
            assessment
                .warnings
                .push(Warning::new(kind, "cause", "step"));
            assert_eq!(refusal(&assessment).is_some(), fails, "{kind:?}");
            assert_ne!(
                remarks(&assessment).concat().contains(kind.name()),
                fails,
                "{kind:?}"
            );
        }
    }

    #[test]
    fn refuses_only_replica_counts_that_lose_the_quorum() {
        for (voters, absent, replicas, expected) in [
            (3, 0, 3, "accepted"),
            (1, 0, 3, "accepted"),
            (5, 0, 3, "warning"),
            (5, 1, 3, "refused"),
            (3, 0, 1, "refused"),
            (2, 0, 1, "refused"),
            (1, 0, 0, "refused"),
            (3, 2, 1, "warning"),
        ] {
            let mut status = cluster(voters);
            for member in &mut status.members[..absent] {
                member.present = false;
            }
            let found = match check_replicas(&status, &assessment_of(&status), replicas) {
                Ok(None) => "accepted",
                Ok(Some(_)) => "warning",
                Err(_) => "refused",
            };
            assert_eq!(found, expected, "{voters} to {replicas}");
        }
    }
}
