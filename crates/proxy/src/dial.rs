//! Finds a node that accepts a session.
//!
//! A client tries only the nodes that are not known to be unsuitable. If one has not responded
//! after [`NEXT_ATTEMPT_DELAY`], the next is tried as well, so that a frozen node or an unreachable
//! machine costs little time. If none is left, the client waits for `probe` to find one.
//!
//! A session that moves also tries a node that closes new connections, because a node accepts
//! existing sessions beyond a client's share.

use std::{io, net::IpAddr, pin::pin, sync::Arc, time::Duration};

use bytes::BytesMut;
use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{Instant, sleep, timeout},
};
use trellis_tls::{ClientTls, HandshakeValidity};
use trellis_wire::beanstalk::{
    Reply, Request,
    client::{NodeMessage, ReplyDecoder, encode_request},
    proxy::{Notice, ProxyMessage, Secret, Welcome},
};

use crate::{
    context::ProxyContext,
    nodes::{DialError, Health, Node, NodeStream, NodeUse},
    spares::Spare,
};

pub(crate) const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The time limit for connecting, the TLS handshake and the reply to the hello.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection to a node that has replied to the hello.
pub(crate) struct Dialed {
    pub(crate) stream: Box<dyn NodeStream>,
    pub(crate) node: NodeUse,
    pub(crate) welcome: Welcome,
    /// What the node has sent after its reply.
    pub(crate) unread: BytesMut,
    /// Set if the proxy uses TLS.
    pub(crate) handshake: Option<HandshakeValidity>,
    /// The client's first command was sent together with the hello.
    pub(crate) has_first_command: bool,
}

/// How well a node suits a client, from best to worst. Only a client without a working node uses
/// one that is not preferred.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Preferred,
    Slow,
    /// The address has passed to an unknown cluster.
    Foreign,
    /// The node closes new connections. It gets another rank if it accepts this one.
    Full,
}

/// Connects to the nodes for one session.
pub(crate) struct Dialer<'a> {
    context: &'a ProxyContext,
    hello: ProxyMessage,
}

impl<'a> Dialer<'a> {
    /// `address` is what the nodes show as the client's address.
    pub(crate) fn new(context: &'a ProxyContext, address: Option<IpAddr>) -> Self {
        let secret = Secret(rand::random());
        let hello = ProxyMessage::Hello { secret, address };
        Self { context, hello }
    }

