//! Finds a node that accepts a session.
//!
//! The nodes are tried in order. If one has not responded after [`NEXT_ATTEMPT_DELAY`], the next is
//! tried as well, so that a frozen node or an unreachable machine costs little time.
//!
//! A node that reports that it is slow, or whose address has passed to an unknown cluster, is a
//! *last resort*. It is used only by a client that has no working node and has tried all others.

use std::{io, sync::Arc, time::Duration};

use bytes::BytesMut;
use futures::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{Instant, sleep, timeout},
};
use trellis_wire::beanstalk::{
    Reply,
    client::{NodeMessage, ReplyDecoder},
    proxy::{Notice, ProxyMessage, Welcome},
};

use crate::{
    context::{NodeStream, ProxyContext},
    nodes::{Node, NodeUse},
};

const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The number of concurrent attempts if there is only one address.
const BALANCER_ATTEMPTS_MAX: usize = 3;

/// The time limit for connecting, the TLS handshake and the reply to the hello.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after all nodes have been tried doubles from the first of these values to the second.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(400));

/// Replaces the longest pause for a client that still has a working node and has found only slow
/// ones, because that can last for hours.
const SLOW_BACKOFF_MAX: Duration = Duration::from_secs(5);

/// A connection to a node that has replied to the hello.
pub(crate) struct Dialed {
    pub(crate) stream: Box<dyn NodeStream>,
    pub(crate) node: NodeUse,
    /// `None` if the node cannot resume sessions. The connection is then an ordinary one.
    pub(crate) welcome: Option<Welcome>,
    /// What the node has sent after its reply.
    pub(crate) unread: BytesMut,
}

impl Dialed {
    fn is_slow(&self) -> bool {
        self.welcome.as_ref().is_some_and(|welcome| welcome.is_slow)
    }
}

/// The search of one client for a node.
pub(crate) struct Dialer<'a> {
    context: &'a ProxyContext,
    hello: ProxyMessage,
    /// The latest error of each node, for the log.
    errors: Mutex<Vec<(Arc<Node>, io::Error)>>,
}

impl<'a> Dialer<'a> {
    pub(crate) fn new(context: &'a ProxyContext, hello: ProxyMessage) -> Self {
        Self {
            context,
            hello,
            errors: Mutex::default(),
        }
    }

    /// Tries the nodes until one accepts. With `cluster`, it accepts only a node that can resume a
    /// session of that cluster. `is_urgent` means that the client has no working node.
    pub(crate) async fn dial(&self, cluster: Option<String>, is_urgent: bool) -> Dialed {
        let dialed = self.search(cluster, is_urgent).await;
        if let Some(welcome) = &dialed.welcome {
            *dialed.node.node().cluster.lock() = Some(welcome.cluster.clone());
        }
        dialed
    }

    async fn search(&self, cluster: Option<String>, is_urgent: bool) -> Dialed {
        self.errors.lock().clear();
        let nodes = &self.context.nodes;
        let mut attempts = FuturesUnordered::new();
        // The node of each attempt in progress.
        let mut pending: Vec<Arc<Node>> = Vec::new();
        let (mut backoff, mut backoff_max) = BACKOFF;
        let mut last_resort = None;
        loop {
            let candidates = nodes.candidates(Instant::now());
            // A single address may be a load balancer, through which another attempt reaches
            // another node.
            let attempts_per_node = if candidates.len() == 1 {
                BALANCER_ATTEMPTS_MAX
            } else {
                1
            };
            // `None` stands for the pause after the round.
            for node in candidates.into_iter().map(Some).chain([None]) {
                let delay = match &node {
                    Some(node) => {
                        if pending
                            .iter()
                            .filter(|other| Arc::ptr_eq(other, node))
                            .count()
                            >= attempts_per_node
                        {
                            continue;
                        }
                        pending.push(Arc::clone(node));
                        attempts.push(self.attempt(NodeUse::new(node), cluster.as_deref()));
                        NEXT_ATTEMPT_DELAY
                    }
                    None if let Some(dialed) = last_resort.take() => return dialed,
                    // The random part keeps the clients of a failed node from retrying all at once.
                    None => backoff.mul_f32(0.5 + rand::random::<f32>()),
                };
                tokio::select! {
                    biased;
                    Some((node, dialed)) = attempts.next() => {
                        if let Some(index) = pending.iter().position(|other| Arc::ptr_eq(other, &node)) {
                            pending.swap_remove(index);
                        }
                        match dialed {
                            Some(dialed) if !self.is_last_resort(&dialed) => return dialed,
                            Some(_) if !is_urgent => backoff_max = SLOW_BACKOFF_MAX,
                            // A slow node of the known cluster is better than a foreign one.
                            Some(dialed) if last_resort.is_none() || dialed.is_slow() => {
                                last_resort = Some(dialed);
                            }
                            _ => {}
                        }
                        nodes.avoid(&node, Instant::now());
                    }
                    () = sleep(delay) => if let Some(node) = node { nodes.avoid(&node, Instant::now()) },
                }
            }
            backoff = backoff_max.min(backoff * 2);
        }
    }

