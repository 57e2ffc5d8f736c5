use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{Stream, StreamExt, future, stream, stream::BoxStream};
use openraft::{
    Raft,
    errors::Fatal,
    raft::{
        AppendEntriesRequest, StreamAppendError, StreamAppendResult, TransferLeaderRequest,
        VoteRequest, VoteResponse,
    },
};
use parking_lot::Mutex;
use tonic::Status;
use trellis_rpc::pb::{self, append_reply::Reply};
use trellis_types::NodeId;

use crate::{
    Position,
    clocks::ElectionClocks,
    committed::CommitGuard,
    disk_quota::DiskQuota,
    raft::{
        AppliedState, Entry, LogId, StateMachine, TypeConfig, log_id_from_pb, log_id_to_pb,
        vote_from_pb, vote_to_pb,
    },
    snapshot_receive::{self, DownloadState, SharedSpaceError},
};

/// Answers Raft's messages, whatever carries them. Cheap to clone.
#[derive(Clone)]
pub struct RaftInbound(Arc<Inner>);

struct Inner {
    me: NodeId,
    raft: Raft<TypeConfig, StateMachine>,
    commit_guard: CommitGuard,
    clocks: Arc<ElectionClocks>,
    running: AtomicBool,
    /// See [`Consensus::take_entries`](crate::Consensus::take_entries).
    disk_quota: DiskQuota,
    /// See [`Consensus::distrust_state`](crate::Consensus::distrust_state).
    state_diverged: Arc<AtomicBool>,
    applied: Arc<AppliedState>,
    snapshot_stall_timeout: Duration,
    /// One snapshot at a time; what an earlier transfer has brought before it broke.
    download_state: Arc<tokio::sync::Mutex<DownloadState>>,
    snapshot_space_error: SharedSpaceError,
    is_idle: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl RaftInbound {
    pub(crate) fn new(
        me: NodeId,
        commit_guard: CommitGuard,
        clocks: Arc<ElectionClocks>,
        state_diverged: Arc<AtomicBool>,
        applied: Arc<AppliedState>,
        snapshot_stall_timeout: Duration,
    ) -> Self {
        let download_state = DownloadState::default();
        Self(Arc::new(Inner {
            snapshot_space_error: download_state.space_error(),
            download_state: Arc::new(tokio::sync::Mutex::new(download_state)),
            me,
            raft: commit_guard.raft.clone(),
            commit_guard,
            clocks,
            running: AtomicBool::new(false),
            disk_quota: DiskQuota::default(),
            state_diverged,
            applied,
            snapshot_stall_timeout,
            is_idle: OnceLock::new(),
        }))
    }

    /// Whether both answer for the same run of a node.
    pub(crate) fn is_same_instance(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn set_running(&self, running: bool) {
        self.0.running.store(running, Ordering::Release);
    }

    /// Replies to the leader report what `is_idle` returns: whether no client of this node is waiting. The leader may
    /// then delay the news of a commit. Only the first call has an effect.
    pub fn report_idle_with(&self, is_idle: impl Fn() -> bool + Send + Sync + 'static) {
        self.0.is_idle.get_or_init(|| Box::new(is_idle));
    }

    fn is_idle(&self) -> bool {
        self.0.is_idle.get().is_some_and(|is_idle| is_idle())
    }

    pub(crate) fn set_append_quota(&self, bytes: u64) {
        self.0.disk_quota.set(bytes);
    }

    pub(crate) fn snapshot_space_error(&self) -> Option<String> {
        self.0.snapshot_space_error.lock().clone()
    }

    /// Whether so many bytes of entries may come: as long as there is any room, however many, or a large
    /// entry would never come.
    fn charge_quota(&self, bytes: u64) -> bool {
        self.0.disk_quota.consume(bytes) > 0
    }

    /// Before a node has heard that it may, it takes no part: neither votes nor appends.
    fn running_raft(&self) -> Result<&Raft<TypeConfig, StateMachine>, Status> {
        match self.0.running.load(Ordering::Acquire) {
            true => Ok(&self.0.raft),
            false => Err(Status::unavailable(
                "this node is not participating in Raft",
            )),
        }
    }

    /// Passes on a request unless it contradicts a committed entry.
    async fn check_request(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
        let entries = request.entries.iter().map(entry_id);
        let ids = request.prev_log_id.into_iter().chain(entries);
        self.0.commit_guard.check(request.vote, ids).await?;
        Ok(request)
    }

    /// Log entries, pipelined. An accepted request with `omit_reply` gets no reply.
    ///
    /// # Errors
    ///
    /// UNAVAILABLE if this node does not take part in Raft; in the stream INVALID_ARGUMENT for what is
    /// no request, and RESOURCE_EXHAUSTED for entries while it takes none.
    pub fn append(
        &self,
        requests: impl Stream<Item = Result<pb::AppendRequest, Status>> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<pb::AppendReply, Status>>, Status> {
        let raft = self.running_raft()?;
        // openraft's stream carries no errors inwards: the first one ends it, and is told behind
        // the replies to what came before.
        let first_error = Arc::new(Mutex::new(None));
        let error_slot = first_error.clone();
        let this = self.clone();
        // For each request that Raft has not answered yet, whether the leader needs no reply.
        let omit_flags = Arc::new(Mutex::new(VecDeque::new()));
        let omit_flags_in = omit_flags.clone();
        let checker = self.clone();
        let requests = requests
            .map(move |request| {
                let request = request?;
                let bytes: usize = request.entries.iter().map(|entry| entry.len()).sum();
                if bytes > 0 && !this.charge_quota(bytes as u64) {
                    return Err(Status::resource_exhausted("this node is low on disk space"));
                }
                omit_flags_in.lock().push_back(request.omit_reply);
                decode_append_request(request)
            })
            .then(move |request| {
                let this = checker.clone();
                async move { this.check_request(request?).await }
            })
            .scan((), move |(), request| {
                future::ready(match request {
                    Ok(request) => Some(request),
                    Err(status) => {
                        *error_slot.lock() = Some(status);
                        None
                    }
                })
            });
        let this = self.clone();
        let replies = raft.stream_append(requests).filter_map(move |result| {
            let omit_reply = omit_flags.lock().pop_front() == Some(true);
            future::ready(match result {
                Ok(Ok(_)) if omit_reply => None,
                Ok(result) => Some(Ok(encode_append_reply(result, this.is_idle()))),
                Err(fatal) => Some(Err(stopped_status(fatal))),
            })
        });
        let trailing_error = stream::once(async move { first_error.lock().take() })
            .filter_map(|status| future::ready(status.map(Err)));
        Ok(replies.chain(trailing_error).boxed())
    }

    /// A heartbeat, or any single append.
    ///
    /// openraft answers it behind every write that is outstanding. A heartbeat asks whether this
    /// process still follows, and a busy disk is no answer to that: a few huge entries would cost a
    /// leader its quorum while everybody hears it. So one that carries nothing is answered as soon as
    /// Raft has taken it in. That promises nothing of the disk: `matched` is what the leader has
    /// learned before from an append.
    ///
    /// # Errors
    ///
    /// UNAVAILABLE if this node does not take part in Raft; INVALID_ARGUMENT for nonsense.
    pub async fn heartbeat(&self, request: pb::AppendRequest) -> Result<pb::AppendReply, Status> {
        let raft = self.running_raft()?;
        let request = self.check_request(decode_append_request(request)?).await?;
        let (vote, previous) = (request.vote, request.prev_log_id);
        let is_empty = request.entries.is_empty();
        let last = request.entries.last().map(entry_id).or(previous);
        let append = raft.append_entries(request);
        let log_matches = raft.with_raft_state(move |state| {
            // Handled behind the heartbeat itself. What has another answer gets it at once.
            let has_entry = |previous: LogId| state.log_ids.get(previous.index) == Some(previous);
            *state.vote_ref() == vote && previous.is_none_or(has_entry)
        });
        let mut append = std::pin::pin!(append);
        let early_response = tokio::select! {
            // Asked first, so that its message is the first in the queue.
            biased;
            response = &mut append => Some(response),
            log_matches = log_matches, if is_empty => match log_matches.map_err(stopped_status)? {
                true => return Ok(encode_append_reply(Ok(previous), false)),
                false => None,
            },
        };
        let response = match early_response {
            Some(response) => response,
            None => append.await,
        };
        let response = response
            .map_err(|error| Status::unavailable(format!("raft does not respond: {error}")))?;
        if response.is_conflict() && previous.is_none() {
            return Err(Status::internal(
                "conflict reported for a request without a previous entry",
            ));
        }
        Ok(encode_append_reply(
            response.into_stream_result(previous, last),
            false,
        ))
    }

    /// Asks for this node's vote.
    ///
    /// # Errors
    ///
    /// UNAVAILABLE if this node does not take part in Raft; INVALID_ARGUMENT for nonsense.
    pub async fn vote(&self, request: pb::VoteRequest) -> Result<pb::VoteReply, Status> {
        let raft = self.running_raft()?;
        let response = raft.vote(decode_vote_request(request)?).await;
        Ok(self.encode_vote_reply(response.map_err(stopped_status)?))
    }

    /// Asks whether this node would vote so.
    ///
    /// # Errors
    ///
    /// As [`Self::vote`].
    pub async fn pre_vote(&self, request: pb::VoteRequest) -> Result<pb::VoteReply, Status> {
        let raft = self.running_raft()?;
        let response = raft.pre_vote(decode_vote_request(request)?).await;
        Ok(self.encode_vote_reply(response.map_err(stopped_status)?))
    }

    fn encode_vote_reply(&self, response: VoteResponse<TypeConfig>) -> pb::VoteReply {
        pb::VoteReply {
            vote: Some(vote_to_pb(response.vote)),
            granted: response.vote_granted,
            last_log: log_id_to_pb(response.last_log_id),
            clock: self.0.clocks.local_clock(),
        }
    }

    /// The leader hands over.
    ///
    /// # Errors
    ///
    /// As [`Self::vote`].
    pub async fn transfer_leader(
        &self,
        request: pb::TransferRequest,
    ) -> Result<pb::TransferReply, Status> {
        let raft = self.running_raft()?;
        // The leader may not know yet; openraft would stand for election whether it may or not.
        if NodeId(request.to) == self.0.me && self.0.state_diverged.load(Ordering::Relaxed) {
            return Ok(pb::TransferReply {
                error: Some("this node's state may be incorrect".to_owned()),
            });
        }
        let request = TransferLeaderRequest::new(
            vote_from_pb(request.from_leader.ok_or_else(|| missing_field("vote"))?),
            NodeId(request.to),
            log_id_from_pb(request.last_log),
        );
        let response = raft
            .handle_transfer_leader(request)
            .await
            .map_err(stopped_status)?;
        Ok(pb::TransferReply {
            error: response.err().map(|refused| refused.to_string()),
        })
    }

    /// A snapshot in parts. The first reply says from where the sender is to send, the last one is
    /// this node's vote: the snapshot is installed, or the sender leads no more. A transfer that
    /// breaks is taken up again by the next one of the same snapshot.
    ///
    /// # Errors
    ///
    /// UNAVAILABLE if this node does not take part in Raft or another snapshot is on its way;
    /// in the stream DATA_LOSS if it arrived damaged, INVALID_ARGUMENT for nonsense.
    pub fn snapshot(
        &self,
        parts: impl Stream<Item = Result<pb::SnapshotPart, Status>> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<pb::SnapshotReply, Status>>, Status> {
        self.running_raft()?;
        let lock_result = self.0.download_state.clone().try_lock_owned();
        let download_guard =
            lock_result.map_err(|_| Status::unavailable("another snapshot is being received"))?;
        Ok(snapshot_receive::receive(
            self.0.commit_guard.clone(),
            self.0.applied.clone(),
            download_guard,
            parts.boxed(),
            self.0.snapshot_stall_timeout,
        ))
    }
}

fn entry_id(entry: &Entry) -> LogId {
    entry.position().into()
}

fn decode_append_request(
    request: pb::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
    let entries: Result<Vec<Entry>, _> = request.entries.into_iter().map(Entry::decode).collect();
    let entries = entries.map_err(|error: crate::raft::EntryDecodeError| {
        Status::invalid_argument(error.to_string())
    })?;
    let prev_log_id = log_id_from_pb(request.previous);
    // openraft looks at this in debug builds only. With a gap, an old tail of this log would stay in
    // the middle of the leader's entries and count as theirs.
    let first_index = prev_log_id.map_or(0, |previous| previous.index.saturating_add(1));
    let indexes = entries.iter().map(|entry| entry.position().index);
    if let Some((found, expected)) = indexes
        .zip(first_index..)
        .find(|(found, expected)| found != expected)
    {
        return Err(Status::invalid_argument(format!(
            "found entry {found} where entry {expected} belongs"
        )));
    }
    Ok(AppendEntriesRequest {
        vote: vote_from_pb(request.vote.ok_or_else(|| missing_field("vote"))?),
        prev_log_id,
        entries,
        leader_commit: log_id_from_pb(request.committed),
    })
}

fn encode_append_reply(result: StreamAppendResult<TypeConfig>, is_idle: bool) -> pb::AppendReply {
    let reply = match result {
        Ok(matched) => Reply::Accepted(pb::append_reply::Accepted {
            matched: log_id_to_pb(matched),
            can_omit_replies: true,
            is_idle,
        }),
        Err(StreamAppendError::Conflict(conflict)) => {
            Reply::Conflict(Position::from(conflict).into())
        }
        Err(StreamAppendError::HigherVote(vote)) => Reply::HigherVote(vote_to_pb(vote)),
    };
    pb::AppendReply { reply: Some(reply) }
}

fn decode_vote_request(request: pb::VoteRequest) -> Result<VoteRequest<TypeConfig>, Status> {
    let vote = vote_from_pb(request.vote.ok_or_else(|| missing_field("vote"))?);
    let mut decoded = VoteRequest::new(vote, log_id_from_pb(request.last_log));
    decoded.leadership_transfer = request.leadership_transfer;
    Ok(decoded)
}

pub(crate) fn missing_field(field: &str) -> Status {
    Status::invalid_argument(format!("the request lacks {field}"))
}

pub(crate) fn stopped_status(error: impl Into<StopReason>) -> Status {
    Status::unavailable(format!("raft has stopped: {}", error.into().0))
}

/// openraft wraps the same end of its life in several types.
pub(crate) struct StopReason(String);

impl From<Fatal<TypeConfig>> for StopReason {
    fn from(error: Fatal<TypeConfig>) -> Self {
        Self(error.to_string())
    }
}

impl From<openraft::errors::RaftError<TypeConfig>> for StopReason {
    fn from(error: openraft::errors::RaftError<TypeConfig>) -> Self {
        Self(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use openraft::{EntryPayload, entry::RaftEntry, vote::RaftLeaderId};

    use super::*;
    use crate::raft::LeaderId;

    /// Found on paper: a leader that reads while its log is purged could send entries with a gap before
    /// them. A follower with an old tail would have kept that tail in the gap and applied it.
    #[test]
    fn entries_with_a_gap_are_refused() {
        let log_id = |index| LogId::new(LeaderId::new(1, NodeId(1)).to_committed(), index);
        let entry = |index| {
            let mut entry = Entry::new(log_id(index), EntryPayload::Blank);
            entry.seal();
            entry.to_bytes()
        };
        let request = |previous: u64, indexes: &[u64]| pb::AppendRequest {
            vote: Some(pb::Vote {
                term: 1,
                node: 1,
                committed: true,
            }),
            previous: log_id_to_pb(Some(log_id(previous))),
            committed: None,
            entries: indexes.iter().copied().map(entry).collect(),
            omit_reply: false,
        };
        assert!(decode_append_request(request(4, &[5, 6, 7])).is_ok());
        assert!(decode_append_request(request(4, &[])).is_ok());
        for gap in [&[7, 8][..], &[5, 7], &[4, 5], &[6, 5]] {
            let error = decode_append_request(request(4, gap)).expect_err("the gap is rejected");
            assert!(error.message().contains("belongs"), "{error}");
        }
    }
}
