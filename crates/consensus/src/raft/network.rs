//! Sends openraft's RPCs through a [`Transport`].
//!
//! This module encodes the requests, applies timeouts, and converts the replies. It also stores the
//! clock readings in replies to vote requests ([`ElectionClocks`]) before openraft sees the reply,
//! so they are available when openraft reports a won election.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{Stream, StreamExt, stream};
use openraft::{
    OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use trellis_rpc::pb::{self, append_reply::Reply, snapshot_reply::Reply as SnapshotReply};
use trellis_types::NodeId;

use super::{
    AddressBook, LogId, MemberInfo, RaftVote, SnapshotHandle, TypeConfig,
    append_replies::ReplyReader,
    commit_notices::{self, FollowerHints, NeededCommits},
    convert, log_id_to_pb, vote_to_pb,
};
use crate::{
    ConsensusSettings, HeartbeatReply, Member, Transport, TransportError, TransportResult,
    clocks::ElectionClocks,
    metrics::HeartbeatReplies,
    settings::ELECTION_TIME_MAX,
    snapshot::{handle::RaftSnapshot, send::read_parts},
    time,
};

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Creates a [`PeerConnection`] whenever openraft needs a client for a member.
pub(crate) struct NetworkFactory {
    pub(crate) me: NodeId,
    pub(crate) settings: ConsensusSettings,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) clocks: Arc<ElectionClocks>,
    pub(crate) heartbeats: HeartbeatReplies,
    pub(crate) addresses: AddressBook,
    /// Set if this node's state has diverged. It must then not send snapshots.
    pub(crate) state_diverged: Arc<AtomicBool>,
    pub(crate) needed_commits: Arc<NeededCommits>,
    /// See [`Consensus::stop_streams_below`](crate::Consensus::stop_streams_below).
    pub(crate) stream_floor: Arc<AtomicU64>,
    /// The number of snapshots that are being verified before their transfer.
    pub(crate) verifications: Arc<AtomicUsize>,
    /// The last committed entry according to this node's disk at startup.
    pub(crate) committed_at_start: Option<LogId>,
}

impl NetworkFactory {
    fn connection(
        &self,
        target: NodeId,
        info: &MemberInfo,
        is_heartbeat_client: bool,
    ) -> PeerConnection {
        PeerConnection {
            me: self.me,
            target,
            info: info.clone(),
            addresses: self.addresses.clone(),
            is_heartbeat_client,
            settings: self.settings,
            transport: self.transport.clone(),
            clocks: self.clocks.clone(),
            heartbeats: self.heartbeats.clone(),
            state_diverged: self.state_diverged.clone(),
            needed_commits: self.needed_commits.clone(),
            stream_floor: self.stream_floor.clone(),
            verifications: self.verifications.clone(),
            committed_at_start: self.committed_at_start,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: NodeId, info: &MemberInfo) -> PeerConnection {
        self.connection(target, info, false)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, info: &MemberInfo) -> PeerConnection {
        self.connection(target, info, true)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, info: &MemberInfo) -> PeerConnection {
        self.connection(target, info, false)
    }
}

/// openraft's client for one member. The transport decides which network connection each kind of
/// message uses.
pub(crate) struct PeerConnection {
    me: NodeId,
    target: NodeId,
    /// The member's name and address when openraft created this client.
    info: MemberInfo,
    addresses: AddressBook,
    /// Whether openraft uses this client for heartbeats. Each append is then a single call instead
    /// of a stream.
    is_heartbeat_client: bool,
    settings: ConsensusSettings,
    transport: Arc<dyn Transport>,
    clocks: Arc<ElectionClocks>,
    heartbeats: HeartbeatReplies,
    state_diverged: Arc<AtomicBool>,
    needed_commits: Arc<NeededCommits>,
    stream_floor: Arc<AtomicU64>,
    verifications: Arc<AtomicUsize>,
    committed_at_start: Option<LogId>,
}

impl PeerConnection {
    /// Returns the target with its current address, which may have changed since this client was
    /// created.
    fn member(&self) -> Member {
        self.addresses.member(self.target, &self.info)
    }

