//! Matches the replies on an append stream with their requests, and detects a follower that has
//! stopped replying.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures::StreamExt;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use trellis_rpc::pb::{self, append_reply::Reply};

use super::commit_notices::FollowerHints;
use crate::{TransportError, TransportResult};

/// The term and send time of a request that awaits its reply.
#[derive(Clone, Copy)]
pub(super) struct SentRequest {
    pub(super) term: u64,
    /// Taken just before the request was sent.
    pub(super) sent_at: Instant,
}

impl SentRequest {
    pub(super) fn now(request: &pb::AppendRequest) -> Self {
        Self {
            term: request.vote.map_or(0, |vote| vote.term),
            sent_at: Instant::now(),
        }
    }
}

/// Matches the replies on an append stream with their requests.
pub(super) struct ReplyReader {
    pub(super) replies: futures::stream::BoxStream<'static, TransportResult<pb::AppendReply>>,
    /// The requests that await a reply, oldest first.
    pub(super) inflight: Arc<Mutex<VecDeque<SentRequest>>>,
    pub(super) follower: watch::Sender<FollowerHints>,
    /// The task that produces the requests. It ends when their replies are no longer read.
    pub(super) _input_task: AbortOnDropHandle<()>,
}

impl ReplyReader {
    /// Returns the next reply and its request, or `None` at the end of the stream.
    ///
    /// This times out if a request is outstanding at the end of two consecutive periods of `limit`
    /// without a reply. A stream with no outstanding request never times out.
    pub(super) async fn next(
        &mut self,
        limit: Duration,
    ) -> Option<TransportResult<(pb::AppendReply, SentRequest)>> {
        let mut was_waiting = false;
        loop {
            match timeout(limit, self.replies.next()).await {
                Ok(Some(Ok(reply))) => {
                    if let Some(Reply::Accepted(accepted)) = &reply.reply {
                        self.follower
                            .send_if_modified(|hints| hints.update(accepted));
                    }
                    // A rejection may belong to a request with `omit_reply`, which is not in the
                    // queue. A mismatch is harmless, because a rejection ends the stream.
                    let sent = self.inflight.lock().pop_front();
                    return Some(sent.map(|sent| (reply, sent)).ok_or_else(|| {
                        TransportError::Broken("received a reply without a matching request".into())
                    }));
                }
                Ok(Some(Err(error))) => return Some(Err(error)),
                Ok(None) => return None,
                Err(_) => {
                    let is_waiting = !self.inflight.lock().is_empty();
                    if is_waiting && was_waiting {
                        return Some(Err(TransportError::Timeout));
                    }
                    was_waiting = is_waiting;
                }
            }
        }
    }
}
