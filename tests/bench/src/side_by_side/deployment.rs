//! A server with a blocked worker on every node, as in a real deployment, and the roles and metrics
//! of its nodes.
//!
//! The workers never receive a job. They matter because a leader may do more work for a follower
//! that has a waiting client.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use trellis_types::TubeName;
use trellis_wire::beanstalk::Request;

use super::patterns::Session;
use crate::client::Client;
use crate::servers::{ADMIN_PORT_OFFSET, Server};

/// The timeout of a request for metrics, and of the wait for a leader.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Deployment {
    /// Declared first, so that the workers disconnect before the server stops.
    _workers: Vec<Session>,
    pub(super) server: Server,
}

/// The addresses of a Trellis cluster's nodes, by role.
pub(super) struct Roles {
    pub(super) leader: String,
    pub(super) followers: Vec<String>,
}

impl Deployment {
    /// Connects a worker to every node, and waits until all are blocked.
    pub(super) fn new(mut server: Server) -> anyhow::Result<Self> {
        let tube =
            |node: SocketAddr| TubeName::parse(format!("blocked-{}", node.port()).as_bytes());
        let mut workers = Vec::new();
        for target in &server.targets {
            let mut worker = Session::open(target)?;
            worker.watch_only(&tube(target.parse()?)?)?;
            worker.client.send(&[Request::Reserve])?;
            workers.push(worker);
        }
        server.wait_until(workers.len(), |node| {
            let mut client = Client::open(&node.to_string())?;
            let waiting = client.stat(Some(&tube(node)?), "current-waiting")?;
            ensure!(waiting == 1, "its worker is not blocked");
            Ok(())
        })?;
        Ok(Self {
            _workers: workers,
            server,
        })
    }

    /// Returns the current roles. It waits if an election is in progress.
    pub(super) fn roles(&self) -> anyhow::Result<Roles> {
        let start = Instant::now();
        loop {
            for (index, node) in self.server.targets.iter().enumerate() {
                if read_metric(node, "trellis_raft_is_leader")? == Some(1.0) {
                    let mut followers = self.server.targets.clone();
                    let leader = followers.remove(index);
                    return Ok(Roles { leader, followers });
                }
            }
            ensure!(start.elapsed() < TIMEOUT, "the cluster has no leader");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Roles {
    /// Returns a follower, or the leader if it is the only node.
    pub(super) fn follower(&self) -> &String {
        self.followers.first().unwrap_or(&self.leader)
    }
}

/// Returns the sum of all series of a metric, or `None` if the node lacks it. `node` is its
/// beanstalkd address.
pub(super) fn read_metric(node: &str, name: &str) -> anyhow::Result<Option<f64>> {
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
