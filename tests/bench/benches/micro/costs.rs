//! Measurement code and command builders that the microbenchmarks share.
//!
//! A benchmark runs many commands and divides the total cost by their number. A global allocator
//! counts the allocations of the whole process.

use std::alloc::System;
use std::time::{Duration, Instant};

use bytes::Bytes;
use criterion::Criterion;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use trellis_queue::{Batch, BatchItem, Command, Entry, EntryContent, LeaderCommand};
use trellis_types::{
    ConnectionId, Epoch, IncarnationId, NodeId, Priority, Seconds, Timestamp, TubeName,
};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The number of commands in a batch of these benchmarks. A node's batches have up to
/// `limits::BATCH_COMMANDS_MAX`.
pub(crate) const BATCH_COMMANDS: usize = 256;
/// The most commands in one measured run. This bounds the state that a benchmark must prepare for a
/// run.
const RUN_COMMANDS_MAX: u64 = 8_192;
pub(crate) const BODY_BYTES: usize = 256;

/// The incarnation that sends all batches.
pub(crate) const INCARNATION: IncarnationId = IncarnationId {
    node: NodeId(7),
    epoch: Epoch(1),
};

/// The elapsed time and the number of allocations, including reallocations, of a piece of work.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    pub(crate) time: Duration,
    pub(crate) allocations: usize,
}

impl Cost {
    /// Measures `work`. Its output is returned, so that dropping it is not measured.
    pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> (Self, T) {
        let region = Region::new(ALLOCATOR);
        let start = Instant::now();
        let output = work();
        let time = start.elapsed();
        let change = region.change();
        let cost = Self {
            time,
            allocations: change.allocations + change.reallocations,
        };
        (cost, output)
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.time += other.time;
        self.allocations += other.allocations;
    }
}

/// Registers a benchmark. `run(count)` must execute `count` commands and return their total cost.
///
/// Criterion reports the time per command. The allocations per command come from one extra run, and
/// are printed on a separate line.
pub(crate) fn per_command(criterion: &mut Criterion, name: &str, mut run: impl FnMut(u64) -> Cost) {
    let first_run = run(RUN_COMMANDS_MAX);
    println!(
        "{name}: {:.2} allocations for each command",
        first_run.allocations as f64 / RUN_COMMANDS_MAX as f64
    );
    criterion.bench_function(name, |bencher| {
        bencher.iter_custom(|commands| {
            let mut remaining = commands;
            let mut total = Cost::default();
            while remaining > 0 {
                let chunk = remaining.min(RUN_COMMANDS_MAX);
                total.add(run(chunk));
                remaining -= chunk;
            }
            total.time
        });
    });
}

/// Configures short measurements, so that the whole suite finishes in minutes.
pub(crate) fn criterion() -> Criterion {
    Criterion::default()
        .sample_size(10)
        .warm_up_time(Duration::from_millis(200))
        .measurement_time(Duration::from_millis(600))
        .without_plots()
        .configure_from_args()
}

pub(crate) fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("the tube name is valid")
}

pub(crate) fn put(delay: u32) -> Command {
    put_into("work", delay)
}

pub(crate) fn put_into(name: &str, delay: u32) -> Command {
    Command::Put {
        tube: tube(name),
        priority: Priority(1024),
        delay: Seconds(delay),
        ttr: Seconds(3600),
        body: Bytes::from(vec![b'x'; BODY_BYTES]),
    }
}

pub(crate) fn reserve() -> Command {
    Command::Reserve {
        tubes: vec![tube("work")],
        timeout: None,
    }
}

/// Returns the entry that opens [`INCARNATION`], after which the state machine accepts its batches.
pub(crate) fn open_incarnation() -> Entry {
    Entry {
        timestamp: Timestamp(1),
        content: EntryContent::Leader(vec![LeaderCommand::OpenIncarnation(INCARNATION)]),
    }
}

/// Builds a batch from pairs of a connection number and a command.
pub(crate) fn batch(seq: u64, items: &[(u64, Command)]) -> Batch {
    Batch {
        incarnation: INCARNATION,
        seq,
        items: items
            .iter()
            .map(|(connection, command)| BatchItem {
                connection: ConnectionId(*connection),
                command: command.clone(),
            })
            .collect(),
    }
}
