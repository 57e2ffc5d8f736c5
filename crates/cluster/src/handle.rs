//! [`ClusterHandle`], through which the rest of the process reads the node's status and runs
//! administrative operations.

use std::{sync::Arc, time::Duration};

use tracing::{info, warn};
use trellis_api::assessment::Assessment;
use trellis_consensus::Consensus;
use trellis_queue::Machine;
use trellis_rpc::{
    ClusterId,
    pb::{self, change_request::Change},
};

use crate::{
    AdminError, ClusterContext, FatalError, HOPS_MAX, Health, IdentityChange, Inspector, Status,
    admission::search::trust,
    assessment::guard,
    bootstrap::replacement,
    election::handover::hand_over_before_stop,
    health::{checks, freshness, status},
    lifecycle::Stage,
    maintenance::snapshot_request::request_snapshot,
    membership::{
        admin,
        plan::{MembershipError, find_member},
    },
};

/// The maximum number of attempts at a membership change. Only a retryable error, such as a change
/// of leader, leads to another attempt.
const CHANGE_ATTEMPTS: usize = 5;

const CHANGE_RETRY_DELAY: Duration = Duration::from_millis(500);

/// How long [`ClusterHandle::snapshot_and_wait`] waits. A snapshot of a large state can take
/// longer.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(45);

/// How long [`ClusterHandle::stop`] waits for Raft to shut down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The operator's interface to a node: health, status, membership changes and shutdown. Clones are
/// cheap and share one context.
#[derive(Clone, Debug)]
pub struct ClusterHandle(pub(crate) Arc<ClusterContext>);

impl ClusterHandle {
    /// Runs the checks for the liveness and readiness probes. It does no I/O and can be called from
    /// any thread.
    pub fn health(&self) -> Health {
        checks::health(&self.0)
    }

    /// Returns the status of this node and its view of the cluster.
    pub fn status(&self) -> Status {
        status::status(&self.0)
    }

    /// Whether this node's state is known to be at most a few seconds behind the leader's.
    pub fn is_up_to_date(&self) -> bool {
        freshness::is_up_to_date(&self.0)
    }

    /// Assesses whether the cluster can lose a node. Unlike the assessment in the status, this one
    /// tests the voters' disks, files and connections first. That normally takes milliseconds.
    pub async fn assess(&self) -> Assessment {
        guard::assess(&self.0).await
    }

    /// Adds a source of this node's warnings.
    pub fn add_inspector(&self, inspector: Arc<dyn Inspector>) {
        self.0.assessment.inspectors.lock().push(inspector);
    }

    /// Returns the ID of the cluster that this node is bound to. A restore or recovery creates a
    /// cluster with a new ID.
    pub fn cluster_id(&self) -> Option<String> {
        self.0.cluster().map(|cluster| cluster.to_string())
    }

    /// Resolves when this node must stop. The error's message tells the operator why, and what to
    /// do.
    pub async fn stopped(&self) -> FatalError {
        self.0.stopped().await
    }

    /// Invites the node whose peer port is at `address`, which must not be in a cluster yet, and
    /// must respond at the address that it advertises. That node then asks to join.
    pub async fn add_member(&self, address: &str) -> Result<String, AdminError> {
        self.submit_change(Change::Add(address.to_owned())).await
    }

    /// Admits the node whose peer port is at `address`, and the other members of its cluster. The
    /// members of this cluster learn of them from this node. It needs no leader.
    pub async fn trust(&self, address: &str) -> Result<String, AdminError> {
        trust(&self.0, address).await
    }

