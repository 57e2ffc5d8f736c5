//! Writers that put large jobs at a fixed rate. Unlike the workload's clients, they never block in
//! a reserve, and they offer a known number of bytes per second.

use std::{sync::Arc, time::Duration};

use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval_at},
};
use trellis_checker::{
    history::{Body, Call, ClosedBy, Reply},
    workload::Profile,
};
use trellis_types::{Priority, Seconds};

use super::{Environment, RunContext, client::RecordingClient};

/// The number of puts that one writer offers per second.
pub const PACED_PUTS_PER_SECOND: u32 = 5;

/// The size of a job, which takes several packets.
pub const PACED_BODY_BYTES: u32 = 4_096;

/// Runs `count` writers for `duration`, or until the run stops.
///
/// Each has one put in flight, and skips the turns that it misses. After an error, it moves to the
/// next node that is ready.
pub async fn run_paced_writers<P: Environment>(
    shared: Arc<RunContext<P>>,
    count: u32,
    duration: Duration,
) {
    let (start, period) = (
        Instant::now(),
        Duration::from_secs(1) / PACED_PUTS_PER_SECOND,
    );
    let mut writers = JoinSet::new();
    for index in 0..count {
        let (shared, number) = (shared.clone(), shared.workload.clients() + index);
        writers.spawn(async move {
            let mut turns = interval_at(start + period * index / count, period);
            turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
            let mut client = RecordingClient::new(shared.clone(), number);
            while turns.tick().await < start + duration && !shared.is_stopped() {
                put(&mut client, &format!("p{number}-{}", shared.now())).await;
            }
            client.close(ClosedBy::Client);
        });
    }
    writers.join_all().await;
}

async fn put<P: Environment>(client: &mut RecordingClient<P>, key: &str) {
    if !client.is_connected() {
        client.skip_unready_nodes();
    }
    if !client.connect().await {
        return;
    }
    let call = Call::Put {
        tube: Profile::paced_tube(),
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: Body::generate(key, PACED_BODY_BYTES),
    };
    // Without a reply, the client has already moved on.
    let reply = client.request(&call).await;
    if reply.is_some_and(|reply| !matches!(reply, Reply::Inserted { .. })) {
        client.close(ClosedBy::Client);
        client.next_node();
    }
}
