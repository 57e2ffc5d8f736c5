//! Flow control for the job bodies in the replies on a link (ADR 0039).
//!
//! The client end grants a window of bytes, and each batch of requests renews it. A body that fits
//! is sent with its reply. Any other body is withheld: the server end keeps it pinned, and the
//! frontend fetches it like a body on disk. The replies themselves never wait, so a client that
//! does not read cannot block the link.

use std::{
    collections::HashMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use trellis_consensus::BodySource;
use trellis_rpc::pb;
use trellis_types::limits;

use crate::{PinnedBody, Reservation, SessionReply};

/// A body of up to this size is never withheld, because its pins would take as much memory.
const ALWAYS_SENT_BYTES: u32 = 256;

/// How long after an answered request a reservation is certain to outlast a broken link. It must be
/// shorter than the grace period in `link::server`.
const TRUSTED_AGE_MAX: Duration = Duration::from_secs(2);

/// Receives a fetched body, or `None` if the other node cannot provide it.
type FetchWaiter = oneshot::Sender<Option<Bytes>>;

/// The server end's count of the bodies that it has sent, and the bodies that it withholds.
#[derive(Default)]
pub(super) struct BodySender {
    /// The limit on `sent_bytes`. The other end raises it as it frees bodies.
    pub(super) limit: u64,
    sent_bytes: u64,
    last_id: u64,
    withheld: HashMap<u64, (PinnedBody, Option<Reservation>)>,
}

impl BodySender {
    /// Removes the bodies that do not fit into the window from `replies`, and describes them.
    pub(super) fn withhold(&mut self, replies: &mut [SessionReply]) -> Vec<pb::WithheldBody> {
        let mut withheld = Vec::new();
        for (index, reply) in (0_u32..).zip(replies) {
            let reservation = match reply {
                SessionReply::Reserved { reservation, .. } => Some(reservation.clone()),
                _ => None,
            };
            let Some(body) = body_mut(reply) else {
                continue;
            };
            let length = body.bytes();
            let sent_bytes = self.sent_bytes + u64::from(length);
            if length <= ALWAYS_SENT_BYTES || sent_bytes <= self.limit {
                self.sent_bytes = sent_bytes;
                continue;
            }
            self.last_id += 1;
            let body = std::mem::replace(body, PinnedBody::from_bytes(Bytes::new()));
            self.withheld.insert(self.last_id, (body, reservation));
            withheld.push(pb::WithheldBody {
                reply: index,
                id: self.last_id,
                length,
            });
        }
        withheld
    }

    pub(super) fn is_withholding(&self) -> bool {
        !self.withheld.is_empty()
    }

    /// Returns `None` for a job whose reservation has ended. The other node then closes its
    /// client's connection.
    pub(super) fn take(&mut self, id: u64) -> Option<PinnedBody> {
        let (body, reservation) = self.withheld.remove(&id)?;
        if reservation.is_some_and(|reservation| reservation.has_ended()) {
            return None;
        }
        Some(body)
    }
}

/// The client end's count of the bodies that it holds, and its fetches in progress.
pub(super) struct BodyReceiver {
    /// The limit on the bodies that this link has received and that wait for their clients.
    window_bytes: u64,
    freed_bytes: AtomicU64,
    requests: mpsc::UnboundedSender<pb::LinkRequest>,
    /// `None` once the link has closed.
    fetches: Mutex<Option<HashMap<u64, FetchWaiter>>>,
}

impl BodyReceiver {
    pub(super) fn new(
        window_bytes: u64,
        requests: mpsc::UnboundedSender<pb::LinkRequest>,
    ) -> Arc<Self> {
        Arc::new(Self {
            window_bytes,
            freed_bytes: AtomicU64::new(0),
            requests,
            fetches: Mutex::new(Some(HashMap::new())),
        })
    }

    /// Returns the value for [`BodySender::limit`].
    pub(super) fn limit(&self) -> u64 {
        self.freed_bytes.load(Ordering::Relaxed) + self.window_bytes
    }

    /// Whether any reply still refers to a body of this link.
    pub(super) fn is_in_use(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 1
    }

    /// Counts the bodies in `replies`, and gives each reply with a withheld body a handle to it.
    pub(super) fn on_replies(
        self: &Arc<Self>,
        replies: &mut [SessionReply],
        withheld: &[pb::WithheldBody],
    ) {
        let mut withheld = withheld.iter().peekable();
        for (index, reply) in (0_u32..).zip(replies) {
            let Some(missing) = withheld.next_if(|missing| missing.reply == index) else {
                self.count_body(reply);
                continue;
            };
            let source = RemoteBody {
                receiver: Arc::clone(self),
                id: Some(missing.id),
                is_reserved: matches!(reply, SessionReply::Reserved { .. }),
            };
            if let Some(body) = body_mut(reply) {
                *body = PinnedBody::from_source(missing.length, source);
            }
        }
    }

    fn count_body(self: &Arc<Self>, reply: &mut SessionReply) {
        let Some(body) = body_mut(reply) else {
            return;
        };
        let Some(content) = body.in_memory() else {
            return;
        };
        let length = body.bytes();
        let source = ReceivedBody {
            receiver: Arc::clone(self),
            content: detach(content),
        };
        *body = PinnedBody::from_source(length, source);
    }

    pub(super) fn on_fetched(&self, fetched: pb::FetchedBody) {
        let waiter = self
            .fetches
            .lock()
            .as_mut()
            .and_then(|fetches| fetches.remove(&fetched.id));
        if let Some(waiter) = waiter {
            // The client may have disconnected meanwhile.
            let _ = waiter.send(fetched.body.map(detach));
        }
    }

    /// Fails all present and future fetches.
    pub(super) fn close(&self) {
        *self.fetches.lock() = None;
    }

    fn fetch(&self, id: u64) -> oneshot::Receiver<Option<Bytes>> {
        let (waiter, fetched) = oneshot::channel();
        if let Some(fetches) = self.fetches.lock().as_mut() {
            fetches.insert(id, waiter);
        }
        self.request(id, true);
        fetched
    }

    fn request(&self, id: u64, is_wanted: bool) {
        // If the link has closed, the other node has released the body already.
        let _ = self.requests.send(pb::LinkRequest {
            body: Some(pb::BodyRequest { id, is_wanted }),
            ..pb::LinkRequest::default()
        });
    }
}

/// A body that arrived with its reply. It occupies the window until it is dropped.
struct ReceivedBody {
    receiver: Arc<BodyReceiver>,
    content: Bytes,
}

impl BodySource for ReceivedBody {
    fn in_memory(&self) -> Option<Bytes> {
        Some(self.content.clone())
    }

    fn holds_memory(&self) -> bool {
        // The window covers this body, so the frontend must not count it.
        false
    }

    fn read(&self) -> io::Result<Bytes> {
        Ok(self.content.clone())
    }
}

impl Drop for ReceivedBody {
    fn drop(&mut self) {
        let bytes = self.content.len() as u64;
        self.receiver
            .freed_bytes
            .fetch_add(bytes, Ordering::Relaxed);
    }
}

/// A handle to a withheld body. Dropping it releases the body on the other node.
struct RemoteBody {
    receiver: Arc<BodyReceiver>,
    /// `None` once the body has been requested.
    id: Option<u64>,
    is_reserved: bool,
}

impl BodySource for RemoteBody {
    fn in_memory(&self) -> Option<Bytes> {
        None
    }

    fn read(&self) -> io::Result<Bytes> {
        Err(io::Error::other(
            "the body has not been fetched from its shard",
        ))
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn download(&mut self) -> Option<BoxFuture<'static, io::Result<Bytes>>> {
        let id = self.id.take()?;
        let is_reserved = self.is_reserved;
        // This reference also keeps the link from being closed as idle.
        let receiver = Arc::clone(&self.receiver);
        let mut sent_at = Instant::now();
        let fetched = receiver.fetch(id);
        let download = async move {
            let body = fetched.await.map_err(io::Error::other)?;
            // If this node has stalled, the link may have broken since the body was sent, and
            // another client may have the job. A repeated fetch returns no body, but a prompt
            // answer proves that the link is intact.
            while is_reserved && sent_at.elapsed() >= TRUSTED_AGE_MAX {
                sent_at = Instant::now();
                receiver.fetch(id).await.map_err(io::Error::other)?;
            }
            body.ok_or_else(|| io::Error::other("the other shard cannot provide the body"))
        };
        Some(download.boxed())
    }
}

impl Drop for RemoteBody {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.receiver.request(id, false);
        }
    }
}

