//! What keeps a member in shape: snapshots, purging, room on disk, and handing over when its
//! disk or its apply stands still.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use futures::{
    FutureExt,
    future::{Fuse, FusedFuture},
};
use tokio::{
    task::JoinHandle,
    time::{MissedTickBehavior, interval},
};
use tracing::{error, info, warn};
use trellis_consensus::{Consensus, Position, blocking, fail_stop};
use trellis_queue::{LeaderCommand, Setting};
use trellis_types::NodeId;

use super::{
    Bounds, DiskSpace, DiskWatch, LogView, Progress, RECLAIM_GRACE, Seen, SnapshotPolicy,
    StallVerdict, StallWatch, archive::ArchiveWatch, entries_room, grace_room,
};
use crate::membership::{
    SharedState, Stage,
    changes::{self, REPORT_COUNTS_FOR},
    cluster_view,
};

const PACE: Duration = Duration::from_millis(250);

/// What was told of a voter's disk counts for so long: more than a new leader takes to hear of all.
pub(super) const DISK_COUNTS_FOR: Duration = Duration::from_secs(5);

/// What a job takes on disk beside its body, about.
const JOB_BYTES: u64 = 128;

/// Looks after snapshots, log and disk of one node. Never returns.
///
/// The watch for what stands still does not wait for the rest, which writes and proposes: on a disk
/// that hangs, that would hold it up just then.
pub(crate) async fn keep_up(state: Arc<SharedState>, consensus: Consensus) {
    tokio::join!(
        watch_stalls(&state, &consensus),
        look_after_disk(Arc::clone(&state), consensus.clone())
    );
}

async fn watch_stalls(state: &SharedState, consensus: &Consensus) {
    let mut watch = StallWatch::default();
    let mut ticks = interval(PACE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Handing over takes seconds if it does not work. The looks go on meanwhile: one that comes late
    // says that the process stood still.
    let mut giving_up = pin!(Fuse::terminated());
    loop {
        tokio::select! {
            biased;
            () = &mut giving_up => continue,
            _ = ticks.tick() => {}
        }
        if *state.stage.borrow() != Stage::Running {
            continue;
        }
        if let Some(what) = look(&mut watch, state, consensus)
            && giving_up.is_terminated()
        {
            giving_up.set(give_up(what, state, consensus).fuse());
        }
    }
}

async fn look_after_disk(state: Arc<SharedState>, consensus: Consensus) {
    let mut keeper = Keeper {
        policy: SnapshotPolicy::default(),
        disks: DiskWatch::default(),
        compacting: None,
        short: false,
        shortages: BTreeMap::new(),
        leads_since: None,
        noted: None,
        state,
        consensus,
    };
    let mut archive = ArchiveWatch::default();
    let mut ticks = interval(PACE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        *keeper.state.heartbeat.lock() = crate::now();
        if *keeper.state.stage.borrow() != Stage::Running {
            continue;
        }
        keeper.step_down().await;
        keeper.watch_disks().await;
        keeper.watch_bounds().await;
        if keeper.leads_since.is_some() {
            archive.look(&keeper.state, &keeper.consensus).await;
        }
        keeper.save_and_purge().await;
        keeper.note_members().await;
    }
}

/// What stands still, so that this node should not lead.
fn look(
    watch: &mut StallWatch,
    state: &SharedState,
    consensus: &Consensus,
) -> Option<&'static str> {
    let metrics = consensus.metrics();
    let progress = Progress {
        submitted: metrics.last_log.unwrap_or_default(),
        written: consensus.written().map_or(0, |position| position.index),
        committed: consensus.committed(),
        applied: metrics.applied.unwrap_or_default(),
        oldest_write: state.disk.oldest_write(),
    };
    let what = match watch.look(crate::since(state.started), progress) {
        StallVerdict::Fatal => {
            fail_stop("a log write has not completed within 10 s and is treated as failed");
            return None;
        }
        StallVerdict::HandOver(what) => Some(what),
        StallVerdict::Moving => None,
    };
    state.stalled.store(what.is_some(), Ordering::Relaxed);
    consensus.may_stand(what.is_none() && state.is_willing());
    what
}

