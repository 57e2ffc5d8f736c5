//! Loads a node's configuration.
//!
//! Four layers are merged, and each overrides the ones before it: the defaults, the TOML file, `TRELLIS_*` environment
//! variables, and flags. The source of each value is recorded, so that an error can name it.
//!
//! This module checks only keys and types. [`Settings`](crate::settings::Settings) checks the values and how they
//! relate.

mod values;

use std::{env, fmt, fs, path::PathBuf};

use serde::{Deserialize, Serialize};
use toml::{Table, Value};
use trellis_types::limits;

use crate::{
    args::ServeArgs,
    exit::{Exit, Failure},
};

/// The keys of the configuration file. Every key has a default, and unknown keys are rejected.
///
/// The fields' doc comments are published as `docs/reference/settings.md`. Lower layers never see this type: it is
/// validated once into [`Settings`](crate::settings::Settings).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Config {
    /// Node name, which must be stable and unique in the cluster. Empty: the host name.
    pub name: String,
    /// Data directory. It is created if missing and must not contain unrelated files.
    pub data_dir: PathBuf,
    /// Listeners for beanstalkd clients: `ADDR`, `ADDR:PORT`, `tls:ADDR:PORT` or `unix:PATH`. Ignored with systemd
    /// socket activation (`LISTEN_FDS`).
    pub listen: Vec<String>,
    /// Default port for `listen`.
    pub port: u16,
    /// Listener for other nodes. With remote members, loopback works only if `peer_address` is forwarded to it from
    /// another port.
    pub peer_listen: String,
    /// `HOST:PORT` advertised to other nodes, which resolve it on each connection. It cannot be 0.0.0.0, or loopback
    /// with remote members. Empty: this node's entry in `initial_members`, or else `peer_listen`.
    pub peer_address: String,
    /// Listener for health checks, metrics and administration.
    pub admin_listen: String,
    /// Who needs a token to make changes through the admin port: `none`, `remote` (all clients except those on this
    /// machine) or `all`.
    pub admin_auth: String,
    /// Token file written by `trellis token create`; reloaded on change. Empty: no token file.
    pub admin_access: PathBuf,
    /// Networks from which beanstalkd clients may connect, such as `10.0.0.0/8` or `::1`. Empty: all.
    pub listen_allow: Vec<String>,
    /// Networks of load balancers, whose connections to `listen` must start with a PROXY header. Empty: none.
    pub proxy_protocol_from: Vec<String>,
    /// Networks from which other nodes may connect. Empty: all.
    pub peer_allow: Vec<String>,
    /// Networks from which the admin port accepts connections. Empty: all.
    pub admin_allow: Vec<String>,
    /// TLS between nodes: `off`, `both` (when the peer supports it) or `required`.
    pub peer_tls: String,
    /// Directory with this node's `tls.crt` and `tls.key`, and `ca.crt` with the CAs of its peers; reloaded on change.
    pub peer_tls_dir: PathBuf,
    /// A peer's certificate must contain one of these names. Empty: the host name or address that was dialed.
    pub peer_tls_names: Vec<String>,
    /// Directory with `tls.crt` and `tls.key` for `tls:` listeners, the admin port and the HTTP API; reloaded on
    /// change.
    pub tls_dir: PathBuf,
    /// Client authentication on `tls:` listeners: `any` requires none, and `certificate` requires a certificate signed
    /// by `ca.crt` in `tls_dir`.
    pub tls_clients: String,
    /// TLS on the admin port: `off`, `both` (TLS and plaintext) or `required`.
    pub admin_tls: String,
    /// Certificate directory of the admin port. Empty: `tls_dir`.
    pub admin_tls_dir: PathBuf,
    /// Listener for the HTTP API and the dashboard, or `off`. If the default port is in use, the node starts without
    /// the API.
    pub api_listen: String,
    /// Who needs a token for the HTTP API: `none`, `remote` (all clients except those on this machine) or `all`. Empty
    /// means `none` and is valid only if `api_listen` is a loopback address.
    pub api_auth: String,
    /// Host names that the HTTP API accepts without a token, in addition to IP addresses and `localhost`. Prevents DNS
    /// rebinding.
    pub api_hosts: Vec<String>,
    /// The start of SQS queue URLs, such as `https://queues.example.com`. Empty: the scheme and host of each request.
    pub api_url: String,
    /// The region in SQS queue ARNs. Must be the same on all nodes.
    pub sqs_region: String,
    /// The 12-digit account in SQS queue URLs and ARNs. Must be the same on all nodes.
    pub sqs_account: String,
    /// Price per million queue operations for `GET /v1/usage`, such as `"0.40"`. Empty: no prices are reported.
    pub price_per_million: String,
    /// TLS on the HTTP API: `off`, `both` (TLS and plaintext) or `required`.
    pub api_tls: String,
    /// Certificate directory of the HTTP API. Empty: `tls_dir`.
    pub api_tls_dir: PathBuf,
    /// Listener for Adf.QueueServer clients, or `off`.
    pub adf_listen: String,
    /// How long an Adf pull over HTTP waits for a message, in seconds.
    pub adf_wait_s: u64,
    /// Visibility timeout of an Adf pull over HTTP, in seconds.
    pub adf_timeout_s: u64,
    /// Private networks that webhooks may reach, such as `10.1.0.0/16`. Must match on all nodes.
    pub push_allow: Vec<String>,
    /// Default time zone of schedules.
    pub schedule_zone: String,
    /// Founding members, each as `NAME=HOST:PORT`. Must match on all nodes. Empty: a single-node cluster.
    pub initial_members: Vec<String>,
    /// Peer addresses of an existing cluster to join. The node never forms its own.
    pub join: Vec<String>,
    /// Instead of exiting, a removed node idles; on restart, it moves its data to `evidence/` and joins as a new
    /// member. Also lets a node that is not in `initial_members` join those members. Intended for Kubernetes.
    pub rejoin: bool,
    /// Maximum size of a job body in bytes, up to 64 MiB. Must match on all nodes.
    pub body_bytes_max: u32,
    /// Maximum number of client connections; further ones are accepted and closed. Lowered, with a log message, to fit
    /// the file descriptor limit.
    pub connections_max: usize,
    /// Memory budget in bytes, at least 128 MiB. Set it when nodes share a machine (`trellis local` does). 0: the
    /// cgroup limit, or else the system's memory.
    pub memory_bytes_max: u64,
    /// `linearizable` confirms reads with the leader. `local` does not, but its results are never older than this
    /// node's earlier replies.
    pub reads: String,
    /// How long an unreachable node's clients keep their reservations, in milliseconds. From 2.5 × (`election_max_ms` +
    /// `heartbeat_ms` + 100), so that connections survive elections, to one hour.
    pub node_lease_ms: u64,
    /// How long a worker whose node has failed can reconnect and finish its job: `lease` for `node_lease_ms`, or `ttr`
    /// until the job's TTR ends. With `ttr`, a job whose worker has died too is delayed as long. Use the same value on
    /// all nodes.
    pub keep_reservations: String,
    /// How long a command waits for a majority before it fails, in milliseconds: 100 ms to one hour.
    pub commit_timeout_ms: u64,
    /// Interval between the leader's heartbeats, in milliseconds: 10 to 10,000.
    pub heartbeat_ms: u64,
    /// Minimum election timeout in milliseconds: twice `heartbeat_ms` to one minute. Lower values speed up failover but
    /// cause more elections under load.
    pub election_min_ms: u64,
    /// Maximum election timeout in milliseconds: above `election_min_ms`, up to two minutes.
    pub election_max_ms: u64,
    /// Free space in bytes below which a node's disk counts as low. The smaller of this and `disk_low_percent` applies.
    /// Puts are refused when no majority has enough space.
    pub disk_low_bytes: u64,
    /// The low-disk threshold as a percentage of the disk; see `disk_low_bytes`.
    pub disk_low_percent: u8,
    /// Maximum advance of cluster time after a restart of all nodes, in hours.
    pub downtime_max_hours: u64,
    /// Seconds of inactivity before the first TCP keepalive probe to a client. The keepalive defaults detect a dead
    /// client in 30 s.
    pub keepalive_idle_s: u64,
    /// Seconds between keepalive probes.
    pub keepalive_interval_s: u64,
    /// Number of unanswered keepalive probes after which the connection is closed.
    pub keepalive_probes: u32,
    /// How long data sent to a client may remain unacknowledged, in seconds. Raised to the total keepalive time if that
    /// is longer.
    pub user_timeout_s: u64,
    /// How long `SIGTERM` waits for requests and running jobs, in seconds. Exiting takes up to 15 s more.
    pub drain_timeout_s: u64,
    /// User to switch to after binding the ports. Empty: the user does not change.
    pub user: String,
    /// Log level: `error`, `warn`, `info`, `debug`, `trace`, `off` or a tracing filter.
    pub log: String,
    /// Log format: `text` or `json`. Also applies to the exit message.
    pub log_format: String,
}

