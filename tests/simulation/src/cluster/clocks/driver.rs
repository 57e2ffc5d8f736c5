//! The state of a run with clock faults, and the steps between its events.

use std::{ops::Range, sync::Arc};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_checker::history::{
    Record,
    clocks::{ClockEvent, ClockSetup},
};
use trellis_testkit::recording::managed::LongTimers;

use crate::cluster::{
    clients::ClientHost,
    host::WALL_START_MS,
    nemesis::Nemesis,
    recovery::{RECOVERY_TIMEOUT_MS, all_are_voters, all_ready},
    world::World,
};

/// How long all nodes are ready before dates are read. The checker requires 3 s of status samples.
const SETTLING_MS: u64 = 3_600;

/// How often a recovered cluster is probed before it counts as not serving. A node can still lose
/// its leader or its sessions shortly after a fault.
const PROBE_ATTEMPTS: usize = 3;

type Timers = Arc<LongTimers<ClientHost>>;

pub(super) struct Driver<'a> {
    pub(super) world: &'a mut World,
    pub(super) nemesis: Nemesis,
    pub(super) random: StdRng,
    pub(super) downtime_max_ms: u64,
    /// The sum of the steps of each host's wall clock.
    pub(super) clock_errors_ms: Vec<i64>,
}

impl<'a> Driver<'a> {
    pub(super) fn new(world: &'a mut World, seed: u64, downtime_max_ms: u64) -> Self {
        let setup = ClockSetup {
            members: world.clients.nodes.clone(),
            downtime_max_ms,
            unix_ms: WALL_START_MS + world.now.cast_signed(),
        };
        let driver = Self {
            nemesis: Nemesis::new(seed, false, world.now),
            random: StdRng::seed_from_u64(seed ^ 0x636c_6f63_6b73),
            downtime_max_ms,
            clock_errors_ms: vec![0; world.hosts.len()],
            world,
        };
        driver.record(ClockEvent::Began(setup));
        driver
    }

    pub(super) fn record(&self, event: ClockEvent) {
        let clients = &self.world.clients;
        let t = clients.now();
        clients.recorder.write(&Record::Clock { t, event });
    }

    /// Runs for a random time, in which the faults of the nemesis may end.
    pub(super) fn wait(&mut self, range_ms: Range<u64>) {
        for _ in 0..self.random.random_range(range_ms) {
            self.nemesis.end_due_faults(self.world);
            self.world.tick();
        }
    }

    pub(super) fn start_cluster(&mut self) -> Result<Timers, String> {
        self.recover()?;
        let clients = self.world.clients.clone();
        self.run_client(LongTimers::create(clients)).map(Arc::new)
    }

    /// Ends the faults of the nemesis, starts all nodes, and waits until they are ready voters.
    pub(super) fn recover(&mut self) -> Result<(), String> {
        self.nemesis.heal_all(self.world);
        let has_recovered = |world: &mut World| all_ready(world) && all_are_voters(world, None);
        if !self.world.run_until(RECOVERY_TIMEOUT_MS, has_recovered) {
            return Err("not all nodes have recovered".to_owned());
        }
        Ok(())
    }

    /// Recovers, and gives the nodes time to learn each other's clocks.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        self.recover()?;
        self.world.run_until(SETTLING_MS, |_| false);
        Ok(())
    }

    /// Recovers, and reads all timers and the date on every node.
    pub(super) fn end_round(&mut self, timers: &Timers) -> Result<(), String> {
        let mut result = Ok(());
        for _ in 0..PROBE_ATTEMPTS {
            self.settle()?;
            let node = self.random.random_range(0..self.world.hosts.len());
            let timers = timers.clone();
            result = self.run_client(async move {
                timers.probe(node).await?;
                timers.read_dates().await
            });
            if result.is_ok() {
                break;
            }
        }
        result.map_err(|reason| format!("the recovered cluster does not serve a client: {reason}"))
    }

    /// Sets and reads timers if a node is ready. A fault may prevent that, so errors are ignored.
    pub(super) fn try_probe(&mut self, timers: &Timers) {
        let hosts = &self.world.hosts;
        let first = self.random.random_range(0..hosts.len());
        let mut nodes = (first..hosts.len()).chain(0..first);
        if let Some(node) = nodes.find(|node| hosts[*node].is_ready()) {
            let timers = timers.clone();
            let _ = self.run_client(async move { timers.probe(node).await });
        }
    }

    fn run_client<T: Send + 'static>(
        &mut self,
        task: impl Future<Output = Result<T, String>> + Send + 'static,
    ) -> Result<T, String> {
        let task = self.world.spawn_client(task);
        self.world
            .join(RECOVERY_TIMEOUT_MS, task)
            .ok_or("the client does not finish")?
    }
}