    /// Waits for `call` for at most `limit`, and converts a failure into openraft's error type.
    async fn with_timeout<T>(
        &self,
        action: RPCTypes,
        limit: Duration,
        call: impl Future<Output = TransportResult<T>>,
    ) -> RpcResult<T> {
        let result = timeout(limit, call)
            .await
            .unwrap_or(Err(TransportError::Timeout));
        result.map_err(|error| self.rpc_error(action, limit, error))
    }

    fn rpc_error(
        &self,
        action: RPCTypes,
        limit: Duration,
        error: TransportError,
    ) -> RPCError<TypeConfig> {
        match error {
            TransportError::Unreachable(reason) => Unreachable::from_string(reason).into(),
            TransportError::Broken(reason) => NetworkError::from_string(reason).into(),
            TransportError::Timeout => Timeout {
                action,
                id: self.me,
                target: self.target,
                timeout: limit,
            }
            .into(),
        }
    }

    fn invalid_reply(&self, defect: &str) -> RPCError<TypeConfig> {
        Unreachable::from_string(format!("{} responded {defect}", self.target)).into()
    }

    async fn request_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        // A voter replies after a sync, and its vote counts for as long as the election lasts.
        let limit = ELECTION_TIME_MAX;
        let term = request.vote.leader_id.term;
        let request = pb::VoteRequest {
            vote: Some(vote_to_pb(request.vote)),
            last_log: log_id_to_pb(request.last_log_id),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        };
        let target = self.member();
        let call = if is_pre_vote {
            self.transport.pre_vote(&target, request)
        } else {
            self.transport.vote(&target, request)
        };
        let reply = self.with_timeout(RPCTypes::Vote, limit, call).await?;
        // Record the clock before openraft counts the vote, so that a new leader has the clocks of
        // the majority that elected it.
        if let Some(clock) = reply.clock {
            self.clocks.record(term, self.target, clock);
        }
        let vote = reply
            .vote
            .ok_or_else(|| self.invalid_reply("without its vote"))?;
        let last_log = convert::log_id_from_pb(reply.last_log);
        Ok(VoteResponse::new(
            convert::vote_from_pb(vote),
            last_log,
            reply.granted,
        ))
    }

