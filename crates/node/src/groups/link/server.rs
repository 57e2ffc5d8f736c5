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
use tokio::sync::mpsc;
use tonic::{Status, Streaming};
use trellis_consensus::blocking;
use trellis_rpc::pb;
use trellis_wire::beanstalk::Request;

use super::{client::BATCH_BYTES, codec, session::GroupSession};
use crate::{
    BodyPool, CloseReason, DataPlane, SessionReply, SessionRequest,
    router::{EventCallback, GroupEvent, GroupRequest, GroupSessionEnd},
    session::{Phase, SessionTable},
};

/// How long sessions outlive a broken stream if their reservations cannot be orphaned for at least
/// as long. The other node needs up to four seconds from the loss of contact to disconnect its
/// clients, and their jobs must not be reassigned before that. This node notices the loss after two
/// seconds at the earliest, which makes five in total (ADR 0013).
const GRACE_MS: u64 = 3_000;

/// The ID of a session on this link, and one of its events.
type SessionEvent = (u64, GroupEvent);

struct ServedSessions {
    data_plane: DataPlane,
    events: mpsc::UnboundedSender<SessionEvent>,
    /// `None` marks a session that was refused or has ended. The other node has been notified, or
    /// soon will be.
    by_id: HashMap<u64, Option<GroupSession>>,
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
    };
    tokio::spawn(async move {
        loop {
            match upstream.message().await {
                Ok(Some(batch)) => batch
                    .requests
                    .into_iter()
                    .for_each(|request| sessions.handle(request)),
                Ok(None) => return,
                Err(_) => {
                    sessions.data_plane.report_incident();
                    // If the reservations will be orphaned for long enough, end the sessions now.
                    // Their workers can then take them over at once through another node
                    // (ADR 0021).
                    let table = |table: &mut SessionTable| {
                        table.orphans_reservations() && table.orphan_ms >= GRACE_MS
                    };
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
    let downstream = unfold(queued, |mut queued| async {
        let downstream = next_batch(&mut queued).await?;
        Some((Ok(downstream), queued))
    });
    Ok(downstream.boxed())
}

impl ServedSessions {
    fn handle(&mut self, message: pb::LinkRequest) {
        // A message without a request closes the session.
        let Some(request) = message.request else {
            if let Some(Some(group_session)) = self.by_id.remove(&message.session)
                && message.disconnected
            {
                group_session.disconnect();
            }
            return;
        };
        let on_event = event_callback(&self.events, message.session);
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
fn event_callback(events: &mpsc::UnboundedSender<SessionEvent>, session: u64) -> EventCallback {
    let events = events.clone();
    Arc::new(move |event| match event {
        GroupEvent::Replies(replies, version) => {
            let (mut chunk, mut bytes) = (Vec::new(), 0);
            for reply in replies {
                bytes += body_bytes(&reply);
                chunk.push(reply);
                if bytes >= BATCH_BYTES {
                    let _ = events.send((
                        session,
                        GroupEvent::Replies(std::mem::take(&mut chunk), version),
                    ));
                    bytes = 0;
                }
            }
            if !chunk.is_empty() {
                let _ = events.send((session, GroupEvent::Replies(chunk, version)));
            }
        }
        other => drop(events.send((session, other))),
    })
}

/// Waits for an event and batches it with the others that are already queued.
async fn next_batch(
    queued: &mut mpsc::UnboundedReceiver<SessionEvent>,
) -> Option<pb::LinkEventBatch> {
    let first = queued.recv().await?;
    let mut bytes = event_bytes(&first);
    let mut events = vec![first];
    while bytes < BATCH_BYTES
        && let Ok(next) = queued.try_recv()
    {
        bytes += event_bytes(&next);
        events.push(next);
    }
    if !events.iter().any(has_body_on_disk) {
        return Some(encode(events));
    }
    // An error means that the process is shutting down.
    blocking(move || Ok(encode(events))).await.ok()
}

fn encode(events: Vec<SessionEvent>) -> pb::LinkEventBatch {
    let messages = events.into_iter().map(|(session, event)| pb::LinkEvent {
        session,
        event: Some(codec::encode_group_event(event)),
    });
    pb::LinkEventBatch {
        events: messages.collect(),
    }
}

fn event_bytes((_, event): &SessionEvent) -> usize {
    match event {
        GroupEvent::Replies(replies, _) => replies.iter().map(body_bytes).sum(),
        _ => 16,
    }
}

fn body_bytes(reply: &SessionReply) -> usize {
    let body = reply.properties().body;
    16 + body.map_or(0, |body| body.bytes() as usize)
}

fn has_body_on_disk((_, event): &SessionEvent) -> bool {
    let GroupEvent::Replies(replies, _) = event else {
        return false;
    };
    let mut bodies = replies.iter().filter_map(|reply| reply.properties().body);
    bodies.any(|body| body.in_memory().is_none())
}
