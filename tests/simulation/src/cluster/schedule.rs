//! Executes a [schedule](trellis_checker::workload::schedule) of overlapping faults and operations.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt, seq::IndexedRandom};
use tokio::sync::watch;
use tracing::info;
use trellis_checker::{
    history::FaultStage,
    workload::{
        Profile,
        schedule::{Fault, Load, OVERLOAD, Operation, SCHEDULE, Schedule, Step},
    },
};
use trellis_testkit::recording::{PINNED_BYTES_PER_SECOND, run_pinned_writer};

use super::{
    net::{
        Capacity,
        Direction::{self, In, Out},
        LinkQuality,
    },
    world::{StopCause, World},
};

const EXTRA_NODE: &str = "guest";

/// A fault of one node, with the details that the simulation has chosen.
#[derive(Clone, Copy, Debug)]
struct Impairment {
    fault: Fault,
    /// The directions that a fault of the link affects.
    directions: &'static [Direction],
}

/// A summary of a run's fault phase: the faults that took effect, and any host that was added.
#[derive(Default)]
pub(super) struct Injected {
    /// How often each fault took effect, by its number.
    pub(super) fault_counts: BTreeMap<u32, u64>,
    pub(super) extra_host: Option<usize>,
}

struct Runner<'a> {
    world: &'a mut World,
    on_tick: &'a dyn Fn(&World),
    impairments: BTreeMap<usize, Impairment>,
    load: watch::Sender<Load>,
    injected: Injected,
}

/// Runs the seed's schedule until `end_ms`, and then ends its faults. It calls `on_tick` in each
/// simulated millisecond.
pub(super) fn run(world: &mut World, seed: u64, end_ms: u64, on_tick: &dyn Fn(&World)) -> Injected {
    let nodes = world.clients.nodes.len();
    let load = watch::Sender::new(Load::Paced);
    for node in 0..nodes {
        let clients = world.clients.clone();
        world.spawn_client(run_pinned_writer(
            clients,
            node,
            Profile::paced_tube(),
            load.subscribe(),
        ));
    }
    let mut runner = Runner {
        world,
        on_tick,
        impairments: BTreeMap::new(),
        load,
        injected: Injected::default(),
    };
    let mut schedule = Schedule::new(seed, nodes);
    runner.record(SCHEDULE, "schedule", &[], FaultStage::Begin);
    while runner.world.now < end_ms && runner.world.violations.is_empty() {
        runner.execute(schedule.next_steps(runner.world.leader()));
    }
    runner.execute(schedule.final_steps());
    runner.record(SCHEDULE, "schedule", &[], FaultStage::End);
    runner.injected
}

