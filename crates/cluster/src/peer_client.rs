//! Control calls to other nodes: their timeout, forwarding to the leader, and descriptions of their
//! failures.

use std::{error::Error, fmt, io, time::Duration};

use tokio::time::timeout;
use tonic::{Code, Response, Status};
use trellis_rpc::{
    ChannelKind, ClusterId, PeerChannel, Peers, Reachability, is_sender_removed,
    pb::{self, peer_client::PeerClient},
    responder_cluster,
};
use trellis_types::NodeId;

use crate::{ClusterContext, timeouts::CHANGE_TIMEOUT};

/// How many times a request may be forwarded toward the leader. One hop is enough unless leadership
/// moves meanwhile.
pub const HOPS_MAX: u32 = 3;

/// How long a connection attempt may take, including the name resolution.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an anonymous hello may take. It covers a new connection over a slow link.
const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(2);

const NO_RESPONSE: &str =
    "no response: the machine is down, the process is frozen, or packets are being dropped";

/// Why a call to another node has no response.
pub(crate) enum CallError {
    /// The connection failed, or the node returned an error.
    Failed(Status),
    /// The node did not respond in time. It may still execute the request.
    TimedOut,
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(status) => f.write_str(&describe_rpc_error(status)),
            Self::TimedOut => f.write_str(NO_RESPONSE),
        }
    }
}

/// What is known about an address at which a hello has failed.
#[derive(Clone, Debug)]
pub struct NoResponse {
    /// The cause, as a message for the operator.
    pub reason: String,
    /// The result of a plain connection attempt afterward.
    pub reachability: Reachability,
}

/// Finds out whether anything listens at an `address` where a hello has failed. The hello's error
/// does not show that, because a frozen process and a lost machine both cause a timeout.
pub(crate) async fn classify_failed_hello(
    peers: &Peers,
    address: &str,
    error: CallError,
) -> NoResponse {
    classify_failed_hello_within(peers, address, error, CONNECT_TIMEOUT).await
}

/// Like [`classify_failed_hello`]. An address that has not answered after `limit` is unreachable.
pub(crate) async fn classify_failed_hello_within(
    peers: &Peers,
    address: &str,
    error: CallError,
    limit: Duration,
) -> NoResponse {
    let attempt = timeout(limit, peers.probe(address)).await;
    let reachability = attempt.unwrap_or(Reachability::Unreachable);
    let reason = match reachability {
        Reachability::Connected => format!("accepts connections but does not answer: {error}"),
        Reachability::Refused | Reachability::Unreachable => error.to_string(),
        Reachability::Unknown => format!("cannot be checked from this machine: {error}"),
    };
    NoResponse {
        reason,
        reachability,
    }
}

/// Why a request that needs the leader has no response from it.
pub(crate) enum ForwardError {
    /// [`forward_target`] found no leader, so nothing was sent.
    NoLeader,
    /// The connection failed, or the leader returned an error.
    Failed(Status),
    /// The leader at this address did not respond within [`CHANGE_TIMEOUT`].
    TimedOut(String),
}

/// Makes one call on the control channel to `address`, and waits up to `limit` for the response.
///
/// `node` is the member that is expected there. The default ID names no member, and works only for
/// methods that `IdentityGuard` exempts from its check of the receiver, such as `Hello` and `Join`.
pub(crate) async fn call<T, F>(
    peers: &Peers,
    node: NodeId,
    address: &str,
    limit: Duration,
    send: impl FnOnce(PeerClient<PeerChannel>) -> F,
) -> Result<T, CallError>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let client = peers.peer_client(node, address, ChannelKind::Control);
    match timeout(limit, send(client.map_err(CallError::Failed)?)).await {
        Ok(response) => response
            .map(Response::into_inner)
            .map_err(CallError::Failed),
        Err(_) => Err(CallError::TimedOut),
    }
}

/// Like [`call`], for `Hello`. Any node replies to it, so the reply must show whether the channel
/// has reached `node`.
pub(crate) async fn hello(
    peers: &Peers,
    node: NodeId,
    address: &str,
    limit: Duration,
    request: pb::HelloRequest,
) -> Result<pb::HelloReply, CallError> {
    let send = |mut peer: PeerClient<_>| async move { peer.hello(request).await };
    let reply = call(peers, node, address, limit, send).await?;
    if let Ok(channel) = peers.channel(node, address, ChannelKind::Control) {
        channel.check_responder(NodeId(reply.from));
    }
    Ok(reply)
}

