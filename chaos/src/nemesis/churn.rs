//! Injects random faults into one or two nodes at a time, each round soon after the previous
//! repair, so that they hit nodes that are still starting or catching up.

use std::{
    ops::Range,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IteratorRandom as _, SliceRandom as _},
};
use trellis_checker::workload::schedule::{Fault, Step};

use super::{
    impairment::Impairment,
    restarts::SHUTDOWN_TIMEOUT,
    schedule_steps::{GroupFaults, record_start},
};
use crate::{
    cluster::{Cluster, node_name},
    result::FaultRecord,
};

/// The time after which no further round starts.
const RUN_TIME: Duration = Duration::from_secs(180);

/// How long the faults of a round last, in milliseconds. The longest outlast a node's lease.
const FAULT_MS: Range<u64> = 500..12_000;

/// The time between the repair of one round and the start of the next, in milliseconds.
const GAP_MS: Range<u64> = 1_000..3_000;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long a node may take to accept a drain.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The numbers of a drain and of a hanging fsync in the fault report.
const DRAIN: u32 = 8;
const SYNC_HANG: u32 = 28;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A fault that schedules have too.
    Scheduled(Fault),
    /// The node is drained, and restarted when the fault ends.
    Drain,
    StalledDisk,
}

const KINDS: [Kind; 8] = [
    Kind::Scheduled(Fault::Crash),
    Kind::Scheduled(Fault::Restart),
    Kind::Scheduled(Fault::Freeze),
    Kind::Scheduled(Fault::Partition),
    Kind::Scheduled(Fault::LossyLink),
    Kind::Scheduled(Fault::NarrowLink),
    Kind::Drain,
    Kind::StalledDisk,
];

/// What the repair of a fault needs.
enum Repair {
    Scheduled(Fault),
    Drain(FaultRecord),
    StalledDisk(FaultRecord, Impairment),
}

/// Runs rounds of faults in the current group, and returns the faults that took effect.
pub(super) fn run(
    cluster: &mut Cluster,
    seed: u64,
    log: &mut dyn FnMut(&str),
) -> Result<Vec<FaultRecord>> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut faults = GroupFaults::new();
    faults.start_pinned_writers(cluster, 0)?;
    let start = Instant::now();
    while start.elapsed() < RUN_TIME {
        let count = random.random_range(1..=2);
        let victims = (0..cluster.members().len()).sample(&mut random, count);
        let mut repairs = Vec::new();
        for member in victims {
            let kind = KINDS[random.random_range(0..KINDS.len())];
            let name = node_name(cluster.members()[member]);
            let seconds = start.elapsed().as_secs_f64();
            log(&format!("  {seconds:.1} s: {kind:?} of {name}"));
            let repair = inject(cluster, &mut faults, member, kind);
            repairs.push((member, repair.with_context(|| format!("{kind:?}"))?));
        }
        watch(cluster, &mut faults, random.random_range(FAULT_MS))?;
        repairs.shuffle(&mut random);
        for (member, pending) in repairs {
            repair(cluster, &mut faults, member, pending)?;
        }
        watch(cluster, &mut faults, random.random_range(GAP_MS))?;
    }
    faults.finish(cluster, log)
}

fn inject(
    cluster: &mut Cluster,
    faults: &mut GroupFaults,
    member: usize,
    kind: Kind,
) -> Result<Repair> {
    let node = cluster.members()[member];
    Ok(match kind {
        Kind::Scheduled(fault) => {
            faults.execute(cluster, Step::Begin(member, fault))?;
            Repair::Scheduled(fault)
        }
        Kind::Drain => {
            let mut record = record_start(cluster, DRAIN, "Drain", &[node]);
            // A node that is still starting cannot be drained, and is only restarted.
            let path = "/v1/drain?wait=5";
            let response = cluster.admin_request(node, "POST", path, "{}", REQUEST_TIMEOUT);
            record.observation =
                response.map_or_else(|error| error.to_string(), |response| response.body);
            Repair::Drain(record)
        }
        Kind::StalledDisk => {
            let record = record_start(cluster, SYNC_HANG, "StalledDisk", &[node]);
            Repair::StalledDisk(record, Impairment::hang_syncs(cluster, node)?)
        }
    })
}

fn repair(
    cluster: &mut Cluster,
    faults: &mut GroupFaults,
    member: usize,
    pending: Repair,
) -> Result<()> {
    match pending {
        Repair::Scheduled(fault) => {
            if fault == Fault::Restart {
                cluster.wait_for_exit(cluster.members()[member], SHUTDOWN_TIMEOUT)?;
            }
            faults.execute(cluster, Step::End(member, fault))?;
        }
        Repair::Drain(record) => {
            faults.execute(cluster, Step::Begin(member, Fault::Restart))?;
            repair(cluster, faults, member, Repair::Scheduled(Fault::Restart))?;
            faults.record_end(cluster, record, true);
        }
        Repair::StalledDisk(mut record, impairment) => {
            let (count, label) = impairment.effects(cluster)?;
            record.observation = format!("{count} {label}");
            impairment.repair(cluster)?;
            faults.record_end(cluster, record, count > 0);
        }
    }
    Ok(())
}

/// Lets `ms` milliseconds pass. Fails as soon as a node has exited unasked.
fn watch(cluster: &mut Cluster, faults: &mut GroupFaults, ms: u64) -> Result<()> {
    let end = Instant::now() + Duration::from_millis(ms);
    while Instant::now() < end {
        faults.record_exits(cluster);
        ensure!(cluster.unexpected_exits().is_empty(), "a node has exited");
        thread::sleep(CHECK_INTERVAL);
    }
    Ok(())
}