impl Runner<'_> {
    fn execute(&mut self, steps: Vec<Step>) {
        for step in steps {
            info!(?step, leader = self.world.leader(), "schedule");
            match step {
                Step::Begin(node, fault) => self.begin(node, fault),
                Step::End(node, fault) => self.end(node, fault),
                Step::Operate(operation) => self.operate(operation),
                Step::SetLoad(load) => self.set_load(load),
                Step::Wait(time) => self.wait(time),
            }
        }
    }

    fn record(&mut self, number: u32, label: &str, hosts: &[usize], stage: FaultStage) {
        let begins = stage != FaultStage::End;
        self.world.record_fault(number, label, hosts, stage, begins);
        *self.injected.fault_counts.entry(number).or_default() += u64::from(begins);
    }

    fn begin(&mut self, node: usize, fault: Fault) {
        let choices: [&[Direction]; 4] = [&[In, Out], &[In, Out], &[In], &[Out]];
        let directions = choices[self.world.random.random_range(0..choices.len())];
        let impairment = Impairment { fault, directions };
        info!(?impairment);
        self.record(
            fault.number(),
            &format!("{impairment:?}"),
            &[node],
            FaultStage::Begin,
        );
        self.impairments.insert(node, impairment);
        let world = &mut *self.world;
        match fault {
            Fault::Crash => {
                let stays_powered = world.random.random_bool(0.5);
                world.kill(node, stays_powered, 0);
            }
            Fault::Freeze => world.hosts[node].frozen = true,
            Fault::SlowDisk => world.hosts[node]
                .dir
                .log
                .delay_syncs(Duration::from_millis(300)),
            Fault::Restart => world.hosts[node].spawn(|node| async move {
                node.cluster().finish_work(Duration::from_secs(1)).await;
                node.cluster().drain().await;
            }),
            Fault::Replacement => {
                world.kill(node, true, 0);
                world.wipe(node);
                world.start(node);
            }
            // `Self::wait` applies these faults while time advances.
            Fault::NarrowLink
            | Fault::LossyLink
            | Fault::LargePacketsLost
            | Fault::Partition
            | Fault::CatchUp
            | Fault::Pauses
            | Fault::ShortPauses => {}
        }
    }

    fn end(&mut self, node: usize, fault: Fault) {
        self.impairments.remove(&node);
        let world = &mut *self.world;
        if fault == Fault::Restart {
            world.kill(node, true, 0);
        }
        if fault == Fault::Replacement && !world.hosts[node].is_ready() {
            let nodes = world.describe_nodes();
            world.violations.push(format!(
                "the replacement of host {node} is not ready in time\n{nodes}"
            ));
        }
        world.hosts[node].dir.log.delay_syncs(Duration::ZERO);
        world.hosts[node].thaw(world.now);
        world.start(node);
        self.record(
            fault.number(),
            &format!("{fault:?}"),
            &[node],
            FaultStage::End,
        );
    }

    fn operate(&mut self, operation: Operation) {
        let world = &mut *self.world;
        let healthy: Vec<usize> = (0..world.clients.nodes.len())
            .filter(|node| !self.impairments.contains_key(node))
            .collect();
        let Some(&via) = healthy.choose(&mut world.random) else {
            return;
        };
        match operation {
            Operation::TransferLeader => world.hosts[via].spawn(|node| async move {
                drop(node.cluster().transfer_leader(None).await);
            }),
            Operation::Snapshot => world.hosts[via].spawn(|node| async move {
                drop(node.cluster().trigger_snapshot().await);
            }),
            Operation::AddNode => {
                let host = world.add_host(EXTRA_NODE, Vec::new(), world.clients.nodes.clone());
                world.start(host);
                self.injected.extra_host = Some(host);
            }
            Operation::RemoveNode => {
                if let Some(host) = self.injected.extra_host {
                    world.allow_stop(host, StopCause::Removal);
                }
                world.hosts[via].spawn(|node| async move {
                    drop(node.cluster().remove_member(EXTRA_NODE, true).await);
                });
            }
        }
        self.record(
            operation.number(),
            &format!("{operation:?}"),
            &[],
            FaultStage::Once,
        );
    }

    fn set_load(&mut self, load: Load) {
        let members = Vec::from_iter(0..self.world.clients.nodes.len());
        match (self.load.send_replace(load), load) {
            (_, Load::Overload) => self.record(OVERLOAD, "overload", &members, FaultStage::Begin),
            (Load::Overload, _) => self.record(OVERLOAD, "overload", &members, FaultStage::End),
            // This load change neither starts nor ends an overload. Record it anyway, because a
            // faulty link may only start to cause delays when the jobs become larger.
            _ => self.record(OVERLOAD, &format!("{load:?}"), &[], FaultStage::Once),
        }
    }

    fn wait(&mut self, time: Duration) {
        self.update_links();
        for _ in 0..time.as_millis() {
            let now = self.world.now;
            for (node, impairment) in &self.impairments {
                let (host, pause_ms) = (&mut self.world.hosts[*node], impairment.fault.pause_ms());
                // Center the pause in each second, so that the process is running on the full
                // second, when its status is sampled.
                if (now % 1_000).abs_diff(500) < pause_ms / 2 {
                    host.frozen = true;
                } else if pause_ms > 0 {
                    host.thaw(now);
                }
            }
            (self.on_tick)(self.world);
            self.world.tick();
        }
    }

    fn update_links(&self) {
        let World { net, hosts, .. } = &*self.world;
        for (index, host) in hosts.iter().enumerate() {
            for direction in [In, Out] {
                net.set_bottleneck(host.id, direction, self.capacity(index, direction));
            }
            for (peer_index, peer) in hosts.iter().enumerate() {
                let faults = [self.link_fault(index, Out), self.link_fault(peer_index, In)];
                let quality = LinkQuality {
                    lost_permille: if faults.contains(&Some(Fault::LossyLink)) {
                        200
                    } else {
                        0
                    },
                    ..LinkQuality::default()
                };
                net.set_quality(host.id, peer.id, quality);
            }
        }
    }

    fn link_fault(&self, host: usize, direction: Direction) -> Option<Fault> {
        let impairment = self.impairments.get(&host)?;
        let applies = match impairment.fault {
            Fault::CatchUp => direction == In,
            _ => impairment.directions.contains(&direction),
        };
        applies.then_some(impairment.fault)
    }

    fn capacity(&self, host: usize, direction: Direction) -> Option<Capacity> {
        let nodes = self.world.clients.nodes.len();
        let offered = nodes * PINNED_BYTES_PER_SECOND as usize / 1_000;
        let is_overloaded = *self.load.borrow() == Load::Overload && direction == Out;
        let (bytes_per_ms, packet_bytes_max) = match self.link_fault(host, direction) {
            Some(Fault::Partition) => (0, usize::MAX),
            Some(Fault::NarrowLink) => (offered / 4, usize::MAX),
            Some(Fault::CatchUp) => (offered * 2, usize::MAX),
            Some(Fault::LargePacketsLost) => (usize::MAX, 1_400),
            _ if is_overloaded => (offered * (nodes - 1) / 2, usize::MAX),
            _ => return None,
        };
        Some(Capacity {
            bytes_per_ms,
            packet_bytes_max,
        })
    }
}
