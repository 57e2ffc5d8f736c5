//! How the routing table comes to all groups, and how a rule takes effect: first nobody takes new jobs of its
//! tubes; when every group knows that, and none has any, the new owner does. Each step follows from the
//! table, so whoever leads group 0 next goes on from there.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::{info, warn};
use trellis_queue::{GroupEntry, LeaderCommand, Machine, MisplacedTube, RoutingTable, Rule};
use trellis_rpc::pb::{self, adopt_reply};
use trellis_types::{GroupId, TubeName};

use super::admin::{
    addresses, client, cluster_words, commit_table, decode_table, own_entry, permanent, retryable,
    with_machine,
};
use crate::membership::{HOPS_MAX, Refused, SharedState, changes};

/// How long a group may take to answer; clients who put into a tube that is being placed wait for it.
const ADOPT_MAX: Duration = Duration::from_secs(3);

/// How long a new cluster may take to begin; less than [`ADOPT_MAX`].
const BEGIN_MAX: Duration = Duration::from_secs(2);

/// How often group 0 looks whether others have the table.
const LOOK: Duration = Duration::from_secs(1);

/// How often it asks those that have it: their addresses may have changed.
const ASK_AGAIN: Duration = Duration::from_secs(15);

/// Hands a table to the cluster behind an address, or only looks what it is.
pub(super) async fn adopt(
    state: &SharedState,
    address: &str,
    number: GroupId,
    table: Option<&RoutingTable>,
) -> Result<pb::AdoptReply, Refused> {
    let request = pb::AdoptRequest {
        number: number.0.into(),
        table: table.map(Into::into),
        hops: HOPS_MAX,
    };
    let asked = async { client(state, address)?.adopt(request).await };
    let reply = match timeout(ADOPT_MAX, asked).await {
        Ok(Ok(reply)) => reply.into_inner(),
        Ok(Err(status)) => {
            return Err(retryable(format!(
                "no node of a group responds at {address}: {}; expected a peer address (port 11301 by default)",
                status.message()
            )));
        }
        Err(_) => return Err(retryable(format!("{address} does not respond"))),
    };
    match reply.refused {
        Some(why) => Err(Refused {
            why,
            again: reply.again,
        }),
        None => Ok(reply),
    }
}

/// The same with whichever node of a group answers first.
pub(super) async fn ask(
    state: &SharedState,
    group: &GroupEntry,
    table: Option<&RoutingTable>,
) -> Result<pb::AdoptReply, Refused> {
    let addresses = group.addresses.iter();
    let mut asked: FuturesUnordered<_> = addresses
        .map(|address| adopt(state, address, group.number, table))
        .collect();
    let mut last = retryable("no address found");
    while let Some(reply) = asked.next().await {
        match reply {
            Err(refused) if refused.again => last = refused,
            // The group itself has spoken.
            Err(refused) => {
                return Err(permanent(format!("group {}: {refused}", group.number)));
            }
            reply => return reply,
        }
    }
    Err(retryable(format!(
        "group {} does not respond: {last}",
        group.number
    )))
}

/// Takes a table in that group 0 hands out, and says how this group is.
pub(super) async fn adopted(
    state: &Arc<SharedState>,
    request: pb::AdoptRequest,
) -> Result<pb::AdoptReply, Status> {
    if state.leads().is_none() {
        let Some((_, address)) = changes::leader_address(state, request.hops) else {
            return Err(Status::unavailable("this group currently has no leader"));
        };
        let hops = request.hops.saturating_sub(1);
        let request = pb::AdoptRequest { hops, ..request };
        let reply = client(state, &address)?.adopt(request).await?;
        return Ok(reply.into_inner());
    }
    if let Some(table) = request.table {
        let number = u16::try_from(request.number)
            .map(GroupId)
            .map_err(|_| Status::invalid_argument("invalid group number"))?;
        if let Err(refused) = take(state, number, decode_table(table)?).await {
            return Ok(pb::AdoptReply {
                refused: Some(refused.why),
                again: refused.again,
                ..pb::AdoptReply::default()
            });
        }
    }
    let cluster = state.cluster();
    let cluster =
        cluster.ok_or_else(|| Status::unavailable("this node is still forming its cluster"))?;
    let [cluster_high, cluster_low] = cluster_words(cluster);
    let reply = with_machine(state, |machine| pb::AdoptReply {
        refused: None,
        again: false,
        cluster_high,
        cluster_low,
        number: machine.group().0.into(),
        version: machine.routing_version(),
        addresses: addresses(state),
        jobs: jobs(machine),
        fresh: machine.is_fresh(),
        misplaced: machine.misplaced().map(|tube| adopt_reply::Misplaced {
            tube: tube.name.as_str().to_owned().into_bytes().into(),
            jobs: tube.jobs,
            is_queue: tube.is_queue,
        }),
    });
    reply.ok_or_else(|| Status::unavailable("this node is still starting"))
}