/// The default of `api_listen`.
pub(crate) const DEFAULT_API_LISTEN: &str = "127.0.0.1:11303";

impl Default for Config {
    fn default() -> Self {
        Self {
            name: String::new(),
            data_dir: PathBuf::from("trellis-node"),
            listen: vec!["127.0.0.1".to_owned()],
            port: 11300,
            peer_listen: "127.0.0.1:11301".to_owned(),
            peer_address: String::new(),
            admin_listen: "127.0.0.1:11302".to_owned(),
            admin_auth: "none".to_owned(),
            admin_access: PathBuf::new(),
            listen_allow: Vec::new(),
            proxy_protocol_from: Vec::new(),
            peer_allow: Vec::new(),
            admin_allow: Vec::new(),
            peer_tls: "off".to_owned(),
            peer_tls_dir: PathBuf::new(),
            peer_tls_names: Vec::new(),
            tls_dir: PathBuf::new(),
            tls_clients: "any".to_owned(),
            admin_tls: "off".to_owned(),
            admin_tls_dir: PathBuf::new(),
            api_listen: DEFAULT_API_LISTEN.to_owned(),
            api_auth: String::new(),
            api_hosts: Vec::new(),
            api_url: String::new(),
            sqs_region: trellis_sqs::SqsSettings::default().region,
            sqs_account: trellis_sqs::SqsSettings::default().account,
            price_per_million: String::new(),
            api_tls: "off".to_owned(),
            api_tls_dir: PathBuf::new(),
            adf_listen: "off".to_owned(),
            adf_wait_s: 20,
            adf_timeout_s: 60,
            push_allow: Vec::new(),
            schedule_zone: "UTC".to_owned(),
            initial_members: Vec::new(),
            join: Vec::new(),
            rejoin: false,
            body_bytes_max: limits::BODY_BYTES_DEFAULT,
            connections_max: limits::CONNECTIONS_MAX_DEFAULT,
            memory_bytes_max: 0,
            reads: "linearizable".to_owned(),
            node_lease_ms: 10_000,
            keep_reservations: "lease".to_owned(),
            commit_timeout_ms: 5_000,
            heartbeat_ms: 100,
            election_min_ms: 500,
            election_max_ms: 900,
            disk_low_bytes: 1 << 30,
            disk_low_percent: 10,
            downtime_max_hours: 30 * 24,
            keepalive_idle_s: 15,
            keepalive_interval_s: 5,
            keepalive_probes: 3,
            user_timeout_s: 30,
            drain_timeout_s: 30,
            user: String::new(),
            log: "info".to_owned(),
            log_format: "text".to_owned(),
        }
    }
}

