//! Opens group sessions on nodes of other groups. All clients of this node share one *link*, a gRPC
//! stream, to each such node, and concurrent messages are batched.
//!
//! New sessions in a group use the same node until its link is lost or it drains. When a link is
//! lost, each of its sessions receives a final event, and the routers decide whether to retry.
//!
//! Lock order: the pool, then the sessions of a link.

use std::{net::IpAddr, sync::Arc, time::Duration};

use futures::{StreamExt, stream::BoxStream};
use prost::Message as _;
use tokio::{
    sync::mpsc,
    time::{Interval, interval, timeout},
};
use tonic::Status;
use trellis_consensus::time;
use trellis_queue::GroupEntry;
use trellis_rpc::{ChannelKind, pb};
use trellis_types::{GroupId, JobId};

use super::{
    codec,
    pool::{Link, SessionCallbacks},
};
use crate::{
    DataPlane, PeerCalls,
    router::{EventCallback, GroupEvent, GroupRequest, GroupSessionEnd},
    session::EndCause,
};

/// How long a node may take to accept a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval at which a link is checked, and closed if it has no sessions.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// How long the confirmation of a job waits for a batch of requests. A short job's `delete` comes
/// sooner, so it costs no message of its own.
const CONFIRMATION_DELAY_MAX: Duration = Duration::from_millis(200);

/// A batch is sent once it has reached this size. A single message may be larger.
pub(super) const BATCH_BYTES: usize = 256 * 1024;

/// A handle to a session in another group. Dropping it ends the session; requests already sent are
/// still executed.
pub(crate) struct RemoteSession {
    link: Arc<Link>,
    id: u64,
    /// Why the session ends. Dropping the handle reports this to the other node.
    end_cause: EndCause,
    /// The client's address, until it is sent with the first request.
    address: String,
}

impl RemoteSession {
    fn new(link: Arc<Link>, id: u64) -> Self {
        Self {
            link,
            id,
            end_cause: EndCause::ByCluster,
            address: String::new(),
        }
    }

    /// Ends the session for `cause`. Only dropping it means [`EndCause::ByCluster`].
    pub(crate) fn end(mut self, cause: EndCause) {
        self.end_cause = cause;
    }

    /// Tells the other node, with the link's next batch, that the client has been given `job`. If
    /// this node fails, only such jobs stay reserved for their TTR (ADR 0021).
    pub(crate) fn confirm_job(&self, job: JobId) {
        self.link.received.lock().push(pb::ReceivedJob {
            session: self.id,
            job: job.0,
        });
    }

    pub(crate) fn send(&mut self, request: GroupRequest) {
        let request = Some(codec::encode_group_request(request));
        // If the link has closed, the session is about to receive its final event.
        let _ = self.link.requests.send(pb::LinkRequest {
            session: self.id,
            request,
            address: std::mem::take(&mut self.address),
            ..pb::LinkRequest::default()
        });
    }
}

impl Drop for RemoteSession {
    fn drop(&mut self) {
        if let Some(sessions) = &mut *self.link.sessions.lock() {
            sessions.by_id.remove(&self.id);
        }
        let _ = self.link.requests.send(pb::LinkRequest {
            session: self.id,
            disconnected: self.end_cause == EndCause::Disconnected,
            detached: self.end_cause == EndCause::Detached,
            ..pb::LinkRequest::default()
        });
    }
}

/// Opens a session on a node of `group`. Requests are buffered until the node accepts the stream.
/// If it never does, none of them is executed.
pub(crate) fn open(
    data_plane: &DataPlane,
    group: Option<&GroupEntry>,
    client: Option<IpAddr>,
    on_event: EventCallback,
) -> RemoteSession {
    let opened = group.and_then(|group| try_open(data_plane, group, &on_event));
    let mut session = opened.unwrap_or_else(|| {
        on_event(GroupEvent::Ended(GroupSessionEnd::Unreachable));
        let (link, _) = Link::new(None, 0);
        RemoteSession::new(link, 0)
    });
    session.address = client
        .map(|address| address.to_string())
        .unwrap_or_default();
    session
}

fn try_open(
    data_plane: &DataPlane,
    group: &GroupEntry,
    on_event: &EventCallback,
) -> Option<RemoteSession> {
    let peers = data_plane.0.peers()?;
    let window_bytes = body_window_bytes(data_plane);
    let mut pool = data_plane.0.sharding.links.0.lock();
    let address = data_plane
        .0
        .sharding
        .client
        .addresses(data_plane.0.node_id, group, ChannelKind::Control)
        .next()?;
    if let Some(link) = pool.get(address)
        && let Some(session) = link.add_session(on_event)
    {
        let link = link.clone();
        return Some(RemoteSession::new(link, session));
    }
    let (link, queued) = Link::new(Some(SessionCallbacks::default()), window_bytes);
    let session = link.add_session(on_event)?;
    pool.insert(address.to_owned(), link.clone());
    let task = LinkTask {
        data_plane: data_plane.clone(),
        group: group.number,
        address: address.to_owned(),
        link: link.clone(),
    };
    tokio::spawn(task.run(peers, queued));
    Some(RemoteSession::new(link, session))
}

