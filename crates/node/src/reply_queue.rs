//! Ordered delivery of a session's replies to its frontend.
//!
//! Replies are produced under the session table's lock, but a frontend may write to a socket or
//! submit more requests when it receives them. They are therefore appended to a [`ReplyQueue`]
//! under that lock, and passed to the [`ReplySink`] after it is released. Several threads may try
//! to deliver at once. One of them delivers everything, which preserves the order, and the others
//! return without waiting.
//!
//! Lock order: `delivery_buffer`, then the session table (if the sink submits requests), then
//! `pending`.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use trellis_queue::{Protocol, WorkerInfo};

use crate::{ClientRights, SessionReply, spare_capacity::SpareCapacity as _};

/// Receives the replies of one session. Each frontend implements it.
pub trait ReplySink: Send + Sync {
    /// Takes replies, in request order.
    ///
    /// This runs on the apply task, or inside calls such as
    /// [`Session::submit`](crate::Session::submit), so it must not block. It should encode the
    /// replies, try one write, and leave the rest to the connection's task.
    fn deliver(&self, replies: &mut Vec<SessionReply>);

    /// Reports that the node has ended the session. No replies follow.
    fn close(&self, reason: CloseReason);

    /// Returns whether the client has half-closed or disconnected, even if the frontend has not
    /// reported it yet.
    ///
    /// The node checks this before it reports a job to a blocked client. The session table is
    /// locked, so this must not block.
    fn has_hung_up(&self) -> bool {
        false
    }

    /// Returns whether the client has sent a command, or a part of one, that is not submitted yet.
    /// The session table is locked, so this must not block.
    fn has_unsubmitted_input(&self) -> bool {
        false
    }

    /// The client's IP address, if it has one.
    fn address(&self) -> Option<IpAddr> {
        None
    }
}

/// Why the node ended a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CloseReason {
    /// The client sent `quit`.
    Quit,
    /// The client half-closed its connection, and all its requests are answered.
    HalfClosed,
    /// The outcome of a command is unknown (design 9).
    OutcomeUnknown,
    /// The node fenced itself (design 7.6), or the session cannot continue because a reservation
    /// was revoked or a proxy has left it.
    Fenced,
    /// The node closed the session gracefully, for example because it is draining or slow.
    Drained,
}

/// Buffers a session's replies between the session table and the [`ReplySink`].
pub(crate) struct ReplyQueue {
    sink: Arc<dyn ReplySink>,
    /// The client's rights, if it is restricted. They supply the client's name in lists of workers.
    client: Mutex<Option<Arc<ClientRights>>>,
    pending: Mutex<PendingReplies>,
    /// Locked for the duration of a delivery. It is swapped with the pending replies, so that both
    /// allocations are reused.
    delivery_buffer: Mutex<Vec<SessionReply>>,
    /// The session has too many unanswered requests, so the frontend must stop reading from its
    /// connection.
    full: AtomicBool,
    not_full: Notify,
}

#[derive(Default)]
struct PendingReplies {
    replies: Vec<SessionReply>,
    close_reason: Option<CloseReason>,
    /// Some caller has already been asked to call [`ReplyQueue::deliver`].
    delivery_scheduled: bool,
}

impl ReplyQueue {
    pub(crate) fn new(sink: Arc<dyn ReplySink>) -> Arc<Self> {
        Arc::new(Self {
            sink,
            client: Mutex::default(),
            pending: Mutex::default(),
            delivery_buffer: Mutex::default(),
            full: AtomicBool::new(false),
            not_full: Notify::new(),
        })
    }

    /// Appends replies. Returns true if the caller must arrange a call of [`Self::deliver`].
    pub(crate) fn push(&self, replies: impl Iterator<Item = SessionReply>) -> bool {
        let mut pending = self.pending.lock();
        pending.replies.extend(replies);
        !std::mem::replace(&mut pending.delivery_scheduled, true)
    }