/// Hands leadership over, if this node has it and there is somebody to take it.
async fn give_up(what: &'static str, state: &SharedState, consensus: &Consensus) {
    if consensus.role().borrow().leads().is_none() {
        return;
    }
    let cluster_view = cluster_view(state, consensus);
    match cluster_view.successor(None) {
        Some(to) => {
            error!(what, %to, "the leader has stalled; transferring leadership");
            if let Err(refused) = changes::hand_over(state, consensus, to).await {
                warn!(%refused, "cannot transfer leadership");
            }
        }
        None => warn!(
            what,
            "the leader has stalled, and no other voter is reachable"
        ),
    }
}

struct Keeper {
    policy: SnapshotPolicy,
    disks: DiskWatch,
    /// Gives back room, if it has not ended.
    compacting: Option<JoinHandle<()>>,
    /// Whether the own disk is below its mark.
    short: bool,
    /// The voters that are short of disk while the others have room.
    shortages: BTreeMap<NodeId, Shortage>,
    /// Since when this node leads, if it does.
    leads_since: Option<Instant>,
    /// Where the membership stands that the folder's list was made from.
    noted: Option<Position>,
    state: Arc<SharedState>,
    consensus: Consensus,
}

/// The start of a voter's shortage, as this node saw it.
struct Shortage {
    since: Instant,
    /// The end of this node's log then, and what the approximate count of bytes after it started from.
    index: Option<u64>,
    bytes: u64,
}

impl Keeper {
    /// Keeps the list of members in the folder up to date.
    async fn note_members(&mut self) {
        let membership = self.state.membership();
        if membership.position.is_none() || membership.position == self.noted {
            return;
        }
        self.noted = membership.position;
        let (disk, own) = (self.state.disk.clone(), self.state.id());
        let noted = blocking(move || disk.note_members(&membership, own)).await;
        if let Err(error) = noted {
            // The next change is noted again; what matters stands in the log.
            warn!(%error, "cannot write the member list");
        }
    }

    /// A leader whose state turned out to be wrong, or without which the cluster goes on for want of
    /// disk, hands over as soon as somebody can take over. Until then it goes on ordering the log: for
    /// that its state is not asked.
    async fn step_down(&mut self) {
        let Self {
            state, consensus, ..
        } = self;
        let goes = state.quarantined.get().is_some() || self.disks.leaves_out(state.id());
        if !goes || consensus.role().borrow().leads().is_none() {
            return;
        }
        let cluster_view = cluster_view(state, consensus);
        if let Some(to) = cluster_view.successor(None)
            && let Err(refused) = changes::hand_over(state, consensus, to).await
        {
            warn!(%refused, "this node is quarantined or low on disk space, but cannot transfer leadership");
        }
    }

