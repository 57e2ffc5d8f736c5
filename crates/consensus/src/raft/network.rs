use std::{
    collections::VecDeque,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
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
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
        StreamAppendResult, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
};
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use trellis_rpc::pb::{self, append_reply::Reply, snapshot_reply::Reply as SnapshotReply};
use trellis_types::NodeId;

use super::{
    AddressBook, LogId, MemberInfo, RaftVote, SnapshotHandle, TypeConfig,
    commit_notices::{self, FollowerHints},
    convert, log_id_to_pb,
    snapshot_send::read_parts,
    state_machine::RaftSnapshot,
    vote_to_pb,
};
use crate::{
    ConsensusSettings, Member, Transport, TransportError, TransportResult, acks::AckTracker,
    clocks::ElectionClocks,
};

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Makes the connections that openraft asks for.
pub(crate) struct NetworkFactory {
    pub(crate) me: NodeId,
    pub(crate) settings: ConsensusSettings,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) clocks: Arc<ElectionClocks>,
    pub(crate) acks: Arc<AckTracker>,
    pub(crate) addresses: AddressBook,
    /// The state of this node must not be given to anybody.
    pub(crate) state_diverged: Arc<AtomicBool>,
    /// See [`commit_notices::reduce`].
    pub(crate) config_index: watch::Receiver<u64>,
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
            acks: self.acks.clone(),
            state_diverged: self.state_diverged.clone(),
            config_index: self.config_index.clone(),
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

/// Talks to one member. The transport keeps the kinds of messages apart.
pub(crate) struct PeerConnection {
    me: NodeId,
    target: NodeId,
    /// What openraft knew of it when the connection was made.
    info: MemberInfo,
    addresses: AddressBook,
    /// Whether its appends are heartbeats: one request, one reply.
    is_heartbeat_client: bool,
    settings: ConsensusSettings,
    transport: Arc<dyn Transport>,
    clocks: Arc<ElectionClocks>,
    acks: Arc<AckTracker>,
    state_diverged: Arc<AtomicBool>,
    config_index: watch::Receiver<u64>,
}

impl PeerConnection {
    /// Whom to connect to now: a member may have moved since the connection was made.
    fn member(&self) -> Member {
        self.addresses.member(self.target, &self.info)
    }

    /// Waits for an answer, but not for ever.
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
        limit: Duration,
        is_pre_vote: bool,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let term = request.vote.leader_id.term;
        let request = pb::VoteRequest {
            vote: Some(vote_to_pb(request.vote)),
            last_log: log_id_to_pb(request.last_log_id),
            leadership_transfer: request.leadership_transfer,
        };
        let target = self.member();
        let call = if is_pre_vote {
            self.transport.pre_vote(&target, request)
        } else {
            self.transport.vote(&target, request)
        };
        let reply = self.with_timeout(RPCTypes::Vote, limit, call).await?;
        // Before openraft hears of the vote: a new leader finds the clocks of its majority.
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

