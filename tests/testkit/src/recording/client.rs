//! The beanstalkd clients that run the workload on plain tubes and record its requests and replies.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::timeout;
use trellis_checker::{
    history::{Call, ClosedBy, PROXY, Reply},
    workload::Step,
};

use super::{
    Environment, NoReplyError, RunContext,
    connection::Connection,
    convert::{self, REPLY_TIMEOUT},
};

/// The pause between connection attempts.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(30);

/// A client that records its connections, requests and replies in the history. After a failure it
/// moves to the next node.
pub(super) struct RecordingClient<P: Environment> {
    shared: Arc<RunContext<P>>,
    number: u32,
    /// The node of the current connection, or of the next attempt.
    node: usize,
    /// The open connection, with its number in the history.
    connection: Option<(u64, Connection<P::Stream>)>,
}

impl<P: Environment> RecordingClient<P> {
    pub(super) fn new(shared: Arc<RunContext<P>>, number: u32) -> Self {
        let node = number as usize % shared.nodes.len().max(1);
        Self {
            shared,
            number,
            node,
            connection: None,
        }
    }

    pub(super) fn next_node(&mut self) {
        self.node = (self.node + 1) % self.shared.nodes.len().max(1);
    }

    /// Selects the first ready node, beginning with the current one, as a load balancer would. If
    /// none is ready, it keeps the current one.
    pub(super) fn skip_unready_nodes(&mut self) {
        let count = self.shared.nodes.len();
        let mut nodes = (0..count).map(|step| (self.node + step) % count);
        let ready = nodes.find(|node| self.shared.is_ready(*node));
        self.node = ready.unwrap_or(self.node);
    }

    /// Connects unless it is connected already. If the attempt fails, it selects the next node for
    /// the following one and returns false.
    pub(super) async fn connect(&mut self) -> bool {
        if self.connection.is_some() {
            return true;
        }
        let shared = &self.shared;
        let (connecting, name) = match shared.environment.connect_proxy(self.number) {
            Some(connecting) => (connecting, PROXY),
            None => (
                shared.environment.connect(self.node),
                &*shared.nodes[self.node],
            ),
        };
        match Connection::establish(connecting).await {
            Ok(connection) => {
                let number = shared.recorder.opened(shared.now(), self.number, name);
                self.connection = Some((number, connection));
                true
            }
            Err(_) => {
                self.next_node();
                false
            }
        }
    }

    /// Connects to `node`. If the attempt fails, the next request returns `None`.
    pub(super) async fn connect_to(&mut self, node: usize) {
        self.node = node;
        self.connect().await;
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    pub(super) fn close(&mut self, by: ClosedBy) {
        if let Some((number, connection)) = self.connection.take() {
            // Take the timestamp before closing, so that it is no later than the end of the session
            // on the server.
            let t = self.shared.now();
            drop(connection);
            self.shared.recorder.closed(t, number, by);
        }
    }

    /// Sends `call`, and records it with its outcome. Returns `None` if there is no reply; the
    /// client is then disconnected.
    pub(super) async fn request(&mut self, call: &Call) -> Option<Reply> {
        let shared = self.shared.clone();
        let (number, connection) = self.connection.as_mut()?;
        if let Err(error) = connection.select_tubes(call, REPLY_TIMEOUT).await {
            self.give_up(&error);
            return None;
        }
        let op = shared.recorder.invoked(shared.now(), *number, call.clone());
        let result = connection
            .request(convert::to_request(call), convert::reply_timeout(call))
            .await;
        let t = shared.now();
        match result {
            Ok(reply) => {
                let reply = convert::to_history_reply(call, reply);
                shared.recorder.replied(t, op, reply.clone());
                shared.reply_count.fetch_add(1, Ordering::Relaxed);
                if let Reply::Inserted { job } | Reply::Reserved { job, .. } = &reply {
                    shared.observe_job(*job);
                }
                Some(reply)
            }
            Err(error) => {
                shared.recorder.unknown(t, op, &error.description());
                self.give_up(&error);
                None
            }
        }
    }

    fn give_up(&mut self, error: &NoReplyError) {
        self.close(error.close_side());
        self.next_node();
    }
}

/// Runs the workload of client `number` until the run stops.
pub async fn run_client<P: Environment>(shared: Arc<RunContext<P>>, number: u32) {
    let mut script = shared.workload.script(number);
    let mut client = RecordingClient::new(shared.clone(), number);
    let mut last_reply = None;
    while !shared.is_stopped() {
        if !client.connect().await {
            shared.sleep_unless_stopped(RETRY_DELAY).await;
            continue;
        }
        match script.next(last_reply.take().as_ref()) {
            Step::Sleep(ms) => {
                shared
                    .sleep_unless_stopped(Duration::from_millis(ms.into()))
                    .await
            }
            Step::Reconnect => {
                client.close(ClosedBy::Client);
                client.next_node();
            }
            Step::Request(call) if call.job().is_some_and(|job| shared.may_be_managed(job)) => {}
            Step::Request(call) => {
                last_reply = client.request(&call).await;
                if last_reply.is_none() {
                    script.on_connection_lost();
                }
            }
        }
    }
    client.close(ClosedBy::Client);
}

/// Sends one recorded request to `node`, as the client `number`, which must not use the proxy.
pub async fn request_once<P: Environment>(
    shared: Arc<RunContext<P>>,
    number: u32,
    node: usize,
    call: Call,
) -> Option<Reply> {
    let mut client = RecordingClient::new(shared, number);
    client.connect_to(node).await;
    let reply = client.request(&call).await;
    client.close(ClosedBy::Client);
    reply
}

/// Keeps a connection to `node` that watches all tubes of the workload. An empty tube without
/// references would be deleted, and its pause with it.
pub async fn keep_tubes_alive<P: Environment>(shared: Arc<RunContext<P>>, node: usize) {
    let tubes = shared.workload.profile().all_tubes();
    while !shared.is_stopped() {
        if let Ok(mut connection) = Connection::open(&shared.environment, node).await
            && connection.watch(&tubes, REPLY_TIMEOUT).await.is_ok()
        {
            while !shared.is_stopped()
                && timeout(RETRY_DELAY * 10, connection.wait_until_closed())
                    .await
                    .is_err()
            {}
        }
        shared.sleep_unless_stopped(RETRY_DELAY).await;
    }
}
