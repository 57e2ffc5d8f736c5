//! Queries the nodes to find leaders, and waits for readiness and for equal digests.

use std::{
    collections::BTreeMap,
    io,
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use rand::{RngExt, rngs::StdRng};
use serde_json::Value;
use trellis_checker::history::NodeEvent;
use trellis_testkit::admin::{self, http_request};

use super::{
    Cluster, READY_TIMEOUT, exit_kinds::EXIT_REBUILDING, node_name, wait::POLL_INTERVAL, wait_until,
};

/// The timeout of a status request. It allows for a busy machine; a dead node refuses the
/// connection at once.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a connected majority may take to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout of a rebuild request, which waits up to 50 s for the other voters' scrubs.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(55);

impl Cluster {
    /// Returns the node's response to `GET /v1/status`.
    pub fn status(&self, node: usize) -> Result<Value> {
        let response = http_request(
            self.nodes[node].launch.admin,
            "GET",
            "/v1/status",
            "",
            STATUS_TIMEOUT,
        )?;
        Ok(serde_json::from_str(&response.body)?)
    }

    /// Returns whether the node passes its readiness probe.
    pub fn is_ready(&self, node: usize) -> bool {
        let response = http_request(
            self.nodes[node].launch.admin,
            "GET",
            "/readyz",
            "",
            STATUS_TIMEOUT,
        );
        response.is_ok_and(|response| response.status == 200)
    }

    /// Returns the members of the current group whose processes are running and not frozen.
    pub fn running_members(&mut self) -> Vec<usize> {
        let members = self.members().to_vec();
        let is_running = |node: &usize| !self.frozen.contains(node) && self.nodes[*node].is_alive();
        members.into_iter().filter(is_running).collect()
    }

    /// Returns the running member that claims to lead the current group, and its term. If several
    /// do, the highest term wins.
    pub fn current_leader(&mut self) -> Option<(usize, u64)> {
        let running = self.running_members();
        let claims = running.into_iter().filter_map(|node| {
            let status = self.status(node).ok()?;
            let leads = status["role"] == "leader";
            leads.then(|| (node, status["term"].as_u64().unwrap_or_default()))
        });
        claims.max_by_key(|claim| claim.1)
    }

    /// Waits up to [`LEADER_TIMEOUT`] for the current group to have a leader, and returns it.
    pub fn wait_for_leader(&mut self) -> Result<usize> {
        wait_until(LEADER_TIMEOUT, "there is a leader", || {
            Ok(self.current_leader().context("no node leads")?.0)
        })
    }

    /// Returns the current group's leader, or a random running member if there is no leader at the
    /// moment.
    pub fn leader_or_any(&mut self, random: &mut StdRng) -> Result<usize> {
        if let Some((leader, _)) = self.current_leader() {
            return Ok(leader);
        }
        let running = self.running_members();
        if running.is_empty() {
            bail!("no node is running");
        }
        Ok(running[random.random_range(0..running.len())])
    }

    /// Returns a random running member of the current group that is not the leader.
    pub fn random_follower(&mut self, random: &mut StdRng) -> Result<usize> {
        let leader = self.current_leader().map(|claim| claim.0);
        let mut followers = self.running_members();
        followers.retain(|node| Some(*node) != leader);
        if followers.is_empty() {
            bail!("no follower is running");
        }
        Ok(followers[random.random_range(0..followers.len())])
    }

    /// Waits up to [`LEADER_TIMEOUT`] until a node other than `old_leader` leads the current group,
    /// and returns it.
    pub fn wait_for_new_leader(&mut self, old_leader: usize) -> Result<usize> {
        wait_until(LEADER_TIMEOUT, "another node leads", || {
            match self.current_leader() {
                Some((leader, _)) if leader != old_leader => Ok(leader),
                other => bail!("{} led before; now: {other:?}", node_name(old_leader)),
            }
        })
    }

    /// Waits until all members of all groups are ready, and each leader reports exactly the
    /// expected number of members, all of them live voters. Returns the time that took.
    ///
    /// # Errors
    ///
    /// Fails if a group takes longer than `timeout`. The error includes the log tails of its
    /// members that are not ready.
    pub fn wait_until_ready(&mut self, timeout: Duration) -> Result<Duration> {
        let start = Instant::now();
        self.for_each_group(|cluster| cluster.wait_until_group_ready(timeout))?;
        Ok(start.elapsed())
    }

    fn wait_until_group_ready(&mut self, timeout: Duration) -> Result<()> {
        let members = self.members().to_vec();
        let result = wait_until(timeout, "all members are ready", || {
            for node in &members {
                if self.damaged.contains_key(node) {
                    self.restart_or_rebuild(*node)?;
                }
                if !self.nodes[*node].is_alive() {
                    let code = self.nodes[*node].exit_code();
                    bail!("{} is not running (exit code {code:?})", node_name(*node));
                }
                if !self.is_ready(*node) {
                    let status = self.status(*node).map(|body| body.to_string());
                    bail!("{} is not ready: {status:?}", node_name(*node));
                }
            }
            let (leader, _) = self.current_leader().context("no node leads")?;
            let status = self.status(leader)?;
            let reported_members = status["members"].as_array().cloned().unwrap_or_default();
            let voting = reported_members
                .iter()
                .filter(|member| member["voter"] == true && member["present"] == true)
                .count();
            if voting != members.len() || reported_members.len() != members.len() {
                let details = Value::Array(reported_members);
                bail!(
                    "{voting} of {} members are live voters: {details}",
                    members.len()
                );
            }
            Ok(())
        });
        match result {
            Ok(()) => Ok(()),
            Err(error) => {
                let mut details = String::new();
                for node in members {
                    if !self.is_ready(node) {
                        let log_tail = self.nodes[node].log_tail(15);
                        details.push_str(&format!("\n--- {}\n{log_tail}", node_name(node)));
                    }
                }
                Err(error.context(format!(
                    "the logs of the nodes that are not ready:{details}"
                )))
            }
        }
    }

    /// Acts as the supervisor and operator of a damaged node: restarts it if it has exited, and
    /// rebuilds it if it is quarantined.
    fn restart_or_rebuild(&mut self, node: usize) -> Result<()> {
        if !self.nodes[node].is_alive() {
            let code = self.nodes[node].exit_code();
            println!("    {} exited with {code:?}; restarted", node_name(node));
            self.record_event(node, NodeEvent::Killed);
            self.start(node)?;
        }
        let status = self.status(node)?;
        if let Some(reason) = status["quarantined"].as_str() {
            self.allow_exit(node, EXIT_REBUILDING);
            let response =
                self.admin_request(node, "POST", "/v1/rebuild", "{}", REBUILD_TIMEOUT)?;
            // A repeated request is refused, because the data has already been moved aside.
            if response.status == 200 {
                self.mark_rebuilt(node);
                println!("    {} is quarantined: {reason}; rebuilt", node_name(node));
            }
        }
        Ok(())
    }

    /// Waits until the members of each group report the same digest at the same log index. Returns
    /// the digests as text.
    pub fn wait_for_equal_digests(&mut self, timeout: Duration) -> Result<String> {
        let digests = self.for_each_group(|cluster| cluster.wait_for_group_digest(timeout))?;
        Ok(digests.join(", "))
    }

    fn wait_for_group_digest(&self, timeout: Duration) -> Result<String> {
        wait_until(timeout, "all members have the same digest", || {
            let mut digests = Vec::new();
            for node in self.members() {
                let status = self.status(*node)?;
                let digest = &status["digest"];
                digests.push((digest["index"].clone(), digest["value"].clone()));
            }
            let Some(first) = digests.first() else {
                bail!("there are no members");
            };
            if first.1.is_null() || digests.iter().any(|digest| digest != first) {
                bail!("the digests are {digests:?}");
            }
            Ok(format!("{} at {}", first.1, first.0))
        })
    }

    /// Waits until these nodes serve clients, and returns the time that took. Fails early if the
    /// node that it is waiting for exits.
    pub(crate) fn wait_until_serving(&mut self, nodes: &[usize]) -> Result<Duration> {
        let start = Instant::now();
        for node in nodes {
            while !self.is_serving(*node) {
                if !self.nodes[*node].is_alive() {
                    bail!("node {node} exited\n{}", self.log_tails());
                }
                if start.elapsed() > READY_TIMEOUT {
                    bail!(
                        "node {node} is not ready within {READY_TIMEOUT:?}\n{}",
                        self.log_tails()
                    );
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(start.elapsed())
    }

    /// Returns whether the node passes its readiness probe and accepts client connections. It waits
    /// longer for a response than [`Self::is_ready`].
    pub(crate) fn is_serving(&self, node: usize) -> bool {
        admin::get(self.admin_address(node), "/readyz").is_ok()
            && TcpStream::connect_timeout(&self.client_address(node), Duration::from_secs(1))
                .is_ok()
    }

    /// Waits until all members respond to `stats` and exactly one claims to be the leader, and
    /// returns that node.
    pub(crate) fn wait_for_sole_leader(&self) -> Result<usize> {
        let nodes = self.members();
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let all_stats: Vec<_> = nodes
                .iter()
                .map(|node| trellis_testkit::stats(self.client_address(*node)))
                .collect();
            let is_leader = |stats: &io::Result<BTreeMap<String, String>>| {
                let stats = stats.as_ref().ok()?;
                Some(stats.get("trellis-node")? == stats.get("trellis-leader")?)
            };
            let leaders: Vec<usize> = nodes
                .iter()
                .zip(&all_stats)
                .filter(|(_, stats)| is_leader(stats) == Some(true))
                .map(|(node, _)| *node)
                .collect();
            if let [leader] = leaders[..]
                && all_stats.iter().all(|stats| is_leader(stats).is_some())
            {
                return Ok(leader);
            }
            if Instant::now() > deadline {
                bail!(
                    "no single leader among {nodes:?}: {all_stats:?}\n{}",
                    self.log_tails()
                );
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