    /// Permanently removes the member with this name or ID. A reachable member is drained first.
    ///
    /// # Errors
    ///
    /// The leader refuses, for example, if no majority of the remaining voters is live. Without
    /// `force`, it also refuses to remove a live voter if that leaves two voters, or a voter that
    /// the remaining ones are not healthy enough to do without.
    pub async fn remove_member(&self, name_or_id: &str, force: bool) -> Result<String, AdminError> {
        if let Some(stored) = replacement::give_up(&self.0, name_or_id).await {
            stored.map_err(|error| AdminError::retryable(error.to_string()))?;
            return Ok(format!("{name_or_id} is no longer awaited"));
        }
        // Send the ID if it is known, because by the time of a retry the name may refer to the
        // member's replacement.
        let membership = self.0.membership();
        let known = find_member(&membership, name_or_id);
        let member = known.map_or_else(|| name_or_id.to_owned(), |member| member.id.to_string());
        let is_gone = AdminError::from(MembershipError::UnknownMember(member.clone()));
        let removal = Change::Remove(pb::change_request::Removal { member, force });
        match (self.submit_change(removal).await, known) {
            // A concurrent request, or an attempt whose response was lost, has removed it.
            (Err(error), Some(known)) if error == is_gone => {
                Ok(format!("removed {} ({})", known.name, known.id))
            }
            (result, _) => result,
        }
    }

    /// Transfers leadership to the member with this name or ID or, without one, to the reachable
    /// voter with the least lag.
    pub async fn transfer_leader(&self, name_or_id: Option<&str>) -> Result<String, AdminError> {
        self.submit_change(Change::TransferLeader(
            name_or_id.unwrap_or_default().to_owned(),
        ))
        .await
    }

    /// Executes the change or forwards it to the leader, with up to [`CHANGE_ATTEMPTS`] attempts.
    async fn submit_change(&self, change: Change) -> Result<String, AdminError> {
        let mut failures = 0;
        loop {
            let request = pb::ChangeRequest {
                change: Some(change.clone()),
                hops_left: HOPS_MAX,
            };
            let error = match admin::execute_or_forward(&self.0, request).await {
                // The leader has waited before it replied, and the drain has its own time limit.
                Ok(reply) if reply.in_progress => {
                    failures = 0;
                    continue;
                }
                Ok(reply) => match reply.error {
                    None => return Ok(reply.summary),
                    Some(reason) => AdminError {
                        reason,
                        retryable: reply.retryable,
                    },
                },
                Err(status) => AdminError::retryable(status.message()),
            };
            failures += 1;
            if !error.retryable || failures == CHANGE_ATTEMPTS {
                return Err(error);
            }
            tokio::time::sleep(CHANGE_RETRY_DELAY).await;
        }
    }

    /// Clears this node's binding to a cluster, so that it can bootstrap or join another one.
    ///
    /// # Errors
    ///
    /// Fails if the node is not bound, already has a log entry, or cannot write to its disk.
    pub async fn unbind(&self) -> Result<String, AdminError> {
        let context = &self.0;
        let _guard = context.bind_lock.lock().await;
        let Some(cluster) = context.cluster() else {
            return Err(AdminError::permanent("this node is not bound to a cluster"));
        };
        if context.has_log() {
            return Err(AdminError::permanent(format!(
                "this node is a member of cluster {cluster}; to remove it, run `trellis member remove` on that \
                 cluster and restart the node with an empty data directory"
            )));
        }
        context
            .update_identity(IdentityChange::Unbind)
            .await
            .map_err(|error| AdminError::permanent(error.to_string()))?;
        context.peer_identity().set_cluster(ClusterId::NONE);
        info!(%cluster, "unbound");
        if !matches!(*context.stage.borrow(), Stage::Bootstrapping(_)) {
            // The node may already have voted in that cluster, so it must restart before it enters
            // another.
            context.stop(FatalError::Unbound);
        }
        context.bound_or_invited.notify_one();
        Ok(format!("unbound from cluster {cluster}"))
    }

    /// Triggers a snapshot regardless of the log's size, and returns without waiting for it.
    ///
    /// # Errors
    ///
    /// Fails if the node is starting or is not part of a cluster yet.
    pub async fn trigger_snapshot(&self) -> Result<String, AdminError> {
        let consensus = self.consensus_with_log()?;
        let applied = consensus.metrics().applied.unwrap_or_default();
        tokio::spawn(request_snapshot(consensus.clone(), applied));
        Ok(format!(
            "a snapshot up to index {applied} or later is being written"
        ))
    }

    fn consensus(&self) -> Result<&Consensus, AdminError> {
        self.0
            .consensus
            .get()
            .ok_or_else(|| AdminError::retryable("this node is still starting"))
    }

