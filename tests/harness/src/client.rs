//! A test client that submits beanstalkd requests directly to a data plane and receives the replies
//! as text.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};
use trellis_node::{CloseReason, DataPlane, ReplySink, Session, SessionReply, SessionRequest};
use trellis_types::{JobId, Priority, Seconds, TubeName};
pub use trellis_wire::beanstalk::Request;

use crate::WAIT_TIMEOUT;

#[derive(Default)]
struct Inbox {
    replies: Mutex<Vec<String>>,
    wakeup: Notify,
}

struct InboxSink(Arc<Inbox>);

impl ReplySink for InboxSink {
    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        self.0
            .replies
            .lock()
            .extend(replies.drain(..).map(|reply| format_reply(&reply)));
        self.0.wakeup.notify_one();
    }

    fn close(&self, reason: CloseReason) {
        self.0.replies.lock().push(format!("closed: {reason:?}"));
        self.0.wakeup.notify_one();
    }
}

fn format_reply(reply: &SessionReply) -> String {
    let read = |body: &trellis_node::PinnedBody| {
        let body = body.read().expect("a body");
        String::from_utf8_lossy(&body).into_owned()
    };
    match reply {
        SessionReply::Inserted(job) => format!("inserted {job}"),
        SessionReply::Reserved { job, body, .. } => format!("reserved {job} {}", read(body)),
        SessionReply::Found { job, body } => format!("found {job} {}", read(body)),
        SessionReply::Using(tube) => format!("using {tube}"),
        SessionReply::Watching(count) => format!("watching {count}"),
        other => format!("{other:?}"),
    }
}

pub struct Client {
    pub session: Session,
    inbox: Arc<Inbox>,
}

impl Client {
    pub fn connect(data_plane: &DataPlane) -> Self {
        let inbox = Arc::new(Inbox::default());
        let session = data_plane.connect(Arc::new(InboxSink(inbox.clone())));
        let session = session.expect("a session");
        Self { session, inbox }
    }

    pub fn send(&self, requests: impl IntoIterator<Item = Request>) {
        let mut batch = requests
            .into_iter()
            .map(SessionRequest::Beanstalk)
            .collect();
        self.session.submit(&mut batch);
    }

    /// Waits for the next `count` replies. Panics after [`WAIT_TIMEOUT`].
    pub async fn receive_many(&self, count: usize) -> Vec<String> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            {
                let mut replies = self.inbox.replies.lock();
                if replies.len() >= count {
                    return replies.drain(..count).collect();
                }
            }
            let wakeup = self.inbox.wakeup.notified();
            if tokio::time::timeout_at(deadline, wakeup).await.is_err() {
                panic!(
                    "timed out waiting for {count} replies; received: {:?}",
                    self.inbox.replies.lock()
                );
            }
        }
    }

    pub async fn receive(&self) -> String {
        self.receive_many(1).await.remove(0)
    }

    /// Returns the replies that have arrived and have not been consumed, without waiting.
    pub fn unread_replies(&self) -> Vec<String> {
        self.inbox.replies.lock().clone()
    }

    /// Sends a request and waits for the next reply.
    pub async fn call(&self, request: Request) -> String {
        self.send([request]);
        self.receive().await
    }
}

pub fn put(body: impl Into<Bytes>) -> Request {
    put_with(body, 0, 60)
}

pub fn put_with(body: impl Into<Bytes>, delay: u32, ttr: u32) -> Request {
    Request::Put {
        priority: Priority(0),
        delay: Seconds(delay),
        ttr: Seconds(ttr),
        body: body.into(),
    }
}

pub const RESERVE: Request = Request::Reserve;
pub const POLL: Request = Request::ReserveWithTimeout(Seconds(0));

pub fn delete(job: u64) -> Request {
    Request::Delete(JobId(job))
}

pub fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a valid tube name")
}
