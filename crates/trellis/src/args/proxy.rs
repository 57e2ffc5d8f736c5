//! The arguments of `trellis proxy`.

use std::{net::SocketAddr, path::PathBuf};

use clap::{Args, builder::RangedU64ValueParser};
use trellis_cli::units::seconds_within;
use trellis_proxy::Target;

#[derive(Debug, Args)]
pub(crate) struct ProxyArgs {
    /// Where clients connect: ADDR, ADDR:PORT or unix:PATH. Can be repeated.
    #[arg(
        short = 'l',
        long,
        value_name = "ADDRESS",
        default_value = "127.0.0.1:11300"
    )]
    pub listen: Vec<String>,
    /// The beanstalkd ports of the nodes, or a load balancer: HOST, HOST:PORT or tls:HOST:PORT,
    /// separated by commas. All addresses of a DNS name are used.
    #[arg(long, value_name = "NODES", required = true, value_delimiter = ',')]
    pub to: Vec<Target>,
    /// Serve /livez, /readyz and /metrics on this address.
    #[arg(long, value_name = "ADDR:PORT")]
    pub admin_listen: Option<SocketAddr>,
    /// Close a client's connection if no node can serve it for this long.
    #[arg(long, value_name = "TIME", default_value_t = 20, value_parser = seconds_within::<u64>(1..=3_600))]
    pub resume_timeout: u64,
    /// Close new connections at once after no node has been usable for this long. Until a node has
    /// been usable, at least --resume-timeout applies.
    #[arg(long, value_name = "TIME", default_value_t = 3, value_parser = seconds_within::<u64>(0..=604_800))]
    pub outage_timeout: u64,
    /// After SIGTERM, wait at most this long for clients to finish their jobs.
    #[arg(long, value_name = "TIME", default_value_t = 30, value_parser = seconds_within::<u64>(0..=604_800))]
    pub drain_timeout: u64,
    /// The maximum number of clients.
    #[arg(long, value_name = "COUNT", default_value_t = 10_000,
          value_parser = RangedU64ValueParser::<usize>::new().range(1..=1_000_000))]
    pub max_connections: usize,
    /// Trust the CAs in this file instead of the system's. It is reloaded on change.
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// The name that the nodes' certificates must contain, instead of the host in --to.
    #[arg(long, value_name = "NAME")]
    pub tls_name: Option<String>,
    /// Directory with tls.crt and tls.key, for nodes that require a client certificate. It is
    /// reloaded on change.
    #[arg(long, value_name = "DIR")]
    pub tls_dir: Option<PathBuf>,
    /// Write the log as JSON.
    #[arg(long)]
    pub log_json: bool,
}
