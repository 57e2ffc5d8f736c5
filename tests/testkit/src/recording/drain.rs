//! Empties the workload's tubes at the end of a run, to check that no job is stuck.
//!
//! Several clients reserve and delete jobs. A supervisor unpauses tubes, kicks delayed and buried
//! jobs, and polls until the tubes are empty.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use trellis_checker::history::{Call, ClosedBy, Record, Reply};
use trellis_types::{Seconds, TubeName};

use super::{Environment, RunContext, client::RecordingClient};

/// The number of clients that reserve and delete concurrently.
const DRAINERS: u32 = 6;

/// A bound for `kick` that covers every job.
const KICK_ALL: u32 = u32::MAX;

/// Reserves and deletes all jobs within `timeout`, and records the result. Returns `None` if the
/// tubes became empty, and otherwise a description of what remains.
pub async fn drain<P: Environment>(
    shared: Arc<RunContext<P>>,
    timeout: Duration,
) -> Option<String> {
    let start = shared.now();
    let deadline = Instant::now() + timeout;
    let done = Arc::new(AtomicBool::new(false));
    let mut drainers = JoinSet::new();
    for number in 0..DRAINERS {
        drainers.spawn(reserve_and_delete(
            shared.clone(),
            number,
            deadline,
            done.clone(),
        ));
    }
    let remaining = supervise(&shared, deadline).await;
    done.store(true, Ordering::Relaxed);
    while drainers.join_next().await.is_some() {}
    shared.recorder.write(&Record::Liveness {
        t: start,
        ended: shared.now(),
        drained: remaining.is_none(),
        left: remaining.clone().unwrap_or_default(),
    });
    remaining
}

/// Reserves and deletes jobs until `done` is set or the deadline passes.
async fn reserve_and_delete<P: Environment>(
    shared: Arc<RunContext<P>>,
    number: u32,
    deadline: Instant,
    done: Arc<AtomicBool>,
) {
    let tubes = shared.workload.profile().all_tubes();
    let mut client = RecordingClient::new(shared.clone(), shared.workload.clients() + number);
    while !done.load(Ordering::Relaxed) && Instant::now() < deadline {
        if !client.connect().await {
            sleep(Duration::from_millis(50)).await;
            continue;
        }
        let call = Call::Reserve {
            tubes: tubes.clone(),
            timeout: Some(Seconds(1)),
        };
        if let Some(Reply::Reserved { job, .. }) = client.request(&call).await {
            client.request(&Call::Delete { job }).await;
        }
    }
    client.close(ClosedBy::Client);
}

/// Calls [`unblock_tube`] for each tube until all are empty. If the deadline passes first, returns
/// a description of what remains.
async fn supervise<P: Environment>(
    shared: &Arc<RunContext<P>>,
    deadline: Instant,
) -> Option<String> {
    let tubes = shared.workload.profile().all_tubes();
    let mut client = RecordingClient::new(shared.clone(), shared.workload.clients() + DRAINERS);
    let mut remaining = "no node responded".to_owned();
    while Instant::now() < deadline {
        if client.connect().await {
            let mut non_empty = Vec::new();
            for tube in &tubes {
                match unblock_tube(&mut client, tube).await {
                    Some(state) => non_empty.extend(state),
                    None => non_empty.push("a node did not respond".to_owned()),
                }
            }
            if non_empty.is_empty() {
                client.close(ClosedBy::Client);
                return None;
            }
            remaining = non_empty.join("; ");
        }
        sleep(Duration::from_millis(200)).await;
    }
    client.close(ClosedBy::Client);
    Some(remaining)
}

/// If the tube has jobs, unpauses it and kicks its delayed or buried jobs.
///
/// Returns `None` if a request got no reply, `Some(None)` if the tube is empty or does not exist,
/// and otherwise its statistics or the unexpected reply as text.
async fn unblock_tube<P: Environment>(
    client: &mut RecordingClient<P>,
    tube: &TubeName,
) -> Option<Option<String>> {
    let reply = client
        .request(&Call::StatsTube { tube: tube.clone() })
        .await?;
    let stats = match reply {
        Reply::NotFound => return Some(None),
        Reply::TubeStats(stats) => stats,
        other => return Some(Some(format!("{tube}: {other}"))),
    };
    if stats.ready + stats.reserved + stats.delayed + stats.buried == 0 {
        return Some(None);
    }
    let pause = Call::PauseTube {
        tube: tube.clone(),
        delay: Seconds(0),
    };
    client.request(&pause).await?;
    if stats.delayed + stats.buried > 0 {
        let kick = Call::Kick {
            tube: tube.clone(),
            bound: KICK_ALL,
        };
        client.request(&kick).await?;
    }
    Some(Some(format!("{tube}: {}", Reply::TubeStats(stats))))
}
