use std::{sync::Arc, time::Duration};

use tracing::{info, warn};
use trellis_consensus::{Consensus, blocking};
use trellis_queue::Machine;
use trellis_rpc::{ClusterId, pb, pb::change_request::Change};

use crate::membership::{
    AdminError, ClusterContext, FatalError, HOPS_MAX, Stage, admin, membership_plan,
};
use crate::upkeep::{Health, Status, checks, status};
use crate::{
    GroupsOverview,
    groups::{self, GroupChange},
};

/// How often a change is passed on again when leadership moves in between.
const CHANGE_ATTEMPTS: usize = 5;

const CHANGE_RETRY_DELAY: Duration = Duration::from_millis(500);

/// How often a leader that drains tries to hand over. A new leader knows nobody yet.
const STEP_DOWN_ATTEMPTS: usize = 10;

const STEP_DOWN_RETRY_DELAY: Duration = Duration::from_millis(200);

/// How long a snapshot that was asked for is waited for: a large state takes minutes.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(45);

const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long stopping Raft may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The node as an operator sees it: how it is, and what can be changed. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClusterHandle(pub(crate) Arc<ClusterContext>);

impl ClusterHandle {
    /// How this node is, for probes. Quick; may be asked from any thread.
    pub fn health(&self) -> Health {
        checks::health(&self.0)
    }

    /// How this node and its cluster are.
    pub fn status(&self) -> Status {
        status::status(&self.0)
    }

    /// The name of the cluster that this node belongs to. One that was restored or recovered has another than before.
    pub fn cluster_id(&self) -> Option<String> {
        self.0.cluster().map(|cluster| cluster.to_string())
    }

    /// Resolves when this node has to stop for good; the text says why and what to do.
    pub async fn stopped(&self) -> FatalError {
        self.0.stopped().await
    }

    /// Invites the waiting node whose peer port is at `address`; it then joins by itself.
    ///
    /// # Errors
    ///
    /// Why not, and what to do.
    pub async fn add_member(&self, address: &str) -> Result<String, AdminError> {
        self.submit_change(Change::Add(address.to_owned())).await
    }

    /// Removes the member of that name or id for ever.
    ///
    /// # Errors
    ///
    /// Why not, and what to do: among others if too few would be present without it, or, unless
    /// `force`, if two voters would be left.
    pub async fn remove_member(&self, name_or_id: &str, force: bool) -> Result<String, AdminError> {
        // By its id: when it is asked again, its name may already mean the one that replaces it.
        let membership = self.0.membership();
        let member = membership_plan::find_member(&membership, name_or_id);
        let member = member.map_or_else(|| name_or_id.to_owned(), |member| member.id.to_string());
        self.submit_change(Change::Remove(pb::change_request::Removal {
            member,
            force,
        }))
        .await
    }

    /// Hands leadership to the member of that name or id, or to the most advanced voter.
    ///
    /// # Errors
    ///
    /// Why not, and what to do.
    pub async fn transfer_leader(&self, name_or_id: Option<&str>) -> Result<String, AdminError> {
        self.submit_change(Change::TransferLeader(
            name_or_id.unwrap_or_default().to_owned(),
        ))
        .await
    }

    /// Which groups there are, and who owns which tubes.
    pub fn groups(&self) -> GroupsOverview {
        groups::overview(&self.0)
    }

    /// Takes the new cluster behind a peer address in as another group.
    ///
    /// # Errors
    ///
    /// Why not, and what to do.
    pub async fn add_group(&self, address: &str) -> Result<String, AdminError> {
        groups::submit_change(&self.0, GroupChange::Add(address.to_owned())).await
    }

    /// Takes the cluster behind a peer address, a restored copy of a group, in that one's place.
    ///
    /// # Errors
    ///
    /// Why not, and what to do.
    pub async fn replace_group(&self, number: u16, address: &str) -> Result<String, AdminError> {
        let replace = pb::group_change_request::Replace {
            number: number.into(),
            address: address.to_owned(),
        };
        groups::submit_change(&self.0, GroupChange::Replace(replace)).await
    }

