//! The lasting faults, which leave a node running but slow. Each even seed runs one of them, alone
//! and before the random faults, so that the checker sees how the cluster serves once it has
//! settled.

use std::time::Duration;

use rand::RngExt;
use trellis_checker::{Coverage, history::FaultStage};
use trellis_testkit::recording::{PACED_BODY_BYTES, PACED_PUTS_PER_SECOND, run_paced_writers};

use super::{
    net::{
        Capacity,
        Direction::{self, In, Out},
        LinkQuality,
    },
    world::World,
};

/// How long the load runs before the fault, and with shared slow disks before the leader is killed.
const LEAD_TIME_MS: u64 = 2_000;

/// The number of paced writers. One of each two uses the proxy.
const WRITERS_PER_NODE: u32 = 2;

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// The peer connections together carry less than is written.
    NarrowLink(&'static [Direction]),
    /// Between the node and its peers, 10 to 25% of the packets must be retransmitted.
    LossyLink(&'static [Direction]),
    /// A peer connection is stuck from its first packet above 1,400 bytes.
    LargePacketsLost,
    /// The process runs for only 0.1 s of each second.
    Pauses,
    /// Each sync takes 300 ms.
    SlowDisk,
    /// Each sync of every node takes 400 ms, and the node is killed.
    AllDisksSlow,
}

/// The faults in the order of the seeds, each with whether it affects the leader. Their number is
/// prime, so that each meets every other variant that the seed selects.
const FAULTS: [(Kind, bool); 19] = [
    (Kind::NarrowLink(&[In, Out]), true),
    (Kind::NarrowLink(&[In, Out]), false),
    (Kind::LossyLink(&[In, Out]), true),
    (Kind::Pauses, false),
    (Kind::AllDisksSlow, true),
    (Kind::LargePacketsLost, true),
    (Kind::SlowDisk, false),
    (Kind::SlowDisk, true),
    (Kind::LossyLink(&[In, Out]), false),
    (Kind::Pauses, true),
    (Kind::LargePacketsLost, false),
    (Kind::NarrowLink(&[In]), true),
    (Kind::NarrowLink(&[In]), false),
    (Kind::NarrowLink(&[Out]), true),
    (Kind::NarrowLink(&[Out]), false),
    (Kind::LossyLink(&[In]), true),
    (Kind::LossyLink(&[In]), false),
    (Kind::LossyLink(&[Out]), true),
    (Kind::LossyLink(&[Out]), false),
];

impl Kind {
    /// Returns the fault's number in `docs/internals/fault-report.md`.
    fn number(self) -> u32 {
        match self {
            Self::SlowDisk => 29,
            Self::NarrowLink([Out]) | Self::LossyLink([Out]) => 66,
            Self::NarrowLink(_) => 60,
            Self::LossyLink(_) => 61,
            Self::LargePacketsLost => 62,
            Self::Pauses => 63,
            Self::AllDisksSlow => 64,
        }
    }
}

/// The lasting fault of one seed.
#[derive(Debug)]
pub(super) struct LastingFault {
    kind: Kind,
    on_leader: bool,
}

impl LastingFault {
    pub(super) fn for_seed(seed: u64) -> Option<Self> {
        let index = (seed / 2).checked_sub(1)? % FAULTS.len() as u64;
        let (kind, on_leader) = FAULTS[index as usize];
        seed.is_multiple_of(2).then_some(Self { kind, on_leader })
    }

    /// Injects the fault, runs the world while it lasts, and repairs it. Returns its number, or
    /// `None` after recording as a violation that it had no effect.
    pub(super) fn run(&self, world: &mut World) -> Option<u32> {
        let count = world.hosts.len();
        let duration_ms = world.random.random_range(17_000..21_000);
        let writers = WRITERS_PER_NODE * count as u32;
        let load_time = Duration::from_millis(LEAD_TIME_MS + duration_ms);
        world.spawn_client(run_paced_writers(world.clients.clone(), writers, load_time));
        world.run_until(LEAD_TIME_MS, |_| false);

        let leader = world.leader().unwrap_or(0);
        let follower = (leader + world.random.random_range(1..count)) % count;
        let victim = if self.on_leader { leader } else { follower };
        let hosts = match self.kind {
            Kind::AllDisksSlow => (0..count).collect(),
            _ => vec![victim],
        };
        let (number, label) = (self.kind.number(), format!("{self:?}"));
        let (start, blocked_before) = (world.now, world.net.blocked_packets());
        world.record_fault(number, &label, &hosts, FaultStage::Begin, true);
        self.inject(world, victim, writers);
        while world.now < start + duration_ms {
            match (self.kind, world.now % 1_000) {
                // The process runs at each full second, when its status is sampled.
                (Kind::Pauses, 50) => world.hosts[victim].frozen = true,
                (Kind::Pauses, 950) => world.hosts[victim].thaw(world.now),
                (Kind::AllDisksSlow, _) if world.now == start + LEAD_TIME_MS => {
                    world.kill(victim, true, 0);
                }
                _ => {}
            }
            world.tick();
        }
        repair(world, victim);
        world.record_fault(number, &label, &hosts, FaultStage::End, false);

        let has_bottleneck = matches!(self.kind, Kind::NarrowLink(_) | Kind::LargePacketsLost);
        if has_bottleneck && world.net.blocked_packets() == blocked_before {
            world.violations.push(format!("{label} delayed no packet"));
            return None;
        }
        Some(number)
    }

    /// Describes a check for which the checker found too few writes or samples during the fault.
    pub(super) fn missing_judgment(&self, coverage: &Coverage) -> Option<String> {
        let checks: &[_] = match self.kind {
            Kind::AllDisksSlow => &["pauses", "readiness"],
            _ => &["pauses", "readiness", "latency"],
        };
        let mut labels = checks
            .iter()
            .map(|check| format!("fault periods judged for {check}"));
        let missing = labels.find(|label| coverage.conditions.get(label).is_none_or(|n| *n == 0));
        missing.map(|label| format!("0 {label}, despite {self:?}"))
    }

    fn inject(&self, world: &mut World, victim: usize, writers: u32) {
        let id = world.hosts[victim].id;
        match self.kind {
            Kind::NarrowLink(directions) => {
                // A follower receives all writes, but sends only those of its own writers.
                let writers = if directions == [Out] { 1 } else { writers };
                let offered = writers * PACED_PUTS_PER_SECOND * PACED_BODY_BYTES;
                let capacity = Capacity {
                    bytes_per_ms: offered as usize / 2 / 1_000,
                    packet_bytes_max: usize::MAX,
                };
                for direction in directions {
                    world.net.set_bottleneck(id, *direction, Some(capacity));
                }
            }
            Kind::LargePacketsLost => {
                let capacity = Capacity {
                    bytes_per_ms: usize::MAX,
                    packet_bytes_max: 1_400,
                };
                world.net.set_bottleneck(id, In, Some(capacity));
                world.net.set_bottleneck(id, Out, Some(capacity));
            }
            Kind::LossyLink(directions) => {
                let quality = LinkQuality {
                    lost_permille: world.random.random_range(100..=250),
                    ..LinkQuality::default()
                };
                for peer in world.hosts.iter().filter(|peer| peer.id != id) {
                    for direction in directions {
                        match direction {
                            In => world.net.set_quality(peer.id, id, quality),
                            Out => world.net.set_quality(id, peer.id, quality),
                        }
                    }
                }
            }
            Kind::Pauses => {}
            Kind::SlowDisk => {
                let log = &world.hosts[victim].dir.log;
                log.delay_syncs(Duration::from_millis(300));
            }
            Kind::AllDisksSlow => {
                for host in &world.hosts {
                    host.dir.log.delay_syncs(Duration::from_millis(400));
                }
            }
        }
    }
}

/// Undoes any lasting fault.
fn repair(world: &mut World, victim: usize) {
    for direction in [In, Out] {
        world
            .net
            .set_bottleneck(world.hosts[victim].id, direction, None);
    }
    for host in &world.hosts {
        host.dir.log.delay_syncs(Duration::ZERO);
        for peer in &world.hosts {
            world
                .net
                .set_quality(host.id, peer.id, LinkQuality::default());
        }
    }
    world.hosts[victim].thaw(world.now);
    world.start(victim);
}
