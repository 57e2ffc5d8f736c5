//! The server end of a link. It hosts the group sessions that a node of another group multiplexes
//! over one stream.
//!
//! A session opens with its first message. If the stream breaks, the other node's clients may still
//! be working on their jobs, so their reservations are orphaned or kept for a grace period.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
    time::Duration,
};

use futures::{
    StreamExt,
    stream::{BoxStream, unfold},
};
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming};
use trellis_consensus::blocking;
use trellis_rpc::pb;
use trellis_types::JobId;
use trellis_wire::beanstalk::Request;

use super::{bodies::BodySender, client::BATCH_BYTES, codec, session::GroupSession};
use crate::{
    BodyPool, CloseReason, DataPlane, DrainGuard, PinnedBody, SessionReply, SessionRequest,
    drain_policy::ClientDrain,
    groups::held_lists::HeldLists,
    router::{EventCallback, GroupEvent, GroupRequest, GroupSessionEnd},
    session::{EndCause, Phase, SessionTable},
};

/// How long sessions outlive a broken stream if their reservations cannot be orphaned for at least
/// as long. The other node needs up to four seconds from the loss of contact to disconnect its
/// clients, and their jobs must not be reassigned before that. This node notices the loss after two
/// seconds at the earliest, which makes five in total (ADR 0013).
const GRACE_MS: u64 = 3_000;

/// The assumed size of an event or a reply, apart from its body or list.
const ITEM_BYTES: usize = 16;

/// An input to the stream of events.
enum Outbound {
    /// The ID of a session on this link, one of its events, and the lists in that event.
    Event(u64, GroupEvent, HeldLists),
    /// See [`BodySender::limit`].
    BodyLimit(u64),
    Body(pb::BodyRequest),
}

struct ServedSessions {
    data_plane: DataPlane,
    events: mpsc::UnboundedSender<Outbound>,
    /// `None` marks a session that was refused or has ended. The other node has been notified, or
    /// soon will be.
    by_id: HashMap<u64, Option<GroupSession>>,
    /// The latest [`Outbound::BodyLimit`].
    body_limit: u64,
}

/// Serves a node's sessions until either side ends the stream.
pub(crate) fn serve(
    data_plane: &DataPlane,
    mut upstream: Streaming<pb::LinkRequestBatch>,
) -> Result<BoxStream<'static, Result<pb::LinkEventBatch, Status>>, Status> {
    if !matches!(
        data_plane.0.with_sessions(|table| table.phase()),
        Phase::Open(_)
    ) {
        return Err(Status::unavailable("this node is not serving clients"));
    }
    let (events, queued) = mpsc::unbounded_channel();
    let mut sessions = ServedSessions {
        data_plane: data_plane.clone(),
        events,
        by_id: HashMap::new(),
        body_limit: 0,
    };
    tokio::spawn(async move {
        loop {
            match upstream.message().await {
                Ok(Some(batch)) => sessions.handle_batch(batch),
                Ok(None) => return,
                Err(_) => {
                    sessions.data_plane.report_incident();
                    // If the reservations will be orphaned for long enough, end the sessions now.
                    // Their workers can then take them over at once through another node
                    // (ADR 0021).
                    let table =
                        |table: &mut SessionTable| table.orphan_periods.doubtful_ms >= GRACE_MS;
                    if sessions.data_plane.0.with_sessions(table) {
                        return;
                    }
                    for group_session in sessions.by_id.values_mut().flatten() {
                        group_session.handle(GroupRequest::HalfClose);
                    }
                    tokio::time::sleep(Duration::from_millis(GRACE_MS)).await;
                    return;
                }
            }
        }
    });
    let stream = EventStream {
        drain: data_plane.0.drain.clone(),
        queued,
        bodies: BodySender::default(),
        drain_guard: None,
    };
    let downstream = unfold(stream, |mut stream| async move {
        let batch = stream.next_batch().await?;
        Some((Ok(batch), stream))
    });
    Ok(downstream.boxed())
}

impl ServedSessions {
    fn handle_batch(&mut self, batch: pb::LinkRequestBatch) {
        if self.body_limit != batch.body_bytes_limit() {
            self.body_limit = batch.body_bytes_limit();
            let _ = self.events.send(Outbound::BodyLimit(self.body_limit));
        }
        self.confirm_jobs(&batch.received);
        let is_ready = self.data_plane.is_ready();
        for request in batch.requests {
            self.handle(request, is_ready);
        }
    }