/// An invalid setting. It is displayed as one line with the key, the value, its source and what was expected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConfigError {
    pub key: String,
    /// The invalid value or a description of it, formatted for the message.
    pub found: String,
    /// The file, environment variable or flag that set the value. Empty if it is unknown or the value is a default.
    pub source: String,
    /// A description of the valid values, which follows the word "expected" in the message.
    pub expected: String,
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::new(Exit::Config, error.to_string())
    }
}

impl ConfigError {
    /// Creates an error without a source. [`LoadedConfig::add_source`] can add it.
    pub(crate) fn new(key: &str, found: impl fmt::Display, expected: impl Into<String>) -> Self {
        Self {
            key: key.to_owned(),
            found: found.to_string(),
            source: String::new(),
            expected: expected.into(),
        }
    }

    /// Appends the reason for a bound that depends on another setting.
    pub(crate) fn with_reason(mut self, reason: &str) -> Self {
        self.expected = format!("{} ({reason})", self.expected);
        self
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            key,
            found,
            source,
            expected,
        } = self;
        write!(f, "configuration: {key} is {found}")?;
        if !source.is_empty() {
            write!(f, " ({source})")?;
        }
        write!(f, "; expected {expected}")
    }
}

/// The merged configuration, with the source of each value that was set explicitly.
#[derive(Clone, Debug)]
pub(crate) struct LoadedConfig {
    pub config: Config,
    /// Pairs of key and source, in the order of merging. The last pair of a key is the effective one.
    pub sources: Vec<(String, String)>,
}

