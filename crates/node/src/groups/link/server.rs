//! Serves the sessions that a node of another group multiplexes over one stream. `client` is the other end.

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

use super::{
    client::BATCH_BYTES,
    codec,
    session::{EventCallback, LegSession},
};
use crate::{
    Answer, CloseReason, Core,
    groups::{LegEnd, LegEvent, LegRequest},
    origin::{Origin, Phase},
};

/// How long reservations outlive a broken stream. The other node closes its clients' connections within four
/// seconds of losing contact, and their jobs must not go to other clients before that.
const GRACE_MS: u64 = 3_000;

/// An event and the id of its session.
type SessionEvent = (u64, LegEvent);

struct Sessions {
    core: Core,
    events: mpsc::UnboundedSender<SessionEvent>,
    /// `None` marks a session that has ended. The other node has been notified or soon will be.
    all: HashMap<u64, Option<LegSession>>,
}

/// Serves a node's sessions until either side ends the stream.
pub(crate) fn serve(
    core: &Core,
    mut ups: Streaming<pb::LinkUps>,
) -> Result<BoxStream<'static, Result<pb::LinkDowns, Status>>, Status> {
    if !matches!(core.0.with_origin(|origin| origin.phase()), Phase::Open(_)) {
        return Err(Status::unavailable("this node is not serving clients"));
    }
    let (events, queued) = mpsc::unbounded_channel();
    let mut sessions = Sessions {
        core: core.clone(),
        events,
        all: HashMap::new(),
    };
    tokio::spawn(async move {
        loop {
            match ups.message().await {
                Ok(Some(message)) => message.ups.into_iter().for_each(|up| sessions.handle(up)),
                Ok(None) => return,
                Err(_) => {
                    sessions.core.report_incident();
                    // Orphaned reservations last long enough, and their workers can take them over at once.
                    let origin = |origin: &mut Origin| {
                        origin.orphans_reservations() && origin.keep_ms >= GRACE_MS
                    };
                    if sessions.core.0.with_origin(origin) {
                        return;
                    }
                    for leg in sessions.all.values_mut().flatten() {
                        leg.handle(LegRequest::HalfClose);
                    }
                    tokio::time::sleep(Duration::from_millis(GRACE_MS)).await;
                    return;
                }
            }
        }
    });
    let downs = unfold(queued, |mut queued| async {
        let downs = next_batch(&mut queued).await?;
        Some((Ok(downs), queued))
    });
    Ok(downs.boxed())
}

impl Sessions {
    fn handle(&mut self, message: pb::SessionUp) {
        let Some(up) = message.up else {
            if let Some(Some(leg)) = self.all.remove(&message.session)
                && message.disconnected
            {
                leg.disconnect();
            }
            return;
        };
        let on_event = event_callback(&self.events, message.session);
        let leg = match self.all.entry(message.session) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let address = message.address.parse().ok();
                let leg = LegSession::open(&self.core, None, address, on_event.clone());
                if leg.is_err() {
                    // Nothing was executed, so the client can retry on another node.
                    on_event(LegEvent::Ended(LegEnd::Closed(CloseReason::Drained)));
                }
                new.insert(leg.ok())
            }
        };
        match (codec::decode_leg_request(up), leg) {
            (Some(up), Some(leg)) => leg.handle(up),
            // The request comes from a newer version and cannot be decoded.
            (None, leg) => {
                if leg.take().is_some() {
                    on_event(LegEvent::Ended(LegEnd::Lost));
                }
            }
            (Some(_), None) => {}
        }
    }
}

/// Returns the callback that queues a session's events. Send errors are ignored, because the inbound stream
/// also reports that the peer is gone.
fn event_callback(events: &mpsc::UnboundedSender<SessionEvent>, session: u64) -> EventCallback {
    let events = events.clone();
    Arc::new(move |down| match down {
        LegEvent::Answers(answers, version) => {
            let (mut part, mut bytes) = (Vec::new(), 0);
            for answer in answers {
                bytes += body_bytes(&answer);
                part.push(answer);
                if bytes >= BATCH_BYTES {
                    let _ = events.send((
                        session,
                        LegEvent::Answers(std::mem::take(&mut part), version),
                    ));
                    bytes = 0;
                }
            }
            if !part.is_empty() {
                let _ = events.send((session, LegEvent::Answers(part, version)));
            }
        }
        other => drop(events.send((session, other))),
    })
}

/// Waits for an event and batches it with the others that are already queued.
async fn next_batch(queued: &mut mpsc::UnboundedReceiver<SessionEvent>) -> Option<pb::LinkDowns> {
    let first = queued.recv().await?;
    let mut bytes = event_bytes(&first);
    let mut all = vec![first];
    while bytes < BATCH_BYTES
        && let Ok(next) = queued.try_recv()
    {
        bytes += event_bytes(&next);
        all.push(next);
    }
    if !all.iter().any(has_body_on_disk) {
        return Some(encode(all));
    }
    // An error means that the process is shutting down.
    blocking(move || Ok(encode(all))).await.ok()
}

fn encode(all: Vec<SessionEvent>) -> pb::LinkDowns {
    let downs = all.into_iter().map(|(session, down)| pb::SessionDown {
        session,
        down: Some(codec::encode_leg_event(down)),
    });
    pb::LinkDowns {
        downs: downs.collect(),
    }
}

fn event_bytes((_, down): &SessionEvent) -> usize {
    match down {
        LegEvent::Answers(answers, _) => answers.iter().map(body_bytes).sum(),
        _ => 16,
    }
}

fn body_bytes(answer: &Answer) -> usize {
    match answer {
        Answer::Reserved { body, .. } | Answer::Found { body, .. } => 16 + body.bytes() as usize,
        _ => 16,
    }
}

fn has_body_on_disk((_, down): &SessionEvent) -> bool {
    let LegEvent::Answers(answers, _) = down else {
        return false;
    };
    answers.iter().any(|answer| match answer {
        Answer::Reserved { body, .. } | Answer::Found { body, .. } => body.ready().is_none(),
        _ => false,
    })
}
