//! Chooses a fault and its victim, and injects it.

use rand::{RngExt, seq::IndexedRandom};
use trellis_checker::history::FaultStage;

use super::{Nemesis, disk_replacement::restart_with_stale_disk};
use crate::cluster::{
    active_fault::Undo,
    fault::Fault,
    net::{CLIENT_HOST, LinkQuality},
    world::{StopCause, World},
};

/// How long a duplicate node has to detect that it is one. No new fault starts during this time.
const DUPLICATE_GRACE_MS: u64 = 9_000;

impl Nemesis {
    pub(super) fn start_fault(&mut self, world: &mut World) {
        let fault = match &mut self.single_faults {
            Some(next) => {
                Fault::OF_ONE_NODE[std::mem::replace(next, *next + 1) % Fault::OF_ONE_NODE.len()]
            }
            None => Fault::choose(&mut self.random),
        };
        self.inject(world, fault);
    }

    /// Starts `fault` on a random victim, unless its preconditions do not hold.
    pub(super) fn inject(&mut self, world: &mut World, fault: Fault) {
        let Some(victim) = self.choose_victim(world) else {
            return;
        };
        let members: Vec<usize> = (0..world.clients.nodes.len()).collect();
        let short_ms = self.random.random_range(100..1_500);
        let long_ms = match self.single_faults {
            Some(_) => short_ms,
            None => self.random.random_range(1_000..9_000),
        };
        let (hosts, duration_ms, undo) = match fault {
            Fault::Kill => {
                // The host keeps its power, so any prefix of the unsynced appends may survive.
                let unsynced = world.hosts[victim].dir.log.unsynced_appends();
                let kept_appends = self.random.random_range(0..=unsynced);
                world.kill(victim, true, kept_appends);
                self.save_stale_disk(world, victim);
                let duration_ms = if self.random.random_bool(0.5) {
                    short_ms
                } else {
                    long_ms
                };
                (vec![victim], duration_ms, Undo::Start)
            }
            Fault::KillTwo => {
                let other = members.iter().copied().find(|index| {
                    *index != victim
                        && !self.has_active_fault(*index)
                        && world.hosts[*index].process.is_some()
                });
                let Some(other) = other else { return };
                world.kill(victim, true, 0);
                world.kill(other, true, 0);
                (vec![victim, other], long_ms.min(6_000), Undo::Start)
            }
            Fault::PowerCut => {
                let kept_appends = self.choose_kept_appends(world, victim);
                world.kill(victim, false, kept_appends);
                (vec![victim], long_ms, Undo::Start)
            }
            Fault::PowerCutOfAll => {
                for index in &members {
                    let kept_appends = self.choose_kept_appends(world, *index);
                    world.kill(*index, false, kept_appends);
                }
                // Each host restarts at its own random time.
                let mut order = members.clone();
                for position in (1..order.len()).rev() {
                    order.swap(position, self.random.random_range(0..=position));
                }
                for index in order {
                    let ends_at_ms = world.now + self.random.random_range(50..4_000);
                    self.add_active_fault(
                        world,
                        fault,
                        "power",
                        vec![index],
                        ends_at_ms,
                        Undo::Start,
                    );
                }
                return;
            }
            Fault::Freeze => {
                world.hosts[victim].frozen = true;
                let duration_ms = match self.random.random_range(0..4) {
                    0 => self.random.random_range(9_000..14_000),
                    1 => short_ms,
                    _ => long_ms,
                };
                (vec![victim], duration_ms, Undo::Thaw)
            }
            Fault::Pause => {
                world.hosts[victim].frozen = true;
                (
                    vec![victim],
                    self.random.random_range(2_700..3_000),
                    Undo::Thaw,
                )
            }
            Fault::Isolate => {
                let mut links = Vec::new();
                for other in members.iter().filter(|other| **other != victim) {
                    links.push((victim, *other));
                    links.push((*other, victim));
                }
                (vec![victim], long_ms, self.cut_links(world, links))
            }
            Fault::OneWay => {
                let mut links = Vec::new();
                let inbound = self.random.random_bool(0.5);
                let single_link = self.random.random_bool(0.5);
                for other in members.iter().filter(|other| **other != victim) {
                    links.push(if inbound {
                        (*other, victim)
                    } else {
                        (victim, *other)
                    });
                    if single_link {
                        break;
                    }
                }
                (vec![victim], long_ms, self.cut_links(world, links))
            }
            Fault::Bridge => {
                let Some(other) = members.iter().copied().find(|other| *other != victim) else {
                    return;
                };
                let links = vec![(victim, other), (other, victim)];
                (vec![victim, other], long_ms, self.cut_links(world, links))
            }
            Fault::ClientsCut => {
                let host_id = world.hosts[victim].id;
                let links = match self.random.random_range(0..3) {
                    0 => vec![(CLIENT_HOST, host_id)],
                    1 => vec![(host_id, CLIENT_HOST)],
                    _ => vec![(CLIENT_HOST, host_id), (host_id, CLIENT_HOST)],
                };
                for (from, to) in &links {
                    world.net.cut(*from, *to);
                }
                (vec![victim], long_ms, Undo::HealLinks(links))
            }
            Fault::DegradedLinks => {
                let quality = LinkQuality {
                    base_ms: self.random.random_range(1..60),
                    jitter_ms: self.random.random_range(0..250),
                    lost_permille: self.random.random_range(0..250),
                };
                let mut links = Vec::new();
                let victim_only = self.random.random_bool(0.5);
                for from in &members {
                    for to in &members {
                        if from != to && (!victim_only || *from == victim || *to == victim) {
                            links.push((world.hosts[*from].id, world.hosts[*to].id));
                        }
                    }
                }
                for (from, to) in &links {
                    world.net.set_quality(*from, *to, quality);
                }
                (vec![victim], long_ms, Undo::ResetLinkQuality(links))
            }
            Fault::SlowDisk => {
                let delay = self.random.random_range(5..250);
                let delay = std::time::Duration::from_millis(delay);
                world.hosts[victim].dir.log.delay_syncs(delay);
                (vec![victim], long_ms, Undo::RepairDisk)
            }
            Fault::HungDisk => {
                world.hosts[victim].dir.log.hold_syncs(true);
                let duration_ms = self.random.random_range(500..13_000);
                (vec![victim], duration_ms, Undo::RepairDisk)
            }
            Fault::FailedSync => {
                world.fail_disk(victim);
                (vec![victim], long_ms, Undo::Start)
            }
            Fault::FullDisk => {
                world.hosts[victim].dir.disk.set_full(true);
                (vec![victim], long_ms, Undo::RepairDisk)
            }
            Fault::LowMemory => {
                let jobs_max = self.random.random_range(250..600);
                restart_with_memory(world, victim, jobs_max);
                (vec![victim], long_ms + 3_000, Undo::RestoreMemory)
            }
            Fault::WallStep => {
                let victim = *self.skewed_host.get_or_insert(victim);
                // A backward step just before a cold start of two nodes may make timers late, which
                // the checks of the usual workload do not allow. Runs with clock faults cover it.
                let steps_ms = [3_600_000, 30_000, 10_000, 600_000];
                let step = steps_ms.choose(&mut self.random).copied().unwrap_or(1);
                world.step_wall_clock(victim, step);
                (vec![victim], 0, Undo::Nothing)
            }
            Fault::FrequentSnapshots => {
                for index in &members {
                    let member = &world.hosts[*index];
                    member.dir.disk.set_frequent_snapshots(true);
                    if self.random.random_bool(0.6) {
                        member.spawn(|node| async move {
                            drop(node.cluster().trigger_snapshot().await);
                        });
                    }
                }
                (members.clone(), long_ms, Undo::EndFrequentSnapshots)
            }
            Fault::TransferLeader => {
                world.hosts[victim].spawn(|node| async move {
                    drop(node.cluster().transfer_leader(None).await);
                });
                (vec![victim], 0, Undo::Nothing)
            }
            Fault::Drain => {
                // This is the shutdown sequence after `SIGTERM`, without its waits for webhooks and
                // WebSocket sessions. The process is killed and restarted when the fault ends.
                let limit = self.random.random_range(0..3_000);
                world.hosts[victim].spawn(move |node| async move {
                    node.cluster()
                        .finish_work(std::time::Duration::from_millis(limit))
                        .await;
                    node.cluster().drain().await;
                });
                let drain_end_ms = world.now + limit + self.random.random_range(300..2_500);
                self.add_active_fault(
                    world,
                    fault,
                    "drain",
                    vec![victim],
                    drain_end_ms,
                    Undo::Nothing,
                );
                return;
            }
            Fault::Wipe => {
                if !self.may_lose_disk(world) {
                    return;
                }
                self.lost_disks += 1;
                world.kill(victim, false, 0);
                world.wipe(victim);
                self.stale_disks.remove(&victim);
                (vec![victim], short_ms, Undo::Start)
            }
            Fault::AddNode => {
                if self.extra_host.is_some() {
                    return;
                }
                let join = world.clients.nodes.clone();
                let index = world.add_host("guest", Vec::new(), join);
                world.start(index);
                self.extra_host = Some(index);
                (vec![index], 1_000, Undo::Nothing)
            }
            Fault::RemoveNode => {
                let Some(extra_host) = self.extra_host else {
                    return;
                };
                world.allow_stop(extra_host, StopCause::Removal);
                world.hosts[victim].spawn(|node| async move {
                    drop(node.cluster().remove_member("guest", true).await);
                });
                (vec![extra_host], 0, Undo::Nothing)
            }
            Fault::StaleDisk => {
                let Some(index) = self
                    .stale_disks
                    .keys()
                    .copied()
                    .find(|index| !self.has_active_fault(*index))
                else {
                    return;
                };
                // The other nodes must be running, so that they can reveal that the disk is stale.
                if !self.may_lose_disk(world) {
                    return;
                }
                let Some(copy) = self.stale_disks.remove(&index) else {
                    return;
                };
                self.lost_disks += 1;
                restart_with_stale_disk(world, index, copy);
                // The node has this long to stop by itself. If it does, its disk is then wiped.
                (vec![index], 8_000, Undo::Start)
            }
            Fault::RemoveMember => return self.remove_member(world, victim),
            Fault::Restore => return self.plan_restore(world),
            Fault::CopiedDisk => {
                // A copy of a node that has not joined yet may join first, and then the original
                // must stop.
                let is_empty =
                    (world.hosts[victim].status()).is_some_and(|status| status.last_log == 0);
                if !self.active_faults.is_empty() || world.awaits_initial_members() || is_empty {
                    return;
                }
                // Postpone other faults. If the original were unreachable for several seconds, the
                // duplicate could legitimately take its place as a node that has moved.
                self.next_fault_ms = world.now + DUPLICATE_GRACE_MS;
                (
                    vec![self.start_duplicate(world, victim)],
                    DUPLICATE_GRACE_MS,
                    Undo::Nothing,
                )
            }
        };
        let ends_at_ms = world.now + duration_ms;
        let label = fault.name();
        self.add_active_fault(world, fault, label, hosts, ends_at_ms, undo);
    }

