//! Executes the requests of operators and joining nodes: adding and removing members, and
//! transferring leadership.
//!
//! Any node accepts a request and forwards it to the leader. There, `change_lock` serializes
//! additions and removals with the steps of the `reconcile` task.

use std::sync::Arc;

use futures::future::join_all;
use tokio::time::timeout;
use tonic::Status;
use tracing::{info, warn};
use trellis_consensus::{Consensus, Member, time};
use trellis_queue::LeaderCommand;
use trellis_rpc::{
    is_not_admitted,
    pb::{self, peer_client::PeerClient},
};
use trellis_types::{NodeId, manual_link};

use super::{
    plan::MembershipError,
    view::{cluster_view, transfer_view},
};
use crate::{
    AdminError, ClusterContext,
    admission::search::trust,
    assessment::{current, verdict::check_removal_leaves_majority},
    convert,
    health::{contact::Contacts, greetings::greet},
    peer_client::{
        self, CallError, ForwardError, anonymous_hello, describe_rpc_error, forward_to_leader,
    },
    timeouts::{CHANGE_TIMEOUT, DRAIN_WAIT, TRANSFER_RETRY_DELAY, TRANSFER_TIMEOUT},
};

/// The result of an administrative request. On success it holds a message for the operator.
pub(crate) type AdminResult = Result<String, AdminError>;

impl From<MembershipError> for AdminError {
    fn from(error: MembershipError) -> Self {
        let retryable = matches!(
            error,
            MembershipError::JoinInProgress(_)
                | MembershipError::NameTaken { .. }
                | MembershipError::NoMajority { .. }
        );
        Self {
            reason: error.to_string(),
            retryable,
        }
    }
}

/// Converts the result of a request into its reply.
pub fn change_reply(result: AdminResult) -> pb::ChangeReply {
    match result {
        Ok(message) => pb::ChangeReply {
            summary: message,
            ..pb::ChangeReply::default()
        },
        Err(AdminError { reason, retryable }) => pb::ChangeReply {
            error: Some(reason),
            retryable,
            ..pb::ChangeReply::default()
        },
    }
}

/// Returns the reply to a request that needs a leader while there is none.
pub fn no_leader_reply(context: &ClusterContext) -> pb::ChangeReply {
    change_reply(Err(AdminError::retryable(no_leader_reason(context))))
}

/// Explains why this node knows no leader and what to do, for an operator whose request needs one.
fn no_leader_reason(context: &ClusterContext) -> String {
    let name = context.name();
    if !context.has_log() {
        return format!(
            "{name} is not part of a cluster yet; `trellis status` on that node shows what it is waiting for"
        );
    }
    let membership = context.membership();
    let contacts = Contacts::now(context);
    let mut reachable = membership.all_voters();
    let mut down = Vec::new();
    for Member { id, name, address } in membership.members.values() {
        let contact = contacts.with(*id);
        if !contact.runs()
            && let Some(reason) = contact.why_absent()
        {
            reachable.remove(id);
            down.push(format!("{name} at {address} ({reason})"));
        }
    }
    if membership.is_majority(&reachable) {
        return format!("{name} currently has no leader; try again in a few seconds");
    }
    format!(
        "no majority of voters is reachable, so there is no leader and membership cannot change: start {}; if \
         their disks are permanently lost, empty nodes cannot replace them: see {}",
        down.join(" and "),
        manual_link("docs/operations/backup.md#recover")
    )
}

/// Executes the change if this node is the leader, and otherwise forwards it to the leader.
pub(crate) async fn execute_or_forward(
    context: &Arc<ClusterContext>,
    request: pb::ChangeRequest,
) -> Result<pb::ChangeReply, Status> {
    use pb::change_request::Change;
    if context.leader_term().is_some() {
        return Ok(change_reply(match request.change {
            Some(Change::Add(address)) => invite(context, &address).await,
            Some(Change::Remove(pb::change_request::Removal { member, force })) => {
                let reply = remove(context, &member, force).await;
                return Ok(reply.unwrap_or_else(|error| change_reply(Err(error))));
            }
            Some(Change::TransferLeader(to)) => transfer_leadership(context, &to).await,
            None => Err(AdminError::permanent(
                "this version does not support the requested change; upgrade the node",
            )),
        }));
    }
    let forwarded = forward_to_leader(
        context,
        request.hops_left,
        |mut leader, hops_left| async move {
            leader
                .change(pb::ChangeRequest {
                    hops_left,
                    ..request
                })
                .await
        },
    );
    match forwarded.await {
        Ok(reply) => Ok(reply),
        Err(ForwardError::NoLeader) => Ok(no_leader_reply(context)),
        Err(ForwardError::Failed(status)) => Err(status),
        Err(ForwardError::TimedOut(address)) => Ok(change_reply(Err(AdminError::retryable(
            format!("the leader at {address} does not respond"),
        )))),
    }
}

