//! Handles the Raft messages that other members send to this node.
//!
//! [`RaftInbound`] decodes each request and passes it to openraft. It adds these rules:
//! - All messages are rejected until Raft is started, so that a node with a stale data directory
//!   can be detected before it votes (design 12.5).
//! - Entries must be contiguous and must not contradict a committed entry ([`CommitGuard`]).
//! - Entries are rejected while the node's disk quota is used up (ADR 0009).
//! - Entries wait while `apply` is far behind ([`ApplyBacklog`], ADR 0023).
//! - The entries of a leader that has resigned wait for a moment (design 18.4).
//! - A heartbeat is acknowledged without waiting for the disk (ADR 0003).
//! - After a vote, pre-votes are refused while that election may still succeed ([`VoteGrace`]).
//! - A node whose state has diverged refuses a leadership transfer (ADR 0005).
//!
//! Errors are gRPC statuses. UNAVAILABLE usually means that Raft is not running, INVALID_ARGUMENT
//! that the request is malformed, and DATA_LOSS that it contradicts a committed entry or carries a
//! corrupt snapshot.

use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{
    Stream, StreamExt, future,
    stream::{self, BoxStream},
};
use openraft::{
    Raft,
    async_runtime::watch::WatchReceiver,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
        VoteResponse,
    },
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use trellis_rpc::pb::{self, append_reply::Reply};
use trellis_types::NodeId;

use crate::{
    ConsensusSettings, Position, SnapshotProgress,
    append_pipeline::pipeline,
    apply_backlog::ApplyBacklog,
    clocks::ElectionClocks,
    committed::CommitGuard,
    disk_quota::DiskQuota,
    raft::{
        AppliedState, Entry, LogId, StateMachine, TypeConfig, log_id_from_pb, log_id_to_pb,
        vote_from_pb, vote_to_pb,
    },
    snapshot::receive::{self, DownloadState, SharedProgress, SharedSpaceError},
    status::{missing_field, stopped_status},
    vote_grace::VoteGrace,
};

/// The receiving end of Raft's RPCs, independent of the transport. Clones share their state.
#[derive(Clone)]
pub struct RaftInbound(Arc<Inner>);

