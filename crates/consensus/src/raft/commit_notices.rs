//! Reduces the cost of *commit notices*, the append requests that only advance the commit position.
//!
//! openraft sends such a notice to every follower after each commit. The reply gives the leader no new information, so
//! the leader asks a follower that supports this to omit it. A follower without waiting clients can also learn of the
//! commit from the next entry, so its notice is delayed briefly, and dropped if another request follows. See design 15.

use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use tokio::{sync::watch, time::sleep};
use trellis_rpc::pb::{self, append_reply::Accepted};

/// How long a notice to an idle follower waits for a later request that makes it unnecessary.
const NOTICE_DELAY_MAX: Duration = Duration::from_millis(2);
/// A follower counts as idle after this many consecutive replies that report no waiting client. A single such reply may
/// fall between two requests of a busy client.
const IDLE_REPLIES_MIN: u32 = 16;

/// What a follower has reported about itself on one replication stream. The default is correct for a follower of an
/// earlier release, which reports nothing.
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
            idle_replies: match reply.is_idle {
                true => IDLE_REPLIES_MIN.min(self.idle_replies + 1),
                false => 0,
            },
        };
        std::mem::replace(self, updated) != updated
    }

    fn is_idle(&self) -> bool {
        self.idle_replies == IDLE_REPLIES_MIN
    }
}

/// Delays the commit notices in `requests` while the follower is idle, and drops those that a later request replaces.
/// The remaining notices ask for no reply if the follower supports that. All other requests pass unchanged.
///
/// `config_index` is the index of the last entry that changed queue settings, documents such as tokens, or the routing
/// table. Its notice is not delayed, because a follower reads these from its local state, and the client that changed
/// one may use that follower next.
pub(super) fn coalesce(
    requests: impl Stream<Item = pb::AppendRequest> + Send + Unpin + 'static,
    follower: watch::Receiver<FollowerHints>,
    config_index: watch::Receiver<u64>,
) -> impl Stream<Item = pb::AppendRequest> + Send + 'static {
    let notices = NoticeFilter {
        requests: requests.fuse(),
        follower,
        config_index,
        committed: None,
    };
    stream::unfold(notices, |mut notices| async {
        Some((notices.next().await?, notices))
    })
}

struct NoticeFilter<S> {
    requests: S,
    follower: watch::Receiver<FollowerHints>,
    config_index: watch::Receiver<u64>,
    /// The commit position of the previous request.
    committed: Option<pb::LogId>,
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
            let mut delay = std::pin::pin!(sleep(NOTICE_DELAY_MAX));
            while is_notice(&request) {
                tokio::select! {
                    biased;
                    _ = self.follower.wait_for(|follower| !follower.is_idle()) => break,
                    _ = self.config_index.wait_for(|index| *index > sent_index) => break,
                    () = &mut delay => break,
                    // The next request carries the same or a later commit position, so it replaces the notice.
                    next = self.requests.next() => match next {
                        Some(next) => request = next,
                        None => break,
                    },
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
    use tokio::time::Instant;

    use super::*;

    struct Pipeline {
        input: mpsc::UnboundedSender<pb::AppendRequest>,
        follower: watch::Sender<FollowerHints>,
        config_index: watch::Sender<u64>,
        output: BoxStream<'static, pb::AppendRequest>,
    }

    impl Pipeline {
        fn new() -> Self {
            let ((input, requests), follower) = (mpsc::unbounded(), watch::Sender::default());
            let config_index = watch::Sender::default();
            let output = coalesce(requests, follower.subscribe(), config_index.subscribe()).boxed();
            Self {
                input,
                follower,
                config_index,
                output,
            }
        }

        fn reply(&self, times: u32, is_idle: bool) {
            let reply = Accepted {
                matched: None,
                can_omit_replies: true,
                is_idle,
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

        /// Returns the commit index and `omit_reply` flag of the next request, if one is ready without waiting.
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
        pipeline.config_index.send_replace(5);
        assert_eq!(pipeline.ready(), Some((5, true)));

        pipeline.send(6, 0);
        assert_eq!(pipeline.ready(), None);
        pipeline.reply(1, false);
        assert_eq!(pipeline.ready(), Some((6, true)));
    }
}
