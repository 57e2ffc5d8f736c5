//! Keeps the last tenth of a shard's memory and disk space for teams that hold little (ADR 0035).
//!
//! Within that tenth, a team may not hold more than remains free. For example, a first team stops
//! at 90% of the shard, a second at 5% and a third at 2.5%.
//!
//! Each node decides from the entries that it has applied. It cannot see the puts that are in
//! flight on other nodes, so every node limits its own to a small part of the free space.

use std::{collections::BTreeSet, sync::LazyLock};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;
use trellis_api::permissions::Permissions;
use trellis_cluster::WRITE_AMPLIFICATION;
use trellis_limits::ClientLog;
use trellis_queue::{Change, Key, Machine, TubeId};
use trellis_types::TubeName;

use super::{
    team::{Patterns, Team},
    usage::{PatternUsage, Space},
};
use crate::metrics::NodeMetrics;

/// The capacity is divided by this to get the part that is kept.
const KEPT_DIVISOR: u64 = 10;
/// A team that holds at most the capacity divided by this is never refused for its share. It has
/// not filled the shard, so the log and the alert must not name it.
const NEGLIGIBLE_DIVISOR: u64 = 1_000;
/// The puts in flight on all nodes should take at most the free space divided by this.
const IN_FLIGHT_DIVISOR: u64 = 8;
/// The number of tubes in one step of a count. It is small, because a step blocks `apply`.
const TUBES_PER_STEP: usize = 512;

static LOG: LazyLock<ClientLog> =
    LazyLock::new(|| ClientLog::for_commands("refusing a client's new jobs").with_one_reason());

/// The client's tubes hold so much that the rest of the shard is kept for other clients.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the client {client:?} has used its share of the shard's {resource}: its tubes hold about {held} bytes, and the remaining {free} bytes are kept for other clients; finish or delete some of its jobs"
)]
pub struct StorageShareExhausted {
    client: String,
    resource: &'static str,
    held: u64,
    free: u64,
}

/// A number of jobs that are not stored yet, and their total size.
#[derive(Clone, Copy, Default)]
pub(crate) struct Load {
    pub(crate) jobs: usize,
    pub(crate) bytes: usize,
}

/// A client's request to store jobs.
pub(crate) struct NewJobs<'a> {
    pub(crate) client: &'a str,
    pub(crate) permissions: &'a Permissions,
    pub(crate) tube: &'a TubeName,
    pub(crate) load: Load,
}

pub(crate) enum Admission {
    Allowed,
    /// The request must be checked again when fewer commands are in flight.
    Wait,
    Refused(StorageShareExhausted),
}

/// One node's view of the shares. It may be used while the state machine and the session table are
/// locked.
#[derive(Default)]
pub(crate) struct StorageShares {
    state: Mutex<State>,
    /// The load of all existing [`StorageClaim`]s.
    claimed: Mutex<Load>,
    claim_ended: Notify,
    /// Makes waiting claims proceed in order, so that a flood cannot starve another client.
    claim_turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    shard: Shard,
    producers: BTreeSet<Patterns>,
    /// The result of [`Team::new`] for each client that has put a job since `producers` changed.
    teams: FxHashMap<Permissions, Option<Team>>,
    usage: PatternUsage,
}

#[derive(Default)]
struct Shard {
    capacity: Space,
    used: Space,
    /// The bytes of entries that the disks can still store, if they have been measured.
    write_budget: Option<u64>,
    new_job_memory_bytes: u64,
    nodes: u64,
}

impl Shard {
    fn update(&mut self, machine: &Machine) {
        self.capacity = Space {
            memory: machine.memory_bytes_max(),
            disk: machine.job_bytes_max(),
        };
        self.used = Space {
            memory: machine.memory_bytes(),
            disk: machine.server().job_bytes,
        };
        self.new_job_memory_bytes = machine.new_job_memory_bytes();
    }

    fn free(&self) -> Space {
        let mut free = self.capacity.saturating_sub(self.used);
        // The log and other files usually fill a volume before the bodies reach their limit.
        if let Some(budget) = self.write_budget {
            free.disk = free.disk.min(budget.saturating_mul(WRITE_AMPLIFICATION));
        }
        free
    }