    /// Removes an empty group that owns no tubes.
    ///
    /// # Errors
    ///
    /// Why not, and what to do.
    pub async fn remove_group(&self, number: u16) -> Result<String, AdminError> {
        groups::submit_change(&self.0, GroupChange::Remove(number.into())).await
    }

    /// Gives tubes, named or by the beginning of their names and `*`, to one of these groups. Without groups
    /// the pattern is taken back.
    ///
    /// # Errors
    ///
    /// Why not, and what to do: among others if they have jobs elsewhere.
    pub async fn place_tubes(&self, pattern: &str, groups: &[u16]) -> Result<String, AdminError> {
        let placement = pb::group_change_request::Place {
            pattern: pattern.to_owned(),
            to: groups.iter().map(|group| u32::from(*group)).collect(),
        };
        groups::submit_change(&self.0, GroupChange::Place(placement)).await
    }

    /// Any node takes a change and passes it on to the leader, again when that moves meanwhile.
    async fn submit_change(&self, change: Change) -> Result<String, AdminError> {
        let mut last_error = AdminError {
            reason: "not attempted".to_owned(),
            retryable: true,
        };
        for attempt in 0..CHANGE_ATTEMPTS {
            if attempt > 0 {
                tokio::time::sleep(CHANGE_RETRY_DELAY).await;
            }
            let request = pb::ChangeRequest {
                change: Some(change.clone()),
                hops_left: HOPS_MAX,
            };
            last_error = match admin::execute_or_forward(&self.0, request).await {
                Ok(pb::ChangeReply {
                    error: None,
                    summary: message,
                    ..
                }) => return Ok(message),
                Ok(pb::ChangeReply {
                    error: Some(reason),
                    retryable,
                    ..
                }) => AdminError { reason, retryable },
                Err(status) => AdminError {
                    reason: status.message().to_owned(),
                    retryable: true,
                },
            };
            if !last_error.retryable {
                break;
            }
        }
        Err(last_error)
    }

    /// Forgets the cluster that this node has bound itself to. Only while it has no log entry.
    ///
    /// # Errors
    ///
    /// Why not, and what to do.
    pub async fn unbind(&self) -> Result<String, AdminError> {
        let context = &self.0;
        let _guard = context.bind_lock.lock().await;
        let permanent = |reason: String| AdminError {
            reason,
            retryable: false,
        };
        let Some(cluster) = context.cluster() else {
            return Err(permanent("this node is not bound to a cluster".to_owned()));
        };
        if context.has_log() {
            return Err(permanent(format!(
                "this node is a member of cluster {cluster}; to remove it, run `trellis member remove` on that \
                 cluster and restart the node with an empty data directory"
            )));
        }
        let identity = context.identity.clone();
        blocking(move || identity.unbind())
            .await
            .map_err(|error| permanent(error.to_string()))?;
        context.peer_identity().set_cluster(ClusterId::NONE);
        info!(%cluster, "unbound");
        if !matches!(*context.stage.borrow(), Stage::Bootstrapping(_)) {
            // It may have voted in the name of that cluster: only a fresh start is clean.
            context.stop(FatalError::Unbound);
        }
        context.bound_or_invited.notify_one();
        Ok(format!("unbound from cluster {cluster}"))
    }

    /// Takes a snapshot soon, whatever the log's size.
    ///
    /// # Errors
    ///
    /// That the node is starting, or part of no cluster yet.
    pub async fn trigger_snapshot(&self) -> Result<String, AdminError> {
        let consensus = self.consensus_with_log()?;
        consensus.trigger_snapshot().await;
        let applied = consensus.metrics().applied.unwrap_or_default();
        Ok(format!(
            "a snapshot up to index {applied} or later is being written"
        ))
    }

    fn consensus(&self) -> Result<&Consensus, AdminError> {
        self.0.consensus.get().ok_or_else(|| AdminError {
            reason: "this node is still starting".to_owned(),
            retryable: true,
        })
    }