fn require_consensus(context: &ClusterContext) -> Result<&Consensus, AdminError> {
    let consensus = context.consensus.get();
    consensus.ok_or_else(|| AdminError::retryable("this node is still starting"))
}

/// Adds a joining node as a learner. The `reconcile` task promotes it later.
pub(crate) async fn add_learner(
    context: &Arc<ClusterContext>,
    candidate: Member,
    level: u32,
) -> AdminResult {
    let consensus = require_consensus(context)?;
    // This precedes the lock, so that a node with a wrong address cannot delay other changes.
    let address_check = check_advertised_address(context, &candidate).await;
    let _guard = context.change_lock.lock().await;
    let cluster_view = cluster_view(context, consensus);
    let retired = context.is_retired(candidate.id);
    let Member { id, name, .. } = candidate.clone();
    if cluster_view.check_join(&candidate, level, retired)? {
        return Ok(format!("{name} ({id}) is already a member"));
    }
    address_check?;
    if cluster_view.membership.voters.len() > 1 {
        return Err(AdminError::retryable(
            "another membership change is in progress",
        ));
    }
    await_commit(consensus.add_learner(candidate)).await?;
    info!(%id, name, "added a learner");
    Ok(format!("added {name} ({id}) as a learner"))
}

/// Invites and admits the node at `address`, which then sends its own join request.
async fn invite(context: &Arc<ClusterContext>, address: &str) -> AdminResult {
    let cluster = context
        .cluster()
        .ok_or_else(|| AdminError::retryable("this node is not bound to a cluster"))?;
    let describe = |error| invitation_error(context, address, error);
    let invitee = anonymous_hello(context, address).await.map_err(describe)?;
    // A node with a log refuses the invitation, with a better reason.
    if !invitee.has_log {
        let candidate = Member {
            id: NodeId(invitee.from),
            name: invitee.name,
            address: invitee.address,
        };
        check_advertised_address(context, &candidate).await?;
    }
    // The invited node can send its request to any of these members, which forwards it to the
    // leader.
    let via: Vec<String> = context
        .membership()
        .members
        .into_values()
        .map(|member| member.address)
        .collect();
    let request = pb::InviteRequest {
        cluster: convert::encode_cluster_id(cluster),
        via,
    };
    let call = peer_client::call(
        &context.peers,
        NodeId::default(),
        address,
        TRANSFER_TIMEOUT,
        |mut peer| async move { peer.invite(request).await },
    );
    let pb::InviteReply { node, name, error } = call.await.map_err(describe)?;
    if let Some(reason) = error {
        return Err(AdminError::permanent(reason));
    }
    // This follows the invitation, so that a refused one changes nothing. The node repeats its
    // request until it is admitted.
    trust(context, address).await?;
    Ok(format!("invited {name} ({}) to join", NodeId(node)))
}

/// Explains why a call to the node that is to be invited has failed.
fn invitation_error(context: &ClusterContext, address: &str, error: CallError) -> AdminError {
    AdminError::retryable(match error {
        CallError::Failed(status) if is_not_admitted(&status) => format!(
            "the node at {address} has not found this cluster at the addresses in its initial_members or join; \
             correct them, or run `trellis member trust {}` on that node",
            context.address
        ),
        CallError::Failed(status) => format!(
            "no waiting node responds at {address}: {}; expected its peer address (peer_address or peer_listen, \
             port 11301 by default)",
            describe_rpc_error(&status)
        ),
        CallError::TimedOut => format!("{address} does not respond"),
    })
}