fn body_mut(reply: &mut SessionReply) -> Option<&mut PinnedBody> {
    if let SessionReply::Reserved { body, .. } | SessionReply::Found { body, .. } = reply {
        Some(body)
    } else {
        None
    }
}

/// Copies a decoded body, which would otherwise keep its whole batch in memory. A large body makes
/// up most of its batch, and is not copied.
fn detach(body: Bytes) -> Bytes {
    if body.len() > limits::ORDINARY_BODY_BYTES_MAX {
        body
    } else {
        Bytes::copy_from_slice(&body)
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::JobId;

    use super::*;

    const BODY: &[u8] = &[7; 1_000];

    /// Both ends of a link whose window holds two bodies.
    struct Ends {
        sender: BodySender,
        receiver: Arc<BodyReceiver>,
        requests: mpsc::UnboundedReceiver<pb::LinkRequest>,
    }

    impl Ends {
        fn new() -> Self {
            let (queue, requests) = mpsc::unbounded_channel();
            Self {
                sender: BodySender::default(),
                receiver: BodyReceiver::new(2_000, queue),
                requests,
            }
        }

        /// Returns the body of a peek.
        fn peek(&mut self) -> PinnedBody {
            let body = PinnedBody::from_bytes(Bytes::from_static(BODY));
            let mut replies = [
                SessionReply::Deleted,
                SessionReply::Found {
                    job: JobId(1),
                    body,
                },
            ];
            let withheld = self.sender.withhold(&mut replies);
            self.receiver.on_replies(&mut replies, &withheld);
            match replies {
                [_, SessionReply::Found { body, .. }] => body,
                _ => panic!("the reply keeps its kind"),
            }
        }

        fn serve_requests(&mut self) {
            self.sender.limit = self.receiver.limit();
            while let Ok(request) = self.requests.try_recv() {
                let pb::BodyRequest { id, is_wanted } = request.body.expect("a request for a body");
                let body = self.sender.take(id).and_then(|body| body.in_memory());
                if is_wanted {
                    self.receiver.on_fetched(pb::FetchedBody { id, body });
                }
            }
        }
    }

    #[tokio::test]
    async fn bodies_beyond_the_window_stay_until_they_are_fetched_or_dropped() {
        let mut ends = Ends::new();
        ends.serve_requests();
        let bodies = [(); 4].map(|()| ends.peek());
        assert_eq!(
            bodies.each_ref().map(PinnedBody::is_remote),
            [false, false, true, true]
        );
        let [first, _second, wanted, unwanted] = bodies;
        let fetching = wanted.into_local();
        drop(unwanted);
        drop(first);
        ends.serve_requests();
        let fetched = fetching.await.expect("the link is open");
        assert_eq!(fetched.in_memory(), Some(Bytes::from_static(BODY)));
        assert!(ends.sender.withheld.is_empty());

        let bodies = [(); 2].map(|()| ends.peek());
        assert_eq!(bodies.each_ref().map(PinnedBody::is_remote), [false, true]);
    }

    #[tokio::test]
    async fn fetches_fail_when_the_link_closes() {
        let mut ends = Ends::new();
        let early = ends.peek().into_local();
        let late = ends.peek();
        assert!(ends.receiver.is_in_use());
        ends.receiver.close();
        assert!(early.await.is_err());
        assert!(late.into_local().await.is_err());
        assert!(!ends.receiver.is_in_use());
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_reserved_body_is_delivered_only_if_the_link_still_answers() {
        for is_intact in [true, false] {
            let mut ends = Ends::new();
            let body = PinnedBody::from_bytes(Bytes::from_static(BODY));
            let job = JobId(1);
            let reservation = Reservation::default();
            let mut replies = [SessionReply::Reserved {
                job,
                body,
                reservation,
            }];
            let withheld = ends.sender.withhold(&mut replies);
            ends.receiver.on_replies(&mut replies, &withheld);
            let [SessionReply::Reserved { body, .. }] = replies else {
                panic!("the reply keeps its kind");
            };
            let mut fetching = body.into_local().boxed();
            ends.serve_requests();
            tokio::time::advance(TRUSTED_AGE_MAX).await;
            assert!(fetching.as_mut().now_or_never().is_none());
            if is_intact {
                ends.serve_requests();
            } else {
                ends.receiver.close();
            }
            assert_eq!(fetching.await.is_ok(), is_intact);
        }
    }

    #[test]
    fn a_withheld_job_is_not_sent_after_its_reservation_has_ended() {
        let mut ends = Ends::new();
        let reservations = [Reservation::default(), Reservation::default()];
        let mut replies = reservations
            .clone()
            .map(|reservation| SessionReply::Reserved {
                job: JobId(1),
                body: PinnedBody::from_bytes(Bytes::from_static(BODY)),
                reservation,
            });
        let withheld = ends.sender.withhold(&mut replies);
        reservations[0].end();
        assert!(ends.sender.take(withheld[0].id).is_none());
        assert!(ends.sender.take(withheld[1].id).is_some());
        assert!(!ends.sender.is_withholding());
    }
}