    fn is_half_full(&self) -> bool {
        let free = self.free();
        free.memory < self.capacity.memory / 2 || free.disk < self.capacity.disk / 2
    }

    fn space_for(&self, load: Load) -> Space {
        Space {
            memory: load.jobs as u64 * self.new_job_memory_bytes,
            disk: load.bytes as u64 * WRITE_AMPLIFICATION,
        }
    }

    fn admit(&self, jobs: &NewJobs<'_>, held: Space, in_flight: Load, may_wait: bool) -> Admission {
        let resources: [Resource; 2] = [
            ("memory", |space| space.memory),
            ("disk", |space| space.disk),
        ];
        let mut admission = Admission::Allowed;
        for (resource, amount) in resources {
            let held = amount(held);
            let free = amount(self.free());
            let window = free / IN_FLIGHT_DIVISOR;
            // Assume that every node has as much in flight as this one.
            let in_flight = amount(self.space_for(in_flight)) * self.nodes.max(1);
            // Requests that cannot wait can overrun the window. A large excess counts as stored.
            let excess = if may_wait {
                0
            } else {
                in_flight.saturating_sub(2 * window)
            };
            let size = amount(self.space_for(jobs.load));
            let free_after = free.saturating_sub(size + excess);
            let capacity = amount(self.capacity);
            let holds_much = held > free_after && held > capacity / NEGLIGIBLE_DIVISOR;
            if holds_much && free_after < capacity / KEPT_DIVISOR {
                return Admission::Refused(StorageShareExhausted {
                    client: jobs.client.to_owned(),
                    resource,
                    held,
                    free,
                });
            }
            if may_wait && in_flight > window {
                admission = Admission::Wait;
            }
        }
        admission
    }
}