/// Checks that `candidate` responds at the address that the membership would store. Otherwise it
/// would never receive an entry. The node ID decides, because a node can have several addresses.
async fn check_advertised_address(
    context: &ClusterContext,
    candidate: &Member,
) -> Result<(), AdminError> {
    let Member { id, name, address } = candidate;
    let finding = match anonymous_hello(context, address).await {
        Ok(reply) if reply.from == id.0 => return Ok(()),
        Ok(reply) => format!(
            "another node, {} ({}), responds",
            reply.name,
            NodeId(reply.from)
        ),
        Err(error) => format!("no node responds ({error})"),
    };
    // The name of a new pod may not resolve yet, or may still resolve to its predecessor.
    Err(AdminError::retryable(format!(
        "{name} advertises the address {address}, where {finding}; if that address is wrong, correct peer_address \
         on {name}, or its own entry in initial_members if peer_address is not set, and restart it"
    )))
}

/// Takes the next step of a removal: drains the member if it is reachable, and then removes it. The
/// caller repeats the request while the reply is in progress.
async fn remove(
    context: &Arc<ClusterContext>,
    name_or_id: &str,
    force: bool,
) -> Result<pb::ChangeReply, AdminError> {
    let consensus = require_consensus(context)?;
    let member = {
        let _guard = context.change_lock.lock().await;
        check_removal(context, consensus, name_or_id, force).await?
    };
    let Member { id, name, .. } = &member;
    if *id == context.id() {
        // A leader does not remove itself. It transfers leadership, and the retried request reaches
        // the new leader.
        transfer_leadership(context, "").await?;
        return Err(AdminError::retryable(format!(
            "{name} was the leader and has transferred leadership; repeat the request to remove it"
        )));
    }
    // The drain does not hold the lock, because it can take minutes.
    if !drain(context, consensus, &member, force).await? {
        let reason = format!("{name} is waiting for its workers to finish their jobs");
        return Ok(pb::ChangeReply {
            in_progress: true,
            ..change_reply(Err(AdminError::retryable(reason)))
        });
    }
    let _guard = context.change_lock.lock().await;
    let removed = async {
        check_removal(context, consensus, name_or_id, force).await?;
        await_commit(consensus.remove(*id)).await
    };
    removed.await.map_err(|mut error| {
        // A concurrent request may have removed it.
        if consensus.membership().members.contains_key(id) {
            error.reason += &format!("; {name} may be drained: repeat the request, or restart it");
        }
        error
    })?;
    info!(%id, name, "member removed");
    // If this proposal is lost, the `reconcile` task retires the ID.
    if let Err(error) = propose(context, vec![LeaderCommand::RetireNode(*id)]).await {
        warn!(%id, error, "the removed member's ID is not recorded as retired yet");
    }
    Ok(change_reply(Ok(format!("removed {name} ({id})"))))
}

/// Returns the named member if it may be removed now. The caller holds `change_lock`.
async fn check_removal(
    context: &ClusterContext,
    consensus: &Consensus,
    name_or_id: &str,
    force: bool,
) -> Result<Member, AdminError> {
    let mut view = cluster_view(context, consensus);
    let member = view.find_member(name_or_id)?;
    // A voter that has just stopped still seems to vote. If the new majority needed it, the removal
    // would stop the cluster, and could not be undone without that voter. The member itself is
    // greeted if it may have either drained or crashed, because only the former needs `force`.
    let mut greetings = Vec::new();
    for other in view.membership.members.values() {
        let is_in_doubt = other.id != member.id || !view.serves(other.id);
        if is_in_doubt && other.id != context.id() && view.votes(other.id) {
            greetings.push(async move { (other.id, greet(context, other).await.is_ok()) });
        }
    }
    let answers = join_all(greetings).await;
    for (id, responds) in answers {
        let other = view.member_views.entry(id).or_default();
        other.serves &= responds;
        other.stores &= responds;
    }
    view.check_remove(&member, force)?;
    if view.membership.voters.len() > 1 {
        return Err(AdminError::retryable(
            "another membership change is in progress",
        ));
    }
    if !force && view.membership.is_voter(member.id) {
        check_removal_leaves_majority(&current::get(context), &member)
            .map_err(AdminError::retryable)?;
    }
    Ok(member)
}

/// Asks a member to drain, and returns whether it can be removed now.
async fn drain(
    context: &ClusterContext,
    consensus: &Consensus,
    member: &Member,
    force: bool,
) -> Result<bool, AdminError> {
    let needs_drain = || {
        let cluster_view = cluster_view(context, consensus);
        !force && cluster_view.membership.is_voter(member.id) && cluster_view.serves(member.id)
    };
    let send = |mut peer: PeerClient<_>| async move { peer.drain(pb::DrainRequest {}).await };
    let limit = DRAIN_WAIT + TRANSFER_TIMEOUT;
    let cause =
        match peer_client::call(&context.peers, member.id, &member.address, limit, send).await {
            Ok(reply) => return Ok(reply.is_drained),
            Err(_) if !needs_drain() => return Ok(true),
            Err(error) => error,
        };
    Err(AdminError::retryable(format!(
        "cannot drain {}: {cause}; stop it first, or pass `--force`",
        member.name
    )))
}