    /// Sends one heartbeat. A reply is useful for as long as the leader lease, which may be many
    /// heartbeat intervals.
    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let limit = self.settings.election_max;
        let request = encode_append_request(request);
        let sent_at = time::now();
        let target = self.member();
        let call = self.transport.heartbeat(&target, request);
        let reply = self
            .with_timeout(RPCTypes::AppendEntries, limit, call)
            .await?;
        if let Some(Reply::Accepted(accepted)) = &reply.reply {
            let heartbeat = accepted.progress.map(|progress| HeartbeatReply {
                sent_at,
                round_trip: time::since(sent_at),
                received: progress.received,
                applied: progress.applied,
                snapshot: progress.snapshot.unwrap_or_default(),
            });
            self.heartbeats.lock().insert(self.target, heartbeat);
        }
        self.append_result(reply)
    }

    fn append_result(&self, reply: pb::AppendReply) -> RpcResult<AppendResult<TypeConfig>> {
        match reply
            .reply
            .ok_or_else(|| self.invalid_reply("without a reply"))?
        {
            Reply::Accepted(accepted) => Ok(Ok(convert::log_id_from_pb(accepted.matched))),
            Reply::Conflict(conflict) => Ok(Err(AppendError::Conflict {
                log_id: crate::Position::from(conflict).into(),
                hint: None,
            })),
            Reply::HigherVote(vote) => {
                Ok(Err(AppendError::HigherVote(convert::vote_from_pb(vote))))
            }
        }
    }

    /// Sends appends on one stream without waiting for replies. The results are in request order,
    /// and requests with `omit_reply` have none. The stream lasts until `input` ends, or until the
    /// first rejection or error.
    async fn pipeline<'s>(
        &'s self,
        input: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>> {
        let limit = self.settings.append_timeout;
        // openraft holds back requests during a backoff and after the loss of its quorum. No
        // connection is needed until then.
        let mut input = Box::pin(input);
        let Some(first) = input.next().await else {
            return Ok(Box::pin(stream::empty()));
        };
        let (input, input_task) = poll_in_task(stream::iter([first]).chain(input));
        // After a restart, openraft sends no commit position until its first commit. A follower
        // that must catch up for that commit would then load all those entries at once.
        let committed_at_start = self.committed_at_start;
        let input = input.map(move |mut request| {
            request.leader_commit = request.leader_commit.max(committed_at_start);
            encode_append_request(request)
        });
        let follower = watch::Sender::new(FollowerHints::default());
        let inflight = Arc::new(AtomicUsize::new(0));
        let inflight_writer = inflight.clone();
        let needed = self.needed_commits.subscribe(self.target);
        let requests =
            commit_notices::coalesce(input, follower.subscribe(), needed).inspect(move |request| {
                if !request.omit_reply {
                    inflight_writer.fetch_add(1, Ordering::Relaxed);
                }
            });
        let target = self.member();
        let call = self.transport.append(&target, requests.boxed());
        let replies = self
            .with_timeout(RPCTypes::AppendEntries, limit, call)
            .await?;
        let reader = ReplyReader {
            replies,
            inflight,
            follower,
            _input_task: input_task,
        };
        let results = stream::unfold(Some(reader), move |reader| async move {
            let mut reader = reader?;
            match reader.next(limit).await? {
                Ok(reply) => {
                    let result = self.append_result(reply);
                    let floor = self.stream_floor.load(Ordering::Relaxed);
                    if matches!(result, Ok(Ok(Some(matched))) if matched.index < floor) {
                        let reason = "the follower is behind the retained log";
                        return Some((Err(Unreachable::from_string(reason).into()), None));
                    }
                    let continues = matches!(result, Ok(Ok(_)));
                    Some((result, continues.then_some(reader)))
                }
                Err(error) => Some((
                    Err(self.rpc_error(RPCTypes::AppendEntries, limit, error)),
                    None,
                )),
            }
        });
        Ok(Box::pin(results))
    }
}

/// Polls `input` in a task that stays one item ahead of the returned stream.
///
/// openraft reads the log inside its stream of requests. A purge waits for that read, and votes and
/// appends wait behind the purge. A connection with a full window stops polling at any point, so
/// one frozen follower could otherwise block this node's Raft.
fn poll_in_task<T: Send + 'static>(
    mut input: impl Stream<Item = T> + Send + Unpin + 'static,
) -> (ReceiverStream<T>, AbortOnDropHandle<()>) {
    let (sender, receiver) = mpsc::channel(1);
    let task = tokio::spawn(async move {
        while let Ok(slot) = sender.reserve().await
            && let Some(item) = input.next().await
        {
            slot.send(item);
        }
    });
    (receiver.into(), AbortOnDropHandle::new(task))
}

fn encode_append_request(request: AppendEntriesRequest<TypeConfig>) -> pb::AppendRequest {
    pb::AppendRequest {
        vote: Some(vote_to_pb(request.vote)),
        previous: log_id_to_pb(request.prev_log_id),
        committed: log_id_to_pb(request.leader_commit),
        entries: request.entries.iter().map(super::Entry::to_bytes).collect(),
        ..Default::default()
    }
}

