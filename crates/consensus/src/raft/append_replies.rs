//! Reads the replies on an append stream, and detects a follower that has stopped replying.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::StreamExt;
use tokio::{sync::watch, time::timeout};
use tokio_util::task::AbortOnDropHandle;
use trellis_rpc::pb::{self, append_reply::Reply};

use super::commit_notices::FollowerHints;
use crate::{TransportError, TransportResult};

pub(super) struct ReplyReader {
    pub(super) replies: futures::stream::BoxStream<'static, TransportResult<pb::AppendReply>>,
    /// The number of requests that await a reply.
    pub(super) inflight: Arc<AtomicUsize>,
    pub(super) follower: watch::Sender<FollowerHints>,
    /// The task that produces the requests. It ends when their replies are no longer read.
    pub(super) _input_task: AbortOnDropHandle<()>,
}

impl ReplyReader {
    /// Returns the next reply, or `None` at the end of the stream.
    ///
    /// This times out if a request is outstanding at the end of two consecutive periods of `limit`
    /// without a reply. A stream with no outstanding request never times out.
    pub(super) async fn next(
        &mut self,
        limit: Duration,
    ) -> Option<TransportResult<pb::AppendReply>> {
        let mut was_waiting = false;
        loop {
            match timeout(limit, self.replies.next()).await {
                Ok(Some(Ok(reply))) => {
                    if let Some(Reply::Accepted(accepted)) = &reply.reply {
                        self.follower
                            .send_if_modified(|hints| hints.update(accepted));
                    }
                    // A rejection may belong to a request with `omit_reply`, which is not counted.
                    // A mismatch is harmless, because a rejection ends the stream.
                    let awaited =
                        (self.inflight).try_update(Relaxed, Relaxed, |count| count.checked_sub(1));
                    return Some(awaited.map(|_| reply).map_err(|_| {
                        TransportError::Broken("received a reply without a matching request".into())
                    }));
                }
                Ok(Some(Err(error))) => return Some(Err(error)),
                Ok(None) => return None,
                Err(_) => {
                    let is_waiting = self.inflight.load(Relaxed) > 0;
                    if is_waiting && was_waiting {
                        return Some(Err(TransportError::Timeout));
                    }
                    was_waiting = is_waiting;
                }
            }
        }
    }
}
