//! Clients that try to take over a job from a healthy worker on another node. The random workload
//! rarely picks such a job.

use std::sync::Arc;

use trellis_checker::{
    history::{Body, Call, ClosedBy, Reply},
    workload::Profile,
};
use trellis_types::{Priority, Seconds};

use super::{
    Environment, RunContext,
    client::{RecordingClient, request_once},
};

/// Client numbers that the workload does not use. Even ones do not use the proxy.
const HOLDER: u32 = 2_000;
const RIVAL: u32 = 2_002;

/// Reserves a job on each node in turn, and sends every kind of claim for it to the next node. The
/// checker judges the replies.
///
/// Returns `None` if a request gets no reply, or a job cannot be put and reserved.
pub async fn run_rivals<P: Environment>(shared: Arc<RunContext<P>>) -> Option<()> {
    let (priority, delay) = (Priority(0), Seconds(0));
    let count = shared.nodes.len();
    let mut holder = RecordingClient::new(shared.clone(), HOLDER);
    for node in 0..count {
        holder.connect_to(node).await;
        let put = Call::Put {
            tube: Profile::paced_tube(),
            priority,
            delay,
            ttr: Seconds(60),
            body: Body::generate(&format!("held-{node}"), 16),
        };
        let Reply::Inserted { job } = holder.request(&put).await? else {
            return None;
        };
        let Reply::Reserved { .. } = holder.request(&Call::ReserveJob { job }).await? else {
            return None;
        };
        for claim in [
            Call::Touch { job },
            Call::ReserveJob { job },
            Call::Release {
                job,
                priority,
                delay,
            },
            Call::Bury { job, priority },
            Call::Delete { job },
        ] {
            request_once(shared.clone(), RIVAL, (node + 1) % count, claim).await?;
        }
        holder.request(&Call::Delete { job }).await?;
        holder.close(ClosedBy::Client);
    }
    Some(())
}
