//! Reduces the cost of *commit notices*, the append requests that only advance the commit position.
//!
//! openraft sends such a notice to every follower after each commit. Most entries do not concern a
//! given follower: they carry none of its batches and deliver nothing to its clients. The leader
//! knows this once it has applied the entry ([`NeededCommits`]). It holds the other notices back,
//! and drops them if another request follows, because every request carries the commit position.
//!
//! The reply to a notice gives the leader no new information, so it asks a follower that supports
//! this to omit it. See design 15.

use std::{collections::BTreeMap, pin::Pin, time::Duration};

use futures::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, Sleep, sleep},
};
use trellis_rpc::pb::{self, append_reply::Accepted};
use trellis_types::NodeId;

/// The longest time for which a notice is held back. It bounds the age of a follower's local reads.
const NOTICE_DELAY_MAX: Duration = Duration::from_millis(10);

/// A follower counts as idle after this many consecutive replies with `is_idle`. A single such
/// reply may fall between two requests of a busy client.
const IDLE_REPLIES_MIN: u32 = 16;

/// What a follower has reported about itself on one replication stream. The default is correct for
/// a follower that has reported nothing yet.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct FollowerHints {
    can_omit_replies: bool,
    idle_replies: u32,
}

impl FollowerHints {
    /// Takes the hints from `reply`, and returns whether they changed this value.
    pub(super) fn update(&mut self, reply: &Accepted) -> bool {
        let updated = Self {
            can_omit_replies: reply.can_omit_replies,
            idle_replies: if reply.is_idle {
                IDLE_REPLIES_MIN.min(self.idle_replies + 1)
            } else {
                0
            },
        };
        std::mem::replace(self, updated) != updated
    }

    fn is_idle(&self) -> bool {
        self.idle_replies == IDLE_REPLIES_MIN
    }
}

/// For each follower, the index of the latest entry whose commit it must learn of without delay.
#[derive(Default)]
pub(crate) struct NeededCommits(Mutex<BTreeMap<NodeId, watch::Sender<u64>>>);

impl NeededCommits {
    pub(super) fn subscribe(&self, follower: NodeId) -> watch::Receiver<u64> {
        let mut followers = self.0.lock();
        followers.retain(|_, needed| !needed.is_closed());
        followers.entry(follower).or_default().subscribe()
    }

    /// Records that the followers that `is_concerned` selects need the entry at `index`.
    pub(crate) fn raise(&self, index: u64, is_concerned: impl Fn(NodeId) -> bool) {
        for (follower, needed) in self.0.lock().iter() {
            if !needed.is_closed() && *needed.borrow() < index && is_concerned(*follower) {
                needed.send_replace(index);
            }
        }
    }
}

/// Holds back the commit notices in `requests` while the follower is idle and has been told of the
/// entry `needed`, and drops those that a later request replaces. The remaining notices ask for no
/// reply if the follower supports that. All other requests pass unchanged.
pub(super) fn coalesce(
    requests: impl Stream<Item = pb::AppendRequest> + Send + Unpin + 'static,
    follower: watch::Receiver<FollowerHints>,
    needed: watch::Receiver<u64>,
) -> impl Stream<Item = pb::AppendRequest> + Send + 'static {
    let notices = NoticeFilter {
        requests: requests.fuse(),
        follower,
        needed,
        committed: None,
        delay: Box::pin(sleep(Duration::ZERO)),
    };
    stream::unfold(notices, |mut notices| async {
        Some((notices.next().await?, notices))
    })
}

struct NoticeFilter<S> {
    requests: S,
    follower: watch::Receiver<FollowerHints>,
    needed: watch::Receiver<u64>,
    /// The commit position of the previous request.
    committed: Option<pb::LogId>,
    /// Consecutive notices share this timer until it expires, because setting one can cost a system
    /// call.
    delay: Pin<Box<Sleep>>,
}