struct Inner {
    me: NodeId,
    raft: Raft<TypeConfig, StateMachine>,
    commit_guard: CommitGuard,
    clocks: Arc<ElectionClocks>,
    running: AtomicBool,
    /// See [`Consensus::set_append_quota`](crate::Consensus::set_append_quota).
    disk_quota: DiskQuota,
    /// See [`Consensus::mark_state_diverged`](crate::Consensus::mark_state_diverged).
    state_diverged: Arc<AtomicBool>,
    applied: Arc<AppliedState>,
    snapshot_stall_timeout: Duration,
    /// Locked during a snapshot download, so that only one runs at a time. Between downloads it
    /// keeps the progress of an interrupted one.
    download_state: Arc<tokio::sync::Mutex<DownloadState>>,
    snapshot_space_error: SharedSpaceError,
    snapshot_progress: SharedProgress,
    backlog: ApplyBacklog,
    /// The term of the leader whose entries are paused, and the time at which the pause ends.
    append_pause: Mutex<Option<(u64, Instant)>>,
    /// Decides how long pre-votes are refused after a vote. The lock is held while a vote request
    /// is handled.
    vote_grace: tokio::sync::Mutex<VoteGrace>,
    /// See [`RaftInbound::report_idle_with`].
    is_idle: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl RaftInbound {
    pub(crate) fn new(
        me: NodeId,
        commit_guard: CommitGuard,
        clocks: Arc<ElectionClocks>,
        state_diverged: Arc<AtomicBool>,
        applied: Arc<AppliedState>,
        settings: ConsensusSettings,
    ) -> Self {
        let download_state = DownloadState::default();
        Self(Arc::new(Inner {
            snapshot_space_error: download_state.space_error(),
            snapshot_progress: download_state.progress(),
            download_state: Arc::new(tokio::sync::Mutex::new(download_state)),
            me,
            raft: commit_guard.raft.clone(),
            commit_guard,
            clocks,
            running: AtomicBool::new(false),
            disk_quota: DiskQuota::default(),
            state_diverged,
            applied,
            snapshot_stall_timeout: settings.snapshot_stall_timeout,
            backlog: ApplyBacklog::new(settings.window_bytes),
            append_pause: Mutex::new(None),
            vote_grace: VoteGrace::default().into(),
            is_idle: OnceLock::new(),
        }))
    }

    /// Returns whether both handles belong to the same Raft instance. A restarted node has a new
    /// one.
    #[cfg(feature = "testing")]
    pub(crate) fn is_same_instance(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn set_running(&self, running: bool) {
        self.0.running.store(running, Ordering::Release);
    }

    /// Sets the function that returns whether the leader may delay commit notices to this node.
    /// Replies on an append stream report the result. Only the first call has an effect.
    pub fn report_idle_with(&self, is_idle: impl Fn() -> bool + Send + Sync + 'static) {
        self.0.is_idle.get_or_init(|| Box::new(is_idle));
    }

    fn is_idle(&self) -> bool {
        self.0.is_idle.get().is_some_and(|is_idle| is_idle())
    }

    pub(crate) fn set_append_quota(&self, bytes: u64) {
        self.0.disk_quota.set(bytes);
    }

    pub(crate) fn pause_appends(&self, term: u64, time: Duration) {
        *self.0.append_pause.lock() = Some((term, Instant::now() + time));
    }

    async fn wait_for_pause(&self, term: u64) {
        let pause = *self.0.append_pause.lock();
        if let Some((paused_term, until)) = pause
            && paused_term == term
            && Instant::now() < until
        {
            sleep_until(until).await;
        }
    }

    pub(crate) fn snapshot_space_error(&self) -> Option<String> {
        self.0.snapshot_space_error.lock().clone()
    }

    pub(crate) fn snapshot_progress(&self) -> SnapshotProgress {
        *self.0.snapshot_progress.lock()
    }

    /// Deducts `bytes` from the disk quota, and returns whether the entries may be appended. Any
    /// remaining quota admits the whole request, because a large entry might otherwise never fit.
    fn charge_quota(&self, bytes: u64) -> bool {
        self.0.disk_quota.consume(bytes) > 0
    }

    /// Returns openraft's handle, or UNAVAILABLE if Raft has not been started or has stopped.
    fn running_raft(&self) -> Result<&Raft<TypeConfig, StateMachine>, Status> {
        if self.0.running.load(Ordering::Acquire) {
            Ok(&self.0.raft)
        } else {
            Err(Status::unavailable(
                "this node is not participating in Raft",
            ))
        }
    }

    /// Returns the request unless it contradicts a committed entry.
    async fn check_request(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
        let entries = request.entries.iter().map(entry_id);
        let ids = request.prev_log_id.into_iter().chain(entries);
        self.0.commit_guard.check(request.vote, ids).await?;
        Ok(request)
    }

    /// Waits until `apply` has room for `bytes` of entries up to the index `last`.
    async fn wait_for_apply(&self, last: u64, bytes: usize) {
        let committed = || {
            let committed = self.0.raft.data_metrics().borrow_watched().local_committed;
            committed.map_or(0, |id| id.index)
        };
        let applied = &self.0.applied.published_index;
        self.0.backlog.admit(last, bytes, applied, committed).await;
    }

    /// Serves a pipelined stream of appends. An accepted request with `omit_reply` gets no reply.
    ///
    /// The stream ends with an error at the first request that is invalid, or that carries entries
    /// while the disk quota is used up (RESOURCE_EXHAUSTED).
    pub fn append(
        &self,
        requests: impl Stream<Item = Result<pb::AppendRequest, Status>> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<pb::AppendReply, Status>>, Status> {
        let raft = self.running_raft()?;
        // openraft's input stream cannot carry errors. The first error therefore ends that stream,
        // and is sent after the replies to the earlier requests.
        let first_error = Arc::new(Mutex::new(None));
        let error_slot = first_error.clone();
        let this = self.clone();
        // The `omit_reply` flags of the requests that openraft has not answered yet, oldest first.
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
                Ok((decode_append_request(request)?, bytes))
            })
            .then(move |request| {
                let this = checker.clone();
                async move {
                    let (request, bytes) = request?;
                    if let Some(last) = request.entries.last() {
                        this.wait_for_pause(request.vote.leader_id.term).await;
                        this.wait_for_apply(last.position().index, bytes).await;
                    }
                    Ok((this.check_request(request).await?, bytes))
                }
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
        let replies = pipeline(raft.clone(), requests).filter_map(move |result| {
            let omit_reply = omit_flags.lock().pop_front() == Some(true);
            future::ready(match result {
                Ok(Ok(_)) if omit_reply => None,
                Ok(result) => Some(Ok(encode_append_reply(result, this.is_idle(), None))),
                Err(fatal) => Some(Err(stopped_status(fatal))),
            })
        });
        let trailing_error = stream::once(async move { first_error.lock().take() })
            .filter_map(|status| future::ready(status.map(Err)));
        Ok(replies.chain(trailing_error).boxed())
    }

    /// Handles a heartbeat, or any other single append.
    ///
    /// openraft replies to an append only after all outstanding log writes. A few huge entries
    /// could then cost the leader its quorum although all followers can reach it. A request without
    /// entries is therefore acknowledged as soon as openraft has processed it, if this node's vote
    /// and log match it (ADR 0003).
    ///
    /// Such a reply promises nothing about the disk. Its `matched` only repeats a position that the
    /// leader has already learned from an append.
    pub async fn heartbeat(&self, request: pb::AppendRequest) -> Result<pb::AppendReply, Status> {
        let raft = self.running_raft()?;
        if request.confirms_only {
            let leader = decode_append_request(request)?.vote;
            let own = raft.with_raft_state(|state| *state.vote_ref()).await;
            let result = match own.map_err(stopped_status)? {
                own if own <= leader => Ok(None),
                own => Err(AppendError::HigherVote(own)),
            };
            return Ok(encode_append_reply(result, false, None));
        }
        let request = self.check_request(decode_append_request(request)?).await?;
        let (vote, previous) = (request.vote, request.prev_log_id);
        let is_empty = request.entries.is_empty();
        let progress = || {
            let last_log = raft.data_metrics().borrow_watched().last_log;
            Some(pb::append_reply::Progress {
                received: last_log.map_or(0, |id| id.index),
                applied: *self.0.applied.published_index.borrow(),
                snapshot: Some(*self.0.snapshot_progress.lock()),
            })
        };
        let append = raft.append_entries(request);
        let log_matches = raft.with_raft_state(move |state| {
            // openraft runs this after it has processed the heartbeat. If the vote or the log does
            // not match, its own response is immediate.
            let has_entry = |previous: LogId| state.log_ids.get(previous.index) == Some(previous);
            *state.vote_ref() == vote && previous.is_none_or(has_entry)
        });
        let mut append = std::pin::pin!(append);
        let early_response = tokio::select! {
            // The append must be polled first, so that it precedes the state check in openraft's
            // queue.
            biased;
            response = &mut append => Some(response),
            log_matches = log_matches, if is_empty => if log_matches.map_err(stopped_status)? {
                return Ok(encode_append_reply(Ok(previous), false, progress()))
            } else {
                None
            },
        };
        let response = match early_response {
            Some(response) => response,
            None => append.await,
        };
        let response = response
            .map_err(|error| Status::unavailable(format!("raft does not respond: {error}")))?;
        Ok(encode_append_reply(response, false, progress()))
    }

    /// Handles a candidate's request for this node's vote.
    pub async fn vote(&self, request: pb::VoteRequest) -> Result<pb::VoteReply, Status> {
        let raft = self.running_raft()?;
        let mut decoded = decode_vote_request(request)?;
        if request.leadership_transfer {
            // The message does not name the leader whose lease it overrides, so it overrides that
            // of this node's leader. Reads do not rely on the lease (design 14.2).
            let vote = raft.with_raft_state(|state| *state.vote_ref()).await;
            decoded.leadership_transfer_from = Some(vote.map_err(stopped_status)?);
        }
        let mut grace = self.0.vote_grace.lock().await;
        let (term, start) = (decoded.vote.leader_id.term, Instant::now());
        let response = raft.vote(decoded).await.map_err(stopped_status)?;
        if response.vote_granted {
            grace.on_vote(term, start..Instant::now(), self.committed_term());
        }
        Ok(self.encode_vote_reply(response))
    }

    /// Returns whether this node would grant the vote, without changing its term or vote.
    pub async fn pre_vote(&self, request: pb::VoteRequest) -> Result<pb::VoteReply, Status> {
        let raft = self.running_raft()?;
        let response = raft.pre_vote(decode_vote_request(request)?).await;
        let mut response = response.map_err(stopped_status)?;
        let grace = self.0.vote_grace.lock().await;
        response.vote_granted &= !grace.is_running(self.committed_term(), Instant::now());
        Ok(self.encode_vote_reply(response))
    }

    /// Returns the term of the last entry that this node knows to be committed.
    fn committed_term(&self) -> u64 {
        let committed = self.0.raft.data_metrics().borrow_watched().local_committed;
        committed.map_or(0, |id| Position::from(id).term)
    }

    fn encode_vote_reply(&self, response: VoteResponse<TypeConfig>) -> pb::VoteReply {
        pb::VoteReply {
            vote: Some(vote_to_pb(response.vote)),
            granted: response.vote_granted,
            last_log: log_id_to_pb(response.last_log_id),
            clock: self.0.clocks.local_clock(),
        }
    }

    /// Handles the leader's announcement that it is transferring leadership to `request.to`.
    pub async fn transfer_leader(
        &self,
        request: pb::TransferRequest,
    ) -> Result<pb::TransferReply, Status> {
        let raft = self.running_raft()?;
        // A diverged node must refuse here. The leader may not know of the divergence yet, and
        // openraft campaigns on a transfer even if elections are disabled.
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

    /// Receives a snapshot as a manifest followed by chunks.
    ///
    /// The first reply gives the file and offset at which the sender must start, so that an
    /// interrupted transfer of the same snapshot resumes. The last reply is this node's vote, which
    /// means that this node has the snapshot's entries or that the sender is no longer the leader.
    /// A sender that is already known to be deposed gets only the vote.
    ///
    /// Fails with UNAVAILABLE while another snapshot is being received. The stream ends with
    /// DATA_LOSS if the data is corrupt, and with RESOURCE_EXHAUSTED if the snapshot does not fit
    /// on the disk.
    pub fn snapshot(
        &self,
        parts: impl Stream<Item = Result<pb::SnapshotPart, Status>> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<pb::SnapshotReply, Status>>, Status> {
        self.running_raft()?;
        let lock_result = self.0.download_state.clone().try_lock_owned();
        let download_guard =
            lock_result.map_err(|_| Status::unavailable("another snapshot is being received"))?;
        Ok(receive::receive(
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
    // openraft checks for gaps only in debug builds. A gap could leave stale entries of this node's
    // log between the leader's entries, where they would be treated as the leader's.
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

fn encode_append_reply(
    result: AppendResult<TypeConfig>,
    is_idle: bool,
    progress: Option<pb::append_reply::Progress>,
) -> pb::AppendReply {
    let reply = match result {
        Ok(matched) => Reply::Accepted(pb::append_reply::Accepted {
            matched: log_id_to_pb(matched),
            can_omit_replies: true,
            is_idle,
            progress,
        }),
        Err(AppendError::Conflict { log_id, hint: _ }) => {
            Reply::Conflict(Position::from(log_id).into())
        }
        Err(AppendError::HigherVote(vote)) => Reply::HigherVote(vote_to_pb(vote)),
    };
    pb::AppendReply { reply: Some(reply) }
}

fn decode_vote_request(request: pb::VoteRequest) -> Result<VoteRequest<TypeConfig>, Status> {
    let vote = vote_from_pb(request.vote.ok_or_else(|| missing_field("vote"))?);
    Ok(VoteRequest::new(vote, log_id_from_pb(request.last_log)))
}

#[cfg(test)]
mod tests {
    use openraft::{EntryPayload, entry::RaftEntry, vote::RaftLeaderId};

    use super::*;
    use crate::raft::LeaderId;

    /// If entries had a gap before them, a follower with stale entries in that gap would keep and
    /// apply them.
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
            entries: indexes.iter().copied().map(entry).collect(),
            ..Default::default()
        };
        assert!(decode_append_request(request(4, &[5, 6, 7])).is_ok());
        assert!(decode_append_request(request(4, &[])).is_ok());
        for gap in [&[7, 8][..], &[5, 7], &[4, 5], &[6, 5]] {
            let error = decode_append_request(request(4, gap)).expect_err("the gap is rejected");
            assert!(error.message().contains("belongs"), "{error}");
        }
    }
}
