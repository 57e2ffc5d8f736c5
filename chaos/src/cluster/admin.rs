//! Acts as the operator: sends requests to the admin ports, and admits new nodes and groups.
//!
//! The nodes have the default `admin_auth`. A request from the test's own network namespace is
//! remote, so it needs a token.

use std::{net::SocketAddr, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use trellis_testkit::{
    admin::{HttpResponse, http_request_with_headers},
    process::clean_command,
};

use super::{Cluster, READY_TIMEOUT, peer_address, wait_until};

/// The timeout of one `member add`, after which another member is asked.
const INVITATION_TIMEOUT: Duration = Duration::from_secs(10);

/// A node's admin port and its token, which another thread can use.
#[derive(Clone, Debug)]
pub(crate) struct AdminPort {
    address: SocketAddr,
    token: Option<String>,
}

impl AdminPort {
    /// Sends a request, as the CLI does. An HTTP error status is returned as a response, not as an
    /// error.
    pub(crate) fn request(
        &self,
        method: &str,
        path: &str,
        body: &str,
        timeout: Duration,
    ) -> Result<HttpResponse> {
        let bearer = self.token.as_ref().map(|token| format!("Bearer {token}"));
        let header = bearer.as_deref().map(|bearer| ("Authorization", bearer));
        let headers = header.as_slice();
        let response =
            http_request_with_headers(self.address, method, path, headers, body, timeout);
        Ok(response?)
    }
}

/// A `member add` for one node, which another thread can send.
#[derive(Debug)]
pub(crate) struct Invitation {
    members: Vec<AdminPort>,
    address: String,
}

impl Invitation {
    /// Asks the members in turn until one accepts, because any of them may have a fault.
    pub(crate) fn send(&self) -> Result<()> {
        let body = format!(r#"{{"address":"{}"}}"#, self.address);
        let mut members = self.members.iter().cycle();
        wait_until(READY_TIMEOUT, "`member add` succeeds", || {
            let member = members.next().context("there are no members")?;
            let response = member.request("POST", "/v1/members", &body, INVITATION_TIMEOUT)?;
            // A node at an address that the members expect has joined by itself.
            let has_joined = response.body.contains("already a member of this cluster");
            ensure!(response.status == 200 || has_joined, "{}", response.body);
            Ok(())
        })
    }
}

/// Creates an access file with an administrator's token, and returns the token.
pub(super) fn create_token(server: &Path, access_file: &Path) -> Result<String> {
    let output = clean_command(server)
        .args(["token", "create", "operator", "--rights", "admin", "--file"])
        .arg(access_file)
        .output()?;
    ensure!(output.status.success(), "token create: {output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

impl Cluster {
    pub(crate) fn admin_port(&self, node: usize) -> AdminPort {
        AdminPort {
            address: self.admin_address(node),
            token: self.admin_token.clone(),
        }
    }

    /// Sends a request to the node's admin port, as the CLI does. An HTTP error status is returned
    /// as a response, not as an error.
    pub fn admin_request(
        &self,
        node: usize,
        method: &str,
        path: &str,
        body: &str,
        timeout: Duration,
    ) -> Result<HttpResponse> {
        self.admin_port(node).request(method, path, body, timeout)
    }

    /// Returns a command of the CLI that runs on the node's host and goes to its admin port.
    pub(crate) fn admin_command(&self, node: usize, arguments: &[&str]) -> Command {
        let mut command = self.nodes[node].launch.command();
        let address = format!("http://{}", self.admin_address(node));
        command.args(arguments).env("TRELLIS_ADDR", address);
        if let Some(token) = &self.admin_token {
            command.env("TRELLIS_TOKEN", token);
        }
        command
    }

    /// Changes the node's command line so that its next start asks to join the current group
    /// instead of bootstrapping.
    pub fn configure_to_join(&mut self, node: usize) {
        let seeds: Vec<_> = self.members().iter().copied().map(peer_address).collect();
        let launch = &mut self.nodes[node].launch;
        launch.initial_members.clear();
        launch.flags = vec![
            "--peer-address".to_owned(),
            peer_address(node),
            "--join".to_owned(),
            seeds.join(","),
        ];
    }

    pub(crate) fn invitation(&self, node: usize) -> Invitation {
        let members = self.members().iter();
        Invitation {
            members: members.map(|member| self.admin_port(*member)).collect(),
            address: peer_address(node),
        }
    }

    /// Runs `member add` in the current group for a node that has been started. It does not wait
    /// for the node to join.
    pub fn invite(&self, node: usize) -> Result<()> {
        self.invitation(node).send()
    }

    /// Runs `member trust` on `node` with the address of `trusted`, unless the binary is a release
    /// without that command. Such a release refuses no peer.
    pub(super) fn trust(&self, node: usize, trusted: usize) -> Result<()> {
        let run = |argument: &str| {
            self.admin_command(node, &["member", "trust", argument])
                .output()
        };
        if run("--help")?.status.success() {
            let output = run(&peer_address(trusted))?;
            ensure!(output.status.success(), "member trust: {output:?}");
        }
        Ok(())
    }
}
