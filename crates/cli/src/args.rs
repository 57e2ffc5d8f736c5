//! Arguments that select a node.

use std::time::Duration;

use clap::Args;
use serde::de::DeserializeOwned;

use crate::{
    client::{Client, Credentials, Response, addresses, with_api_port},
    exit::{Exit, Failure},
    output::print,
};

const ADMIN_DEFAULT: &str = "http://127.0.0.1:11302";

/// The admin endpoint of a cluster.
#[derive(Debug, Args)]
pub struct AdminArgs {
    /// Admin endpoint of any node. Separate several with commas for failover.
    #[arg(
        long,
        value_name = "URL",
        env = "TRELLIS_ADDR",
        default_value = ADMIN_DEFAULT
    )]
    pub addr: String,
    #[command(flatten)]
    #[expect(missing_docs, reason = "flattened arguments have no help text")]
    pub credentials: Credentials,
}

/// The admin endpoint of a specific node.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// Admin endpoint of the node to act on.
    #[arg(
        long,
        value_name = "URL",
        env = "TRELLIS_ADDR",
        default_value = ADMIN_DEFAULT
    )]
    pub addr: String,
    #[command(flatten)]
    credentials: Credentials,
}

/// The API endpoint of a cluster.
#[derive(Debug, Args)]
pub struct ApiArgs {
    /// HTTP API endpoint of any node, as HOST, HOST:PORT or a URL. Separate several with commas for
    /// failover.
    #[arg(
        long,
        value_name = "URL",
        env = "TRELLIS_API",
        default_value = "127.0.0.1:11303"
    )]
    pub api: String,
    #[command(flatten)]
    credentials: Credentials,
}

/// The API endpoint and the output format.
#[derive(Debug, Args)]
pub struct CommonArgs {
    #[command(flatten)]
    endpoint: ApiArgs,
    /// Print the API response as JSON.
    #[arg(long)]
    pub json: bool,
}

/// Connection arguments for a command that can use either the admin port or the HTTP API.
#[derive(Debug, Args)]
pub struct EitherPortArgs {
    /// Admin endpoint of any node. Separate several with commas for failover. Default: the HTTP API
    /// in TRELLIS_API if that is set, and otherwise 127.0.0.1:11302.
    #[arg(long, value_name = "URL", env = "TRELLIS_ADDR")]
    addr: Option<String>,
    /// HTTP API endpoint to use instead of the admin endpoint.
    #[arg(long, value_name = "URL")]
    api: Option<String>,
    #[command(flatten)]
    credentials: Credentials,
}

impl EitherPortArgs {
    /// Returns a client for the HTTP API, or `None` if the command should use the admin port.
    pub(crate) fn connect_to_api(&self) -> Option<Result<Client, Failure>> {
        let inherited = std::env::var("TRELLIS_API")
            .ok()
            .filter(|api| self.addr.is_none() && !api.is_empty());
        Some(Client::new(
            &with_api_port(self.api.as_ref().or(inherited.as_ref())?),
            &self.credentials,
        ))
    }

    pub(crate) fn connect_to_admin(&self) -> Result<Client, Failure> {
        Client::new(
            self.addr.as_deref().unwrap_or(ADMIN_DEFAULT),
            &self.credentials,
        )
    }
}

impl AdminArgs {
    /// Creates a client for the node.
    pub fn connect(&self) -> Result<Client, Failure> {
        Client::new(&self.addr, &self.credentials)
    }
}

impl NodeArgs {
    /// Creates a client for the node.
    pub fn connect(&self) -> Result<Client, Failure> {
        if addresses(&self.addr).count() > 1 {
            let reason = "this command acts on one specific node: pass only its address in --addr";
            return Err(Failure::new(Exit::Usage, reason));
        }
        Client::new(&self.addr, &self.credentials)
    }
}

impl ApiArgs {
    /// Creates a client that gives up on a node that sends nothing for `timeout`.
    pub(crate) fn connect_with_timeout(&self, timeout: Duration) -> Result<Client, Failure> {
        Client::with_read_timeout(&with_api_port(&self.api), &self.credentials, Some(timeout))
    }

    /// Creates a client for the node.
    pub fn connect(&self) -> Result<Client, Failure> {
        Client::new(&with_api_port(&self.api), &self.credentials)
    }
}

impl CommonArgs {
    pub(crate) fn connect(&self) -> Result<Client, Failure> {
        self.endpoint.connect()
    }

    /// Prints the server's JSON unchanged with `--json`, and otherwise the result of `format`.
    pub(crate) fn print<T: DeserializeOwned>(
        &self,
        response: &Response<T>,
        format: impl FnOnce(T) -> String,
    ) -> Result<(), Failure> {
        if self.json {
            response.print()
        } else {
            print(&format(response.parse()?))
        }
        Ok(())
    }

    /// Reports the success of a request that has no response body.
    pub(crate) fn print_done(&self, text: &str) {
        print(&format!("{}\n", if self.json { "{}" } else { text }));
    }
}