impl<S: Stream<Item = pb::AppendRequest> + Unpin> NoticeFilter<S> {
    async fn next(&mut self) -> Option<pb::AppendRequest> {
        let mut request = self.requests.next().await?;
        let committed = self.committed;
        let is_notice = |request: &pb::AppendRequest| {
            request.entries.is_empty() && request.committed != committed
        };
        if is_notice(&request) && self.follower.borrow().is_idle() {
            let sent_index = committed.map_or(0, |committed| committed.index);
            let now = Instant::now();
            if self.delay.deadline() <= now {
                self.delay.as_mut().reset(now + NOTICE_DELAY_MAX);
            }
            while is_notice(&request) {
                tokio::select! {
                    biased;
                    // The next request carries the same or a later commit position, so it replaces
                    // the notice.
                    next = self.requests.next() => match next {
                        Some(next) => request = next,
                        None => break,
                    },
                    _ = self.needed.wait_for(|index| *index > sent_index) => break,
                    _ = self.follower.wait_for(|follower| !follower.is_idle()) => break,
                    () = &mut self.delay => break,
                }
            }
        }
        request.omit_reply = is_notice(&request) && self.follower.borrow().can_omit_replies;
        self.committed = request.committed;
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, channel::mpsc, stream::BoxStream};

    use super::*;

    const FOLLOWER: NodeId = NodeId(2);

    struct Pipeline {
        input: mpsc::UnboundedSender<pb::AppendRequest>,
        follower: watch::Sender<FollowerHints>,
        needed: NeededCommits,
        output: BoxStream<'static, pb::AppendRequest>,
    }

    impl Pipeline {
        fn new() -> Self {
            let ((input, requests), follower) = (mpsc::unbounded(), watch::Sender::default());
            let needed = NeededCommits::default();
            let output =
                coalesce(requests, follower.subscribe(), needed.subscribe(FOLLOWER)).boxed();
            Self {
                input,
                follower,
                needed,
                output,
            }
        }

        fn reply(&self, times: u32, is_idle: bool) {
            let reply = Accepted {
                matched: None,
                can_omit_replies: true,
                is_idle,
                progress: None,
            };
            for _ in 0..times {
                self.follower.send_if_modified(|hints| hints.update(&reply));
            }
        }

        fn send(&self, committed: u64, entries: usize) {
            let request = pb::AppendRequest {
                committed: Some(pb::LogId {
                    index: committed,
                    ..pb::LogId::default()
                }),
                entries: vec![bytes::Bytes::new(); entries],
                ..pb::AppendRequest::default()
            };
            self.input
                .unbounded_send(request)
                .expect("the channel is open");
        }

        /// Returns the commit index and `omit_reply` flag of the next request, if one is ready
        /// without waiting.
        fn ready(&mut self) -> Option<(u64, bool)> {
            let request = self.output.next().now_or_never()??;
            Some((request.committed?.index, request.omit_reply))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_notices_to_a_follower_that_supports_it_need_no_reply() {
        let mut pipeline = Pipeline::new();
        pipeline.send(1, 0);
        assert_eq!(pipeline.ready(), Some((1, false)));
        pipeline.reply(1, false);
        for (committed, entries, omit_reply) in [(2, 0, true), (3, 1, false), (3, 0, false)] {
            pipeline.send(committed, entries);
            assert_eq!(pipeline.ready(), Some((committed, omit_reply)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_to_an_idle_follower_waits_until_it_is_replaced_needed_or_overdue() {
        let mut pipeline = Pipeline::new();
        pipeline.reply(IDLE_REPLIES_MIN - 1, true);
        pipeline.send(1, 0);
        assert_eq!(pipeline.ready(), Some((1, true)));
        pipeline.reply(1, true);

        pipeline.send(2, 0);
        assert_eq!(pipeline.ready(), None);
        pipeline.send(2, 1);
        assert_eq!(pipeline.ready(), Some((2, false)));

        let start = Instant::now();
        pipeline.send(3, 0);
        assert_eq!(pipeline.ready(), None);
        tokio::time::advance(NOTICE_DELAY_MAX / 2).await;
        pipeline.send(4, 0);
        let sent = pipeline
            .output
            .next()
            .await
            .and_then(|value| value.committed);
        assert_eq!(
            (sent.map(|value| value.index), start.elapsed()),
            (Some(4), NOTICE_DELAY_MAX)
        );

        pipeline.send(5, 0);
        assert_eq!(pipeline.ready(), None);
        pipeline.needed.raise(5, |node| node != FOLLOWER);
        assert_eq!(pipeline.ready(), None);
        pipeline.needed.raise(5, |node| node == FOLLOWER);
        assert_eq!(pipeline.ready(), Some((5, true)));

        pipeline.send(6, 0);
        assert_eq!(pipeline.ready(), None);
        pipeline.reply(1, false);
        assert_eq!(pipeline.ready(), Some((6, true)));
    }
}