impl LoadedConfig {
    /// Adds to `error` the file, variable or flag that last set its key, if any did.
    pub(crate) fn add_source(&self, mut error: ConfigError) -> ConfigError {
        if let Some((_, source)) = self.sources.iter().rev().find(|(key, _)| *key == error.key) {
            error.source.clone_from(source);
        }
        error
    }
}

/// The `TRELLIS_*` variables that supply command-line arguments. They are not settings, so they are not rejected as
/// unknown keys.
const CLI_VARIABLES: [&str; 7] = [
    "TRELLIS_CONFIG",
    "TRELLIS_ADDR",
    "TRELLIS_API",
    "TRELLIS_CA",
    "TRELLIS_TOKEN",
    "TRELLIS_TOKEN_FILE",
    "TRELLIS_WEBHOOK_SECRET",
];

/// Merges the configuration file that `args` names, the environment of this process and the flags.
///
/// It fails if the file is unreadable or invalid TOML, or at the first unknown key or value of the wrong type.
pub(crate) fn load(args: &ServeArgs) -> Result<LoadedConfig, ConfigError> {
    let file = match &args.config {
        None => None,
        Some(path) => {
            let source = path.display().to_string();
            let text = fs::read_to_string(path).map_err(|error| {
                ConfigError::new("--config", format!("{source} ({error})"), "a readable file")
            })?;
            Some((source, text))
        }
    };
    let environment = env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        name.starts_with("TRELLIS_")
            .then(|| (name, value.to_string_lossy().into_owned()))
    });
    let flags = args
        .overrides()
        .map_err(|found| ConfigError::new("--set", found, "KEY=VALUE, where KEY is a setting"))?;
    merge_layers(file, environment.collect(), flags)
}

/// Merges the layers, which are parameters so that tests can supply them.
///
/// `file` is (path, contents), `environment` holds (variable, value), and `flags` holds (flag, key, value).
fn merge_layers(
    file: Option<(String, String)>,
    mut environment: Vec<(String, String)>,
    flags: Vec<(String, String, String)>,
) -> Result<LoadedConfig, ConfigError> {
    let defaults = Table::try_from(Config::default())
        .map_err(|error| ConfigError::new("defaults", error, "a table"))?;
    let mut loaded = LoadedConfig {
        config: Config::default(),
        sources: Vec::new(),
    };
    let mut merged = defaults.clone();

    if let Some((source, text)) = file {
        let table: Table = text.parse().map_err(|error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            let line = before.map_or(0, |before| before.matches('\n').count()) + 1;
            let hint = match text
                .lines()
                .nth(line - 1)
                .is_some_and(|content| content.contains('\u{a0}'))
            {
                true => " (the line contains a no-break space)",
                false => "",
            };
            ConfigError::new(
                "--config",
                format!("{source}, line {line}: {}{hint}", one_line(error.message())),
                "TOML",
            )
        })?;
        for (key, value) in table {
            set_key(&mut loaded, &mut merged, &key, value, &source)?;
        }
    }

    // Sorted, so that the same environment always produces the same first error.
    environment.sort();
    for (variable, text) in environment {
        if CLI_VARIABLES.contains(&variable.as_str()) || is_service_link(&variable) {
            continue;
        }
        let key = variable["TRELLIS_".len()..].to_ascii_lowercase();
        let value = parse_value(defaults.get(&key), &text);
        set_key(&mut loaded, &mut merged, &key, value, &variable)?;
    }
    for (flag, key, text) in flags {
        let value = parse_value(defaults.get(&key), &text);
        set_key(&mut loaded, &mut merged, &key, value, &flag)?;
    }

    loaded.config = merged.try_into().map_err(|error: toml::de::Error| {
        ConfigError::new(
            "?",
            one_line(error.message()),
            "the settings in docs/reference/settings.md",
        )
    })?;
    Ok(loaded)
}