    fn is_last_resort(&self, dialed: &Dialed) -> bool {
        let (nodes, node) = (&self.context.nodes, dialed.node.node());
        let is_foreign = |welcome: &Welcome| nodes.is_foreign(node, &welcome.cluster);
        dialed.is_slow() || dialed.welcome.as_ref().is_some_and(is_foreign)
    }

    /// Describes why the latest search has found no node.
    pub(crate) fn describe_errors(&self) -> String {
        let errors = self.errors.lock();
        let errors = errors
            .iter()
            .map(|(node, error)| format!("{node}: {error}"));
        match errors.collect::<Vec<_>>() {
            errors if errors.is_empty() => "no name in --to has an address".to_owned(),
            errors => errors.join("; "),
        }
    }

    /// Returns the node, and the connection if it accepts the session.
    async fn attempt(&self, used: NodeUse, cluster: Option<&str>) -> (Arc<Node>, Option<Dialed>) {
        let node = Arc::clone(used.node());
        let silence = || match node.address.tls_name {
            Some(_) => io::Error::other("it does not respond, or this port does not use TLS"),
            None => io::Error::other("it does not respond"),
        };
        // The search may be abandoned before this attempt ends.
        if !self
            .errors
            .lock()
            .iter()
            .any(|(other, _)| Arc::ptr_eq(other, &node))
        {
            self.errors.lock().push((Arc::clone(&node), silence()));
        }
        let result = timeout(ATTEMPT_TIMEOUT, self.greet(used)).await;
        let error = match result.unwrap_or_else(|_| Err(silence())) {
            Ok(dialed) => match (cluster, &dialed.welcome) {
                (Some(_), None) => io::Error::other("it runs an older release"),
                (Some(cluster), Some(welcome)) if welcome.cluster != cluster => {
                    io::Error::other("it belongs to another shard or cluster")
                }
                _ => return (node, Some(dialed)),
            },
            Err(error) => error,
        };
        let mut errors = self.errors.lock();
        errors.retain(|(other, _)| other.address != node.address);
        errors.push((Arc::clone(&node), error));
        (node, None)
    }

    async fn greet(&self, node: NodeUse) -> io::Result<Dialed> {
        let mut stream = (self.context.connector)(&node.node().address).await?;
        let mut hello = BytesMut::new();
        self.hello.encode(&mut hello);
        stream.write_all(&hello).await?;
        stream.flush().await?;
        let mut decoder = ReplyDecoder::new();
        let reply = loop {
            if let Some(reply) = decoder.step_with_notices() {
                break reply;
            }
            decoder.buffer_mut().reserve(128);
            let read = stream.read_buf(decoder.buffer_mut()).await;
            let explain =
                |error| trellis_tls::handshake_failure(&error).map_or(error, io::Error::other);
            if read.map_err(explain)? == 0 {
                return Err(io::Error::other(
                    "it closed the connection; it may be full, need tls: or not allow this address",
                ));
            }
        };
        let welcome = match reply {
            Ok(NodeMessage::Notice(Notice::Welcome(welcome))) => Some(welcome),
            Ok(NodeMessage::Reply(Reply::UnknownCommand)) => None,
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
        })
    }
}