    /// Every node looks whether it is left out; the leader keeps "puts refused" as the disks of all
    /// voters want it.
    async fn watch_disks(&mut self) {
        let Self {
            state,
            consensus,
            disks,
            ..
        } = self;
        let (mark, me) = (state.disk_mark, state.id());
        let membership = consensus.membership();
        let rows: Vec<_> = membership
            .all_voters()
            .into_iter()
            .map(|id| {
                let row = state.table.get(id);
                (id, row.filter(|(_, age)| *age <= DISK_COUNTS_FOR))
            })
            .collect();
        let voters: Vec<_> = rows
            .iter()
            .map(|(id, row)| (*id, row.as_ref().map(|(seen, _)| seen.disk)))
            .collect();
        if disks.look(mark, &voters) {
            let name = |id: &NodeId| Some((*id, membership.members.get(id)?.name.clone()));
            let short: BTreeMap<_, _> = disks.short().iter().filter_map(name).collect();
            if short.is_empty() {
                info!("all nodes have enough disk space again");
            } else {
                let nodes = short.values().cloned().collect::<Vec<_>>().join(", ");
                warn!(nodes, puts_refused = disks.refuse(), "low on disk space");
            }
            *state.short_of_disk.lock() = short;
        }
        self.shortages.retain(|id, _| disks.leaves_out(*id));
        for id in disks.short().iter().filter(|id| disks.leaves_out(**id)) {
            self.shortages.entry(*id).or_insert_with(|| {
                let index = consensus.metrics().last_log;
                Shortage {
                    since: crate::now(),
                    index,
                    bytes: state.disk.log_bytes_after(index),
                }
            });
        }
        // What a disk has room for, and what was taken in since it was looked at.
        let room = |seen: &Seen| {
            let since = state.disk.log_bytes_after(Some(seen.applied));
            (seen.disk, since)
        };
        let own = state
            .table
            .get(me)
            .map(|(seen, _)| seen)
            .unwrap_or_default();
        self.short = mark.is_short(own.disk, self.short);
        let grace = self.shortages.get(&me).map(|shortage| {
            // A purge must not reopen a grace period that has ended.
            if state.left_out.load(Ordering::Relaxed) {
                return 0;
            }
            let taken = state
                .disk
                .log_bytes_after(shortage.index)
                .saturating_sub(shortage.bytes);
            grace_room(mark, own.disk, crate::since(shortage.since), taken)
        });
        state.leave_out(grace == Some(0));
        let own_room = if grace.is_some() {
            0
        } else if disks.refuse() {
            // It is needed: what is left is for this.
            u64::MAX
        } else {
            entries_room(mark, &[room(&own)]).max(1)
        };
        consensus.take_entries(grace.unwrap_or(own_room));

        if state.leads().is_none() {
            self.leads_since = None;
            return;
        }
        let since = *self.leads_since.get_or_insert_with(crate::now);
        if crate::since(since) < REPORT_COUNTS_FOR {
            // Not all have reported yet.
            return;
        }
        let rooms: Vec<_> = rows
            .iter()
            .map(|(_, row)| match row {
                Some((seen, _)) => room(seen),
                None => (DiskSpace::default(), u64::MAX),
            })
            .collect();
        // A leader takes in whatever it orders: until it has handed over, its own disk counts, too.
        let room = entries_room(mark, &rooms).min(own_room);
        if let Some(core) = state.core.get() {
            core.has_room_for(room);
        }
        let wanted = disks.refuse() || room == 0;
        let set = consensus.with_machine(|machine| machine.server().puts_refused);
        if wanted != set {
            info!(
                wanted,
                "changing whether puts are refused for lack of disk space"
            );
            let command = vec![LeaderCommand::Set(Setting::PutsRefused(wanted))];
            if let Err(error) = changes::propose(state, command).await {
                warn!(
                    error,
                    wanted, "cannot change whether puts are refused; will retry"
                );
            }
        }
    }

    /// The leader keeps the bounds of what there may be as the members can hold it. Every member has all
    /// jobs in memory, and must be able to start with them; a majority must have the bodies on disk.
    async fn watch_bounds(&self) {
        let Self {
            state, consensus, ..
        } = self;
        let is_settled = self
            .leads_since
            .is_some_and(|since| crate::since(since) >= REPORT_COUNTS_FOR);
        if !is_settled {
            return;
        }
        let membership = consensus.membership();
        let rows = |ids: BTreeSet<NodeId>| -> Vec<Option<Seen>> {
            let row = |id| Some(state.table.get(id)?.0);
            ids.into_iter().map(row).collect()
        };
        let members = rows(membership.members.keys().copied().collect());
        let voters = rows(membership.all_voters());
        let set = consensus.with_machine(Bounds::of);
        let wanted = set.for_members(state.disk_mark, &members, &voters);
        let mut commands = Vec::new();
        if wanted.jobs != set.jobs {
            commands.push(LeaderCommand::Set(Setting::JobsMax(wanted.jobs)));
        }
        if wanted.tubes != set.tubes {
            commands.push(LeaderCommand::Set(Setting::TubesMax(wanted.tubes)));
        }
        if wanted.job_bytes != set.job_bytes {
            commands.push(LeaderCommand::Set(Setting::JobBytesMax(wanted.job_bytes)));
        }
        if !commands.is_empty() {
            info!(?wanted, "updating the cluster's capacity limits");
            if let Err(error) = changes::propose(state, commands).await {
                warn!(
                    error,
                    "cannot update the cluster's capacity limits; will retry"
                );
            }
        }
    }

