//! What the layers below the doors cost: time and allocations for each command, without a socket or a cluster.

mod apply;
mod codec;
mod costs;
mod store;

use criterion::{criterion_group, criterion_main};

criterion_group! {
    name = benches;
    config = costs::criterion();
    targets = apply::commands, apply::timers, codec::beanstalk_protocol, codec::batch_encoding, store::log, store::state_store
}
criterion_main!(benches);