/// Stores a value in `merged` and records its source. It fails if the key is unknown or the value has the wrong type.
fn set_key(
    loaded: &mut LoadedConfig,
    merged: &mut Table,
    key: &str,
    value: Value,
    source: &str,
) -> Result<(), ConfigError> {
    if !merged.contains_key(key) {
        let keys: Vec<&str> = merged.keys().map(String::as_str).collect();
        return Err(ConfigError {
            key: format!("\"{key}\""),
            found: "not a setting".to_owned(),
            source: source.to_owned(),
            expected: format!("one of {}", keys.join(", ")),
        });
    }
    let value = values::normalize(key, &value).map_err(|expected| ConfigError {
        source: source.to_owned(),
        ..ConfigError::new(key, &value, expected)
    })?;
    // Deserialize this key alone, so that an error can only concern this key.
    let single_key = Table::from_iter([(key.to_owned(), value.clone())]);
    if let Err(error) = single_key.try_into::<Config>() {
        return Err(ConfigError {
            key: key.to_owned(),
            found: value.to_string(),
            source: source.to_owned(),
            expected: expected_for_key(key, &one_line(error.message())),
        });
    }
    merged.insert(key.to_owned(), value);
    loaded.sources.push((key.to_owned(), source.to_owned()));
    Ok(())
}

/// Parses the text of a variable or flag as the type of the setting's `default`. Text that does not parse remains a
/// string.
fn parse_value(default: Option<&Value>, text: &str) -> Value {
    match default {
        Some(Value::Integer(_)) => text.parse().map_or_else(|_| text.into(), Value::Integer),
        Some(Value::Boolean(_)) => text.parse().map_or_else(|_| text.into(), Value::Boolean),
        Some(Value::Array(_)) => Value::Array(
            text.split(',')
                .map(str::trim)
                .filter(|part| !part.is_empty())
                .map(Value::from)
                .collect(),
        ),
        _ => text.into(),
    }
}

/// Returns whether Kubernetes generated `variable`. It describes services to pods in environment variables, and those
/// of a service named `trellis` look like settings.
fn is_service_link(variable: &str) -> bool {
    let rest = &variable["TRELLIS_".len()..];
    rest.ends_with("SERVICE_HOST")
        || rest.contains("SERVICE_PORT")
        || rest.contains("PORT_") && (rest.contains("_TCP") || rest.contains("_UDP"))
        || rest.ends_with("PORT")
            && std::env::var(variable).is_ok_and(|value| value.contains("://"))
}

/// Describes the valid values of `key` after the serde error `message`. Some settings have a narrower range than their
/// integer type.
fn expected_for_key(key: &str, message: &str) -> String {
    let range = match key {
        "body_bytes_max" => (0, limits::BODY_BYTES_MAX),
        "keepalive_probes" => (1, 100),
        "disk_low_percent" => (0, 90),
        _ => return expected_from_serde(message),
    };
    format!("an integer from {} to {}", range.0, range.1)
}

/// Turns a serde error such as `invalid type: string "x", expected u32` into a description of the valid values.
fn expected_from_serde(message: &str) -> String {
    match message.rsplit_once("expected ") {
        Some((_, "u8")) => "an integer from 0 to 255".to_owned(),
        Some((_, "u16")) => "an integer from 0 to 65535".to_owned(),
        Some((_, "u32")) => "an integer from 0 to 4294967295".to_owned(),
        Some((_, "u64" | "usize")) => "a non-negative integer".to_owned(),
        Some((_, "a sequence")) => "a list of strings".to_owned(),
        Some((_, "a boolean")) => "true or false".to_owned(),
        Some((_, other)) => other.to_owned(),
        None => message.to_owned(),
    }
}

