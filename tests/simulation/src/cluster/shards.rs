//! Runs with two shards of three nodes, in which one shard has an election and then an outage.
//!
//! The checker judges the ordinary workload as in any run. In addition, clients of the healthy
//! shard time their requests, to check that the outage stays in its shard (design 17). The limits
//! come from the manual and from the time of the fault, not from what the nodes report.

use std::{ops::Range, time::Duration};

use rand::RngExt as _;
use tokio::task::JoinHandle;
use trellis_checker::{
    history::{Body, Call, FaultStage, GroupLayout, Header, Reply},
    workload::{Profile, scenario::QUEUE_PREFIX},
};
use trellis_node::NodeSettings;
use trellis_testkit::recording::request_once;
use trellis_types::{Priority, Seconds, TubeName};

use super::{
    clients::node_names,
    fault::Fault,
    host::address,
    net::HostId,
    recovery::{RECOVERY_TIMEOUT_MS, all_ready},
    schedule::Injected,
    world::World,
};

const SHARD_NODES: usize = 3;
pub(super) const NODES: usize = 2 * SHARD_NODES;

/// The numbers of two faults in `docs/internals/fault-report.md`.
const PARTITION_BETWEEN_SHARDS: u32 = 54;
const SHARD_WITHOUT_MAJORITY: u32 = 55;

/// A client number that the workload does not use.
const TIMED_CLIENT: u32 = 3_000;

/// A request that waits for no other shard takes less than this, from connecting to the reply.
const PROMPT_MS: u64 = 300;

/// The pause between two timed requests.
const REQUEST_INTERVAL_MS: u64 = 250;

/// How much longer than the commit timeout a node may take to find that a shard is down. It checks
/// every 2 s, and a check of a silent shard takes 2 s.
const DETECTION_MS: u64 = 5_000;

/// Service must resume within this time of the shard's return.
const RESUMPTION_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug)]
enum Outage {
    Crash,
    PowerCut,
    Freeze,
    Partition,
    LostMajority,
}

const OUTAGES: [Outage; 5] = [
    Outage::Freeze,
    Outage::Crash,
    Outage::Partition,
    Outage::LostMajority,
    Outage::PowerCut,
];

fn hosts_of(shard: usize) -> Range<usize> {
    shard * SHARD_NODES..(shard + 1) * SHARD_NODES
}

/// The two shards own the workload's tubes alternately. Each has one pinned tube, and one of long
/// jobs.
fn tubes_of(profile: &Profile, shard: usize) -> Vec<TubeName> {
    let numbered = (0..profile.tubes).map(|number| profile.tube(number));
    let mut tubes: Vec<_> = numbered.skip(shard).step_by(2).collect();
    tubes.extend([timed_tube(shard), Profile::long_job_tubes()[shard].clone()]);
    tubes
}

/// No client of the workload takes jobs from this tube.
fn timed_tube(shard: usize) -> TubeName {
    Profile::pinned_tubes()[shard].clone()
}

/// Describes the shards to the checker.
pub(super) fn adapt_header(header: &mut Header, profile: &Profile) {
    let names = node_names(NODES);
    let layout = |shard| GroupLayout {
        nodes: names[hosts_of(shard)].to_vec(),
        others: Vec::new(),
        tubes: tubes_of(profile, shard),
    };
    header.groups = vec![layout(0), layout(1)];
    // These runs have no writers whose progress the checker could judge.
    header.progress = None;
}

/// Makes the hosts form two clusters. Call this before they start.
pub(super) fn divide_hosts(world: &mut World) {
    for (index, host) in world.hosts.iter_mut().enumerate() {
        host.initial_members = world.clients.nodes[hosts_of(index / SHARD_NODES)].to_vec();
    }
}