    /// Appends the end of the session. Returns true if the caller must arrange a call of
    /// [`Self::deliver`].
    pub(crate) fn push_close(&self, reason: CloseReason) -> bool {
        let mut pending = self.pending.lock();
        pending.close_reason.get_or_insert(reason);
        !std::mem::replace(&mut pending.delivery_scheduled, true)
    }

    /// Passes the pending replies to the sink. The session table must not be locked.
    ///
    /// If a delivery is already in progress, this returns at once, and that delivery picks up the
    /// new replies.
    pub(crate) fn deliver(&self) {
        while let Some(mut buffer) = self.delivery_buffer.try_lock() {
            let close_reason = {
                let mut pending = self.pending.lock();
                std::mem::swap(&mut pending.replies, &mut *buffer);
                pending.delivery_scheduled = false;
                pending.close_reason.take()
            };
            if !buffer.is_empty() {
                self.sink.deliver(&mut buffer);
                buffer.clear();
                buffer.release_spare();
            }
            if let Some(reason) = close_reason {
                self.sink.close(reason);
            }
            drop(buffer);
            if !self.pending.lock().delivery_scheduled {
                return;
            }
        }
    }

    /// See [`ReplySink::has_hung_up`].
    pub(crate) fn has_hung_up(&self) -> bool {
        self.sink.has_hung_up()
    }

    pub(crate) fn has_unsubmitted_input(&self) -> bool {
        self.sink.has_unsubmitted_input()
    }

    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.sink.address()
    }

    /// Describes the session's client as a beanstalkd worker.
    pub(crate) fn worker(&self) -> Arc<WorkerInfo> {
        let address = self.address().map(|address| address.to_string());
        let client = self
            .client
            .lock()
            .as_ref()
            .map(|client| client.name.clone());
        Arc::new(WorkerInfo {
            protocol: Protocol::Beanstalk,
            address: address.unwrap_or_default(),
            name: String::new(),
            token: client.unwrap_or_default(),
        })
    }

    pub(crate) fn set_client(&self, client: Arc<ClientRights>) {
        *self.client.lock() = Some(client);
    }

    pub(crate) fn set_full(&self, full: bool) {
        if self.full.swap(full, Ordering::Relaxed) && !full {
            self.not_full.notify_one();
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Waits until the session may no longer be full. The caller must check again.
    pub(crate) async fn wait_not_full(&self) {
        self.not_full.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;

    use super::*;

    /// A sink that queues and delivers another reply from within `deliver`.
    #[derive(Default)]
    struct ReentrantSink {
        reply_queue: OnceLock<Arc<ReplyQueue>>,
        received: Mutex<Vec<String>>,
    }

    impl ReplySink for ReentrantSink {
        fn deliver(&self, replies: &mut Vec<SessionReply>) {
            let is_first = self.received.lock().is_empty();
            self.received
                .lock()
                .extend(replies.drain(..).map(|reply| format!("{reply:?}")));
            if is_first && let Some(reply_queue) = self.reply_queue.get() {
                reply_queue.push([SessionReply::Touched].into_iter());
                reply_queue.deliver();
            }
        }

        fn close(&self, reason: CloseReason) {
            self.received.lock().push(format!("{reason:?}"));
        }
    }

    #[test]
    fn replies_queued_during_a_delivery_follow_it_in_order() {
        let sink = Arc::new(ReentrantSink::default());
        let reply_queue = ReplyQueue::new(sink.clone());
        assert!(sink.reply_queue.set(reply_queue.clone()).is_ok());
        assert!(reply_queue.push([SessionReply::Deleted].into_iter()));
        assert!(
            !reply_queue.push([SessionReply::Released].into_iter()),
            "a delivery is already scheduled"
        );
        reply_queue.deliver();
        assert!(reply_queue.push_close(CloseReason::Quit));
        reply_queue.deliver();
        assert_eq!(
            *sink.received.lock(),
            ["Deleted", "Released", "Touched", "Quit"]
        );
    }
}