    /// Returns a connection to the best node. With `cluster`, it accepts only a node that can
    /// resume a session of that cluster. `is_urgent` means that the client has no working node.
    pub(crate) async fn dial(&self, cluster: Option<String>, is_urgent: bool) -> Dialed {
        let nodes = &self.context.nodes;
        let rank = |node: &Node, welcome: &Welcome| {
            let rank = self.rank(node, welcome, cluster.as_deref()).ok();
            rank.filter(|rank| is_urgent || *rank == Rank::Preferred)
        };
        let best_untried = |pending: &[Arc<Node>], closed_by: &[Arc<Node>]| {
            let attempts_max = self.attempts_per_node();
            let candidates = nodes.candidates(Instant::now()).into_iter();
            let ranked = candidates.filter_map(|node| {
                let rank = match node.health() {
                    Health::Unknown => Rank::Preferred,
                    Health::Usable { welcome, .. } => rank(&node, &welcome)?,
                    Health::Unusable {
                        error: DialError::Closed,
                        ..
                    } if cluster.is_some()
                        && !closed_by.iter().any(|other| Arc::ptr_eq(other, &node)) =>
                    {
                        Rank::Full
                    }
                    Health::Unusable { .. } => return None,
                };
                let attempts = pending.iter().filter(|other| Arc::ptr_eq(other, &node));
                (attempts.count() < attempts_max).then_some((rank, node))
            });
            ranked.min_by_key(|(rank, _)| *rank)
        };
        // `pending` has the node of each attempt in progress.
        let (mut attempts, mut pending) = (FuturesUnordered::new(), Vec::new());
        let (mut failed, mut retries) = (None, 0);
        // The nodes that have closed a connection of this search.
        let mut closed_by: Vec<Arc<Node>> = Vec::new();
        loop {
            let changed = pin!(nodes.changed.notified());
            let best = best_untried(&pending, &closed_by).map(|(_, node)| node);
            retries = best
                .as_ref()
                .map_or(retries, |_| self.attempts_per_node() - 1);
            // A load balancer may alternate between a node that probes reach and one that fails.
            let retry = failed.take().filter(|_| best.is_none() && retries > 0);
            retries -= usize::from(retry.is_some());
            let next = best.or(retry);
            match next.clone() {
                Some(node) => {
                    let used = NodeUse::new(&node);
                    pending.push(Arc::clone(&node));
                    attempts.push(async move { (node, self.attempt(used).await) });
                }
                None => nodes.all().iter().for_each(|node| node.wanted.notify_one()),
            }
            tokio::select! {
                biased;
                Some((node, dialed)) = attempts.next() => {
                    if let Some(index) = pending.iter().position(|other| Arc::ptr_eq(other, &node)) {
                        pending.swap_remove(index);
                    }
                    if let Some(dialed) = dialed
                        && let Some(rank) = rank(&node, &dialed.welcome)
                        && (rank == Rank::Preferred
                            || best_untried(&pending, &closed_by).is_none_or(|(best, _)| rank <= best))
                    {
                        *node.cluster.lock() = Some(dialed.welcome.cluster.clone());
                        return dialed;
                    }
                    if matches!(node.health(), Health::Unusable { error: DialError::Closed, .. }) {
                        closed_by.retain(|other| !Arc::ptr_eq(other, &node));
                        closed_by.push(Arc::clone(&node));
                    }
                    nodes.avoid(&node, Instant::now());
                    failed = Some(node);
                }
                () = sleep(NEXT_ATTEMPT_DELAY), if next.is_some() => {
                    next.inspect(|node| nodes.avoid(node, Instant::now()));
                }
                () = changed, if next.is_none() => {}
            }
        }
    }

    /// Returns the limit on concurrent attempts. A single address may be a load balancer, through
    /// which another attempt reaches another node.
    pub(crate) fn attempts_per_node(&self) -> usize {
        match self.context.nodes.all().len() {
            1 => 3,
            _ => 1,
        }
    }

