//! The shards table: the CPU time of a local and of a forwarded operation, relative to a cluster
//! without shards, and the throughput that follows for more shards.
//!
//! Shards that share a machine also share its cores, so their throughput is computed instead of
//! measured.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use serde::Serialize;

use super::cost::{self, DEFAULT_SECONDS, WARM_UP_FRACTION};
use super::deployment::{Deployment, Roles, worker_tube};
use super::options::{Report, SideBySideArgs};
use super::pairs::Pairs;
use crate::plan::{Load, Mix};
use crate::servers::{Server, WorkDir, place_in_shard_1, wait_for_metric};
use crate::{order, table};

const CONNECTIONS: usize = 256;
const WORKLOADS: [(&str, Mix); 2] = [("Put", Mix::Put), ("Cycle", Mix::Cycle)];
/// Matches the tubes that the load driver creates.
const LOAD_TUBES: &str = "bench-*";
const SHARD_COUNTS: [u32; 3] = [2, 4, 8];

const COST_HEADER: [&str; 6] = [
    "Operation",
    "No shards",
    "Local",
    "Ratio (range)",
    "Forwarded",
    "Ratio (range)",
];
const GAIN_HEADER: [&str; 5] = [
    "Operation",
    "Clients connect to",
    "2 shards",
    "4 shards",
    "8 shards",
];

/// The way from the clients to their tube.
#[derive(Clone, Copy, Debug)]
enum Route {
    /// The cluster has one shard.
    Unsharded,
    /// The clients connect to shard 1, which owns the tube.
    Local,
    /// The clients connect to shard 0, and shard 1 owns the tube.
    Forwarded,
}

impl Route {
    fn name(self) -> &'static str {
        match self {
            Self::Unsharded => "unsharded",
            Self::Local => "local",
            Self::Forwarded => "forwarded",
        }
    }

    fn client_shard(self) -> usize {
        match self {
            Self::Unsharded | Self::Forwarded => 0,
            Self::Local => 1,
        }
    }

    fn owner_shard(self) -> usize {
        match self {
            Self::Unsharded => 0,
            Self::Local | Self::Forwarded => 1,
        }
    }
}

/// The result of one run.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Sample {
    /// The CPU time of all nodes per operation, less their idle use.
    cpu_us: f64,
    idle_cpu_us_per_second: f64,
    per_second: f64,
}

/// The samples of one workload. Each is paired with the unsharded run of the same round.
#[derive(Debug, Default, Serialize)]
struct Costs {
    local: Pairs<Sample>,
    forwarded: Pairs<Sample>,
}

/// Measures the selected workloads and prints the tables. A failed operation is an error, and so is
/// a job in the wrong shard.
pub(super) fn run(
    args: &SideBySideArgs,
    work_dir: &WorkDir,
    report: &mut Report,
) -> anyhow::Result<()> {
    let seconds = args.pair_seconds.unwrap_or(DEFAULT_SECONDS);
    println!(
        "shards: CPU time per operation on all nodes, less their idle use, with {CONNECTIONS} \
         connections; medians of {} rounds of {seconds} s",
        args.pairs
    );
    let mut cost_rows = Vec::new();
    let mut gain_rows = Vec::new();
    let mut results = BTreeMap::new();
    for (name, mix) in WORKLOADS.into_iter().filter(|(name, _)| args.selects(name)) {
        let load = Load {
            warm_up: seconds * WARM_UP_FRACTION,
            seconds,
            ..args.comparison.load(mix, CONNECTIONS, 1)
        };
        let costs = Costs::measure(&load, args, work_dir).context(name)?;
        cost_rows.push(costs.format_cost(name));
        gain_rows.extend(costs.format_gains(name));
        results.insert(name, costs);
    }
    println!(
        "{}",
        table::format_table(&COST_HEADER, cost_rows.into_iter())
    );
    println!(
        "shards, computed from the median ratios: throughput of evenly loaded shards on their own \
         machines, as a multiple of one cluster's"
    );
    println!(
        "{}",
        table::format_table(&GAIN_HEADER, gain_rows.into_iter())
    );
    report.insert("shards".to_owned(), serde_json::to_value(results)?);
    Ok(())
}

impl Costs {
    fn measure(load: &Load, args: &SideBySideArgs, work_dir: &WorkDir) -> anyhow::Result<Self> {
        // Each route has its own cluster, so that it does not pay for the jobs of another.
        let clusters = [
            Cluster::start(Route::Unsharded, args, work_dir)?,
            Cluster::start(Route::Local, args, work_dir)?,
            Cluster::start(Route::Forwarded, args, work_dir)?,
        ];
        // Idle use is measured first, because a load leaves background work behind.
        let mut idle_use = Vec::new();
        for cluster in &clusters {
            let pids = cluster.deployment.server.pids();
            idle_use.push(cost::measure_idle(&pids, load.seconds)?.cpu_us);
        }
        let mut costs = Self::default();
        for round in 0..args.pairs.get() {
            let mut samples = [Sample::default(); 3];
            for index in order::indexes(round, clusters.len()) {
                let cluster = &clusters[index];
                samples[index] = cluster
                    .measure(load, idle_use[index])
                    .context(cluster.route.name())?;
            }
            let [unsharded, local, forwarded] = samples;
            costs.local.push(local, unsharded);
            costs.forwarded.push(forwarded, unsharded);
        }
        Ok(costs)
    }

    fn format_cost(&self, name: &str) -> Vec<String> {
        let [local, unsharded] = self.local.medians(cpu_time);
        let [forwarded, _] = self.forwarded.medians(cpu_time);
        vec![
            name.to_owned(),
            table::format_micros(unsharded),
            table::format_micros(local),
            self.local.format_ratio(cpu_time),
            table::format_micros(forwarded),
            self.forwarded.format_ratio(cpu_time),
        ]
    }