fn jobs(machine: &Machine) -> u64 {
    let server = machine.server();
    server.ready + server.reserved + server.delayed + server.buried
}

/// A cluster that has just been formed gets its feature level in a moment.
pub(super) async fn has_begun(state: &SharedState) -> Result<(), Refused> {
    let mut level = state.observed.level();
    let begun = timeout(BEGIN_MAX, level.wait_for(|level| *level > 0)).await;
    match begun {
        Ok(Ok(_)) => Ok(()),
        _ => Err(retryable("that cluster is still being formed")),
    }
}

async fn take(state: &SharedState, number: GroupId, table: RoutingTable) -> Result<(), Refused> {
    has_begun(state).await?;
    let known = with_machine(state, |machine| {
        let is_new = machine.group() != number;
        (
            is_new,
            machine.is_fresh(),
            machine.routing_version(),
            machine.feature_level(),
        )
    });
    let Some((is_new, is_fresh, version, level)) = known else {
        return Err(retryable("this node is still starting"));
    };
    if level < 2 {
        return Err(permanent(
            "some members of that cluster do not support groups: finish its upgrade first",
        ));
    }
    if is_new && !is_fresh {
        return Err(permanent(
            "that cluster has or had jobs: a new group must start with empty data directories",
        ));
    }
    if version >= table.version {
        return Ok(());
    }
    let joins = is_new.then_some(LeaderCommand::JoinGroups(number));
    let commands = joins.into_iter();
    let commands = commands.chain([LeaderCommand::SetRouting(Box::new(table))]);
    changes::propose(state, commands.collect())
        .await
        .map_err(retryable)
}

/// Brings rules into force that not all groups know of, or takes them back. Only one at a time.
pub(super) async fn settle(state: &SharedState) -> Result<(), Refused> {
    let known = with_machine(state, |machine| {
        (machine.routing().cloned(), machine.misplaced())
    });
    let Some((Some(table), own)) = known else {
        return Ok(());
    };
    if table.rules().all(|rule| rule.from.is_none()) {
        return Ok(());
    }
    let others = others(&table);
    let replies = join_all(others.iter().map(|group| ask(state, group, Some(&table)))).await;
    let mut refusal = own.map(|tube| stays(&tube, GroupId(0)));
    for (group, reply) in others.iter().zip(replies) {
        let here = match reply {
            Ok(reply) if reply.version < table.version => Some(retryable(format!(
                "group {} has not accepted the routing table yet",
                group.number
            ))),
            Ok(reply) => reply.misplaced.map(|left| {
                let tube = MisplacedTube {
                    name: TubeName::parse(&left.tube).unwrap_or_else(|_| TubeName::default_tube()),
                    jobs: left.jobs,
                    is_queue: left.is_queue,
                };
                stays(&tube, group.number)
            }),
            Err(refused) => Some(refused),
        };
        refusal = refusal.or(here);
    }
    let rules = table.rules().cloned();
    let rules: Vec<Rule> = match refusal.is_none() {
        true => rules.filter_map(in_force).collect(),
        false => rules.filter_map(as_before).collect(),
    };
    let table = commit_table(state, &table, table.groups.clone(), rules).await?;
    // So that whoever has asked finds it in force everywhere; who does not answer now hears of it later.
    join_all(others.iter().map(|group| ask(state, group, Some(&table)))).await;
    match refusal {
        None => Ok(()),
        Some(refused) => Err(refused),
    }
}