/// Collapses whitespace, because a configuration error must fit on one line.
fn one_line(message: &str) -> String {
    message.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Operators may have these variables set in the shell from which they start a node.
    #[test]
    fn cli_variables_lists_the_variables_of_all_commands() {
        fn check_command(command: &clap::Command) {
            let variables = command.get_arguments().filter_map(clap::Arg::get_env);
            for variable in variables.filter_map(std::ffi::OsStr::to_str) {
                assert!(
                    CLI_VARIABLES.contains(&variable),
                    "{} of {}",
                    variable,
                    command.get_name()
                );
            }
            command.get_subcommands().for_each(check_command);
        }
        check_command(&<crate::args::Cli as clap::CommandFactory>::command());
    }

    fn file(text: &str) -> Option<(String, String)> {
        Some(("t.toml".to_owned(), text.to_owned()))
    }

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect()
    }

    #[test]
    fn flags_override_the_environment_which_overrides_the_file() {
        let loaded = merge_layers(
            file("port = 1\nbody_bytes_max = 1\nconnections_max = 1\nlisten = [\"::1\"]"),
            pairs(&[
                ("TRELLIS_BODY_BYTES_MAX", "2"),
                ("TRELLIS_CONNECTIONS_MAX", "2"),
            ]),
            vec![("--set".into(), "connections_max".into(), "3".into())],
        )
        .expect("all three layers are valid");
        let config = loaded.config;
        assert_eq!(
            (config.port, config.body_bytes_max, config.connections_max),
            (1, 2, 3)
        );
        assert_eq!(config.listen, ["::1"]);
        assert_eq!(
            config.reads, "linearizable",
            "an unset key keeps its default"
        );
    }

    #[test]
    fn an_error_is_one_line_with_key_value_source_and_expectation() {
        let check = |file, environment: &[(&str, &str)], prefix: &str| {
            let error = merge_layers(file, pairs(environment), Vec::new())
                .expect_err(prefix)
                .to_string();
            assert!(error.starts_with(prefix), "got: {error}");
            assert!(!error.contains('\n'), "not one line: {error}");
        };
        check(
            file("port = \"x\""),
            &[],
            "configuration: port is \"x\" (t.toml); expected an integer from 0 to 65535",
        );
        check(
            file("prot = 1"),
            &[],
            "configuration: \"prot\" is not a setting (t.toml); expected one of ",
        );
        check(
            None,
            &[("TRELLIS_BODY_BYTES_MAX", "-1")],
            "configuration: body_bytes_max is -1 (TRELLIS_BODY_BYTES_MAX); expected an integer from 0 to 67108864",
        );
        check(
            None,
            &[("TRELLIS_HEARTBEAT", "5")],
            "configuration: \"heartbeat\" is not a setting",
        );
        check(
            file("port = 1\n\u{a0}name = 'a'"),
            &[],
            "configuration: --config is t.toml, line 2: ",
        );
        check(
            file("port = "),
            &[],
            "configuration: --config is t.toml, line 1: ",
        );
    }

    /// Kubernetes enables service links by default. A service named `trellis` must not prevent its own pods from
    /// starting.
    #[test]
    fn kubernetes_service_links_are_ignored() {
        let links = pairs(&[
            ("TRELLIS_SERVICE_HOST", "10.0.0.1"),
            ("TRELLIS_SERVICE_PORT_BEANSTALK", "11300"),
            ("TRELLIS_PORT_11300_TCP_ADDR", "10.0.0.1"),
        ]);
        assert!(merge_layers(None, links, Vec::new()).is_ok());
    }

    /// A node and the commands that an operator runs on its machine may share an environment.
    #[test]
    fn cli_variables_are_ignored() {
        let variables = CLI_VARIABLES.map(|name| (name, "x"));
        assert!(merge_layers(None, pairs(&variables), Vec::new()).is_ok());
    }

    #[test]
    fn the_defaults_round_trip_through_toml() {
        let text = toml::to_string(&Config::default()).expect("the defaults serialize");
        let loaded = merge_layers(file(&text), Vec::new(), Vec::new()).expect("the defaults parse");
        assert_eq!(loaded.config, Config::default());
    }
}
