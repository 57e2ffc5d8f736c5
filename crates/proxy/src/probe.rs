//! Keeps the health of the nodes up to date, with one prober for each address.
//!
//! Clients do not retry a node that has failed, so the number of attempts during an outage does not
//! depend on the number of clients.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::{
    context::ProxyContext,
    dial::{Dialer, NEXT_ATTEMPT_DELAY},
    nodes::{Health, Node, NodeUse},
};

/// While no client waits, a working node is probed at the first of these intervals, and any other
/// at the second.
const INTERVAL: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(1));

/// While clients wait, the pause between probes doubles from the first of these values to the
/// second.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(400));

/// Shorter failures are not logged, because every election causes one.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// Never returns.
pub(crate) async fn probe_nodes(context: &ProxyContext) {
    loop {
        let replaced = context.nodes.replaced.notified();
        let nodes = context.nodes.all();
        let probing = join_all(nodes.iter().map(|node| probe_node(context, node)));
        tokio::select! {
            biased;
            () = replaced => {}
            _ = probing, if !nodes.is_empty() => {}
        }
    }
}

async fn probe_node(context: &ProxyContext, node: &Arc<Node>) {
    let (dialer, mut backoff, mut is_reported) = (Dialer::new(context, None), BACKOFF.0, false);
    loop {
        let interval = if node.is_working() {
            INTERVAL.0
        } else {
            INTERVAL.1
        };
        if timeout(interval, node.wanted.notified()).await.is_ok() {
            // The random part keeps the proxies of a failed node from probing all at once.
            sleep(backoff.mul_f32(0.5 + rand::random::<f32>())).await;
            backoff = BACKOFF.1.min(backoff * 2);
        } else {
            backoff = BACKOFF.0;
            let is_recent =
                matches!(node.health(), Health::Usable { at, .. } if at.elapsed() < interval);
            if is_recent && !is_reported {
                continue;
            }
        }
        let attempt = async |earlier: u32| {
            sleep(NEXT_ATTEMPT_DELAY * earlier).await;
            dialer.attempt(NodeUse::new(node)).await;
        };
        let attempts = (0..).take(dialer.attempts_per_node()).map(attempt);
        attempts.collect::<FuturesUnordered<_>>().next().await;
        match node.health() {
            Health::Unusable { error, since }
                if !is_reported && since.elapsed() >= REPORT_DELAY =>
            {
                warn!(address = %node, why = error.to_string(), "a node in --to is unusable");
                is_reported = true;
            }
            Health::Usable { .. } if is_reported => {
                info!(address = %node, "a node in --to is usable again");
                is_reported = false;
            }
            _ => {}
        }
    }
}
