//! The open links to nodes of other groups, and the sessions on each.
//!
//! Lock order: the pool, then the sessions of a link.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::mpsc;
use trellis_rpc::pb;

use super::{bodies::BodyReceiver, codec};
use crate::{
    CloseReason,
    router::{EventCallback, GroupEvent, GroupSessionEnd},
};

/// The open links, by node address.
#[derive(Default)]
pub(crate) struct LinkPool(pub(super) Mutex<HashMap<String, Arc<Link>>>);

pub(super) struct Link {
    pub(super) requests: mpsc::UnboundedSender<pb::LinkRequest>,
    /// `None` once the link has closed.
    pub(super) sessions: Mutex<Option<SessionCallbacks>>,
    pub(super) bodies: Arc<BodyReceiver>,
    /// The jobs that clients have been given, until the next batch confirms them.
    pub(super) received: Mutex<Vec<pb::ReceivedJob>>,
}

#[derive(Default)]
pub(super) struct SessionCallbacks {
    pub(super) last_id: u64,
    /// The event callback of each session, by its ID on this link.
    pub(super) by_id: HashMap<u64, EventCallback>,
}

impl Link {
    pub(super) fn new(
        sessions: Option<SessionCallbacks>,
        window_bytes: u64,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<pb::LinkRequest>) {
        let (requests, queued) = mpsc::unbounded_channel();
        let sessions = Mutex::new(sessions);
        let bodies = BodyReceiver::new(window_bytes, requests.clone());
        let link = Self {
            requests,
            sessions,
            bodies,
            received: Mutex::default(),
        };
        (Arc::new(link), queued)
    }

    pub(super) fn add_session(&self, on_event: &EventCallback) -> Option<u64> {
        let mut sessions = self.sessions.lock();
        let sessions = sessions.as_mut()?;
        sessions.last_id += 1;
        sessions.by_id.insert(sessions.last_id, on_event.clone());
        Some(sessions.last_id)
    }

    /// Closes the link if it has no sessions or bodies, and returns whether it is closed.
    pub(super) fn close_if_idle(&self) -> bool {
        let mut sessions = self.sessions.lock();
        let is_idle = sessions
            .as_ref()
            .is_none_or(|sessions| sessions.by_id.is_empty() && !self.bodies.is_in_use());
        if is_idle {
            *sessions = None;
        }
        is_idle
    }

    /// Delivers events to their sessions. Returns whether the remote node closed one with
    /// `Drained`, which means that new sessions should use another node.
    pub(super) fn dispatch(&self, batch: pb::LinkEventBatch) -> bool {
        for fetched in batch.bodies {
            self.bodies.on_fetched(fetched);
        }
        let mut sessions = self.sessions.lock();
        let Some(sessions) = &mut *sessions else {
            return false;
        };
        let mut is_draining = false;
        for pb::LinkEvent {
            session,
            event,
            withheld,
        } in batch.events
        {
            let event = event.and_then(codec::decode_group_event);
            let mut event = event.unwrap_or(GroupEvent::Ended(GroupSessionEnd::Lost));
            if let GroupEvent::Replies(replies, _) = &mut event {
                self.bodies.on_replies(replies, &withheld);
            }
            is_draining |= matches!(
                event,
                GroupEvent::Ended(GroupSessionEnd::Closed(CloseReason::Drained))
            );
            let on_event = match event {
                GroupEvent::Ended(_) => sessions.by_id.remove(&session),
                _ => sessions.by_id.get(&session).cloned(),
            };
            if let Some(on_event) = on_event {
                on_event(event);
            }
        }
        is_draining
    }
}
