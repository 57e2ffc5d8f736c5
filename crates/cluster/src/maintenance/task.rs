//! The periodic maintenance that every node runs.
//!
//! There are three independent loops. One checks for a stalled log writer or `apply`, and one runs
//! scrubs. The third maintains storage:
//!
//! - It decides whether this node is excluded, and how many bytes of entries it accepts until the
//!   next check.
//! - On the leader, it updates the replicated "puts refused" flag, the capacity limits and the
//!   history limit.
//! - It triggers snapshots, compactions and log purges.
//!
//! The rules are in `StallDetector`, [`DiskMonitor`], [`CapacityLimits`] and [`SnapshotPolicy`].
//! This module supplies their inputs and carries out the results. See design 10.7, 10.10 and 11.5.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use tokio::task::JoinHandle;
use tracing::{info, warn};
use trellis_consensus::{Consensus, Position, blocking, time};
use trellis_queue::{LeaderCommand, SERVING_LEVEL, Setting};
use trellis_types::NodeId;

use super::{
    capacity::CapacityLimits,
    disk::{DiskMonitor, DiskSpace, JOB_OVERHEAD_BYTES, RECLAIM_GRACE, grace_budget, write_budget},
    history_limit::HistoryLimiter,
    refusal_log::RefusalLog,
    scrubs::scrub_when_due,
    snapshot_policy::{SnapshotPolicy, StorageView},
    stalls::watch_stalls,
};
use crate::{
    ClusterContext,
    health::{contact::Contacts, member_table::MemberReport},
    lifecycle::Stage,
    membership::admin,
    timeouts::{DISK_REPORT_AGE_MAX, LIVE_REPORT_AGE_MAX},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the maintenance loops. Never returns.
///
/// The stall check has its own loop, because storage maintenance writes and proposes. A hung disk
/// would block it exactly when the check is needed.
pub(crate) async fn run_maintenance(context: Arc<ClusterContext>, consensus: Consensus) {
    tokio::join!(
        watch_stalls(&context, &consensus, CHECK_INTERVAL),
        scrub_when_due(&context),
        maintain_storage(Arc::clone(&context), consensus.clone())
    );
}

async fn maintain_storage(context: Arc<ClusterContext>, consensus: Consensus) {
    let mut maintenance = Maintenance {
        policy: SnapshotPolicy::default(),
        disk_monitor: DiskMonitor::default(),
        compaction: None,
        low_on_disk: false,
        low_disk_periods: BTreeMap::new(),
        tenure: Tenure::default(),
        written_membership: None,
        context,
        consensus,
    };
    let mut history_limiter = HistoryLimiter::default();
    let mut refusal_log = RefusalLog::default();
    let mut ticks = time::ticker(CHECK_INTERVAL);
    loop {
        ticks.tick().await;
        if *maintenance.context.stage.borrow() != Stage::Running {
            continue;
        }
        maintenance.check_disks().await;
        maintenance.update_capacity_limits().await;
        refusal_log.update(&maintenance.consensus);
        if maintenance.tenure.start.is_some() {
            history_limiter
                .update(&maintenance.context, &maintenance.consensus)
                .await;
        }
        maintenance.snapshot_and_purge().await;
        maintenance.update_member_list().await;
    }
}

/// The state of the storage maintenance loop.
struct Maintenance {
    policy: SnapshotPolicy,
    disk_monitor: DiskMonitor,
    /// The most recently started compaction, which may still be running.
    compaction: Option<JoinHandle<()>>,
    /// Whether this node has so little disk space that it reclaims what it can.
    low_on_disk: bool,
    /// The voters that are low on disk space while a majority has space.
    low_disk_periods: BTreeMap<NodeId, LowDiskPeriod>,
    tenure: Tenure,
    /// The log position of the membership that was last written to the data directory's member
    /// list.
    written_membership: Option<Position>,
    context: Arc<ClusterContext>,
    consensus: Consensus,
}

/// How long this node has been a valid leader in the current term.
#[derive(Default)]
struct Tenure {
    /// The term, and when the loop first saw this node lead in it. `None` if it does not lead.
    start: Option<(u64, Instant)>,
}

impl Tenure {
    /// A new term restarts the time, because the node may have lost and regained leadership between
    /// two checks. It has received no reports meanwhile.
    fn update(&mut self, leader_term: Option<u64>) {
        if leader_term != self.start.map(|(term, _)| term) {
            self.start = leader_term.map(|term| (term, time::now()));
        }
    }

    fn all_could_report(&self) -> bool {
        self.start
            .is_some_and(|(_, since)| time::since(since) >= LIVE_REPORT_AGE_MAX)
    }
}

/// The start of a period in which a voter is low on disk space, as this node observed it.
struct LowDiskPeriod {
    since: Instant,
    /// The bytes that this node had appended to its log at the start.
    appended_bytes: u64,
}

impl Maintenance {
    /// Rewrites the member list in the data directory if the membership has changed.
    async fn update_member_list(&mut self) {
        let membership = self.context.membership();
        if membership.position.is_none() || membership.position == self.written_membership {
            return;
        }
        self.written_membership = membership.position;
        let (disk, local_id) = (self.context.disk.clone(), self.context.id());
        let result = blocking(move || disk.write_member_list(&membership, local_id)).await;
        if let Err(error) = result {
            // There is no retry before the next membership change. The log, not this list, is
            // authoritative.
            warn!(%error, "cannot write the member list");
        }
    }

    /// Updates whether this node is excluded for lack of disk space, and the write budgets of this
    /// node and of the cluster. The leader also updates the "puts refused" flag.
    async fn check_disks(&mut self) {
        let Self {
            context,
            consensus,
            disk_monitor,
            ..
        } = self;
        let (threshold, local_id) = (context.disk_threshold, context.id());
        let membership = consensus.membership();
        let rows: Vec<_> = membership
            .all_voters()
            .into_iter()
            .map(|id| {
                let row = context.member_table.get(id);
                (id, row.filter(|(_, age)| *age <= DISK_REPORT_AGE_MAX))
            })
            .collect();
        let voters: Vec<_> = rows
            .iter()
            .map(|(id, row)| (*id, row.as_ref().map(|(report, _)| report.disk)))
            .collect();
        let are_puts_refused = consensus.with_machine(|machine| machine.server().puts_refused);
        if disk_monitor.update(threshold, &voters, are_puts_refused) {
            let name = |id: &NodeId| Some((*id, membership.members.get(id)?.name.clone()));
            let low_voters: BTreeMap<_, _> =
                disk_monitor.low_voters().iter().filter_map(name).collect();
            if low_voters.is_empty() {
                info!("all nodes have enough disk space again");
            } else {
                let nodes = low_voters.values().cloned().collect::<Vec<_>>().join(", ");
                warn!(
                    nodes,
                    puts_refused = disk_monitor.refuses_puts(),
                    "low on disk space"
                );
            }
            *context.low_disk_voters.lock() = low_voters;
        }
        let is_low = disk_monitor.should_exclude(local_id);
        context
            .faults
            .is_low_on_disk
            .store(is_low, Ordering::Relaxed);
        self.low_disk_periods
            .retain(|id, _| disk_monitor.should_exclude(*id));
        for id in disk_monitor
            .low_voters()
            .iter()
            .filter(|id| disk_monitor.should_exclude(**id))
        {
            self.low_disk_periods
                .entry(*id)
                .or_insert_with(|| LowDiskPeriod {
                    since: time::now(),
                    appended_bytes: context.disk.log_bytes_appended(),
                });
        }
        // The inputs of a node's write budget: its reported disk space, and the bytes of entries
        // that it may have accepted since.
        let budget = |report: &MemberReport| {
            let since = context.disk.log_bytes_after(Some(report.applied));
            (report.disk, since)
        };
        let own_report = context
            .member_table
            .get(local_id)
            .map(|(report, _)| report)
            .unwrap_or_default();
        self.low_on_disk = disk_monitor.should_reclaim(
            threshold,
            own_report.disk,
            self.low_on_disk,
            are_puts_refused,
        );
        let grace = self.low_disk_periods.get(&local_id).map(|period| {
            // A truncation or freed space raises the budget, but must not reopen a grace period
            // that has ended.
            if context.faults.excluded.load(Ordering::Relaxed) {
                return 0;
            }
            let accepted = context
                .disk
                .log_bytes_appended()
                .saturating_sub(period.appended_bytes);
            grace_budget(
                threshold,
                own_report.disk,
                time::since(period.since),
                accepted,
            )
        });
        context.set_excluded(grace == Some(0));
        let own_budget = if grace.is_some() {
            0
        } else if disk_monitor.refuses_puts() {
            // Puts are refused and this node is needed, so it accepts all entries. The reserve
            // exists for this case.
            u64::MAX
        } else {
            write_budget(threshold, &[budget(&own_report)]).max(1)
        };
        consensus.set_append_quota(grace.unwrap_or(own_budget));

        self.tenure.update(context.leader_term());
        let all_could_report = self.tenure.all_could_report();
        // A voter without a report is assumed to have no disk space, but only after this node has
        // led long enough for every voter to report.
        let unreported = (
            DiskSpace::default(),
            if all_could_report { u64::MAX } else { 0 },
        );
        let voter_usage: Vec<_> = rows
            .iter()
            .map(|(_, row)| {
                row.as_ref()
                    .map_or(unreported, |(report, _)| budget(report))
            })
            .collect();
        let majority_budget = write_budget(threshold, &voter_usage);
        if let Some(data_plane) = context.data_plane.get() {
            // Silent voters are left out, so that an outage is not blamed on a client's backlog.
            let reported: Vec<_> = rows
                .iter()
                .filter_map(|(_, row)| row.as_ref())
                .map(|(report, _)| budget(report))
                .collect();
            data_plane.set_write_budget(write_budget(threshold, &reported));
        }
        let set_disk_quota = |bytes| {
            if let Some(data_plane) = context.data_plane.get() {
                data_plane.set_disk_quota(bytes);
            }
        };
        if !all_could_report {
            // This node is a follower or a new leader, so it cannot set the "puts refused" flag
            // yet. It still sets a disk quota, which applies as soon as it leads. Unless puts are
            // already refused, the quota is at least one byte, because refusal starts only when an
            // entry uses up the quota.
            //
            // If this node is low on space, its own budget is ignored, so that it does not refuse
            // puts that a majority can store. If elected, it transfers leadership at its next
            // check.
            let quota = if grace.is_some() {
                majority_budget
            } else {
                majority_budget.min(own_budget)
            };
            set_disk_quota(if are_puts_refused { 0 } else { quota.max(1) });
            return;
        }
        // The leader stores every entry that it proposes, so its own budget also applies until it
        // has transferred leadership.
        let budget = majority_budget.min(own_budget);
        set_disk_quota(budget);
        let wanted = disk_monitor.refuses_puts() || budget == 0;
        if wanted != are_puts_refused {
            info!(
                wanted,
                "changing whether puts are refused for lack of disk space"
            );
            let command = vec![LeaderCommand::Set(Setting::PutsRefused(wanted))];
            if let Err(error) = admin::propose(context, command).await {
                warn!(
                    error,
                    wanted, "cannot change whether puts are refused; will retry"
                );
            }
        }
    }

    /// On the leader, adjusts the capacity limits to the members' reports. Every member must be
    /// able to load all jobs into memory, and a majority must be able to store their bodies.
    async fn update_capacity_limits(&self) {
        let Self {
            context, consensus, ..
        } = self;
        if !self.tenure.all_could_report() {
            return;
        }
        let membership = consensus.membership();
        let rows = |ids: BTreeSet<NodeId>| -> Vec<Option<MemberReport>> {
            let row = |id| Some(context.member_table.get(id)?.0);
            ids.into_iter().map(row).collect()
        };
        let members = rows(membership.members.keys().copied().collect());
        let voters = rows(membership.all_voters());
        let current = consensus.with_machine(CapacityLimits::from_machine);
        let wanted = current.for_members(context.disk_threshold, &members, &voters);
        let mut commands = Vec::new();
        if wanted.jobs != current.jobs {
            commands.push(LeaderCommand::Set(Setting::JobsMax(wanted.jobs)));
        }
        if wanted.tubes != current.tubes {
            commands.push(LeaderCommand::Set(Setting::TubesMax(wanted.tubes)));
        }
        if wanted.job_bytes != current.job_bytes {
            commands.push(LeaderCommand::Set(Setting::JobBytesMax(wanted.job_bytes)));
        }
        let default_max_messages = context.default_messages_max;
        // An older level may ignore this setting, which would then be proposed in every round.
        if consensus.with_machine(|machine| {
            machine.feature_level() >= SERVING_LEVEL
                && machine.default_messages_max() != default_max_messages
        }) {
            commands.push(LeaderCommand::Set(Setting::DefaultMessagesMax(
                default_max_messages,
            )));
        }
        if !commands.is_empty() {
            info!(
                ?wanted,
                default_max_messages, "updating the cluster's capacity limits"
            );
            if let Err(error) = admin::propose(context, commands).await {
                warn!(
                    error,
                    "cannot update the cluster's capacity limits; will retry"
                );
            }
        }
    }

    async fn snapshot_and_purge(&mut self) {
        let Some(view) = self.storage_view() else {
            return;
        };
        if self.policy.should_snapshot(&view) {
            info!(
                applied = view.applied,
                short_of_disk = view.low_on_disk,
                "taking a snapshot"
            );
            self.consensus.trigger_snapshot().await;
        }
        if self.compaction.as_ref().is_none_or(JoinHandle::is_finished)
            && self.policy.should_compact(&view)
        {
            let disk = self.context.disk.clone();
            self.compaction = Some(tokio::spawn(async move {
                if let Err(error) = blocking(move || disk.compact()).await {
                    warn!(%error, "compaction failed");
                }
            }));
        }
        if let Some(upto) = self.policy.next_purge_index(&view) {
            info!(upto, "purging log entries covered by the snapshot");
            self.consensus.purge(upto).await;
        }
        // A follower that is merely slow must not make this node keep more than the retained log.
        self.consensus.stop_streams_below(view.forced_purge_index());
    }

    /// Returns `None` while a snapshot is being installed.
    fn storage_view(&self) -> Option<StorageView> {
        let Self {
            context,
            consensus,
            low_on_disk,
            ..
        } = self;
        let metrics = consensus.metrics();
        let membership = consensus.membership();
        // Log is retained for all members, reachable or not, unless they have been low on disk
        // space for the whole grace period. Such a member catches up when it has space again, from
        // a snapshot if necessary.
        let retains_log_for = |id: &&NodeId| {
            let period = self.low_disk_periods.get(id);
            **id != context.id() && period.is_none_or(|low| time::since(low.since) < RECLAIM_GRACE)
        };
        // A new leader knows a member's position only from its reports.
        let matched_of = |id: &NodeId| {
            let peer = metrics.peers.iter().find(|peer| peer.node == *id);
            let matched = peer.and_then(|peer| peer.matched);
            matched.unwrap_or_else(|| context.member_table.durable_progress(*id).flushed)
        };
        let members = membership.members.keys();
        let matched = members.filter(retains_log_for).map(matched_of);
        let state_bytes = context.disk.state_bytes();
        let snapshot = metrics.snapshot.map(|position| position.index);
        // openraft sends a snapshot to any member that lacks a purged entry.
        let purged = metrics.purged.unwrap_or_default();
        let contacts = Contacts::now(context);
        let needs_snapshot = metrics.peers.iter().any(|peer| {
            contacts
                .with(peer.node)
                .has_reported_within(LIVE_REPORT_AGE_MAX)
                && matched_of(&peer.node) < purged
        });
        let any_excluded =
            !self.disk_monitor.refuses_puts() && !self.disk_monitor.low_voters().is_empty();
        let own_row = context.member_table.get(context.id());
        let space = own_row.map(|(report, _)| report.disk).unwrap_or_default();
        let volume_bytes = space.total;
        // Use the higher of the two free-space thresholds, so that the entries retained for a
        // catch-up are purged before this node becomes low on space.
        let has_room = !context.disk_threshold.is_low(space, true);
        let catching_up = context.catching_up.lock().clone();
        let catch_up_index = catching_up
            .iter()
            .filter(retains_log_for)
            .map(matched_of)
            .min();
        let (job_total, limits_history) = consensus.with_complete_machine(|machine| {
            let server = machine.server();
            let job_total = server.ready + server.reserved + server.delayed + server.buried;
            let (history_bytes, limit) = machine.history_bytes();
            (
                server.job_bytes + job_total * JOB_OVERHEAD_BYTES + history_bytes,
                limit.is_some_and(|limit| history_bytes >= limit / 2),
            )
        })?;
        Some(StorageView {
            has_deferred_copies: context.disk.has_deferred_copies(),
            now: time::since(context.started_at),
            log_bytes: context.disk.log_bytes_after(snapshot),
            retention_index: context
                .disk
                .log_index_keeping(StorageView::retained_log_bytes(
                    volume_bytes,
                    state_bytes,
                    *low_on_disk,
                )),
            state_bytes,
            applied: metrics.applied.unwrap_or_default(),
            snapshot_index: snapshot.unwrap_or_default(),
            min_matched: matched.min(),
            catch_up_index: catch_up_index.filter(|_| has_room),
            volume_bytes,
            low_on_disk: *low_on_disk,
            job_bytes: job_total,
            limits_history,
            peer_needs_snapshot: context.leader_term().is_some()
                && (needs_snapshot || any_excluded),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_leader_waits_for_reports_again_in_each_term() {
        let mut tenure = Tenure::default();
        for term in [1, 3] {
            tenure.update(Some(term));
            assert!(!tenure.all_could_report());
            tokio::time::advance(LIVE_REPORT_AGE_MAX).await;
            tenure.update(Some(term));
            assert!(tenure.all_could_report());
        }
        tenure.update(None);
        assert!(!tenure.all_could_report());
    }
}