    /// Chooses an initial member that is running and has no active fault. If the leader qualifies,
    /// it is chosen at least half the time.
    fn choose_victim(&mut self, world: &World) -> Option<usize> {
        let candidates: Vec<usize> = world
            .running_hosts()
            .into_iter()
            .filter(|index| !self.has_active_fault(*index) && self.extra_host != Some(*index))
            .collect();
        if let Some(leader) = world.leader().filter(|leader| candidates.contains(leader))
            && self.random.random_bool(0.5)
        {
            return Some(leader);
        }
        candidates.choose(&mut self.random).copied()
    }

    /// Chooses how many unsynced appends survive a power cut: usually none, and sometimes a random
    /// prefix.
    fn choose_kept_appends(&mut self, world: &World, index: usize) -> usize {
        let unsynced = world.hosts[index].dir.log.unsynced_appends();
        if self.random.random_bool(0.4) {
            self.random.random_range(0..=unsynced)
        } else {
            0
        }
    }

    fn cut_links(&self, world: &World, links: Vec<(usize, usize)>) -> Undo {
        let host_id = |index: usize| world.hosts[index].id;
        let links: Vec<_> = links
            .into_iter()
            .map(|(from, to)| (host_id(from), host_id(to)))
            .collect();
        for (from, to) in &links {
            world.net.cut(*from, *to);
        }
        Undo::HealLinks(links)
    }
}

/// Sets the node's job limit, which it derives from its memory at startup, and restarts it. A node
/// that is down gets the new limit at its next start.
pub(super) fn restart_with_memory(world: &mut World, index: usize, jobs_max: u64) {
    world.hosts[index].jobs_max = jobs_max;
    if world.hosts[index].process.is_some() {
        let (number, name) = (Fault::Kill.number(), Fault::Kill.name());
        world.record_fault(number, name, &[index], FaultStage::Begin, false);
        let unsynced = world.hosts[index].dir.log.unsynced_appends();
        world.kill(index, true, unsynced);
        world.start(index);
        world.record_fault(number, name, &[index], FaultStage::End, false);
    }
}