impl RaftNetworkV2<TypeConfig> for PeerConnection {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        self.heartbeat(request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let this = &*self;
        Box::pin(async move {
            if !this.is_heartbeat_client {
                return this.pipeline(input).await;
            }
            let results: BoxStream<'s, _> = match input.next().await {
                Some(request) => {
                    let result = this.heartbeat(request).await;
                    Box::pin(stream::iter([result]))
                }
                None => Box::pin(stream::empty()),
            };
            Ok(results)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(request, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(request, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        if self.state_diverged.load(Ordering::Relaxed) {
            let reason = "this node's state may be incorrect";
            return Err(RPCError::from(Unreachable::from_string(reason)).into());
        }
        let SnapshotHandle::Local(source) = snapshot.snapshot else {
            return Err(
                ReplicationClosed::new("only this node's own snapshots can be sent").into(),
            );
        };
        let parts_sent = Arc::new(AtomicU64::new(0));
        let all_read = Arc::new(AtomicBool::new(false));
        let (resume_sender, resume_from) = oneshot::channel();
        let mut resume_sender = Some(resume_sender);
        let counter = parts_sent.clone();
        let parts = read_parts(
            vote,
            source,
            resume_from,
            self.settings,
            all_read.clone(),
            self.verifications.clone(),
        );
        let parts = ReceiverStream::new(parts).inspect(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        let mut cancel = std::pin::pin!(cancel);
        let action = RPCTypes::InstallSnapshot;
        let target = self.member();
        let call = self.transport.snapshot(&target, parts.boxed());
        let mut replies = tokio::select! {
            closed = &mut cancel => return Err(closed.into()),
            replies = self.with_timeout(action, self.settings.snapshot_stall_timeout, call) => replies?,
        };
        loop {
            let parts_before = parts_sent.load(Ordering::Relaxed);
            // After the last chunk, the receiver syncs and loads the snapshot. No parts are sent
            // during that time, so a longer timeout applies.
            let stall_timeout = if all_read.load(Ordering::Relaxed) {
                self.settings.snapshot_install_timeout
            } else {
                self.settings.snapshot_stall_timeout
            };
            let reply = tokio::select! {
                closed = &mut cancel => return Err(closed.into()),
                reply = timeout(stall_timeout, replies.next()) => reply,
            };
            let error = match reply {
                Ok(Some(Ok(reply))) => match reply.reply {
                    Some(SnapshotReply::Vote(vote)) => {
                        return Ok(SnapshotResponse::new(convert::vote_from_pb(vote)));
                    }
                    Some(SnapshotReply::Start(resume_from)) => {
                        // The reader task waits for this position before it sends the first chunk.
                        // Only the first such reply is used.
                        resume_sender.take().map(|sender| sender.send(resume_from));
                        continue;
                    }
                    None => return Err(self.invalid_reply("without a reply").into()),
                },
                Ok(Some(Err(error))) => error,
                Ok(None) => TransportError::Broken("the transfer ended without a vote".into()),
                Err(_) if parts_sent.load(Ordering::Relaxed) > parts_before => continue,
                Err(_) => TransportError::Timeout,
            };
            return Err(self.rpc_error(action, stall_timeout, error).into());
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let last_log: Option<LogId> = request.last_log_id().copied();
        let message = pb::TransferRequest {
            from_leader: Some(vote_to_pb(*request.from_leader())),
            to: request.to_node_id().0,
            last_log: log_id_to_pb(last_log),
        };
        let target = self.member();
        let call = self.transport.transfer_leader(&target, message);
        // This uses the longer, hard timeout, because the transferee waits for its log to be synced
        // before it replies.
        let reply = self
            .with_timeout(RPCTypes::TransferLeader, option.hard_ttl(), call)
            .await?;
        Ok(match reply.error {
            None => Ok(()),
            Some(reason) => {
                tracing::info!(to = %self.target, why = %reason, "leadership transfer refused");
                Err(TransferLeaderError::LogNotFlushed {
                    expected: last_log,
                    actual: None,
                })
            }
        })
    }
}
