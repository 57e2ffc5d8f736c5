//! The arguments of `trellis serve`, and the settings that they override.

use std::path::PathBuf;

use clap::{ArgAction, Args};
use trellis_cli::units::bytes;

/// The heading in `--help` for the beanstalkd flags that Trellis accepts but ignores.
const IGNORED_FLAGS_HEADING: &str = "Ignored beanstalkd flags";

/// Arguments of `trellis serve`: a configuration file and overrides of its settings.
#[derive(Debug, Default, Args)]
#[command(version, display_name = "trellis", disable_version_flag = true)]
pub(crate) struct ServeArgs {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "TRELLIS_CONFIG")]
    pub config: Option<PathBuf>,
    /// Listener for beanstalkd clients: ADDR, ADDR:PORT, tls:ADDR:PORT or unix:PATH. Can be
    /// repeated.
    #[arg(short = 'l', long, value_name = "ADDR", value_delimiter = ',')]
    pub listen: Vec<String>,
    /// Default port for --listen.
    #[arg(short = 'p', long, value_name = "PORT")]
    pub port: Option<u16>,
    /// Maximum size of a job body in bytes, up to 67108864.
    #[arg(short = 'z', long, value_name = "SIZE", value_parser = bytes)]
    pub body_bytes_max: Option<u64>,
    /// Switch to USER after binding the ports.
    #[arg(short = 'u', long, value_name = "USER")]
    pub user: Option<String>,
    /// Increase log verbosity; -VV logs all debug messages.
    #[arg(short = 'V', action = ArgAction::Count)]
    pub verbose: u8,
    /// Data directory.
    #[arg(short = 'b', long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Node name, which must be stable and unique in the cluster.
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Listener for other nodes, as ADDR:PORT.
    #[arg(long, value_name = "ADDR")]
    pub peer_listen: Option<String>,
    /// Address at which other nodes reach this node.
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_address: Option<String>,
    /// Listener for health checks, metrics and administration, as ADDR:PORT.
    #[arg(long, value_name = "ADDR")]
    pub admin_listen: Option<String>,
    /// Founding members of the cluster, separated by commas.
    #[arg(long, value_name = "NAME=HOST:PORT", value_delimiter = ',')]
    pub initial_members: Vec<String>,
    /// Join the cluster at one of these peer addresses, and never form a new one.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub join: Vec<String>,
    /// Override any setting of the configuration file. Can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,

    /// Print the version, as beanstalkd's -v does.
    #[arg(short = 'v', action = ArgAction::Version)]
    pub print_version: Option<bool>,
    /// Ignored (beanstalkd: sync interval).
    #[arg(short = 'f', value_name = "MS", help_heading = IGNORED_FLAGS_HEADING)]
    pub sync_interval: Option<String>,
    /// Ignored (beanstalkd: never sync).
    #[arg(short = 'F', help_heading = IGNORED_FLAGS_HEADING)]
    pub never_sync: bool,
    /// Ignored (beanstalkd: binlog file size).
    #[arg(short = 's', value_name = "BYTES", help_heading = IGNORED_FLAGS_HEADING)]
    pub binlog_bytes: Option<String>,
    /// Ignored (older beanstalkd: disable compaction).
    #[arg(short = 'n', help_heading = IGNORED_FLAGS_HEADING)]
    pub no_compaction: bool,
    /// Ignored (older beanstalkd: enable compaction).
    #[arg(short = 'c', help_heading = IGNORED_FLAGS_HEADING)]
    pub compaction: bool,

    /// Exit when this process exits. `trellis local` sets it for its nodes.
    #[arg(long, value_name = "PID", hide = true)]
    pub die_with_parent: Option<i32>,
}

impl ServeArgs {
    /// Returns a warning for each ignored beanstalkd flag that was given.
    pub(crate) fn ignored_flag_warnings(&self) -> Vec<&'static str> {
        let mut warnings = Vec::new();
        if self.sync_interval.is_some() {
            warnings.push(
                "-f is ignored: every change is synced on a majority before it is acknowledged",
            );
        }
        if self.never_sync {
            warnings.push(
                "-F is ignored: every change is synced on a majority before it is acknowledged",
            );
        }
        if self.binlog_bytes.is_some() {
            warnings.push("-s is ignored: the log is truncated after snapshots, not by file size");
        }
        if self.no_compaction {
            warnings.push("-n is ignored: the log is compacted in the background");
        }
        if self.compaction {
            warnings.push("-c is ignored: the log is always compacted in the background");
        }
        warnings
    }

    /// Returns the settings that flags override, as (flag, key, value), with lists joined by
    /// commas. Dedicated flags come after `--set`, so that they take precedence.
    ///
    /// The error is the first `--set` argument that has no `=`.
    pub(crate) fn overrides(&self) -> Result<Vec<(String, String, String)>, String> {
        let mut overrides = Vec::new();
        let mut add = |flag: &str, key: &str, value: String| {
            overrides.push((flag.to_owned(), key.to_owned(), value));
        };
        for pair in &self.set {
            let Some((key, value)) = pair.split_once('=') else {
                return Err(format!("{pair:?}"));
            };
            add("--set", key.trim(), value.trim().to_owned());
        }
        if !self.listen.is_empty() {
            add("--listen", "listen", self.listen.join(","));
        }
        if let Some(port) = self.port {
            add("--port", "port", port.to_string());
        }
        if let Some(bytes) = self.body_bytes_max {
            add("-z", "body_bytes_max", bytes.to_string());
        }
        if let Some(user) = &self.user {
            add("--user", "user", user.clone());
        }
        if let Some(dir) = &self.data_dir {
            add("--data-dir", "data_dir", dir.display().to_string());
        }
        if let Some(name) = &self.name {
            add("--name", "name", name.clone());
        }
        if let Some(address) = &self.peer_listen {
            add("--peer-listen", "peer_listen", address.clone());
        }
        if let Some(address) = &self.peer_address {
            add("--peer-address", "peer_address", address.clone());
        }
        if let Some(address) = &self.admin_listen {
            add("--admin-listen", "admin_listen", address.clone());
        }
        if !self.initial_members.is_empty() {
            add(
                "--initial-members",
                "initial_members",
                self.initial_members.join(","),
            );
        }
        if !self.join.is_empty() {
            add("--join", "join", self.join.join(","));
        }
        match self.verbose {
            0 => {}
            1 => add("-V", "log", "info,trellis=debug".to_owned()),
            _ => add("-VV", "log", "debug".to_owned()),
        }
        Ok(overrides)
    }
}