    /// Returns the consensus handle if the node has a log. A node that is still bootstrapping has
    /// no state to read or save.
    fn consensus_with_log(&self) -> Result<&Consensus, AdminError> {
        let consensus = self.consensus()?;
        if self.0.has_log() {
            return Ok(consensus);
        }
        Err(AdminError::retryable(
            "this node is not part of a cluster yet",
        ))
    }

    /// Runs `read` on the state that this node has applied, even if it has no leader or has not
    /// started Raft. It blocks `apply`, so it must be quick. Returns `None` while a snapshot is
    /// being installed.
    pub fn with_machine<R>(&self, read: impl FnOnce(&Machine) -> R) -> Option<R> {
        self.0.consensus.get()?.with_complete_machine(read)
    }

    /// Runs `read` on the state machine between two entries, after the replies to the last entry
    /// have been produced. It blocks `apply`, so it must be quick.
    ///
    /// # Errors
    ///
    /// Fails if the node is starting, stopping, or not part of a cluster yet.
    pub async fn between_entries<R: Send + 'static>(
        &self,
        read: impl FnOnce(&Machine) -> R + Send + 'static,
    ) -> Result<R, AdminError> {
        let result = self.consensus_with_log()?.between_entries(read).await;
        result.ok_or_else(|| {
            AdminError::retryable("this node is not currently participating in its cluster")
        })
    }

    /// Triggers a snapshot and waits up to `SNAPSHOT_TIMEOUT` for it. A timeout is not an error:
    /// the message then says that the snapshot is still being written.
    ///
    /// # Errors
    ///
    /// Fails if the node is starting or is not part of a cluster yet.
    pub async fn snapshot_and_wait(&self) -> Result<String, AdminError> {
        let consensus = self.consensus_with_log()?;
        let target_index = consensus.metrics().applied.unwrap_or_default();
        let request = tokio::spawn(request_snapshot(consensus.clone(), target_index));
        match tokio::time::timeout(SNAPSHOT_TIMEOUT, request).await {
            Ok(Ok(Some(index))) => {
                info!(upto = index, "requested snapshot written");
                Ok(format!("wrote a snapshot up to index {index}"))
            }
            Ok(_) => Err(AdminError::retryable("this node is stopping")),
            Err(_) => Ok(format!(
                "a snapshot up to index {target_index} or later is still being written; see `snapshot` in `trellis \
                 status`"
            )),
        }
    }

    /// Prepares the node for shutdown in bounded time. It reports itself as not ready, transfers
    /// leadership if it can, and closes its client listeners and sessions.
    ///
    /// Raft keeps running, so the cluster has this node's vote until the process exits. Clients of
    /// other nodes stay connected.
    pub async fn drain(&self) {
        let context = &self.0;
        self.begin_irrevocable_drain();
        self.give_up_leadership().await;
        if let Some(data_plane) = context.data_plane.get() {
            data_plane.close_frontends().await;
        }
        info!("drained");
    }

    /// Stops campaigning, and transfers leadership now or as soon as a voter can take over.
    pub(crate) async fn give_up_leadership(&self) {
        let context = &self.0;
        if let Some(consensus) = context.consensus.get() {
            consensus.allow_campaign(false);
            hand_over_before_stop(context, consensus).await;
        }
    }

    /// Shuts Raft down, waiting up to `SHUTDOWN_TIMEOUT`. This is the last step before storage is
    /// closed.
    pub async fn stop(&self) {
        if let Some(consensus) = self.0.consensus.get()
            && tokio::time::timeout(SHUTDOWN_TIMEOUT, consensus.shutdown())
                .await
                .is_err()
        {
            warn!("consensus did not stop in time");
        }
    }

    /// Whether this process has passed the hello handshake and started Raft.
    pub fn has_participated(&self) -> bool {
        self.0
            .has_participated
            .load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether a drain has started.
    pub fn is_draining(&self) -> bool {
        self.0.is_draining()
    }

    /// The number of digest mismatches between replicas that this process has found.
    pub fn digest_mismatches(&self) -> u64 {
        self.0
            .digest_mismatches
            .load(std::sync::atomic::Ordering::Relaxed)
    }
}
