//! Finds the tubes that exist in the state machine only because nodes keep idle references to them
//! (design 7.8).
//!
//! beanstalkd would have removed these tubes, so reads hide them. Only a reference's node knows
//! whether it is idle, and is asked. If it does not respond, its references count as used.
//!
//! The nodes do not respond at the same instant, and a tube could pass from one node's client to
//! another's in between. They are therefore asked twice, with a linearizable read of the references
//! in between, and a reference counts only if it stayed idle. The second request also starts to
//! clear the references to unused tubes with nonzero counters, so that such a tube starts from zero
//! when it is used again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::timeout;
use trellis_queue::Machine;
use trellis_rpc::pb::{self, idle_references_reply::Reference};
use trellis_types::{IncarnationId, TubeName};

use super::read_index::read_index;
use crate::{
    context::{NodeContext, RunningParts},
    session::Phase,
};

/// The tubes that no client uses or watches, and that have no jobs.
#[derive(Clone, Debug, Default)]
pub struct UnusedTubes(BTreeSet<TubeName>);

impl UnusedTubes {
    /// Returns whether `tube` must be hidden. A tube that has received a job since the search is
    /// not.
    pub fn hides(&self, machine: &Machine, tube: &TubeName) -> bool {
        self.0.contains(tube) && machine.references_keeping(tube).is_some()
    }

    /// Returns the number of tubes in `machine` that are hidden.
    pub fn count(&self, machine: &Machine) -> u64 {
        let hidden = self.0.iter().filter(|tube| self.hides(machine, tube));
        hidden.count() as u64
    }
}

/// The number of the idle period of each idle reference.
type IdlePeriods = BTreeMap<(TubeName, IncarnationId), u64>;

/// Returns the unused tubes. If `tube` is given, only that one is considered.
pub(crate) async fn find_unused_tubes(
    context: &NodeContext,
    running: &RunningParts,
    tube: Option<&TubeName>,
) -> UnusedTubes {
    let consensus = &running.consensus;
    let owners = consensus.with_machine(|machine| owners_to_ask(machine, tube));
    let mut request = pb::IdleReferencesRequest {
        tube: tube.map(encode_tube),
        clear: Vec::new(),
    };
    let first = collect(context, running, &owners, &request).await;
    let is_any_unused = consensus.with_machine(|machine| !kept_only_by(&first, machine).is_empty());
    if !is_any_unused || !catch_up(context, running).await {
        return UnusedTubes::default();
    }
    let candidates = consensus.with_machine(|machine| {
        let candidates = kept_only_by(&first, machine);
        let with_counters = candidates.iter().filter(|tube| has_counters(machine, tube));
        request.clear = with_counters.map(encode_tube).collect();
        candidates
    });
    // A node that has not responded would make the search wait a second time.
    let responders: BTreeSet<_> = first.keys().map(|(_, owner)| *owner).collect();
    let mut second = collect(context, running, &Vec::from_iter(responders), &request).await;
    second.retain(|reference, period| {
        first.get(reference) == Some(period) && candidates.contains(&reference.0)
    });
    UnusedTubes(consensus.with_machine(|machine| kept_only_by(&second, machine)))
}

/// Waits until this node has applied everything that was committed before the call. Returns false
/// if that times out.
async fn catch_up(context: &NodeContext, running: &RunningParts) -> bool {
    let limit = context.settings.stats_timeout;
    match timeout(limit, read_index(context, running)).await {
        Ok(Ok((index, _))) => running.consensus.wait_applied(index, limit).await.is_ok(),
        _ => false,
    }
}

