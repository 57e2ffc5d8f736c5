//! Prints the nodes' logs with the simulated time and the host. Also counts the transitions between
//! election states that the nodes log.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt,
};

use tracing::{Event, Subscriber, field::Field};
use tracing_subscriber::{
    EnvFilter, Layer,
    filter::filter_fn,
    fmt::format::Writer,
    layer::{Context, SubscriberExt as _},
    util::SubscriberInitExt as _,
};

/// The modules that log transitions between election states, in the fields `from` and `to`.
const DECIDING_MODULES: [&str; 2] = [
    "trellis_cluster::election::task",
    "trellis_cluster::slow::task",
];

/// The election states of a voter and of a leader. A long series of seeds must reach every state.
pub(super) const ELECTION_STATES: [&str; 8] = [
    "Led",
    "LeaderLeft",
    "Leaderless",
    "Leading",
    "NoSuccessor",
    "BackingOff",
    "ResignedInOutage",
    "ResignedDegraded",
];

thread_local! {
    /// The simulated time in milliseconds, and the index of the host that is running.
    static POSITION: Cell<(u64, usize)> = const { Cell::new((0, 0)) };
    static TRANSITIONS: RefCell<BTreeMap<String, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// Prints the events that `RUST_LOG` selects.
pub(super) fn init() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("off"));
    let write_position: fn(&mut Writer<'_>) -> fmt::Result = |writer| {
        let (ms, host) = POSITION.get();
        write!(writer, "{}.{:03} host {host}", ms / 1_000, ms % 1_000)
    };
    let printer = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_timer(write_position);
    let decisions = filter_fn(|event| DECIDING_MODULES.contains(&event.target()));
    tracing_subscriber::registry()
        .with(printer.with_filter(filter))
        .with(TransitionCounter.with_filter(decisions))
        .init();
}

pub(super) fn set_position(now: u64, host: usize) {
    POSITION.set((now, host));
}

/// Returns how often each transition has occurred, by a name such as `Led to Leaderless`.
pub(super) fn take_transitions() -> BTreeMap<String, u64> {
    TRANSITIONS.take()
}

struct TransitionCounter;

impl<S: Subscriber> Layer<S> for TransitionCounter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut states = Vec::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if ["from", "to"].contains(&field.name()) {
                states.push(format!("{value:?}"));
            }
        });
        if matches!(&states[..], [from, to] if from != to) {
            TRANSITIONS
                .with_borrow_mut(|counts| *counts.entry(states.join(" to ")).or_default() += 1);
        }
    }
}
