//! Passes a stream of appends to openraft without waiting for their syncs.
//!
//! openraft's `stream_append` admits 64 requests per sync, so a follower with a slow disk would
//! fall behind although the leader, with the same disk, would not. With a larger window, the
//! follower shares one sync among all entries that have arrived, and applies those that the others
//! have committed meanwhile.

use futures::{FutureExt, Stream, StreamExt, future::maybe_done, stream};
use openraft::{
    Raft,
    errors::RaftError,
    raft::{AppendEntriesRequest, AppendResult},
};
use tokio::{sync::mpsc, task::unconstrained};
use tokio_util::task::AbortOnDropHandle;

use crate::raft::{StateMachine, TypeConfig};

/// The number of requests that may await a sync. The log's own queue limits the size of those
/// that it has taken.
const REQUESTS_MAX: usize = 8_192;

/// A stream waits for openraft before its first request, and again after this many bytes. While the
/// log's queue is full, neither it nor the streams that replace it can then fill openraft's.
const UNCONFIRMED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The capacity of openraft's queue of requests. It leaves room for several full streams, so that
/// no append waits for a place in it and is overtaken.
pub(crate) const API_QUEUE_CAPACITY: u64 = 8 * REQUESTS_MAX as u64;

/// Returns the results of `requests` in order, up to the first that is not accepted. Each request
/// comes with the size of its entries.
pub(crate) fn pipeline(
    raft: Raft<TypeConfig, StateMachine>,
    requests: impl Stream<Item = (AppendEntriesRequest<TypeConfig>, usize)> + Send + 'static,
) -> impl Stream<Item = Result<AppendResult<TypeConfig>, RaftError<TypeConfig>>> + Send + 'static {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    let submitter = AbortOnDropHandle::new(tokio::spawn(async move {
        let mut requests = std::pin::pin!(requests);
        let mut unconfirmed_bytes = UNCONFIRMED_BYTES_MAX;
        while let Ok(slot) = sender.reserve().await
            && let Some((request, bytes)) = requests.next().await
        {
            if unconfirmed_bytes >= UNCONFIRMED_BYTES_MAX {
                // If Raft has stopped, the append reports that.
                let _ = raft.with_raft_state(|_| ()).await;
                unconfirmed_bytes = 0;
            }
            unconfirmed_bytes += bytes;
            let raft = raft.clone();
            let mut append = Box::pin(maybe_done(
                async move { raft.append_entries(request).await },
            ));
            // The first poll puts the request in openraft's queue. Tokio must not defer that.
            unconstrained(&mut append).now_or_never();
            slot.send(append);
        }
    }));
    stream::unfold(Some((receiver, submitter)), |state| async {
        let (mut receiver, submitter) = state?;
        let mut append = receiver.recv().await?;
        append.as_mut().await;
        let result = append.as_mut().take_output()?;
        let is_accepted = matches!(result, Ok(Ok(_)));
        Some((result, is_accepted.then_some((receiver, submitter))))
    })
}
