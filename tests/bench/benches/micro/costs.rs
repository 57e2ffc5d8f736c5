//! What the benchmarks of the layers below share: every allocation of the process is counted, and a command's cost is
//! its share of an entry's.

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

/// Commands of one batch: what travels together under load.
pub(crate) const BATCH_COMMANDS: usize = 256;
/// Commands of one measured run: what is prepared for it grows with it.
const RUN_COMMANDS_MAX: u64 = 8_192;
/// Bytes of a job's body.
pub(crate) const BODY_BYTES: usize = 256;

/// The only origin.
pub(crate) const INCARNATION: IncarnationId = IncarnationId {
    node: NodeId(7),
    epoch: Epoch(1),
};

/// What one run took: time, and how often memory was asked for.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    pub(crate) time: Duration,
    pub(crate) allocations: usize,
}

impl Cost {
    /// Of `act` alone; what it returns is thrown away later.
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

/// Reports what one of `count` commands costs, as `run` does them: criterion says the time, and a line of its own how
/// often memory is asked for.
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

/// Short, so that all of them take a minute or two.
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

/// The leader's word that the origin may send batches.
pub(crate) fn open_incarnation() -> Entry {
    Entry {
        timestamp: Timestamp(1),
        content: EntryContent::Leader(vec![LeaderCommand::OpenIncarnation(INCARNATION)]),
    }
}

/// A batch of commands, each with its connection.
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
