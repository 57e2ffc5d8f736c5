//! Workers whose jobs outlast the node lease. About half of them are idle, so a job that returns
//! too early soon reaches a second worker.

use std::{sync::Arc, time::Duration};

use tokio::task::JoinSet;
use trellis_checker::{
    history::{Body, Call, ClosedBy, Reply},
    workload::Profile,
};
use trellis_types::{JobId, Priority, Seconds};

use super::{
    Environment, RunContext,
    client::{RETRY_DELAY, RecordingClient},
};

/// A client number that the workload does not use. The workers have the following ones.
const PRODUCER: u32 = 4_000;
const WORKERS: u32 = 8;

/// Puts and works on jobs until the run stops. They take 1.5 to 2.5 node leases, and their TTR is
/// 3. The cluster must be at the highest feature level.
pub async fn run_long_jobs<P: Environment>(shared: Arc<RunContext<P>>, node_lease: Duration) {
    let mut clients = JoinSet::new();
    clients.spawn(produce(shared.clone(), node_lease));
    for number in 1..=WORKERS {
        clients.spawn(work(shared.clone(), PRODUCER + number, node_lease));
    }
    clients.join_all().await;
}

async fn produce<P: Environment>(shared: Arc<RunContext<P>>, node_lease: Duration) {
    let mut client = RecordingClient::new(shared.clone(), PRODUCER);
    let ttr = Seconds(u32::try_from(3 * node_lease.as_secs()).unwrap_or(u32::MAX));
    while !shared.is_stopped() {
        for tube in Profile::long_job_tubes() {
            let put = Call::Put {
                tube,
                priority: Priority(0),
                delay: Seconds(0),
                ttr,
                body: Body::generate(&format!("long-{}", shared.now()), 32),
            };
            if client.connect().await {
                client.request(&put).await;
            }
        }
        shared.sleep_unless_stopped(node_lease).await;
    }
    client.close(ClosedBy::Client);
}

async fn work<P: Environment>(shared: Arc<RunContext<P>>, number: u32, node_lease: Duration) {
    let mut client = RecordingClient::new(shared.clone(), number);
    let reserve = Call::Reserve {
        tubes: Profile::long_job_tubes().to_vec(),
        timeout: Some(Seconds(1)),
    };
    while !shared.is_stopped() {
        let reply = request_on_any_connection(&shared, &mut client, &reserve).await;
        if let Some(Reply::Reserved { job, .. }) = reply {
            run_job(&shared, &mut client, job, node_lease).await;
        }
    }
    client.close(ClosedBy::Client);
}

/// Like most real workers, this notices a lost connection only when it next sends a command.
async fn run_job<P: Environment>(
    shared: &RunContext<P>,
    client: &mut RecordingClient<P>,
    job: JobId,
    node_lease: Duration,
) {
    shared.sleep_unless_stopped(node_lease * 3 / 2).await;
    if job.0.is_multiple_of(3) {
        request_on_any_connection(shared, client, &Call::Touch { job }).await;
    }
    if job.0.is_multiple_of(2) {
        shared.sleep_unless_stopped(node_lease).await;
    }
    request_on_any_connection(shared, client, &Call::Delete { job }).await;
}

/// Repeats `call` until it has a known outcome. Returns `None` if it fails after the run has
/// stopped.
async fn request_on_any_connection<P: Environment>(
    shared: &RunContext<P>,
    client: &mut RecordingClient<P>,
    call: &Call,
) -> Option<Reply> {
    loop {
        client.connect().await;
        match client.request(call).await {
            Some(Reply::InternalError) | None if shared.is_stopped() => return None,
            Some(Reply::InternalError) | None => shared.sleep_unless_stopped(RETRY_DELAY).await,
            reply => return reply,
        }
    }
}