    /// One request, one reply: a heartbeat. It may take no longer than until the next one is due.
    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        limit: Duration,
    ) -> RpcResult<StreamAppendResult<TypeConfig>> {
        let limit = limit.min(self.settings.heartbeat);
        let request = encode_append_request(request);
        let sent = SentRequest::now(&request);
        let target = self.member();
        let call = self.transport.heartbeat(&target, request);
        let reply = self
            .with_timeout(RPCTypes::AppendEntries, limit, call)
            .await?;
        self.append_result(reply, sent)
    }

    /// What the reply to what was sent then says.
    fn append_result(
        &self,
        reply: pb::AppendReply,
        sent: SentRequest,
    ) -> RpcResult<StreamAppendResult<TypeConfig>> {
        match reply
            .reply
            .ok_or_else(|| self.invalid_reply("without a reply"))?
        {
            Reply::Accepted(accepted) => {
                // Before openraft counts it: whoever asks for a read index finds it.
                self.acks.record(self.target, sent.term, sent.sent_at);
                Ok(Ok(convert::log_id_from_pb(accepted.matched)))
            }
            Reply::Conflict(conflict) => Ok(Err(StreamAppendError::Conflict(
                crate::Position::from(conflict).into(),
            ))),
            Reply::HigherVote(vote) => Ok(Err(StreamAppendError::HigherVote(
                convert::vote_from_pb(vote),
            ))),
        }
    }

    /// Many requests under way; replies in their order, except for those with `omit_reply`. Lives as long as openraft feeds it.
    async fn pipeline<'s>(
        &'s self,
        input: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> RpcResult<BoxStream<'s, RpcResult<StreamAppendResult<TypeConfig>>>> {
        let limit = self.settings.append_timeout;
        // openraft waits out its back-off before it hands over the first request. Connecting
        // before that would try a dead member thousands of times a second.
        let mut input = Box::pin(input);
        let Some(first) = input.next().await else {
            return Ok(Box::pin(stream::empty()));
        };
        let input = stream::iter([first])
            .chain(input)
            .map(encode_append_request);
        let follower = watch::Sender::new(FollowerHints::default());
        let inflight = Arc::new(Mutex::new(VecDeque::new()));
        let inflight_writer = inflight.clone();
        let requests =
            commit_notices::coalesce(input, follower.subscribe(), self.config_index.clone())
                .inspect(move |request| {
                    if !request.omit_reply {
                        inflight_writer.lock().push_back(SentRequest::now(request));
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
        };
        let results = stream::unfold(Some(reader), move |reader| async move {
            let mut reader = reader?;
            match reader.next(limit).await? {
                Ok((reply, sent)) => {
                    let result = self.append_result(reply, sent);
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

/// What was sent and is not answered yet.
#[derive(Clone, Copy)]
struct SentRequest {
    term: u64,
    /// A moment before.
    sent_at: Instant,
}

impl SentRequest {
    fn now(request: &pb::AppendRequest) -> Self {
        Self {
            term: request.vote.map_or(0, |vote| vote.term),
            sent_at: Instant::now(),
        }
    }
}

/// The replies of a pipeline, and what is still owed one, in the order in which it was sent.
struct ReplyReader {
    replies: futures::stream::BoxStream<'static, TransportResult<pb::AppendReply>>,
    inflight: Arc<Mutex<VecDeque<SentRequest>>>,
    follower: watch::Sender<FollowerHints>,
}

impl ReplyReader {
    /// The next reply. One that is owed since `limit` or longer is a time-out; when nothing is owed
    /// the stream may rest for as long as it likes.
    async fn next(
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
                    // A refusal may belong to a request that expected no reply. It ends the stream either way.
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

fn encode_append_request(request: AppendEntriesRequest<TypeConfig>) -> pb::AppendRequest {
    // openraft checks that a stream's term is current before it reads the commit position. If this
    // node is re-elected in between, the position belongs to the later term, and a follower still in
    // the old term would apply entries that have since been overwritten.
    let committed = request
        .leader_commit
        .filter(|committed| committed.leader_id <= request.vote.leader_id);
    pb::AppendRequest {
        vote: Some(vote_to_pb(request.vote)),
        previous: log_id_to_pb(request.prev_log_id),
        committed: log_id_to_pb(committed),
        entries: request.entries.iter().map(super::Entry::to_bytes).collect(),
        omit_reply: false,
    }
}

impl RaftNetworkV2<TypeConfig> for PeerConnection {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<TypeConfig>> {
        Ok(self.heartbeat(request, option.soft_ttl()).await?.into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<StreamAppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let this = &*self;
        Box::pin(async move {
            if !this.is_heartbeat_client {
                return this.pipeline(input).await;
            }
            let limit = option.hard_ttl();
            let results: BoxStream<'s, _> = match input.next().await {
                Some(request) => {
                    let result = this.heartbeat(request, limit).await;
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
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(request, option.soft_ttl(), false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(request, option.soft_ttl(), true).await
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
            self.settings.snapshot_bytes_per_second,
            all_read.clone(),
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
            // Behind the last part the receiver syncs and loads, and nothing moves meanwhile.
            let stall_timeout = match all_read.load(Ordering::Relaxed) {
                false => self.settings.snapshot_stall_timeout,
                true => self.settings.snapshot_install_timeout,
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
                        // Said once; the reader begins there.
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
        // The target waits for its log to be flushed before it answers.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::LeaderId;

    #[test]
    fn an_append_omits_the_commit_position_of_a_later_term() {
        let node_id = NodeId(1);
        for (term, sent) in [(4, true), (5, true), (6, false)] {
            let committed = LogId::new(LeaderId { term, node_id }, 9);
            let request = encode_append_request(AppendEntriesRequest {
                vote: RaftVote::new_committed(5, node_id),
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: Some(committed),
            });
            assert_eq!(request.committed, log_id_to_pb(sent.then_some(committed)));
        }
    }
}