    fn confirm_jobs(&self, received: &[pb::ReceivedJob]) {
        if received.is_empty() {
            return;
        }
        self.data_plane.with_machine(|machine| {
            let mut table = self.data_plane.0.sessions.lock();
            for pb::ReceivedJob { session, job } in received {
                if let Some(Some(group_session)) = self.by_id.get(session) {
                    table.confirm_job(group_session.session().id(), JobId(*job), machine);
                }
            }
        });
    }

    fn handle(&mut self, message: pb::LinkRequest, is_ready: bool) {
        if let Some(request) = message.body {
            let _ = self.events.send(Outbound::Body(request));
            return;
        }
        // A message without a request closes the session.
        let Some(request) = message.request else {
            if let Some(Some(group_session)) = self.by_id.remove(&message.session) {
                group_session.end(if message.disconnected {
                    EndCause::Disconnected
                } else if message.detached {
                    EndCause::Detached
                } else {
                    EndCause::ByCluster
                });
            }
            return;
        };
        let on_event = event_callback(&self.data_plane, &self.events, message.session);
        let group_session = match self.by_id.entry(message.session) {
            Entry::Occupied(occupied) => occupied.into_mut(),
            Entry::Vacant(vacant) => {
                let address = message.address.parse().ok();
                let group_session =
                    GroupSession::open(&self.data_plane, None, address, on_event.clone());
                if group_session.is_err() {
                    // Nothing was executed, so the client can retry on another node.
                    on_event(GroupEvent::Ended(GroupSessionEnd::Closed(
                        CloseReason::Drained,
                    )));
                }
                vacant.insert(group_session.ok())
            }
        };
        match (codec::decode_group_request(request), group_session) {
            (Some(mut request), Some(group_session)) => {
                if !is_ready {
                    // This node has lost its majority, which the others may have. The router
                    // repeats the request on one of them.
                    let id = group_session.session().id();
                    self.data_plane
                        .0
                        .with_sessions(|sessions| sessions.close_if_idle(id));
                }
                if let GroupRequest::Requests(requests) = &mut request {
                    admit_puts(self.data_plane.body_pool(), requests);
                }
                group_session.handle(request);
            }
            // The request comes from a newer version and cannot be decoded.
            (None, group_session) => {
                if group_session.take().is_some() {
                    on_event(GroupEvent::Ended(GroupSessionEnd::Lost));
                }
            }
            (Some(_), None) => {}
        }
    }
}

/// Gives each put a permit, or replaces the put with its refusal.
fn admit_puts(pool: &BodyPool, requests: &mut [SessionRequest]) {
    for request in requests {
        if let SessionRequest::Routed(routed) = request
            && let Request::Put { body, .. } = &mut routed.request
            && let Err(refusal) = pool.admit_forwarded(body)
        {
            *request = SessionRequest::Invalid {
                error: refusal.into(),
                counter: None,
            };
        }
    }
}

/// Returns the callback that queues a session's events, splitting long lists of replies. Send
/// errors are ignored, because the inbound stream also reports that the peer is gone.
fn event_callback(
    data_plane: &DataPlane,
    events: &mpsc::UnboundedSender<Outbound>,
    session: u64,
) -> EventCallback {
    let events = events.clone();
    let list_bytes = data_plane.0.sharding.list_bytes.clone();
    let list_bytes_max = data_plane.0.settings.remote_reply_bytes_max;
    let send = move |mut event: GroupEvent| {
        let mut lists = HeldLists::new(list_bytes.clone(), list_bytes_max);
        if let GroupEvent::Replies(replies, _) = &mut event {
            lists.admit(replies, true);
        }
        let _ = events.send(Outbound::Event(session, event, lists));
    };
    Arc::new(move |event| match event {
        GroupEvent::Replies(replies, version) => {
            let (mut chunk, mut bytes) = (Vec::new(), 0);
            for reply in replies {
                bytes += reply_bytes(&reply);
                chunk.push(reply);
                if bytes >= BATCH_BYTES {
                    send(GroupEvent::Replies(std::mem::take(&mut chunk), version));
                    bytes = 0;
                }
            }
            if !chunk.is_empty() {
                send(GroupEvent::Replies(chunk, version));
            }
        }
        other => send(other),
    })
}

/// The sending half of a link.
struct EventStream {
    drain: watch::Sender<Option<ClientDrain>>,
    queued: mpsc::UnboundedReceiver<Outbound>,
    bodies: BodySender,
    /// Held until the transport has taken the last withheld body. These bodies outlive their
    /// sessions, so a drain would not see them.
    drain_guard: Option<DrainGuard>,
}