/// Returns the incarnations (runs of a node) whose references keep `tube` in existence, or any tube
/// if `None`. Suspended and lagging ones are omitted, because they are unlikely to respond in time.
fn owners_to_ask(machine: &Machine, tube: Option<&TubeName>) -> Vec<IncarnationId> {
    let mut owners = match tube {
        Some(tube) => machine.references_keeping(tube).unwrap_or(&[]).to_vec(),
        None => machine.incarnations_keeping_tubes(),
    };
    owners.retain(|owner| {
        let view = machine.incarnation(owner.node);
        view.is_some_and(|view| view.open == Some(*owner) && !view.suspended && !view.lagging)
    });
    owners
}

/// Sends `request` to the `owners`, and waits until this node has applied as much as they had.
async fn collect(
    context: &NodeContext,
    running: &RunningParts,
    owners: &[IncarnationId],
    request: &pb::IdleReferencesRequest,
) -> IdlePeriods {
    let limit = context.settings.stats_timeout;
    let replies = join_all(owners.iter().map(async |owner| {
        if owner.node == context.node_id {
            return Some(serve_idle_references(context, request));
        }
        let reply = running.peers.idle_references(owner.node, request.clone());
        timeout(limit, reply).await.ok()?.ok()
    }));
    let mut periods = IdlePeriods::new();
    let mut applied = 0;
    for reply in replies.await.into_iter().flatten() {
        applied = applied.max(reply.applied);
        let owner = IncarnationId::from(reply.incarnation.unwrap_or_default());
        for Reference { tube, idle_period } in reply.references {
            if let Ok(tube) = TubeName::parse(&tube) {
                periods.insert((tube, owner), idle_period);
            }
        }
    }
    // A reference that its node has just cleared would otherwise look used. After a failure, such a
    // tube is merely listed a moment longer.
    if applied > running.consensus.with_machine_and_index(|_, index| index) {
        catch_up(context, running).await;
    }
    periods
}

/// Returns the tubes that nothing keeps but the references in `idle`.
fn kept_only_by(idle: &IdlePeriods, machine: &Machine) -> BTreeSet<TubeName> {
    let tubes = idle.keys().map(|(tube, _)| tube);
    let unused = tubes.filter(|tube| {
        let is_idle = |owner: &IncarnationId| idle.contains_key(&((*tube).clone(), *owner));
        let owners = machine.references_keeping(tube);
        owners.is_some_and(|owners| owners.iter().all(is_idle))
    });
    unused.cloned().collect()
}

fn has_counters(machine: &Machine, tube: &TubeName) -> bool {
    let view = machine.tube(tube, machine.now());
    view.is_some_and(|view| view.total_jobs > 0 || view.deletes > 0 || view.pauses > 0)
}

fn encode_tube(tube: &TubeName) -> Bytes {
    Bytes::copy_from_slice(tube.as_str().as_bytes())
}

/// Serves the `IdleReferences` call.
pub(crate) fn serve_idle_references(
    context: &NodeContext,
    request: &pb::IdleReferencesRequest,
) -> pb::IdleReferencesReply {
    let clear = request.clear.iter();
    let clear: Vec<_> = clear
        .filter_map(|tube| TubeName::parse(tube).ok())
        .collect();
    let is_requested = |tube: &TubeName| {
        let requested = request.tube.as_deref();
        requested.is_none_or(|requested| requested == tube.as_str().as_bytes())
    };
    let mut reply = context.with_sessions(|sessions| {
        let Phase::Open(incarnation) = sessions.phase() else {
            return pb::IdleReferencesReply::default();
        };
        sessions.clear_idle_refs(&clear);
        let idle = sessions.outbound.tubes.idle();
        let references = idle.filter(|(tube, _)| is_requested(tube));
        let references = references.map(|(tube, idle_period)| Reference {
            tube: encode_tube(tube),
            idle_period,
        });
        pb::IdleReferencesReply {
            incarnation: Some(incarnation.into()),
            applied: 0,
            references: references.collect(),
        }
    });
    // The index is read last, so that it covers every reference that the list no longer contains.
    if let Some(consensus) = context.consensus() {
        reply.applied = consensus.with_machine_and_index(|_, index| index);
    }
    reply
}
