//! Confirms the leader for linearizable reads (design 8.1).
//!
//! A read index is valid if, at some moment after the read began, each member of a majority had no
//! vote above the leader's. No later leader can then have been elected before the read. No clock is
//! involved.
//!
//! The leader asks the voters in a *round*, with one message each. Rounds overlap, and a reply
//! counts only for its own round. openraft's rounds are not used, because each waits for the
//! previous heartbeat. A follower's request can replace the round (ADR 0027).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{StreamExt, stream::FuturesUnordered};
use openraft::{Raft, ServerState};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    time::timeout,
};
use trellis_rpc::pb::{self, append_reply::Reply};
use trellis_types::{NodeId, limits::READ_ROUNDS_IN_FLIGHT_MAX};

use crate::{
    ConsensusSettings, ReadError, Transport,
    raft::{AddressBook, RaftMembership, RaftVote, StateMachine, TypeConfig, vote_to_pb},
};

type ReadResult = Result<u64, ReadError>;

pub(crate) struct ReadRounds {
    me: NodeId,
    settings: ConsensusSettings,
    raft: Raft<TypeConfig, StateMachine>,
    transport: Arc<dyn Transport>,
    addresses: AddressBook,
    /// The result of the round that has not started yet, which new reads can still share.
    next: Mutex<Option<watch::Receiver<Option<ReadResult>>>>,
    rounds: Semaphore,
    /// Limits the unanswered messages to each voter, which may outlast their rounds.
    messages: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

/// The leader's state at one moment. It comes from Raft's core, because openraft's metrics lag.
struct LeaderState {
    vote: RaftVote,
    read_index: u64,
    membership: RaftMembership,
}

impl ReadRounds {
    pub(crate) fn new(
        me: NodeId,
        settings: ConsensusSettings,
        raft: Raft<TypeConfig, StateMachine>,
        transport: Arc<dyn Transport>,
        addresses: AddressBook,
    ) -> Arc<Self> {
        Arc::new(Self {
            me,
            settings,
            raft,
            transport,
            addresses,
            next: Mutex::default(),
            rounds: Semaphore::new(READ_ROUNDS_IN_FLIGHT_MAX),
            messages: Mutex::default(),
        })
    }

    /// See [`Consensus::read_index`](crate::Consensus::read_index).
    pub(crate) async fn read_index(
        self: &Arc<Self>,
        reader: Option<(NodeId, pb::Vote)>,
    ) -> ReadResult {
        if let Some((node, vote)) = reader {
            let leader = self.leader_state().await?;
            if vote == vote_to_pb(leader.vote) && leader.is_majority(&[self.me, node].into()) {
                return Ok(leader.read_index);
            }
        }
        let mut round = (self.next.lock())
            .get_or_insert_with(|| self.clone().spawn_round())
            .clone();
        let result = round.wait_for(Option::is_some).await.ok();
        result
            .and_then(|result| result.clone())
            .unwrap_or(Err(ReadError::Stopped))
    }

    fn spawn_round(self: Arc<Self>) -> watch::Receiver<Option<ReadResult>> {
        let (sender, receiver) = watch::channel(None);
        tokio::spawn(async move {
            let _permit = self.rounds.acquire().await;
            self.next.lock().take();
            let result = timeout(self.settings.read_timeout, self.run_round()).await;
            sender.send_replace(Some(result.unwrap_or(Err(ReadError::NoMajority))));
        });
        receiver
    }

    async fn run_round(&self) -> ReadResult {
        let leader = self.leader_state().await?;
        let mut replies: FuturesUnordered<_> = (leader.membership.voter_ids())
            .filter(|voter| *voter != self.me)
            .map(|voter| self.confirm_with(voter, &leader))
            .collect();
        let mut confirmed = BTreeSet::from([self.me]);
        while !leader.is_majority(&confirmed) {
            confirmed.extend(replies.next().await.ok_or(ReadError::NoMajority)?);
        }
        Ok(leader.read_index)
    }

    /// Returns `voter` if it confirms the leader.
    async fn confirm_with(&self, voter: NodeId, leader: &LeaderState) -> Option<NodeId> {
        let messages = (self.messages.lock().entry(voter))
            .or_insert_with(|| Arc::new(Semaphore::new(READ_ROUNDS_IN_FLIGHT_MAX)))
            .clone();
        let permit = messages.acquire_owned().await.ok()?;
        let member = (self.addresses).member(voter, leader.membership.get_node(&voter)?);
        let request = pb::AppendRequest {
            vote: Some(vote_to_pb(leader.vote)),
            confirms_only: true,
            ..Default::default()
        };
        let call = timeout(
            self.settings.election_max,
            self.transport.heartbeat(&member, request),
        );
        // The call continues after the round has ended, because canceling it would cost its stream.
        let reply = tokio::spawn(async move {
            let _permit = permit;
            call.await.ok()?.ok()?.reply
        });
        matches!(reply.await, Ok(Some(Reply::Accepted(_)))).then_some(voter)
    }

    async fn leader_state(&self) -> Result<LeaderState, ReadError> {
        let state = self.raft.with_raft_state(|state| {
            let vote = *state.vote_ref();
            if state.server_state != ServerState::Leader {
                let leader = vote.committed.then_some(vote.leader_id.node_id);
                return Err(ReadError::NotLeader { leader });
            }
            // Until its first commit, a leader does not know how much of its log is committed.
            let committed = state.local_committed();
            let own_commit = committed.filter(|id| id.leader_id == vote.leader_id);
            Ok(LeaderState {
                vote,
                read_index: own_commit.or(state.log_ids.last()).map_or(0, |id| id.index),
                membership: state.membership_state.effective().membership().clone(),
            })
        });
        state.await.map_err(|_| ReadError::Stopped)?
    }
}

impl LeaderState {
    /// Returns whether `nodes` contains a majority of each set of voters.
    fn is_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let mut sets = self.membership.get_joint_config().iter();
        sets.all(|voters| voters.intersection(nodes).count() > voters.len() / 2)
    }
}