/// Returns the window for the bodies of a new link. The other groups get equal windows.
fn body_window_bytes(data_plane: &DataPlane) -> u64 {
    let settings = &data_plane.0.settings;
    let table = data_plane.0.sharding.table();
    let groups = table.map_or(0, |(_, table)| table.groups.len());
    let other_groups = groups.saturating_sub(1).max(1);
    (settings.remote_body_bytes / other_groups) as u64
}

/// The task that drives a link's stream.
struct LinkTask {
    data_plane: DataPlane,
    group: GroupId,
    address: String,
    link: Arc<Link>,
}

impl LinkTask {
    async fn run(
        self,
        peers: Arc<dyn PeerCalls>,
        queued: mpsc::UnboundedReceiver<pb::LinkRequest>,
    ) {
        let (sender, request) = mpsc::unbounded_channel();
        let opened = timeout(
            OPEN_TIMEOUT,
            peers.open_link(self.group, self.address.clone(), request),
        )
        .await;
        let end = match opened {
            Ok(Ok(downstream)) => {
                self.relay(downstream, queued, sender).await;
                GroupSessionEnd::Lost
            }
            _ => GroupSessionEnd::Unreachable,
        };
        let sessions = self.link.sessions.lock().take();
        self.remove_from_pool(sessions.is_some());
        for on_event in sessions
            .into_iter()
            .flat_map(|sessions| sessions.by_id.into_values())
        {
            on_event(GroupEvent::Ended(end));
        }
        // This comes last, because a failed fetch closes its connection. If that happened first, it
        // would look like a worker's crash, and the worker's other jobs would be released.
        self.link.bodies.close();
    }

    async fn relay(
        &self,
        mut downstream: BoxStream<'static, Result<pb::LinkEventBatch, Status>>,
        mut queued: mpsc::UnboundedReceiver<pb::LinkRequest>,
        sender: mpsc::UnboundedSender<pb::LinkRequestBatch>,
    ) {
        let mut idle: Interval = interval(IDLE_CHECK_INTERVAL);
        idle.reset();
        let mut confirmations = time::ticker(CONFIRMATION_DELAY_MAX);
        loop {
            tokio::select! {
                first = queued.recv() => {
                    let Some(first) = first else { return };
                    if sender.send(self.batch_of(next_requests(first, &mut queued))).is_err() {
                        return;
                    }
                }
                _ = confirmations.tick() => {
                    let batch = self.batch_of(Vec::new());
                    if !batch.received.is_empty() && sender.send(batch).is_err() {
                        return;
                    }
                }
                message = downstream.next() => {
                    let Some(Ok(batch)) = message else { return };
                    if batch.events.iter().any(is_reply) {
                        self.data_plane.0.sharding.outages.on_reply(self.group, time::now());
                    }
                    if self.link.dispatch(batch) {
                        self.remove_from_pool(true);
                    }
                }
                _ = idle.tick() => if self.link.close_if_idle() { return },
            }
        }
    }

    fn batch_of(&self, requests: Vec<pb::LinkRequest>) -> pb::LinkRequestBatch {
        pb::LinkRequestBatch {
            requests,
            body_bytes_limit: Some(self.link.bodies.limit()),
            received: std::mem::take(&mut self.link.received.lock()),
        }
    }

    /// Stops new sessions from using this link. If it was lost, they go to another node.
    fn remove_from_pool(&self, is_lost: bool) {
        let mut pool = self.data_plane.0.sharding.links.0.lock();
        let link = pool.get(&self.address);
        if link.is_some_and(|link| Arc::ptr_eq(link, &self.link)) {
            pool.remove(&self.address);
            if is_lost {
                self.data_plane.0.sharding.client.avoid(
                    self.group,
                    &self.address,
                    ChannelKind::Control,
                );
            }
        }
    }
}

/// A node that serves no clients keeps an open link, but only ends its sessions.
fn is_reply(event: &pb::LinkEvent) -> bool {
    let kind = event.event.as_ref().and_then(|event| event.kind.as_ref());
    matches!(kind, Some(pb::group_event::Kind::Replies(_)))
}

fn next_requests(
    first: pb::LinkRequest,
    queued: &mut mpsc::UnboundedReceiver<pb::LinkRequest>,
) -> Vec<pb::LinkRequest> {
    let mut bytes = first.encoded_len();
    let mut messages = vec![first];
    while bytes < BATCH_BYTES
        && let Ok(next) = queued.try_recv()
    {
        bytes += next.encoded_len();
        messages.push(next);
    }
    messages
}
