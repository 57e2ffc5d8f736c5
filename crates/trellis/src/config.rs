//! A node's configuration: its keys and their defaults.
//!
//! [`load`] merges the file, the environment and the flags into a [`Config`], and [`settings`]
//! validates it.

mod error;
mod image;
mod layers;
pub(crate) mod settings;
mod values;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use trellis_node::cluster::SLOW_NODE_DELAY_DEFAULT;
use trellis_types::limits;

pub(crate) use error::ConfigError;
pub(crate) use layers::{LoadedConfig, load};

/// The keys of the configuration file. Every key has a default, and unknown keys are rejected.
///
/// The fields' doc comments are published as `docs/reference/settings.md`. Lower layers never see
/// this type: it is validated once into [`Settings`](crate::config::settings::Settings).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Config {
    /// Node name, which must be stable and unique in the cluster. Empty: the host name at the
    /// first start.
    pub name: String,
    /// The cluster's name in the dashboard, such as `production`. Empty: the start of its ID.
    pub cluster_name: String,
    /// Data directory. It is created if missing and must not contain unrelated files.
    pub data_dir: PathBuf,
    /// Listeners for beanstalkd clients: `ADDR`, `ADDR:PORT`, `tls:ADDR:PORT` or `unix:PATH`.
    /// Ignored with systemd socket activation (`LISTEN_FDS`).
    pub listen: Vec<String>,
    /// Default port for `listen`.
    pub port: u16,
    /// Listener for other nodes. With remote members, loopback works only if `peer_address` is
    /// forwarded to it from another port.
    pub peer_listen: String,
    /// `HOST:PORT` advertised to other nodes, which resolve it on each connection. It cannot be
    /// 0.0.0.0, or loopback with remote members. Empty: this node's entry in `initial_members`, or
    /// else `peer_listen`.
    pub peer_address: String,
    /// Listener for health checks, metrics and administration.
    pub admin_listen: String,
    /// Who needs a token to make changes through the admin port: `none`, `remote` (all clients
    /// except those that connect to a loopback address) or `all`. Empty: as `remote`, but if
    /// `admin_listen` is one network address, a client with that same address needs none either.
    pub admin_auth: String,
    /// Access file, with tokens from `trellis token create` and beanstalkd clients; reloaded on
    /// change. Empty: none.
    pub admin_access: PathBuf,
    /// Networks from which beanstalkd clients may connect, such as `10.0.0.0/8` or `::1`. Empty:
    /// all.
    pub listen_allow: Vec<String>,
    /// Which beanstalkd clients have only the rights of their entry in `admin_access`: `none`,
    /// `remote` (all except those that connect over loopback or a Unix socket) or `all`.
    pub listen_auth: String,
    /// Networks of load balancers, whose connections to `listen` must start with a PROXY header.
    /// Empty: none.
    pub proxy_protocol_from: Vec<String>,
    /// Networks from which other nodes may connect; every node there is admitted. Empty: all may
    /// connect, but only nodes found at an expected address are admitted.
    pub peer_allow: Vec<String>,
    /// Networks from which the admin port accepts connections. Empty: all.
    pub admin_allow: Vec<String>,
    /// TLS between nodes: `off`, `both` (when the peer supports it) or `required`.
    pub peer_tls: String,
    /// Directory with this node's `tls.crt` and `tls.key`, and `ca.crt` with the CAs of its peers;
    /// reloaded on change.
    pub peer_tls_dir: PathBuf,
    /// A peer's certificate must contain one of these names. Empty: the host name or address that
    /// was dialed.
    pub peer_tls_names: Vec<String>,
    /// Directory with `tls.crt` and `tls.key` for `tls:` listeners, the admin port and the HTTP
    /// API; reloaded on change.
    pub tls_dir: PathBuf,
    /// Client authentication on `tls:` listeners: `any` requires none, and `certificate` requires a
    /// certificate signed by `ca.crt` in `tls_dir`.
    pub tls_clients: String,
    /// TLS on the admin port: `off`, `both` (TLS and plaintext) or `required`.
    pub admin_tls: String,
    /// Certificate directory of the admin port. Empty: `tls_dir`.
    pub admin_tls_dir: PathBuf,
    /// Listener for the HTTP API and the dashboard, or `off`. If the default port is in use, the
    /// node starts without the API.
    pub api_listen: String,
    /// Who needs a token for the HTTP API: `none`, `remote` (all clients except those that connect
    /// to a loopback address) or `all`. Empty means `none` and is valid only if `api_listen` is a
    /// loopback address.
    pub api_auth: String,
    /// Host names that the HTTP API accepts without a token, in addition to IP addresses and
    /// `localhost`. Prevents DNS rebinding.
    pub api_hosts: Vec<String>,
    /// The start of SQS queue URLs, such as `https://queues.example.com`. Empty: the scheme and
    /// host of each request.
    pub api_url: String,
    /// The region in SQS queue ARNs. Must be the same on all nodes.
    pub sqs_region: String,
    /// The 12-digit account in SQS queue URLs and ARNs. Must be the same on all nodes.
    pub sqs_account: String,
    /// Set this only if the data directories and backups are on encrypted volumes. SQS queues then
    /// accept and report the attributes for server-side encryption. Trellis itself encrypts no
    /// stored data. Must be the same on all nodes.
    pub sqs_encrypted_volumes: bool,
    /// Price per million queue operations for `GET /v1/usage`, such as `"0.40"`. Empty: no prices
    /// are reported.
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
    /// Founding members, each as `NAME=HOST:PORT`. Must match on all nodes. Empty: a single-node
    /// cluster.
    pub initial_members: Vec<String>,
    /// Peer addresses of an existing cluster to join. The node never forms its own.
    pub join: Vec<String>,
    /// Instead of exiting, a removed node idles; on restart, it moves its data to `evidence/` and
    /// joins as a new member. Also lets a node that is not in `initial_members` join those members.
    /// Intended for Kubernetes.
    pub rejoin: bool,
    /// Maximum size of a job body in bytes, up to 64 MiB. Must match on all nodes.
    pub body_bytes_max: u32,
    /// Maximum number of client connections; further ones are accepted and closed. Lowered, with a
    /// log message, to fit the file descriptor limit.
    pub connections_max: usize,
    /// Memory budget in bytes, at least 128 MiB. Set it when nodes share a machine (`trellis local`
    /// does). 0: the cgroup limit, or else the system's memory.
    pub memory_bytes_max: u64,
    /// Maximum number of jobs in each plain tube, and of messages in each queue without
    /// `max_messages`, so that one of them cannot fill the cluster. 0: no limit. Use the same value
    /// on all nodes; the leader's applies.
    pub default_max_messages: u64,
    /// `linearizable` confirms reads with the leader. `local` does not, but its results are never
    /// older than this node's earlier replies.
    pub reads: String,
    /// How long a node may be unreachable before its sessions end, in milliseconds. From 2.5 ×
    /// (`election_max_ms` + `heartbeat_ms` + 100), so that connections survive elections, to one
    /// hour.
    pub node_lease_ms: u64,
    /// How long a beanstalkd job stays reserved after its worker has lost its connection. With
    /// `ttr`, that is until its time to run ends, and at most 12 hours, if a node has failed or a
    /// node or proxy has stopped. `always` does the same whenever a connection ends without `quit`,
    /// as when a load balancer fails. `lease` keeps the job only for `node_lease_ms`. Use the same
    /// value on all nodes.
    pub keep_reservations: String,
    /// How long a command waits for a majority before it fails, in milliseconds: 100 ms to one
    /// hour.
    pub commit_timeout_ms: u64,
    /// How late a follower may be before it counts as slow, in milliseconds: 50 to one minute, or 0
    /// to never count a node as slow. Distance and load add to it. The leader's value applies.
    pub slow_node_ms: u64,
    /// How long a write to the log may take before the process exits, in milliseconds: 1,000 to one
    /// day. A write that fails ends the process at once.
    pub sync_timeout_ms: u64,
    /// Interval between the leader's heartbeats, in milliseconds: 10 to 10,000.
    pub heartbeat_ms: u64,
    /// Minimum election timeout in milliseconds: twice `heartbeat_ms` to one minute. Lower values
    /// speed up failover but cause more elections under load.
    pub election_min_ms: u64,
    /// Maximum election timeout in milliseconds: above `election_min_ms`, up to two minutes.
    pub election_max_ms: u64,
    /// Free space in bytes below which a node's disk counts as low. The smaller of this and
    /// `disk_low_percent` applies. Puts are refused when no majority has enough space.
    pub disk_low_bytes: u64,
    /// The low-disk threshold as a percentage of the disk; see `disk_low_bytes`.
    pub disk_low_percent: u8,
    /// Maximum advance of cluster time after a restart of all nodes, in hours.
    pub downtime_max_hours: u64,
    /// Hours between scrubs, in which a node reads all its data to find damage. 0 turns periodic
    /// scrubs off.
    pub scrub_period_hours: u64,
    /// Seconds of inactivity before the first TCP keepalive probe to a client. The keepalive
    /// defaults detect a dead client in 30 s.
    pub keepalive_idle_s: u64,
    /// Seconds between keepalive probes.
    pub keepalive_interval_s: u64,
    /// Number of unanswered keepalive probes after which the connection is closed.
    pub keepalive_probes: u32,
    /// How long data sent to a client may remain unacknowledged, in seconds. Raised to the total
    /// keepalive time if that is longer.
    pub user_timeout_s: u64,
    /// How long `SIGTERM`, the removal of this member and the first `group add` wait for requests
    /// and running jobs, in seconds. Exiting takes up to 15 s more.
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
            admin_auth: String::new(),
            admin_access: PathBuf::new(),
            listen_allow: Vec::new(),
            listen_auth: "none".to_owned(),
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
            sqs_encrypted_volumes: false,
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
            cluster_name: String::new(),
            body_bytes_max: limits::BODY_BYTES_DEFAULT,
            connections_max: limits::CONNECTIONS_MAX_DEFAULT,
            memory_bytes_max: 0,
            default_max_messages: 0,
            reads: "linearizable".to_owned(),
            node_lease_ms: 10_000,
            keep_reservations: "ttr".to_owned(),
            commit_timeout_ms: 5_000,
            slow_node_ms: SLOW_NODE_DELAY_DEFAULT.as_millis() as u64,
            sync_timeout_ms: 300_000,
            heartbeat_ms: 100,
            election_min_ms: 500,
            election_max_ms: 900,
            disk_low_bytes: 1 << 30,
            disk_low_percent: 10,
            downtime_max_hours: 30 * 24,
            scrub_period_hours: 7 * 24,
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
