//! Reads the metrics of Trellis nodes, each of which is identified by its beanstalkd address.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::ADMIN_PORT_OFFSET;

/// The timeout of a request for metrics, and of the wait for a leader or a metric.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the index of the leader in `nodes`. It waits if an election is in progress.
pub(crate) fn find_leader(nodes: &[String]) -> anyhow::Result<usize> {
    poll("the cluster has no leader", || {
        for (index, node) in nodes.iter().enumerate() {
            if read_metric(node, "trellis_raft_is_leader")? == Some(1.0) {
                return Ok(Some(index));
            }
        }
        Ok(None)
    })
}

/// Like [`read_metric`], for a figure of the replicated state. It waits while the node omits the
/// figure, as a busy node may.
pub(crate) fn wait_for_metric(node: &str, name: &str) -> anyhow::Result<f64> {
    let timeout_message = format!("{node} does not report {name}");
    poll(&timeout_message, || read_metric(node, name))
}

/// Repeats `probe` until it returns a value or an error.
fn poll<T>(
    timeout_message: &str,
    probe: impl Fn() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        if let Some(value) = probe()? {
            return Ok(value);
        }
        ensure!(start.elapsed() < TIMEOUT, "{timeout_message}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the sum of all series of a metric, or `None` if the node lacks it.
pub(crate) fn read_metric(node: &str, name: &str) -> anyhow::Result<Option<f64>> {
    let mut admin: SocketAddr = node.parse()?;
    admin.set_port(admin.port() + ADMIN_PORT_OFFSET);
    let config = ureq::Agent::config_builder()
        .proxy(None)
        .timeout_global(Some(TIMEOUT));
    let text = ureq::Agent::from(config.build())
        .get(format!("http://{admin}/metrics"))
        .call()
        .and_then(|mut response| response.body_mut().read_to_string())
        .with_context(|| format!("can't read the metrics of {admin}"))?;
    let values = text.lines().filter_map(|line| {
        let rest = line
            .strip_prefix(name)
            .filter(|rest| rest.starts_with([' ', '{']))?;
        rest.rsplit(' ').next()?.parse::<f64>().ok()
    });
    Ok(values.reduce(|sum, value| sum + value))
}
