//! *Pinned* writers, which each stay on one node even if it reports that it is not ready. The
//! history therefore shows when each node served writes.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval},
};
use trellis_checker::{
    history::{Body, Call, ClosedBy, Reply},
    workload::schedule::Load,
};
use trellis_types::{Priority, Seconds, TubeName};

use super::{Environment, RunContext, client::RecordingClient};

const PUTS_PER_SECOND: u32 = 5;
const PACED_BODY_BYTES: u32 = 16_384;
const LIGHT_BODY_BYTES: u32 = 100;

/// The rate at which one writer tries to put body bytes, except under [`Load::Light`].
pub const PINNED_BYTES_PER_SECOND: u32 = PUTS_PER_SECOND * PACED_BODY_BYTES;

/// If all of a writer's connections have waited this long for a reply, it opens another. The old
/// connections may lead to a process that no longer exists.
const NEW_CONNECTION_AFTER: Duration = Duration::from_secs(1);

/// The number of client IDs set aside for the writers that stay on one node. Node 0's writers start
/// at 1,000, node 1's at 2,000, and so on. The workload's other clients start at 0.
const CLIENT_NUMBERS_PER_NODE: u32 = 1_000;

/// Puts jobs into `tube` through `node` and deletes them, until the sender of `load` is dropped.
pub async fn run_pinned_writer<P: Environment>(
    shared: Arc<RunContext<P>>,
    node: usize,
    tube: TubeName,
    load: watch::Receiver<Load>,
) {
    let mut turns = interval(Duration::from_secs(1) / PUTS_PER_SECOND);
    turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (mut idle, mut busy) = (Vec::new(), JoinSet::new());
    let mut last_put = Instant::now();
    while load.has_changed().is_ok() {
        turns.tick().await;
        idle.extend(std::iter::from_fn(|| busy.try_join_next()).flatten());
        if !busy.is_empty() && last_put.elapsed() < NEW_CONNECTION_AFTER {
            continue;
        }
        // The number is even, because clients with odd numbers may connect through a proxy.
        let number = CLIENT_NUMBERS_PER_NODE * (node as u32 + 1) + 2 * busy.len() as u32;
        let client = idle
            .pop()
            .unwrap_or_else(|| RecordingClient::new(shared.clone(), number));
        let body_bytes = match *load.borrow() {
            Load::Light => LIGHT_BODY_BYTES,
            Load::Paced | Load::Overload => PACED_BODY_BYTES,
        };
        let put = Call::Put {
            tube: tube.clone(),
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(60),
            body: Body::generate(&format!("n{node}-{}", shared.now()), body_bytes),
        };
        busy.spawn(put_and_delete(client, node, put));
        last_put = Instant::now();
        // Close the idle connections, because they could break unnoticed before their next use.
        idle.iter_mut()
            .for_each(|client| client.close(ClosedBy::Client));
    }
    for mut client in idle.into_iter().chain(busy.join_all().await) {
        client.close(ClosedBy::Client);
    }
}

async fn put_and_delete<P: Environment>(
    mut client: RecordingClient<P>,
    node: usize,
    put: Call,
) -> RecordingClient<P> {
    client.connect_to(node).await;
    if client.is_connected()
        && let Some(Reply::Inserted { job }) = client.request(&put).await
    {
        client.request(&Call::Delete { job }).await;
    }
    client
}
