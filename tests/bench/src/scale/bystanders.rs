//! Measures how an operation affects clients that have nothing to do with it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use trellis_types::{Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::bulk::{open_tube, put};
use crate::client::Client;
use crate::parallel;
use crate::servers::read_metric;

/// The pause between a client's cycles. It keeps the load light, and limits the resolution.
const CYCLE_INTERVAL: Duration = Duration::from_millis(10);
/// How long, by default, other clients' latency is still measured after the operation under test
/// ends. Followers may apply the operation later than the leader.
pub(super) const AFTERMATH: Duration = Duration::from_secs(1);

/// What other clients experienced during an operation.
#[derive(Debug, Default)]
pub(super) struct Disruption {
    /// The longest time for which a client got no successful reply.
    pub(super) longest_pause: Duration,
    /// The number of Raft terms that began.
    pub(super) elections: u64,
    /// The first error of a client.
    pub(super) error: Option<anyhow::Error>,
}

/// Runs `operation` while a client of each node puts, reserves and deletes jobs in its own tube.
/// The clients keep running for `aftermath` after the operation ends.
pub(super) fn observe<T>(
    nodes: &[String],
    aftermath: Duration,
    operation: impl FnOnce() -> T,
) -> anyhow::Result<(T, Disruption)> {
    let first_term = highest_term(nodes)?;
    let clients = parallel::map(nodes.iter().enumerate(), |(index, node)| {
        let tube = TubeName::parse(format!("bystander-{index}").as_bytes())?;
        Ok((node, open_tube(node, &tube)?, tube))
    })?;
    let is_over = AtomicBool::new(false);
    let (result, clients) = std::thread::scope(|scope| {
        let clients = scope.spawn(|| {
            parallel::map(clients, |(node, client, tube)| {
                Ok(run_client(node, client, &tube, &is_over))
            })
        });
        let result = operation();
        std::thread::sleep(aftermath);
        is_over.store(true, Ordering::Relaxed);
        (result, clients.join())
    });
    let clients = clients.map_err(|_| anyhow!("a thread panicked"))??;
    let pauses = clients.iter().map(|client| client.longest_pause);
    let disruption = Disruption {
        longest_pause: pauses.max().unwrap_or_default(),
        elections: highest_term(nodes)?.saturating_sub(first_term),
        error: clients.into_iter().find_map(|client| client.error),
    };
    Ok((result, disruption))
}

fn highest_term(nodes: &[String]) -> anyhow::Result<u64> {
    nodes.iter().try_fold(0, |highest, node| {
        let term = read_metric(node, "trellis_raft_term")?.context("a node reports no term")?;
        Ok(highest.max(term as u64))
    })
}

fn run_client(node: &str, mut client: Client, tube: &TubeName, is_over: &AtomicBool) -> Disruption {
    let mut disruption = Disruption::default();
    let mut waiting_since = Instant::now();
    while !is_over.load(Ordering::Relaxed) {
        let result = run_cycle(&mut client, || {
            disruption.longest_pause = disruption.longest_pause.max(waiting_since.elapsed());
            waiting_since = Instant::now();
        });
        std::thread::sleep(CYCLE_INTERVAL);
        match result {
            Ok(()) => waiting_since = Instant::now(),
            Err(error) => {
                disruption.error.get_or_insert(error);
                client = open_tube(node, tube).unwrap_or(client);
            }
        }
    }
    // The client may still be failing.
    disruption.longest_pause = disruption.longest_pause.max(waiting_since.elapsed());
    disruption
}

fn run_cycle(client: &mut Client, mut on_success: impl FnMut()) -> anyhow::Result<()> {
    let reply = client.round_trip(put(0, &Bytes::from_static(b"job")))?;
    ensure!(matches!(reply, Reply::Inserted(_)), "put: {reply:?}");
    on_success();
    let job = match client.round_trip(Request::ReserveWithTimeout(Seconds(0)))? {
        Reply::Reserved { job, .. } => job,
        other => bail!("reserve: {other:?}"),
    };
    on_success();
    let reply = client.round_trip(Request::Delete(job))?;
    ensure!(reply == Reply::Deleted, "delete: {reply:?}");
    on_success();
    Ok(())
}