/// A rule that every group knows of, unless it was to be taken back.
fn in_force(rule: Rule) -> Option<Rule> {
    let rule = Rule { from: None, ..rule };
    (!rule.to.is_empty()).then_some(rule)
}

/// A rule as it was before somebody wanted to change it, if there was one.
fn as_before(rule: Rule) -> Option<Rule> {
    match rule.from {
        None => Some(rule),
        Some(from) if from.is_empty() => None,
        Some(from) => Some(Rule {
            to: from,
            from: None,
            ..rule
        }),
    }
}

fn stays(tube: &MisplacedTube, group: GroupId) -> Refused {
    let MisplacedTube {
        name,
        jobs,
        is_queue,
    } = tube;
    permanent(match is_queue {
        true => format!(
            "{name} is a queue in group {group}, and queues cannot be moved: when it is empty, delete it (`trellis \
             queues delete {name}`), place it, and create it again"
        ),
        false => format!(
            "{name} has {jobs} job{} in group {group}, and jobs cannot be moved: let workers finish them or delete \
             them (`trellis tubes clear {name}`), then place the tube again",
            if *jobs == 1 { "" } else { "s" }
        ),
    })
}

fn others(table: &RoutingTable) -> Vec<GroupEntry> {
    let groups = table.groups.iter();
    let others = groups.filter(|group| group.number != GroupId(0) && !group.addresses.is_empty());
    others.cloned().collect()
}

/// Sees to it that all groups have the newest table, and the table their addresses. Does nothing where there
/// is one group, and on any but the leader of group 0.
pub(crate) async fn keep_routing(state: Arc<SharedState>) {
    let mut known: HashMap<GroupId, (u64, Instant)> = HashMap::new();
    loop {
        sleep(LOOK).await;
        if state.leads().is_none() {
            known.clear();
            continue;
        }
        if own_table(&state).is_none() {
            continue;
        }
        let Ok(_one) = state.changing.try_lock() else {
            continue;
        };
        if let Err(refused) = settle(&state).await {
            info!(%refused, "placement rule rolled back");
        }
        let Some(table) = own_table(&state) else {
            continue;
        };
        if let Err(refused) = look_after(&state, &table, &mut known).await {
            warn!(%refused, "cannot update the routing table");
        }
    }
}

/// What this node hands out if it leads group 0.
fn own_table(state: &SharedState) -> Option<RoutingTable> {
    let table = with_machine(state, |machine| match machine.group() {
        GroupId(0) => machine.routing().cloned(),
        _ => None,
    });
    table.flatten()
}

async fn look_after(
    state: &SharedState,
    table: &RoutingTable,
    known: &mut HashMap<GroupId, (u64, Instant)>,
) -> Result<(), Refused> {
    let is_due = |group: &GroupEntry| {
        known
            .get(&group.number)
            .is_none_or(|(version, asked)| *version < table.version || asked.elapsed() >= ASK_AGAIN)
    };
    let due: Vec<_> = others(table).into_iter().filter(is_due).collect();
    let replies = join_all(due.iter().map(|group| ask(state, group, Some(table)))).await;
    let mut groups = table.groups.clone();
    let mut newest = table.version;
    for (group, reply) in due.iter().zip(replies) {
        let Ok(reply) = reply else { continue };
        known.insert(group.number, (reply.version, Instant::now()));
        newest = newest.max(reply.version);
        let entry = groups.iter_mut().find(|entry| entry.number == group.number);
        if let Some(entry) = entry
            && !reply.addresses.is_empty()
        {
            entry.addresses = reply.addresses;
        }
    }
    if let Some(own) = groups.iter_mut().find(|entry| entry.number == GroupId(0)) {
        *own = own_entry(state, GroupId(0))?;
    }
    // Others are ahead of a group 0 that was restored from a backup: its word counts all the same.
    if groups != table.groups || newest > table.version {
        let rules = table.rules().cloned().collect();
        let newest = RoutingTable::new(newest, Vec::new(), []);
        commit_table(state, &newest, groups, rules).await?;
    }
    Ok(())
}