    /// Raft, once there is a state to speak of: a node that still forms has none.
    fn consensus_with_log(&self) -> Result<&Consensus, AdminError> {
        let consensus = self.consensus()?;
        if self.0.has_log() {
            return Ok(consensus);
        }
        Err(AdminError {
            reason: "this node is not part of a cluster yet".to_owned(),
            retryable: true,
        })
    }

    /// Looks at the replicated state between two entries, when all that is answered from the last one has
    /// been. Short: applies wait.
    ///
    /// # Errors
    ///
    /// That the node is starting, stopping, or part of no cluster yet.
    pub async fn between_entries<R: Send + 'static>(
        &self,
        read: impl FnOnce(&Machine) -> R + Send + 'static,
    ) -> Result<R, AdminError> {
        let result = self.consensus_with_log()?.between_entries(read).await;
        result.ok_or_else(|| AdminError {
            reason: "this node is not currently participating in its cluster".to_owned(),
            retryable: true,
        })
    }

    /// The same, and waits for it, within a bound.
    ///
    /// # Errors
    ///
    /// That the node is starting, or part of no cluster yet.
    pub async fn snapshot_and_wait(&self) -> Result<String, AdminError> {
        let consensus = self.consensus_with_log()?;
        let target_index = consensus.metrics().applied.unwrap_or_default();
        consensus.trigger_snapshot().await;
        let start = crate::now();
        loop {
            let newest = consensus.metrics().snapshot.map(|position| position.index);
            if let Some(newest) = newest.filter(|newest| *newest >= target_index) {
                info!(upto = newest, "requested snapshot written");
                return Ok(format!("wrote a snapshot up to index {newest}"));
            }
            if crate::since(start) > SNAPSHOT_TIMEOUT {
                return Ok(format!(
                    "a snapshot up to index {target_index} or later is still being written; see `snapshot` in `trellis \
                     status`"
                ));
            }
            tokio::time::sleep(SNAPSHOT_POLL_INTERVAL).await;
        }
    }

    /// Makes this node ready to be stopped: not ready any more, leadership handed to a level voter,
    /// doors closed in good order. Bounded. Raft goes on, so that the cluster misses no vote
    /// before the process ends.
    ///
    /// Clients of other nodes see nothing of it.
    pub async fn drain(&self) {
        let context = &self.0;
        context.draining.send_replace(true);
        if let Some(consensus) = context.consensus.get() {
            consensus.allow_campaign(false);
            self.step_down().await;
        }
        if let Some(data_plane) = context.data_plane.get() {
            data_plane.close_frontends().await;
        }
        info!("drained");
    }

    /// Hands leadership over, tried for a bounded time; not at all where nobody could take it.
    pub(super) async fn step_down(&self) {
        let context = &self.0;
        let has_other_voters = context.membership().all_voters().len() > 1;
        for attempt in 1..=STEP_DOWN_ATTEMPTS {
            if context.role().leader_term().is_none() || !has_other_voters {
                return;
            }
            match admin::transfer_leadership(context, "").await {
                Ok(message) => info!(done = message, "draining"),
                Err(error) => {
                    if attempt == 1 {
                        warn!(refused = %error, "draining, but no node can take over leadership yet; retrying for 2 s");
                    }
                    tokio::time::sleep(STEP_DOWN_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Stops Raft: the last thing to do before storage is closed. Bounded.
    pub async fn stop(&self) {
        if let Some(consensus) = self.0.consensus.get()
            && tokio::time::timeout(SHUTDOWN_TIMEOUT, consensus.shutdown())
                .await
                .is_err()
        {
            warn!("consensus did not stop in time");
        }
    }

    /// Whether this node has taken part in its cluster since its start.
    pub fn has_participated(&self) -> bool {
        self.0
            .has_participated
            .load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether a drain has begun.
    pub fn is_draining(&self) -> bool {
        *self.0.draining.borrow()
    }

    /// How often two replicas were found not to be equal at one index, since the start.
    pub fn digest_mismatches(&self) -> u64 {
        self.0
            .digest_mismatches
            .load(std::sync::atomic::Ordering::Relaxed)
    }
}