    fn rank(
        &self,
        node: &Node,
        welcome: &Welcome,
        cluster: Option<&str>,
    ) -> Result<Rank, &'static str> {
        match cluster {
            Some(cluster) if welcome.cluster != cluster => {
                Err("it belongs to another shard or cluster")
            }
            None if self.context.nodes.is_foreign(node, &welcome.cluster) => Ok(Rank::Foreign),
            _ if welcome.is_slow => Ok(Rank::Slow),
            _ => Ok(Rank::Preferred),
        }
    }

    /// Describes why [`Self::dial`] has found no node.
    pub(crate) fn describe_errors(&self, cluster: Option<&str>) -> String {
        let describe = |node: Arc<Node>| {
            let error = match node.health() {
                Health::Unusable { error, .. } => return format!("{node}: {error}"),
                Health::Usable { welcome, .. } => self.rank(&node, &welcome, cluster).err(),
                Health::Unknown => None,
            };
            format!("{node}: {}", error.unwrap_or(describe_silence(&node)))
        };
        let errors: Vec<_> = self.context.nodes.all().into_iter().map(describe).collect();
        if errors.is_empty() {
            return "no name in --to has an address".to_owned();
        }
        errors.join("; ")
    }

    /// Whether the latest attempt at any node has failed in the TLS handshake.
    pub(crate) fn has_tls_failure(&self) -> bool {
        let nodes = self.context.nodes.all();
        nodes.iter().any(|node| {
            matches!(
                node.health(),
                Health::Unusable {
                    error: DialError::Tls(_),
                    ..
                }
            )
        })
    }

    /// Connects to a node, and records its health.
    pub(crate) async fn attempt(&self, used: NodeUse) -> Option<Dialed> {
        let (node, since) = (Arc::clone(used.node()), Instant::now());
        let result = timeout(ATTEMPT_TIMEOUT, self.connect(used)).await;
        let result = result.unwrap_or_else(|_| Err(io::Error::other(describe_silence(&node))));
        let health = match &result {
            Ok(dialed) => Health::Usable {
                welcome: dialed.welcome.clone(),
                at: Instant::now(),
            },
            Err(error) => Health::Unusable {
                error: classify_failure(error),
                since,
            },
        };
        self.context.nodes.record(&node, health);
        result.ok()
    }

    /// Starts the session on a spare connection. This records no health, because the result does
    /// not show whether the node accepts new connections.
    pub(crate) async fn reuse(
        &self,
        spare: Spare,
        node: NodeUse,
        first_command: Option<&Request>,
    ) -> Option<Dialed> {
        let dialed = self
            .greet(spare.stream, node, spare.handshake, first_command)
            .await
            .ok()?;
        if self.rank(&spare.node, &dialed.welcome, None) != Ok(Rank::Preferred) {
            return None;
        }
        self.context.metrics.reused_connections.inc();
        Some(dialed)
    }

    async fn connect(&self, node: NodeUse) -> io::Result<Dialed> {
        let handshake = self.context.tls.get().map(ClientTls::handshake_validity);
        let stream = (self.context.connector)(&node.node().address).await?;
        self.greet(stream, node, handshake, None).await
    }

    async fn greet(
        &self,
        mut stream: Box<dyn NodeStream>,
        node: NodeUse,
        handshake: Option<HandshakeValidity>,
        first_command: Option<&Request>,
    ) -> io::Result<Dialed> {
        let mut hello = BytesMut::new();
        self.hello.encode(&mut hello);
        if let Some(request) = first_command {
            encode_request(request, &mut hello);
        }
        stream.write_all(&hello).await?;
        stream.flush().await?;
        let mut decoder = ReplyDecoder::new();
        let reply = loop {
            if let Some(reply) = decoder.step_with_notices() {
                break reply;
            }
            decoder.buffer_mut().reserve(128);
            if stream.read_buf(decoder.buffer_mut()).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        };
        let welcome = match reply {
            Ok(NodeMessage::Notice(Notice::Welcome(welcome))) => welcome,
            Ok(NodeMessage::Reply(Reply::UnknownCommand)) => {
                return Err(io::Error::other(
                    "it cannot resume sessions: it is beanstalkd, another proxy or an old release",
                ));
            }
            Ok(NodeMessage::Notice(Notice::Unavailable)) => {
                return Err(io::Error::other("it is draining or has no leader"));
            }
            _ => {
                return Err(io::Error::other(
                    "this is not the beanstalkd port of a node",
                ));
            }
        };
        Ok(Dialed {
            stream,
            node,
            welcome,
            unread: decoder.buffer_mut().split(),
            handshake,
            has_first_command: first_command.is_some(),
        })
    }
}

fn classify_failure(error: &io::Error) -> DialError {
    match error.kind() {
        // A node that closes a connection without reading the hello causes a reset.
        io::ErrorKind::UnexpectedEof
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::BrokenPipe => DialError::Closed,
        // All errors of rustls have this kind. A node's refusal of the proxy's certificate arrives
        // only with the first read, so it has not been explained yet.
        io::ErrorKind::InvalidData => {
            let reason = trellis_tls::handshake_failure(error);
            DialError::Tls(reason.unwrap_or_else(|| error.to_string()))
        }
        _ => DialError::Other(error.to_string()),
    }
}

fn describe_silence(node: &Node) -> &'static str {
    match node.address.tls_name {
        Some(_) => "it does not respond, or this port does not use TLS",
        None => "it does not respond",
    }
}
