use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rand::{RngExt, rngs::StdRng};
use serde_json::Value;
use trellis_checker::history::NodeEvent;
use trellis_testkit::admin::{HttpResponse, http_request};

use super::{Cluster, node_name, wait_until};

/// How long a node may take to tell where it stands. A busy machine is slow, a dead node refuses.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long there may be no leader while a majority lives and hears each other.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Where nodes stand, asked of themselves.
impl Cluster {
    /// What a node says of itself.
    ///
    /// # Errors
    ///
    /// It does not answer.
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

    /// Asks the admin port of a node for a change, as the command line does.
    ///
    /// # Errors
    ///
    /// It does not answer within `patience`.
    pub fn admin_request(
        &self,
        node: usize,
        method: &str,
        path: &str,
        body: &str,
        timeout: Duration,
    ) -> Result<HttpResponse> {
        let admin = self.nodes[node].launch.admin;
        Ok(http_request(admin, method, path, body, timeout)?)
    }

    /// Whether a node says that it is ready.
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

    /// Members whose processes live and are not frozen.
    pub fn running_members(&mut self) -> Vec<usize> {
        let members = self.members().to_vec();
        let is_running = |node: &usize| !self.frozen.contains(node) && self.nodes[*node].is_alive();
        members.into_iter().filter(is_running).collect()
    }

    /// Who leads, as that node itself says, and the term.
    pub fn current_leader(&mut self) -> Option<(usize, u64)> {
        let running = self.running_members();
        let claims = running.into_iter().filter_map(|node| {
            let status = self.status(node).ok()?;
            let leads = status["role"] == "leader";
            leads.then(|| (node, status["term"].as_u64().unwrap_or_default()))
        });
        claims.max_by_key(|claim| claim.1)
    }

    /// Waits for a leader.
    ///
    /// # Errors
    ///
    /// There is none within half a minute.
    pub fn wait_for_leader(&mut self) -> Result<usize> {
        wait_until(LEADER_TIMEOUT, "somebody leads", || {
            Ok(self.current_leader().context("nobody does")?.0)
        })
    }

    /// The leader, or if there is none just now any node that lives.
    ///
    /// # Errors
    ///
    /// None lives.
    pub fn leader_or_any(&mut self, random: &mut StdRng) -> Result<usize> {
        if let Some((leader, _)) = self.current_leader() {
            return Ok(leader);
        }
        let running = self.running_members();
        if running.is_empty() {
            bail!("no node lives");
        }
        Ok(running[random.random_range(0..running.len())])
    }

    /// A member that lives and does not lead.
    ///
    /// # Errors
    ///
    /// There is none.
    pub fn random_follower(&mut self, random: &mut StdRng) -> Result<usize> {
        let leader = self.current_leader().map(|claim| claim.0);
        let mut followers = self.running_members();
        followers.retain(|node| Some(*node) != leader);
        if followers.is_empty() {
            bail!("no follower lives");
        }
        Ok(followers[random.random_range(0..followers.len())])
    }

    /// Waits until another than `before` leads.
    ///
    /// # Errors
    ///
    /// Nobody else does within half a minute.
    pub fn wait_for_new_leader(&mut self, old_leader: usize) -> Result<usize> {
        wait_until(LEADER_TIMEOUT, "another one leads", || {
            match self.current_leader() {
                Some((leader, _)) if leader != old_leader => Ok(leader),
                other => bail!("{} led before; now: {other:?}", node_name(old_leader)),
            }
        })
    }

    /// Waits until all members are ready, and the leader of each group sees each of its own present and voting.
    ///
    /// # Errors
    ///
    /// It is not so within `bound`: who is not, and the end of its log.
    pub fn wait_until_ready(&mut self, timeout: Duration) -> Result<Duration> {
        let start = Instant::now();
        self.for_each_group(|cluster| cluster.wait_until_group_ready(timeout))?;
        Ok(start.elapsed())
    }

    fn wait_until_group_ready(&mut self, timeout: Duration) -> Result<()> {
        let members = self.members().to_vec();
        let result = wait_until(timeout, "all members are ready", || {
            for node in &members {
                if self.damaged.contains(node) {
                    self.restart_or_rebuild(*node)?;
                }
                if !self.nodes[*node].is_alive() {
                    let code = self.nodes[*node].exit_code();
                    bail!("{} has no process (exit code {code:?})", node_name(*node));
                }
                if !self.is_ready(*node) {
                    let status = self.status(*node).map(|body| body.to_string());
                    bail!("{} is not ready: {status:?}", node_name(*node));
                }
            }
            let (leader, _) = self.current_leader().context("nobody leads")?;
            let status = self.status(leader)?;
            let reported_members = status["members"].as_array().cloned().unwrap_or_default();
            let voting = reported_members
                .iter()
                .filter(|member| member["voter"] == true && member["present"] == true)
                .count();
            if voting != members.len() || reported_members.len() != members.len() {
                let details = Value::Array(reported_members);
                bail!(
                    "{voting} of {} vote and are present: {details}",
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
                Err(error.context(format!("the last words of who is not ready:{details}")))
            }
        }
    }

    /// What a supervisor and an operator do for a node whose folder may be damaged.
    fn restart_or_rebuild(&mut self, node: usize) -> Result<()> {
        if !self.nodes[node].is_alive() {
            let code = self.nodes[node].exit_code();
            println!("    {} ended with {code:?}; started again", node_name(node));
            self.record_event(node, NodeEvent::Killed);
            self.start(node)?;
        }
        let status = self.status(node)?;
        if let Some(reason) = status["quarantined"].as_str() {
            let response = self.admin_request(node, "POST", "/v1/rebuild", "{}", STATUS_TIMEOUT)?;
            // Asked a second time it has nothing left to move aside.
            if response.status == 200 {
                println!("    {} is quarantined: {reason}; rebuilt", node_name(node));
            }
        }
        Ok(())
    }

    /// Waits until all members of a group have the same digest at the same applied index.
    ///
    /// # Errors
    ///
    /// They have not within `bound`.
    pub fn wait_for_equal_digests(&mut self, timeout: Duration) -> Result<String> {
        let digests = self.for_each_group(|cluster| cluster.wait_for_group_digest(timeout))?;
        Ok(digests.join(", "))
    }

    fn wait_for_group_digest(&self, timeout: Duration) -> Result<String> {
        wait_until(timeout, "all members have one digest", || {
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
                bail!("they are {digests:?}");
            }
            Ok(format!("{} at {}", first.1, first.0))
        })
    }
}
