//! A server with a blocked worker on every node, as in a real deployment, and the roles of its
//! nodes.
//!
//! The workers never receive a job. They matter because a leader may do more work for a follower
//! that has a waiting client.

use std::net::SocketAddr;

use anyhow::ensure;
use trellis_types::TubeName;
use trellis_wire::beanstalk::Request;

use super::patterns::Session;
use crate::client::Client;
use crate::servers::{Server, find_leader};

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

/// Returns the name of the tube in which the worker of `node` waits.
pub(super) fn worker_tube(node: SocketAddr) -> String {
    format!("blocked-{}", node.port())
}

impl Deployment {
    /// Connects a worker to every node, and waits until all are blocked.
    pub(super) fn new(mut server: Server) -> anyhow::Result<Self> {
        let tube = |node| TubeName::parse(worker_tube(node).as_bytes());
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
        Roles::find(&self.server.targets)
    }
}

impl Roles {
    /// Returns the current roles of one shard's nodes. It waits if an election is in progress.
    pub(super) fn find(nodes: &[String]) -> anyhow::Result<Self> {
        let mut followers = nodes.to_vec();
        let leader = followers.remove(find_leader(nodes)?);
        Ok(Self { leader, followers })
    }

    /// Returns a follower, or the leader if it is the only node.
    pub(super) fn follower(&self) -> &String {
        self.followers.first().unwrap_or(&self.leader)
    }
}
