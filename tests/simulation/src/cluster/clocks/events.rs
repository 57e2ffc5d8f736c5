//! Injects clock faults, and records their true size for the checker.

use rand::{RngExt, seq::SliceRandom};
use trellis_checker::history::{FaultStage, clocks::ClockEvent};

use super::driver::Driver;
use crate::cluster::{fault::Fault, recovery::RECOVERY_TIMEOUT_MS};

/// The numbers of the faults in `docs/internals/fault-report.md`.
const STEP: u32 = 73;
const SUSPENSION: u32 = 74;
const RESTART: u32 = 75;

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    /// Wall clocks are set to the same wrong time, ahead or behind.
    Step(Scope),
    /// All wall clocks are set to true time.
    Correction,
    /// Hosts stop with their monotonic clocks, while their wall clocks run.
    Suspension(Scope),
    /// All nodes crash after an idle period, and start in random order.
    Restart(Downtime),
    /// All nodes crash, and wall clocks are stepped just before that or during the downtime.
    RestartWithStep,
    /// The cluster is replaced by an old backup of it.
    Restore,
}

/// How many hosts an event affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    One,
    Most,
    All,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Downtime {
    /// Seconds.
    Short,
    /// Up to half of `downtime_max_hours`.
    Long,
    BeyondLimit,
}

impl Driver<'_> {
    pub(super) fn inject(&mut self, event: Event) -> Result<(), String> {
        let hosts = self.choose_hosts(match event {
            Event::Step(scope) | Event::Suspension(scope) => scope,
            _ => Scope::All,
        });
        let number = match event {
            Event::Step(_) => {
                self.step(&hosts);
                STEP
            }
            Event::Correction => {
                self.set_clock_errors(&hosts, 0);
                STEP
            }
            Event::Suspension(_) => {
                self.suspend(&hosts);
                SUSPENSION
            }
            Event::Restart(downtime) => {
                self.restart(&hosts, downtime);
                RESTART
            }
            Event::RestartWithStep => {
                self.restart_with_step(&hosts);
                RESTART
            }
            Event::Restore => {
                self.restore(&hosts)?;
                Fault::Restore.number()
            }
        };
        *self.nemesis.fault_counts.entry(number).or_default() += 1;
        let label = format!("{event:?}");
        self.world
            .record_fault(number, &label, &hosts, FaultStage::Once, true);
        Ok(())
    }

    /// Returns random hosts in random order.
    fn choose_hosts(&mut self, scope: Scope) -> Vec<usize> {
        let mut hosts: Vec<usize> = (0..self.world.hosts.len()).collect();
        hosts.shuffle(&mut self.random);
        hosts.truncate(match scope {
            Scope::One => 1,
            Scope::Most => hosts.len() / 2 + 1,
            Scope::All => hosts.len(),
        });
        hosts
    }

    /// Returns between two minutes and six months. Each order of magnitude is equally likely.
    fn choose_long_ms(&mut self) -> u64 {
        let min_ms = 120_000_u64 << self.random.random_range(0..17_u32);
        self.random.random_range(min_ms..2 * min_ms)
    }

    fn step(&mut self, hosts: &[usize]) {
        let sign = if self.random.random_bool(0.5) { 1 } else { -1 };
        let error_ms = sign * self.choose_long_ms().cast_signed();
        self.set_clock_errors(hosts, error_ms);
    }

    fn set_clock_errors(&mut self, hosts: &[usize], error_ms: i64) {
        for &host in hosts {
            let ms = error_ms - std::mem::replace(&mut self.clock_errors_ms[host], error_ms);
            if ms != 0 {
                self.world.step_wall_clock(host, ms);
                let node = self.world.hosts[host].name.clone();
                self.record(ClockEvent::Stepped { node, ms });
            }
        }
    }

    /// Advances true time at once. Every host must be down or suspended.
    fn skip(&self, ms: u64) {
        for host in 0..self.world.hosts.len() {
            self.world.step_wall_clock(host, ms.cast_signed());
        }
        self.record(ClockEvent::Skipped { ms });
    }

    fn suspend(&mut self, hosts: &[usize]) {
        let from = self.world.clients.now();
        for &host in hosts {
            self.world.hosts[host].suspended = true;
        }
        let simulated_ms = if hosts.len() == self.world.hosts.len() {
            let skipped_ms = self.choose_long_ms();
            self.skip(skipped_ms);
            1_000
        } else {
            self.random.random_range(1_000..8_000)
        };
        // No other fault ends meanwhile, because its repair could run code on a suspended host.
        self.world.run_until(simulated_ms, |_| false);
        for &host in hosts {
            self.world.hosts[host].suspended = false;
        }
        self.record(ClockEvent::Suspended { from });
    }

    fn restart(&mut self, hosts: &[usize], downtime: Downtime) {
        self.wait(2_100..6_000);
        self.crash(hosts);
        let skipped_ms = match downtime {
            Downtime::Short => 0,
            Downtime::Long => self.choose_long_ms().min(self.downtime_max_ms / 2),
            Downtime::BeyondLimit => self.choose_long_ms() + self.downtime_max_ms,
        };
        self.skip(skipped_ms);
        self.start_in_turn(hosts);
    }

    fn restart_with_step(&mut self, hosts: &[usize]) {
        let scope = [Scope::One, Scope::Most, Scope::All][self.random.random_range(0..3)];
        let stepped = self.choose_hosts(scope);
        if self.random.random_bool(0.5) {
            self.step(&stepped);
            self.wait(0..1_000);
            self.crash(hosts);
        } else {
            self.crash(hosts);
            self.step(&stepped);
        }
        self.start_in_turn(hosts);
    }

    fn crash(&mut self, hosts: &[usize]) {
        let stays_powered = self.random.random_bool(0.5);
        for &host in hosts {
            self.world.kill(host, stays_powered, 0);
        }
    }

    /// A host that has another fault stays down, so that it returns with an outdated checkpoint.
    fn start_in_turn(&mut self, hosts: &[usize]) {
        for &host in hosts {
            self.wait(50..1_000);
            if !self.nemesis.has_active_fault(host) {
                self.world.start(host);
            }
        }
    }

    fn restore(&mut self, hosts: &[usize]) -> Result<(), String> {
        // The first node of a restored cluster is its only voter, and compares its own clock with
        // the date of the backup. Both must therefore be right.
        self.set_clock_errors(hosts, 0);
        self.settle()?;
        let mut result = Ok(false);
        self.world.run_until(RECOVERY_TIMEOUT_MS, |world| {
            result = world.restore();
            !matches!(result, Ok(false))
        });
        if !result.map_err(|error| format!("the restore failed: {error}"))? {
            return Err("no node has a complete backup".to_owned());
        }
        let age_ms = self.choose_long_ms();
        self.skip(age_ms);
        self.recover()
    }
}
