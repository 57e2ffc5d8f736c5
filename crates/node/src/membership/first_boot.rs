//! How a node without a log entry comes to a cluster: it forms one with the other initial members, is bound to
//! one that another forms, or asks to be taken in.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join_all;
use tokio::time::timeout;
use tracing::info;
use trellis_consensus::Member;
use trellis_queue::FEATURE_LEVEL;
use trellis_rpc::{ClusterId, Lane, is_removed, pb};
use trellis_types::NodeId;

use super::{
    CHANGE_TIMEOUT, FormingStep, HOPS_MAX, HelloStop, Round, Seed, SharedState, Stage,
    absence::reason,
    convert,
    entering::{ASK_TIMEOUT, Pause, ask_hello},
    missing,
};

/// A cluster that is about to be formed.
pub(super) struct Founding {
    pub(super) members: Vec<Member>,
    /// The highest feature level that all of them understand; 0 if one has not told.
    pub(super) level: u32,
}

/// Binds the node to a cluster, and says whom it is to initialise that with, if it is.
pub(super) async fn form_or_join(
    state: &Arc<SharedState>,
    known: &mut Vec<String>,
) -> Option<Founding> {
    let mut pause = Pause::new();
    if state.forming.is_alone() && state.cluster().is_none() {
        missing::listen(state).await;
    }
    loop {
        let outcome = match next_step(state).await {
            FormingStep::Initialise(bound) => gather(state, bound).await.map(Some),
            FormingStep::Await(cluster) | FormingStep::Enter(cluster) => {
                bind(state, cluster).await.map(|()| None)
            }
            FormingStep::Join { cluster, via } => {
                known.clone_from(&via);
                join(state, cluster, &via).await.map(|()| None)
            }
            FormingStep::Wait(why) => Err(why),
        };
        match outcome {
            Ok(initialise) => return initialise,
            Err(why) => state.wait_in(Stage::Forming(why)),
        }
        pause.wait(state).await;
    }
}

async fn next_step(state: &SharedState) -> FormingStep {
    let mut forming = state.forming.clone();
    forming.join.extend(state.invited.lock().iter().cloned());
    let addresses = forming.addresses();
    let asked = addresses.into_iter().map(async |address| {
        let heard = ask_hello(state, NodeId::default(), &address).await;
        (address, heard)
    });
    let heard: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
    forming.step(&Round {
        bound: state.cluster(),
        heard,
        missed: state.missed.get().cloned(),
    })
}

/// For a node that takes part without a log entry and waits for its cluster to be formed: asks to join if that cluster
/// already exists without it. After a restore, the empty nodes are a majority of the initial members and can reach this
/// state while the restored node is unreachable.
pub(super) async fn join_if_left_out(state: &Arc<SharedState>) {
    if let FormingStep::Join { cluster, via } = next_step(state).await
        && let Err(why) = join(state, cluster, &via).await
    {
        info!(%cluster, why, "cannot join the cluster yet");
    }
}

async fn bind(state: &Arc<SharedState>, cluster: ClusterId) -> Result<(), String> {
    let _one = state.binding.lock().await;
    match state.cluster() {
        // The round that led here is out of date.
        Some(other) if other != cluster => Err(format!("bound to cluster {other} in the meantime")),
        _ => state
            .bind(cluster)
            .await
            .map_err(|error| format!("cannot bind to the cluster: {error}")),
    }
}

/// The smallest name binds itself, then has all others bind themselves; only then may it
/// initialise.
async fn gather(state: &Arc<SharedState>, bound: Option<ClusterId>) -> Result<Founding, String> {
    let cluster = bound.unwrap_or_else(|| ClusterId(rand::random::<u128>().max(1)));
    bind(state, cluster).await?;
    let forming = &state.forming;
    let others = forming
        .initial
        .iter()
        .filter(|seed| seed.name != forming.name);
    let bound = others.map(|seed| ask_bind(state, cluster, seed));
    let mut members = vec![state.me()];
    let mut level = FEATURE_LEVEL;
    for other in join_all(bound).await {
        let (other, its_level) = other?;
        members.push(other);
        level = level.min(its_level);
    }
    let ids: BTreeSet<NodeId> = members.iter().map(|member| member.id).collect();
    if ids.len() < members.len() {
        return Err(
            "two initial members have the same node ID; check whether a data directory was copied"
                .to_owned(),
        );
    }
    Ok(Founding { members, level })
}

/// The member, and the feature level that it understands.
async fn ask_bind(
    state: &SharedState,
    cluster: ClusterId,
    seed: &Seed,
) -> Result<(Member, u32), String> {
    let Seed { name, address } = seed;
    let initial = state.forming.initial.iter();
    let request = pb::BindRequest {
        cluster: convert::cluster_bytes(cluster),
        from_name: state.name().to_owned(),
        initial: initial
            .map(|seed| pb::Seed {
                name: seed.name.clone(),
                address: seed.address.clone(),
            })
            .collect(),
    };
    let asked = async {
        let mut peer = state
            .peers
            .peer(NodeId::default(), address, Lane::Control)?;
        peer.bind(request).await
    };
    let reply = match timeout(ASK_TIMEOUT, asked).await {
        Ok(Ok(reply)) => reply.into_inner(),
        Ok(Err(status)) => return Err(format!("{name} at {address}: {}", reason(&status))),
        Err(_) => return Err(format!("{name} at {address} does not respond")),
    };
    if let Some(refused) = reply.refused {
        return Err(refused);
    }
    if reply.name != *name {
        return Err(format!(
            "the node at {address} is named {:?}, not {name:?}",
            reply.name
        ));
    }
    let member = Member {
        id: NodeId(reply.node),
        name: name.clone(),
        address: address.clone(),
    };
    Ok((member, reply.level))
}

/// Binds, then asks the cluster to take this node in. `Ok` once it is a learner.
async fn join(state: &Arc<SharedState>, cluster: ClusterId, via: &[String]) -> Result<(), String> {
    bind(state, cluster).await?;
    let mut why = "no node responds".to_owned();
    for address in via {
        let request = pb::JoinRequest {
            cluster: convert::cluster_bytes(cluster),
            member: Some((&state.me()).into()),
            level: FEATURE_LEVEL,
            hops: HOPS_MAX,
        };
        let asked = async {
            let mut peer = state
                .peers
                .peer(NodeId::default(), address, Lane::Control)?;
            peer.join(request).await
        };
        // The answer waits for a committed change.
        why = match timeout(CHANGE_TIMEOUT, asked).await {
            Ok(Ok(reply)) => match reply.into_inner() {
                pb::ChangeReply {
                    refused: None,
                    done,
                    ..
                } => {
                    info!(%cluster, via = address, done, "joining");
                    return Ok(());
                }
                pb::ChangeReply {
                    refused: Some(refused),
                    ..
                } => refused,
            },
            Ok(Err(status)) if is_removed(&status) => {
                let by = address.clone();
                let stop = HelloStop::Removed { id: state.id(), by };
                state.stop(stop.clone().into());
                stop.to_string()
            }
            Ok(Err(status)) => format!("{address}: {}", reason(&status)),
            Err(_) => format!("{address} does not respond"),
        };
    }
    Err(why)
}