/// Transfers leadership to the named voter or, if `name_or_id` is empty, to the reachable voter
/// with the least lag.
async fn transfer_leadership(context: &Arc<ClusterContext>, name_or_id: &str) -> AdminResult {
    let consensus = require_consensus(context)?;
    if name_or_id.is_empty() {
        let view = transfer_view(context, consensus).await;
        return match view.transferee(None) {
            Some(to) => transfer_to(context, consensus, to).await,
            None => Err(AdminError::retryable("no other voter is reachable")),
        };
    }
    let view = cluster_view(context, consensus);
    let Member { id, name, .. } = view.find_member(name_or_id)?;
    if id == context.id() {
        return Ok(format!("{name} is already the leader"));
    }
    match view.transferee(Some(id)) {
        Some(to) => transfer_to(context, consensus, to).await,
        None => Err(AdminError::retryable(format!(
            "{name} is not a reachable voter"
        ))),
    }
}

/// Whether a leadership transfer failed so recently that [`transfer_to`] refuses to start another.
pub(crate) fn has_transfer_just_failed(context: &ClusterContext) -> bool {
    let failed_at = *context.handover.failed_at.lock();
    failed_at.is_some_and(|at| time::since(at) < TRANSFER_RETRY_DELAY)
}

/// Starts a leadership transfer to `to`, and waits until this node knows the next leader. Fails if
/// that leader is not `to`, or after [`TRANSFER_TIMEOUT`].
pub(crate) async fn transfer_to(
    context: &ClusterContext,
    consensus: &Consensus,
    to: NodeId,
) -> AdminResult {
    if has_transfer_just_failed(context) {
        return Err(AdminError::retryable(
            "a transfer of leadership has just failed; try again in a few seconds",
        ));
    }
    let name = context.name_of(to);
    let mut role = consensus.role();
    let term = role.borrow().leader_term();
    let transfer = async {
        consensus
            .transfer_leader(to)
            .await
            .map_err(|error| error.to_string())?;
        let new_role = role
            .wait_for(|role| role.followed_leader().is_some() || role.leader_term() > term)
            .await
            .map_err(|_| "consensus has stopped".to_owned())?;
        match new_role.followed_leader() {
            Some(leader) if leader == to => Ok(()),
            Some(leader) => Err(format!("node {leader} became the leader instead")),
            None => Err(format!("{} was elected again", context.name())),
        }
    };
    let result = timeout(TRANSFER_TIMEOUT, transfer).await;
    if !matches!(result, Ok(Ok(()))) {
        *context.handover.failed_at.lock() = Some(time::now());
    }
    match result {
        Ok(Ok(())) => {
            info!(to = name, "leadership transferred");
            Ok(format!("{name} is now the leader"))
        }
        Ok(Err(reason)) => Err(AdminError::retryable(format!(
            "{name} could not take over: {reason}"
        ))),
        Err(_) => Err(AdminError::retryable(format!(
            "{name} did not take over in time"
        ))),
    }
}

/// Waits up to [`CHANGE_TIMEOUT`] for a membership change to commit. Every failure is retryable.
pub(crate) async fn await_commit<E: std::fmt::Display>(
    change: impl Future<Output = Result<(), E>>,
) -> Result<(), AdminError> {
    match timeout(CHANGE_TIMEOUT, change).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(AdminError::retryable(error.to_string())),
        Err(_) => Err(AdminError::retryable(
            "timed out waiting for a majority; the change may still take effect",
        )),
    }
}

/// Proposes `commands` as the leader, and waits up to [`CHANGE_TIMEOUT`] until they are applied.
pub async fn propose(context: &ClusterContext, commands: Vec<LeaderCommand>) -> Result<(), String> {
    let data_plane = context
        .data_plane
        .get()
        .ok_or("this node is still starting")?;
    match timeout(CHANGE_TIMEOUT, data_plane.propose(commands)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error),
        Err(_) => Err("timed out waiting for a majority".to_owned()),
    }
}