/// Asks who runs at `address`. The call carries no secret, and changes nothing on either node.
pub(crate) async fn anonymous_hello(
    context: &ClusterContext,
    address: &str,
) -> Result<pb::HelloReply, CallError> {
    let (peers, anyone) = (&context.admission.anonymous, NodeId::default());
    let request = pb::HelloRequest::default();
    hello(peers, anyone, address, ANONYMOUS_TIMEOUT, request).await
}

/// Forwards a request that has `hops_left` to the leader. `send` receives the hops that remain
/// after this one.
pub(crate) async fn forward_to_leader<T, F>(
    context: &ClusterContext,
    hops_left: u32,
    send: impl FnOnce(PeerClient<PeerChannel>, u32) -> F,
) -> Result<T, ForwardError>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let (leader, address) = forward_target(context, hops_left).ok_or(ForwardError::NoLeader)?;
    let send = |peer| send(peer, hops_left - 1);
    let result = call(&context.peers, leader, &address, CHANGE_TIMEOUT, send).await;
    result.map_err(|error| match error {
        CallError::Failed(status) => ForwardError::Failed(status),
        CallError::TimedOut => ForwardError::TimedOut(address),
    })
}

/// Returns the ID and address of the leader to forward a request to. Returns `None` if there is no
/// active leader, this node is the leader, or no hops remain.
pub fn forward_target(context: &ClusterContext, hops: u32) -> Option<(NodeId, String)> {
    let leader = context
        .active_leader()
        .filter(|leader| *leader != context.id() && hops > 0)?;
    let member = context.membership().members.remove(&leader)?;
    Some((leader, member.address))
}

/// Describes a node that responds for another cluster than this node's.
pub(crate) fn describe_other_cluster(cluster: Option<ClusterId>) -> String {
    match cluster {
        None | Some(ClusterId::NONE) => "it does not belong to a cluster yet".to_owned(),
        Some(other) => format!("it belongs to another cluster, {other}"),
    }
}

/// Describes a failed RPC for an operator. It searches the error's sources for a specific cause,
/// because tonic's "transport error" does not help.
pub(crate) fn describe_rpc_error(status: &Status) -> String {
    if let Some(cluster) = responder_cluster(status) {
        return describe_other_cluster(Some(cluster));
    }
    if is_sender_removed(status) {
        return status.message().to_owned();
    }
    let mut cause = status.source();
    let mut innermost = None;
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            match error.kind() {
                io::ErrorKind::ConnectionRefused => {
                    return "connection refused: no process is listening".to_owned();
                }
                io::ErrorKind::HostUnreachable
                | io::ErrorKind::NetworkUnreachable
                | io::ErrorKind::NetworkDown => return "no route to host".to_owned(),
                io::ErrorKind::TimedOut => {
                    return NO_RESPONSE.to_owned();
                }
                // These messages already explain a DNS or TLS failure.
                io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => {
                    return error.to_string();
                }
                _ => {}
            }
        }
        innermost = Some(error.to_string());
        cause = error.source();
    }
    match innermost.as_deref() {
        _ if status.code() == Code::Unimplemented => {
            "the peer is an incompatible version of Trellis, or another program".to_owned()
        }
        // An established connection timed out.
        Some("operation timed out") => NO_RESPONSE.to_owned(),
        // The peer sent text where HTTP/2 expects a frame length.
        Some(cause) if cause.contains("invalid size") => {
            "the address is not a Trellis peer port".to_owned()
        }
        Some(cause) => format!("connection lost ({})", cause.to_lowercase()),
        None => status.message().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status imitates one from `IdentityGuard`. The tests in
    /// `crates/node/tests/node/health.rs` cover errors of the operating system.
    #[test]
    fn a_rejection_by_another_cluster_names_that_cluster() {
        let describe = |cluster: ClusterId| {
            let mut status = Status::failed_precondition("belongs elsewhere");
            let value = cluster.to_string().parse().expect("hexadecimal");
            status.metadata_mut().insert("trellis-cluster", value);
            describe_rpc_error(&status)
        };
        let other = ClusterId(5);
        assert_eq!(
            describe(other),
            format!("it belongs to another cluster, {other}")
        );
        assert_eq!(
            describe(ClusterId::NONE),
            "it does not belong to a cluster yet"
        );
    }
}