    async fn save_and_purge(&mut self) {
        let view = self.view();
        if self.policy.due(&view) {
            info!(
                applied = view.applied,
                short_of_disk = view.short_of_disk,
                "taking a snapshot"
            );
            self.consensus.snapshot().await;
        }
        if self.compacting.as_ref().is_none_or(JoinHandle::is_finished)
            && self.policy.should_compact(&view)
        {
            let disk = self.state.disk.clone();
            self.compacting = Some(tokio::spawn(async move {
                if let Err(error) = blocking(move || disk.compact()).await {
                    warn!(%error, "compaction failed");
                }
            }));
        }
        if let Some(upto) = self.policy.purge_to(&view) {
            info!(upto, "purging log entries covered by the snapshot");
            self.consensus.purge(upto).await;
        }
    }

    fn view(&self) -> LogView {
        let Self {
            state,
            consensus,
            short,
            ..
        } = self;
        let metrics = consensus.metrics();
        let membership = consensus.membership();
        // The leader knows what each has; others know it from the leader's table. One that takes nothing
        // in for want of disk gets the state when it has room for that.
        let living = |id: NodeId| {
            state.table.is_heard_within(id, REPORT_COUNTS_FOR)
                && self
                    .shortages
                    .get(&id)
                    .is_none_or(|it| crate::since(it.since) < RECLAIM_GRACE)
        };
        // A member that may have no room for a snapshot next to its state can only catch up from the log, so the log is
        // kept while it restarts. One that has not reported yet is assumed to have a disk like this node's.
        let state_bytes = state.disk.state_bytes();
        let disk = |id| state.table.get(id).and_then(|(seen, _)| seen.disk.known());
        let depends_on_log = |id: NodeId| {
            let space = disk(id).or_else(|| disk(state.id())).unwrap_or_default();
            space.free / 2 < state_bytes && !self.disks.leaves_out(id)
        };
        let kept_for = |id: &&NodeId| **id != state.id() && (living(**id) || depends_on_log(**id));
        let matched = membership.members.keys().filter(kept_for).map(|id| {
            let peer = metrics.peers.iter().find(|peer| peer.node == *id);
            let matched = peer.and_then(|peer| peer.matched);
            matched.unwrap_or_else(|| state.table.known(*id).flushed)
        });
        let snapshot = metrics.snapshot.map(|position| position.index);
        // Openraft sends a snapshot to whoever lacks what is purged.
        let purged = metrics.purged.unwrap_or_default();
        let needs_snapshot = metrics.peers.iter().any(|peer| {
            state.table.is_heard_within(peer.node, REPORT_COUNTS_FOR)
                && peer.matched.unwrap_or_default() < purged
        });
        let is_one_left_out = !self.disks.refuse() && !self.disks.short().is_empty();
        let own = state.table.get(state.id());
        let volume = own.map_or(0, |(seen, _)| seen.disk.total);
        let (jobs, limits_history) = consensus.with_machine(|machine| {
            let server = machine.server();
            let jobs = server.ready + server.reserved + server.delayed + server.buried;
            let (kept, limit) = machine.archive_bytes();
            (
                server.job_bytes + jobs * JOB_BYTES + kept,
                limit.is_some_and(|limit| kept >= limit / 2),
            )
        });
        LogView {
            now: crate::since(state.started),
            grown: state.disk.log_bytes_after(snapshot),
            keeping: state.disk.log_index_keeping(LogView::kept(volume, *short)),
            state: state_bytes,
            applied: metrics.applied.unwrap_or_default(),
            snapshot: snapshot.unwrap_or_default(),
            matched: matched.min(),
            volume,
            short_of_disk: *short,
            jobs,
            limits_history,
            feeds_laggard: state.leads().is_some() && (needs_snapshot || is_one_left_out),
        }
    }
}