/// Joins the two clusters and places the tubes. Returns whether every node has the final table.
pub(super) fn join_clusters(world: &mut World) -> bool {
    let tubes = tubes_of(world.clients.workload.profile(), 1);
    let mut patterns: Vec<_> = tubes.iter().map(ToString::to_string).collect();
    patterns.push(format!("{QUEUE_PREFIX}1*"));
    let rule_count = patterns.len();
    // The operator names shard 0 to another node than the one that `group add` calls.
    let shard_0 = address(&world.hosts[1].name);
    world.hosts[SHARD_NODES + 1].spawn(|node| async move {
        while node.cluster().trust(&shard_0).await.is_err() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    let peer = address(&world.hosts[SHARD_NODES].name);
    world.hosts[0].spawn(|node| async move {
        let retry_delay = Duration::from_secs(1);
        while node.groups().add_group(&peer).await.is_err() {
            tokio::time::sleep(retry_delay).await;
        }
        for pattern in patterns {
            while node.groups().place_tubes(&pattern, &[1], 0).await.is_err() {
                tokio::time::sleep(retry_delay).await;
            }
        }
    });
    world.run_until(RECOVERY_TIMEOUT_MS, |world| {
        world.hosts.iter().all(|host| {
            let rules = host.with_node(|node| node.groups().overview().rules);
            let rules = rules.unwrap_or_default();
            rules.len() == rule_count && rules.iter().all(|rule| !rule.placing)
        })
    })
}

/// Injects the seed's faults, and ends them. Ten consecutive seeds give each shard each outage.
pub(super) fn run(world: &mut World, seed: u64) -> Injected {
    let victim = usize::from(seed % 2 == 1);
    let outage = OUTAGES[(seed / 2) as usize % OUTAGES.len()];
    let mut run = ShardRun {
        world,
        victim,
        healthy: 1 - victim,
        injected: Injected::default(),
    };
    if let Err(violation) = run.election().and_then(|()| run.outage(outage)) {
        let reason = format!(
            "{outage:?} of shard {victim}, at {} ms: {violation}",
            run.world.now
        );
        run.world.abort(&reason);
    }
    run.injected
}

struct ShardRun<'a> {
    world: &'a mut World,
    victim: usize,
    healthy: usize,
    injected: Injected,
}

impl ShardRun<'_> {
    /// An election may delay a put, or disconnect its client, but must not refuse it.
    fn election(&mut self) -> Result<(), String> {
        self.pause_randomly();
        let leader = self.victim_leader()?;
        let number = Fault::PowerCut.number();
        self.begin_fault(number, &[leader]);
        let stays_powered = self.world.random.random_bool(0.5);
        self.world.kill(leader, stays_powered, 0);
        let end = self.world.now + commit_timeout_ms() + DETECTION_MS;
        let mut result = Ok(());
        while self.world.now < end && result.is_ok() {
            result = match self.timed(self.put(self.victim)) {
                (None | Some(Reply::Inserted { .. }), _) => Ok(()),
                (reply, ms) => Err(format!("a put got {reply:?} after {ms} ms of an election")),
            };
        }
        self.world.start(leader);
        self.end_fault(number, &[leader]);
        result.and_then(|()| self.wait_until_ready())
    }

    fn outage(&mut self, outage: Outage) -> Result<(), String> {
        self.pause_randomly();
        let all: Vec<_> = hosts_of(self.victim).collect();
        let (number, hosts) = match outage {
            Outage::Crash | Outage::PowerCut => (Fault::PowerCutOfAll.number(), all),
            Outage::Freeze => (Fault::Freeze.number(), all),
            Outage::Partition => (PARTITION_BETWEEN_SHARDS, Vec::new()),
            Outage::LostMajority => (SHARD_WITHOUT_MAJORITY, all[1..].to_vec()),
        };
        self.begin_fault(number, &hosts);
        for &host in &hosts {
            match outage {
                Outage::Freeze => self.world.hosts[host].frozen = true,
                _ => self
                    .world
                    .kill(host, !matches!(outage, Outage::PowerCut), 0),
            }
        }
        if matches!(outage, Outage::Partition) {
            self.for_each_link(|world, from, to| world.net.cut(from, to));
        }
        let waiter = self.check_isolation(outage);
        for &host in &hosts {
            let now = self.world.now;
            self.world.hosts[host].thaw(now);
            self.world.start(host);
        }
        self.for_each_link(|world, from, to| world.net.heal(from, to));
        self.end_fault(number, &hosts);
        self.check_resumption(waiter?)
    }

    /// Runs during the outage. Returns a blocking reserve that is still waiting for the victim.
    fn check_isolation(&mut self, outage: Outage) -> Result<JoinHandle<Option<Reply>>, String> {
        // The last node of a shard serves clients until it finds that it has no leader.
        let unnoticed_ms = match outage {
            Outage::LostMajority => commit_timeout_ms(),
            _ => 0,
        };
        let is_inserted = |reply: &Reply| matches!(reply, Reply::Inserted { .. });
        let down_at = self.world.now + unnoticed_ms + commit_timeout_ms() + DETECTION_MS;
        while self.world.now < down_at {
            self.expect_promptly(self.put(self.healthy), is_inserted)?;
        }
        let waiter = self.send(self.reserve(None, 60));
        let end = down_at + self.world.random.random_range(2_000..6_000);
        while self.world.now < end {
            self.expect_promptly(self.put(self.healthy), is_inserted)?;
            self.expect_promptly(self.put(self.victim), |reply| *reply == Reply::Draining)?;
            self.expect_promptly(self.reserve(None, 0), |reply| {
                *reply == Reply::InternalError
            })?;
            let has_job = |reply: &Reply| matches!(reply, Reply::Reserved { .. });
            self.expect_promptly(self.reserve(Some(self.healthy), 0), has_job)?;
        }
        if waiter.is_finished() {
            return Err("a blocking reserve has not waited for the shard".to_owned());
        }
        Ok(waiter)
    }

    fn check_resumption(&mut self, waiter: JoinHandle<Option<Reply>>) -> Result<(), String> {
        self.wait_until_ready()?;
        self.world.run_until(RESUMPTION_MS, |_| false);
        for host in hosts_of(self.healthy) {
            let put = self.put(self.victim);
            let request = self.send_to(host, put);
            let reply = self.world.join(PROMPT_MS, request).flatten();
            if !matches!(reply, Some(Reply::Inserted { .. })) {
                return Err(format!("a put got {reply:?} after the shard's return"));
            }
        }
        match self.world.join(PROMPT_MS, waiter).flatten() {
            Some(Reply::Reserved { .. }) => Ok(()),
            reply => Err(format!(
                "a blocking reserve got {reply:?} after the shard's return"
            )),
        }
    }

    fn put(&self, shard: usize) -> Call {
        Call::Put {
            tube: timed_tube(shard),
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(60),
            body: Body::generate(&format!("timed-{}", self.world.now), 24),
        }
    }

    /// Returns a reserve that watches a tube of the victim, and one of the shard `other`.
    fn reserve(&self, other: Option<usize>, seconds: u32) -> Call {
        let shards = [self.victim].into_iter().chain(other);
        Call::Reserve {
            tubes: shards.map(timed_tube).collect(),
            timeout: Some(Seconds(seconds)),
        }
    }

    fn send_to(&self, host: usize, call: Call) -> JoinHandle<Option<Reply>> {
        let clients = self.world.clients.clone();
        self.world
            .spawn_client(request_once(clients, TIMED_CLIENT, host, call))
    }

    /// Sends `call` on a new connection to any node of the healthy shard, as a web request does.
    fn send(&mut self, call: Call) -> JoinHandle<Option<Reply>> {
        let host = self.world.random.random_range(hosts_of(self.healthy));
        self.send_to(host, call)
    }

    /// Returns the reply to `call`, and the milliseconds that it took.
    fn timed(&mut self, call: Call) -> (Option<Reply>, u64) {
        let sent_at = self.world.now;
        let request = self.send(call);
        let reply = self.world.join(RECOVERY_TIMEOUT_MS, request).flatten();
        let ms = self.world.now - sent_at;
        self.world.run_until(REQUEST_INTERVAL_MS, |_| false);
        (reply, ms)
    }

    fn expect_promptly(
        &mut self,
        call: Call,
        is_expected: fn(&Reply) -> bool,
    ) -> Result<(), String> {
        let (reply, ms) = self.timed(call.clone());
        if ms < PROMPT_MS && reply.as_ref().is_some_and(is_expected) {
            Ok(())
        } else {
            Err(format!("{call:?} got {reply:?} after {ms} ms"))
        }
    }

    fn victim_leader(&self) -> Result<usize, String> {
        let leads = |host: &usize| {
            let status = self.world.hosts[*host].status();
            status.is_some_and(|status| status.role == "leader")
        };
        let leader = hosts_of(self.victim).find(leads);
        leader.ok_or_else(|| "the shard has no leader".to_owned())
    }

    /// Lets the load run, so that faults begin at any point of the nodes' periodic checks.
    fn pause_randomly(&mut self) {
        let ms = self.world.random.random_range(1_000..3_000);
        self.world.run_until(ms, |_| false);
    }

    fn wait_until_ready(&mut self) -> Result<(), String> {
        if self.world.run_until(RECOVERY_TIMEOUT_MS, all_ready) {
            Ok(())
        } else {
            Err("the shard has not recovered".to_owned())
        }
    }

    /// Calls `change` for both directions of each link between the shards.
    fn for_each_link(&self, change: fn(&World, HostId, HostId)) {
        for first in &self.world.hosts[hosts_of(0)] {
            for second in &self.world.hosts[hosts_of(1)] {
                change(self.world, first.id, second.id);
                change(self.world, second.id, first.id);
            }
        }
    }

    fn begin_fault(&mut self, number: u32, hosts: &[usize]) {
        self.world
            .record_fault(number, "shard fault", hosts, FaultStage::Begin, true);
        *self.injected.fault_counts.entry(number).or_default() += 1;
    }

    fn end_fault(&self, number: u32, hosts: &[usize]) {
        self.world
            .record_fault(number, "shard fault", hosts, FaultStage::End, false);
    }
}

fn commit_timeout_ms() -> u64 {
    let timeout = NodeSettings::default().commit_timeout;
    u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)
}