impl EventStream {
    /// Waits for something to send, and batches it with whatever else is already queued.
    async fn next_batch(&mut self) -> Option<pb::LinkEventBatch> {
        let mut batch = Batch::default();
        while batch.bytes == 0 {
            if !self.bodies.is_withholding() {
                self.drain_guard = None;
            }
            let next = self.queued.recv().await?;
            self.add(&mut batch, next);
        }
        while batch.bytes < BATCH_BYTES
            && let Ok(next) = self.queued.try_recv()
        {
            self.add(&mut batch, next);
        }
        if !batch.has_body_on_disk {
            return Some(batch.encode());
        }
        // An error means that the process is shutting down.
        blocking(move || Ok(batch.encode())).await.ok()
    }

    fn add(&mut self, batch: &mut Batch, next: Outbound) {
        batch.add(next, &mut self.bodies);
        if self.bodies.is_withholding() && self.drain_guard.is_none() {
            self.drain_guard = Some(DrainGuard::new(&self.drain));
        }
    }
}

/// The contents of one message, before their bodies are read.
#[derive(Default)]
struct Batch {
    events: Vec<(u64, GroupEvent, Vec<pb::WithheldBody>)>,
    fetched: Vec<(u64, Option<PinnedBody>)>,
    bytes: usize,
    has_body_on_disk: bool,
}

impl Batch {
    fn add(&mut self, next: Outbound, bodies: &mut BodySender) {
        match next {
            Outbound::Event(session, mut event, mut lists) => {
                lists.release();
                let mut withheld = Vec::new();
                if let GroupEvent::Replies(replies, _) = &mut event {
                    withheld = bodies.withhold(replies);
                    for reply in replies.iter() {
                        self.bytes += reply_bytes(reply);
                        self.has_body_on_disk |= reply.properties().body.is_some_and(is_on_disk);
                    }
                }
                self.bytes += ITEM_BYTES;
                self.events.push((session, event, withheld));
            }
            Outbound::BodyLimit(limit) => bodies.limit = limit,
            Outbound::Body(request) => {
                let body = bodies.take(request.id);
                if request.is_wanted {
                    self.bytes += ITEM_BYTES + body.as_ref().map_or(0, PinnedBody::bytes) as usize;
                    self.has_body_on_disk |= body.as_ref().is_some_and(is_on_disk);
                    self.fetched.push((request.id, body));
                }
            }
        }
    }

    fn encode(self) -> pb::LinkEventBatch {
        let events = self
            .events
            .into_iter()
            .map(|(session, event, withheld)| pb::LinkEvent {
                session,
                event: Some(codec::encode_group_event(event)),
                withheld,
            });
        let bodies = self.fetched.into_iter().map(|(id, body)| pb::FetchedBody {
            id,
            body: body.and_then(|body| body.read().ok()),
        });
        pb::LinkEventBatch {
            events: events.collect(),
            bodies: bodies.collect(),
        }
    }
}

fn reply_bytes(reply: &SessionReply) -> usize {
    let body = reply.properties().body;
    ITEM_BYTES + reply.list_bytes() + body.map_or(0, |body| body.bytes() as usize)
}

fn is_on_disk(body: &PinnedBody) -> bool {
    body.in_memory().is_none()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_drain_waits_until_the_last_withheld_body_is_sent_or_unwanted() {
        for is_wanted in [true, false] {
            let (events, queued) = mpsc::unbounded_channel();
            let send = |event| assert!(events.send(event).is_ok());
            let drain = watch::Sender::new(None);
            let mut stream = EventStream {
                drain: drain.clone(),
                queued,
                bodies: BodySender::default(),
                drain_guard: None,
            };
            let reserved = SessionReply::Reserved {
                job: JobId(1),
                body: PinnedBody::from_bytes(Bytes::from_static(&[7; 1_000])),
                reservation: crate::Reservation::default(),
            };
            let replies = GroupEvent::Replies(vec![reserved], 0);
            send(Outbound::Event(
                1,
                replies,
                HeldLists::new(Arc::default(), 0),
            ));
            let batch = stream.next_batch().await.expect("the reply");
            let id = batch.events[0].withheld[0].id;
            assert!(stream.next_batch().now_or_never().is_none());
            assert_eq!(drain.receiver_count(), 1);

            send(Outbound::Body(pb::BodyRequest { id, is_wanted }));
            if is_wanted {
                let batch = stream.next_batch().await.expect("the body");
                assert_eq!(batch.bodies.len(), 1);
                assert_eq!(drain.receiver_count(), 1);
            }
            assert!(stream.next_batch().now_or_never().is_none());
            assert_eq!(drain.receiver_count(), 0);
        }
    }
}