/// The name of a resource, and the function that selects its bytes.
type Resource = (&'static str, fn(Space) -> u64);

impl StorageShares {
    /// See [`crate::DataPlane::set_producers`].
    pub(crate) fn set_producers(&self, producers: &[Permissions]) {
        let producers: BTreeSet<_> = producers.iter().map(Patterns::of).collect();
        let mut state = self.state.lock();
        if state.producers == producers {
            return;
        }
        let mut patterns: BTreeSet<&str> = producers.iter().flat_map(Patterns::iter).collect();
        patterns.remove("*");
        state.usage.track_only(&patterns);
        drop(patterns);
        state.teams.clear();
        state.producers = producers;
    }

    pub(crate) fn set_nodes(&self, nodes: usize) {
        self.state.lock().shard.nodes = nodes as u64;
    }

    pub(crate) fn set_write_budget(&self, bytes: u64) {
        self.state.lock().shard.write_budget = Some(bytes);
    }

    /// Follows an applied entry, because a flood can fill a shard between two counts.
    pub(crate) fn on_changes(&self, changes: &[Change], machine: &Machine) {
        let mut state = self.state.lock();
        state.shard.update(machine);
        if state.usage.is_empty() {
            return;
        }
        let mut last_tube = None;
        for change in changes {
            match change {
                Change::Row(Key::Tube(id) | Key::Counters(id)) if last_tube != Some(*id) => {
                    last_tube = Some(*id);
                    state.usage.record(*id, machine.tube_usage(*id));
                }
                Change::Body { body, .. } => {
                    let budget = &mut state.shard.write_budget;
                    *budget = budget.map(|bytes| bytes.saturating_sub(body.len() as u64));
                }
                Change::Row(_)
                | Change::HistoryRecord(_)
                | Change::FailedJobMove(_)
                | Change::ResolvedJobRemoval(_) => {}
            }
        }
    }

    pub(crate) fn on_state_replaced(&self, machine: &Machine) {
        let mut state = self.state.lock();
        state.shard.update(machine);
        state.usage.forget_tubes();
    }

    /// See [`crate::DataPlane::needs_producers`].
    pub(crate) fn needs_producers(&self) -> bool {
        let state = self.state.lock();
        !state.teams.is_empty() || state.shard.is_half_full()
    }

    /// Returns where a count of all tubes starts, or `None` if none is needed. A shard that is half
    /// full always needs one, because a move between plain tubes changes neither tube's row.
    pub(crate) fn begin_count(&self) -> Option<TubeId> {
        let mut state = self.state.lock();
        let is_needed = std::mem::take(&mut state.usage.needs_count) || state.shard.is_half_full();
        is_needed.then_some(TubeId(0))
    }

    /// Counts some tubes from `start` on, and returns where the count continues.
    pub(crate) fn continue_count(&self, machine: &Machine, start: TubeId) -> Option<TubeId> {
        let mut state = self.state.lock();
        if state.usage.is_empty() {
            return None;
        }
        let mut ids = machine.tube_ids_from(start);
        for id in ids.by_ref().take(TUBES_PER_STEP) {
            state.usage.record(id, machine.tube_usage(id));
        }
        ids.next()
    }

    /// Decides on `jobs`, given the commands that are `in_flight` on this node.
    pub(crate) fn admit(&self, jobs: &NewJobs<'_>, in_flight: Load, may_wait: bool) -> Admission {
        let state = &mut *self.state.lock();
        let team = match state.teams.get(jobs.permissions) {
            Some(team) => team.as_ref(),
            None => {
                let patterns = Patterns::of(jobs.permissions);
                let team = Team::new(&patterns, &state.producers);
                if team.is_some() {
                    // The client's token may be newer than `producers`.
                    patterns
                        .iter()
                        .for_each(|pattern| state.usage.track(pattern));
                }
                state
                    .teams
                    .entry(jobs.permissions.clone())
                    .or_insert(team)
                    .as_ref()
            }
        };
        let Some(team) = team else {
            return Admission::Allowed;
        };
        let held = team
            .counted_for(jobs.tube.as_str())
            .fold(Space::default(), |sum, pattern| {
                sum + state.usage.total(pattern)
            });
        state.shard.admit(jobs, held, in_flight, may_wait)
    }

    /// Like [`Self::admit`], for a request without a pipeline to wait in. It waits here instead,
    /// until `deadline` at the latest.
    pub(crate) async fn claim(
        &self,
        jobs: &NewJobs<'_>,
        deadline: tokio::time::Instant,
    ) -> Result<StorageClaim<'_>, StorageShareExhausted> {
        // Earlier claims have earlier deadlines, which bounds this wait.
        let _turn = self.claim_turn.lock().await;
        let mut may_wait = true;
        loop {
            let in_flight = *self.claimed.lock();
            match self.admit(jobs, in_flight, may_wait) {
                Admission::Allowed => break,
                Admission::Refused(error) => return Err(error),
                Admission::Wait => {
                    let ended = self.claim_ended.notified();
                    may_wait = tokio::time::timeout_at(deadline, ended).await.is_ok();
                }
            }
        }
        let mut claimed = self.claimed.lock();
        claimed.jobs += jobs.load.jobs;
        claimed.bytes += jobs.load.bytes;
        Ok(StorageClaim {
            shares: self,
            load: jobs.load,
        })
    }

    /// Counts and logs a refusal. One client's refusals do not hide those of another in the log.
    pub(crate) fn report(&self, metrics: &NodeMetrics, error: &StorageShareExhausted) {
        // A token's name may contain any text, and the encoder does not escape label values.
        let client = error.client.replace(['"', '\\', '\n'], "_");
        let labels = [("client", client), ("resource", error.resource.to_owned())];
        metrics.share_refusals.get_or_create(&labels).inc();
        LOG.record_for(&error.client, error);
    }
}

/// Counts a request's jobs as in flight until it is dropped.
pub struct StorageClaim<'a> {
    shares: &'a StorageShares,
    load: Load,
}

impl Drop for StorageClaim<'_> {
    fn drop(&mut self) {
        let mut claimed = self.shares.claimed.lock();
        claimed.jobs -= self.load.jobs;
        claimed.bytes -= self.load.bytes;
        self.shares.claim_ended.notify_one();
    }
}
