//! The methods of [`Consensus`] that change the membership or the leader.
//!
//! Except for [`Consensus::initialize`] and those that start a campaign, they must be called on the
//! leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
};

use openraft::{
    ChangeMembers,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, RaftError},
    raft::{ClientWriteResponse, TransferLeaderRequest},
};
use tokio::time::timeout;
use trellis_types::NodeId;

use super::Consensus;
use crate::{
    ChangeError, Member,
    raft::{LogId, MemberInfo, TypeConfig},
};

impl Consensus {
    /// Bootstraps a Raft group whose voters are `members`. Fails with [`ChangeError::Refused`] if
    /// this node is already initialized or is not among them.
    pub async fn initialize(&self, members: Vec<Member>) -> Result<(), ChangeError> {
        let members: BTreeMap<_, _> = members
            .into_iter()
            .map(|member| (member.id, MemberInfo::from(member)))
            .collect();
        self.check_started().ok_or(ChangeError::Stopped)?;
        let initialized = timeout(
            self.0.settings.change_timeout,
            self.0.raft.initialize(members),
        );
        match initialized.await.map_err(|_| ChangeError::OutcomeUnknown)? {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(error)) => Err(ChangeError::Refused(error.to_string())),
            Err(RaftError::Fatal(_)) => Err(ChangeError::Stopped),
        }
    }

    /// Adds `member` as a learner, which receives the log but does not vote. This does not wait for
    /// it to catch up.
    pub async fn add_learner(&self, member: Member) -> Result<(), ChangeError> {
        self.await_change(self.0.raft.add_learner(member.id, member.into(), false))
            .await
    }

    /// Replaces the recorded name and address of the member with the ID `member.id`.
    pub async fn update_member(&self, member: Member) -> Result<(), ChangeError> {
        let change = ChangeMembers::SetNodes(BTreeMap::from([(member.id, member.into())]));
        self.await_change(self.0.raft.change_membership(change, true))
            .await
    }

    /// Promotes the learner `new` to a voter. If `dead` is given, the same change removes that
    /// voter from the group.
    pub async fn replace_voter(
        &self,
        dead: Option<NodeId>,
        new: NodeId,
    ) -> Result<(), ChangeError> {
        let mut changes = vec![ChangeMembers::AddVoterIds(BTreeSet::from([new]))];
        changes.extend(dead.map(|dead| ChangeMembers::RemoveVoters(BTreeSet::from([dead]))));
        self.await_change(
            self.0
                .raft
                .change_membership(ChangeMembers::Batch(changes), false),
        )
        .await
    }

    /// Removes the voter or learner `node` from the group.
    pub async fn remove(&self, node: NodeId) -> Result<(), ChangeError> {
        let nodes = BTreeSet::from([node]);
        let change = if self.membership().is_voter(node) {
            ChangeMembers::RemoveVoters(nodes)
        } else {
            ChangeMembers::RemoveNodes(nodes)
        };
        self.await_change(self.0.raft.change_membership(change, false))
            .await
    }

    /// Completes a joint membership change that an earlier leader left unfinished.
    pub async fn finish_joint(&self) -> Result<(), ChangeError> {
        let no_change = ChangeMembers::AddVoterIds(BTreeSet::new());
        self.await_change(self.0.raft.change_membership(no_change, false))
            .await
    }

    /// Runs a membership change with a timeout, and waits until [`Self::membership`] reflects it.
    async fn await_change(
        &self,
        change: impl Future<
            Output = Result<
                ClientWriteResponse<TypeConfig>,
                RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
            >,
        >,
    ) -> Result<(), ChangeError> {
        self.check_started().ok_or(ChangeError::Stopped)?;
        self.wait_for_first_commit().await;
        let changed = timeout(self.0.settings.change_timeout, change).await;
        match changed.map_err(|_| ChangeError::OutcomeUnknown)? {
            Ok(response) => self.wait_for_membership(response.log_id).await,
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(ChangeError::NotLeader {
                    leader: forward.leader_id,
                })
            }
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => {
                Err(ChangeError::OutcomeUnknown)
            }
            Err(RaftError::APIError(error)) => Err(ChangeError::Refused(error.to_string())),
            Err(RaftError::Fatal(_)) => Err(ChangeError::Stopped),
        }
    }

    /// Gives a new leader time to commit an entry of its own term. Until then, openraft refuses
    /// membership changes.
    async fn wait_for_first_commit(&self) {
        let term = self.0.role.borrow().leader_term();
        let mut data = self.0.raft.data_metrics();
        let committed =
            data.wait_until(|data| data.local_committed.map(|id| id.leader_id.term) >= term);
        let _ = timeout(self.0.settings.read_timeout, committed).await;
    }

    /// Waits until [`Self::membership`] has reached `position`. openraft responds to a change
    /// before it publishes the new membership.
    async fn wait_for_membership(&self, position: LogId) -> Result<(), ChangeError> {
        let mut server = self.0.raft.server_metrics();
        let published =
            server.wait_until(|metrics| metrics.membership_config.log_id() >= &Some(position));
        match timeout(self.0.settings.change_timeout, published).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ChangeError::Stopped),
            Err(_) => Err(ChangeError::OutcomeUnknown),
        }
    }

    /// Starts to transfer leadership to the voter `to`, and returns without waiting for the result.
    /// This leader accepts no proposals from then on.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), ChangeError> {
        if let Err(forward) = self.0.raft.as_leader() {
            return Err(ChangeError::NotLeader {
                leader: forward.leader_id,
            });
        }
        if !self.membership().is_voter(to) {
            return Err(ChangeError::Refused(format!("{to} is not a voter")));
        }
        self.0
            .raft
            .trigger()
            .transfer_leader(to)
            .await
            .map_err(|_| ChangeError::Stopped)
    }

    /// Starts an election as a timeout would. The pre-vote fails while a majority has a leader.
    pub async fn campaign_with_pre_vote(&self) -> Result<(), ChangeError> {
        self.check_started().ok_or(ChangeError::Stopped)?;
        let trigger = self.0.raft.trigger();
        trigger.elect(true).await.map_err(|_| ChangeError::Stopped)
    }

    /// Campaigns immediately, as if the leader had transferred leadership to this node. Voters then
    /// ignore the leader lease, so use this only when the leader is known to be gone (design 14.2).
    ///
    /// Fails with [`ChangeError::Refused`] if openraft rejects the request, for example because the
    /// local log is not synced in time.
    pub async fn campaign_now(&self) -> Result<(), ChangeError> {
        self.check_started().ok_or(ChangeError::Stopped)?;
        let vote = self.0.raft.server_metrics().borrow_watched().vote;
        let flushed = self.0.raft.watch_log_progress().get();
        let last = flushed.and_then(|point| point.last_log_id).or_else(|| {
            // Nothing has been written since startup, or the latest write was a vote.
            self.0.recovered.last_log.map(Into::into)
        });
        let request = TransferLeaderRequest::new(vote, self.0.me, last);
        match self.0.raft.handle_transfer_leader(request).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(refused)) => Err(ChangeError::Refused(refused.to_string())),
            Err(_) => Err(ChangeError::Stopped),
        }
    }
}