    fn format_gains(&self, name: &str) -> [Vec<String>; 2] {
        let ratios = CostRatios {
            local: self.local.ratio(cpu_time).median,
            forwarded: self.forwarded.ratio(cpu_time).median,
        };
        let row = |clients: &str, gain: fn(CostRatios, u32) -> f64| {
            let mut row = vec![name.to_owned(), clients.to_owned()];
            row.extend(SHARD_COUNTS.map(|shards| format!("{:.1}", gain(ratios, shards))));
            row
        };
        [
            row("The owner", CostRatios::gain_at_owner),
            row("Any node", CostRatios::gain_at_any_node),
        ]
    }
}

fn cpu_time(sample: &Sample) -> f64 {
    sample.cpu_us
}

/// The CPU time of an operation, relative to a cluster without shards.
///
/// A gain is the throughput of evenly loaded shards as a multiple of that cluster's. It assumes
/// that each shard has as many machines as that cluster, and that CPU time limits them.
#[derive(Clone, Copy, Debug)]
struct CostRatios {
    local: f64,
    forwarded: f64,
}

impl CostRatios {
    fn gain_at_owner(self, shards: u32) -> f64 {
        f64::from(shards) / self.local
    }

    /// A client that connects to any node reaches the owner in one of `shards` cases.
    fn gain_at_any_node(self, shards: u32) -> f64 {
        let shards = f64::from(shards);
        let local_share = 1.0 / shards;
        shards / (local_share * self.local + (1.0 - local_share) * self.forwarded)
    }
}

/// The nodes that serve one route.
struct Cluster {
    route: Route,
    deployment: Deployment,
    nodes_per_shard: usize,
}

impl Cluster {
    fn start(route: Route, args: &SideBySideArgs, work_dir: &WorkDir) -> anyhow::Result<Self> {
        let program = &args.comparison.trellis;
        let nodes = args.comparison.nodes;
        let nodes_per_shard = usize::from(nodes);
        let launcher = work_dir.launcher(&format!("trellis-{}", route.name()))?;
        let server = match route {
            Route::Unsharded => Server::trellis(program, nodes, &launcher)?,
            Route::Local | Route::Forwarded => {
                Server::trellis_with_two_shards(program, nodes, LOAD_TUBES, &[], &launcher)?
            }
        };
        // Each blocked worker waits in its node's own shard, as it does without shards.
        for node in &server.targets[nodes_per_shard..] {
            let tube = worker_tube(node.parse()?);
            place_in_shard_1(program, &server.targets[0], &tube, &launcher)?;
        }
        Ok(Self {
            route,
            deployment: Deployment::new(server)?,
            nodes_per_shard,
        })
    }

    fn measure(&self, load: &Load, idle_cpu_us_per_second: f64) -> anyhow::Result<Sample> {
        let server = &self.deployment.server;
        let shards: Vec<_> = server.targets.chunks(self.nodes_per_shard).collect();
        let roles = Roles::find(shards[self.route.client_shard()])?;
        let mut targets = roles.followers;
        targets.push(roles.leader);

        let puts_before = count_puts(&shards)?;
        let run = cost::measure_load(&targets, load, &server.pids())?;
        let puts_after = count_puts(&shards)?;
        let new_jobs = puts_after.iter().zip(puts_before);
        let new_jobs: Vec<_> = new_jobs.map(|(after, before)| after - before).collect();
        check_owner(&new_jobs, self.route.owner_shard(), run.operations)?;

        Ok(Sample {
            cpu_us: run.cpu_us - idle_cpu_us_per_second / run.per_second,
            idle_cpu_us_per_second,
            per_second: run.per_second,
        })
    }
}

/// Returns the number of jobs that each shard has accepted. It asks the leaders, because a
/// follower's count may lag.
fn count_puts(shards: &[&[String]]) -> anyhow::Result<Vec<f64>> {
    let count = |nodes: &&[String]| {
        let leader = Roles::find(nodes)?.leader;
        wait_for_metric(&leader, "trellis_put_total")
    };
    shards.iter().map(count).collect()
}

/// Checks that only shard `owner` has new jobs, and at least one for each operation. The warm-up
/// adds more.
fn check_owner(new_jobs: &[f64], owner: usize, operations: u64) -> anyhow::Result<()> {
    let total: f64 = new_jobs.iter().sum();
    ensure!(
        new_jobs[owner] >= total.max(operations as f64),
        "the jobs of {operations} operations belong in shard {owner}, but the shards accepted \
         {new_jobs:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gain_follows_from_the_share_of_forwarded_operations() {
        let ratios = CostRatios {
            local: 1.25,
            forwarded: 2.25,
        };
        for (shards, at_owner, at_any_node) in [
            (1, "0.800", "0.800"),
            (2, "1.600", "1.143"),
            (4, "3.200", "2.000"),
            (8, "6.400", "3.765"),
        ] {
            let gains = [
                ratios.gain_at_owner(shards),
                ratios.gain_at_any_node(shards),
            ];
            assert_eq!(
                gains.map(|gain| format!("{gain:.3}")),
                [at_owner, at_any_node]
            );
        }
    }

    #[test]
    fn a_run_is_rejected_unless_the_owner_has_all_of_its_jobs() {
        assert!(check_owner(&[120.0], 0, 100).is_ok());
        assert!(check_owner(&[0.0, 100.0], 1, 100).is_ok());
        for new_jobs in [[120.0, 0.0], [1.0, 120.0], [0.0, 99.0]] {
            assert!(check_owner(&new_jobs, 1, 100).is_err(), "{new_jobs:?}");
        }
    }
}
