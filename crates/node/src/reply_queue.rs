use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{SessionReply, spare_capacity::SpareCapacity as _};

/// One connection's way out, implemented by a door.
pub trait ReplySink: Send + Sync {
    /// Takes answers, in the order of the commands. Called at most once per connection and apply
    /// round, from the apply task or inline from [`Session::submit`](crate::Session::submit), so
    /// it must not block: encode and try to write, and leave the rest to the connection's task.
    fn deliver(&self, replies: &mut Vec<SessionReply>);

    /// The session is over; called once, after the last `deliver`.
    fn close(&self, reason: CloseReason);

    /// Whether the client has shut its sending side or is gone, though the door may not have said so yet.
    /// Asked before a client that waits is given a job, so it must not block.
    fn has_hung_up(&self) -> bool {
        false
    }

    /// The client's IP address, if it has one.
    fn address(&self) -> Option<IpAddr> {
        None
    }
}

/// Why a session is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CloseReason {
    /// The client said `quit`.
    Quit,
    /// The client shut its sending side and everything is answered.
    HalfClosed,
    /// The outcome of a command is unknown (design 9).
    OutcomeUnknown,
    /// This node lost the cluster; its sessions are over there too.
    Fenced,
    /// This node stops in good order.
    Drained,
}

/// What lies between the origin's lock and a sink: answers queue up under the lock and are
/// delivered outside of it, in order whoever delivers.
pub(crate) struct ReplyQueue {
    sink: Arc<dyn ReplySink>,
    pending: Mutex<PendingReplies>,
    /// Held by whoever delivers; the buffer goes back and forth so that it is allocated once.
    delivery_buffer: Mutex<Vec<SessionReply>>,
    /// Whether the door must not read more of this connection now.
    full: AtomicBool,
    not_full: Notify,
}

#[derive(Default)]
struct PendingReplies {
    replies: Vec<SessionReply>,
    close_reason: Option<CloseReason>,
    /// Whether somebody is going to deliver.
    delivery_scheduled: bool,
}

impl ReplyQueue {
    pub(crate) fn new(sink: Arc<dyn ReplySink>) -> Arc<Self> {
        Arc::new(Self {
            sink,
            pending: Mutex::default(),
            delivery_buffer: Mutex::default(),
            full: AtomicBool::new(false),
            not_full: Notify::new(),
        })
    }

    /// Queues answers; whether the caller has to see to it that they are delivered.
    pub(crate) fn push(&self, replies: impl Iterator<Item = SessionReply>) -> bool {
        let mut pending = self.pending.lock();
        pending.replies.extend(replies);
        !std::mem::replace(&mut pending.delivery_scheduled, true)
    }

    /// Queues the end; whether the caller has to see to it that it is delivered.
    pub(crate) fn push_close(&self, reason: CloseReason) -> bool {
        let mut pending = self.pending.lock();
        pending.close_reason.get_or_insert(reason);
        !std::mem::replace(&mut pending.delivery_scheduled, true)
    }

    /// Gives the sink what is queued. Never called under the origin's lock. Somebody who delivers
    /// already is not waited for: he comes back for what was queued meanwhile.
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

    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.sink.address()
    }

    pub(crate) fn set_full(&self, full: bool) {
        if self.full.swap(full, Ordering::Relaxed) && !full {
            self.not_full.notify_one();
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Returns when the line may have stopped being full.
    pub(crate) async fn wait_not_full(&self) {
        self.not_full.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;

    use super::*;

    /// A door that submits from within `deliver`, so that the line is delivered in itself.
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
