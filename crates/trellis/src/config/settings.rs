//! Validates a [`Config`] and converts it to typed [`Settings`].

mod api;
mod checks;
mod outgoing;
mod resolve;
mod security;

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

use trellis_beanstalk::ListenAddress;
use trellis_node::KeepReservations;
use trellis_push::PushSettings;
use trellis_service::TokenPolicy;
use trellis_tls::ClientCertificates;
use trellis_types::limits;

use super::{Config, ConfigError, LoadedConfig};
use crate::{args::ServeArgs, exit::Failure, memory};
use checks::{
    check_distinct, check_filter, check_host_port, check_name, check_peer_address,
    check_peer_listen, check_seconds, check_user, host_name, in_range, min_node_lease_ms, quoted,
};
pub(crate) use resolve::parse_listen;
use resolve::resolve_address;

pub(crate) use api::{AdfPortSettings, ApiPortSettings};
pub(crate) use security::SecuritySettings;

/// A node's validated settings. [`Settings::check`] creates them once, at startup.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The node's name, which defaults to the host name.
    pub name: String,
    pub data_dir: PathBuf,
    /// The listeners for beanstalkd clients. There is at least one.
    pub listen: Vec<ListenAddress>,
    /// The address on which this node listens for other nodes.
    pub peer_listen: SocketAddr,
    /// The `HOST:PORT` that this node advertises to other nodes.
    pub peer_address: String,
    pub admin_listen: SocketAddr,
    /// The allow lists, authentication and TLS of the ports.
    pub security: SecuritySettings,
    /// `None` if the HTTP API is disabled.
    pub api: Option<ApiPortSettings>,
    /// Also applies without the HTTP API, because other groups forward SQS requests.
    pub sqs_encrypted_volumes: bool,
    /// `None` if the port for Adf.QueueServer clients is disabled.
    pub adf: Option<AdfPortSettings>,
    /// The settings of webhooks and schedules.
    pub push: PushSettings,
    /// The peer addresses of the founding members, by name. It includes this node if `join` is
    /// empty.
    pub initial_members: BTreeMap<String, String>,
    /// The peer addresses of an existing cluster to join.
    pub join: Vec<String>,
    /// Whether a removed node joins again as a new member after a restart.
    pub rejoin: bool,
    /// The cluster's name in the dashboard, or an empty string.
    pub cluster_name: String,
    /// The maximum size of a job body.
    pub body_bytes_max: u32,
    /// The maximum number of beanstalkd connections. `serve` lowers it to fit the memory and file
    /// descriptor limits.
    pub connections_max: usize,
    /// The node's memory budget, either configured or detected.
    pub memory_bytes_max: u64,
    /// The limit on the jobs of a tube that has none of its own, or 0.
    pub default_max_messages: u64,
    /// Whether reads are served without confirmation by the leader.
    pub reads_local: bool,
    /// How long an unreachable node keeps its sessions.
    pub node_lease: Duration,
    /// How long a reservation outlasts its session, or `None` if that is not configured.
    pub keep_reservations: Option<KeepReservations>,
    /// How long a command waits for a majority before it fails.
    pub commit_timeout: Duration,
    /// The delay above which a follower is late, or zero if none ever is.
    pub slow_node_delay: Duration,
    /// How long a write to the log may take before it counts as failed.
    pub sync_timeout: Duration,
    /// The interval between Raft heartbeats.
    pub heartbeat: Duration,
    /// The minimum and maximum election timeout.
    pub election: (Duration, Duration),
    /// The free space below which the disk counts as low, in bytes and as a percentage of the disk.
    /// The smaller one applies.
    pub disk_low: (u64, u8),
    /// The maximum advance of cluster time after a restart of all nodes.
    pub downtime_max: Duration,
    /// The time between scrubs, or zero for no periodic scrubs.
    pub scrub_period: Duration,
    /// TCP keepalive for client sockets: the idle time, the interval between probes, and the number
    /// of probes.
    pub keepalive: (Duration, Duration, u32),
    /// The `TCP_USER_TIMEOUT` of client sockets.
    pub user_timeout: Duration,
    /// How long a graceful shutdown waits for requests and running jobs.
    pub drain_timeout: Duration,
    /// The user to switch to after binding the ports.
    pub user: Option<String>,
    /// A `tracing` filter, such as `info`.
    pub log: String,
    /// Whether log lines are JSON instead of text.
    pub log_json: bool,
    /// Settings that are likely to cause failures later. `config check` rejects them. `serve` only
    /// logs them, because earlier releases accepted them and an upgraded node must still start.
    pub warnings: Vec<ConfigError>,
    /// Says that peers are told another IP address than that of `peer_listen`. This is no error,
    /// because a network may translate the address.
    pub address_notice: Option<String>,
}

/// The smallest configurable memory budget. It covers a node's overhead and leaves a little for
/// jobs.
pub(crate) const MEMORY_BYTES_MIN: u64 = 128 * 1024 * 1024;
/// The memory budget if none is configured and the system does not report its memory.
const MEMORY_BYTES_FALLBACK: u64 = 1024 * 1024 * 1024;

impl Settings {
    /// Returns the sizes that follow from `memory_bytes_max`.
    pub(crate) fn sizes(&self) -> memory::Sizes {
        memory::Sizes::new(self.memory_bytes_max)
    }

    /// Validates the configuration, and returns the first error together with the source of its
    /// value.
    pub(crate) fn check(loaded: &LoadedConfig) -> Result<Self, ConfigError> {
        let mut settings =
            Self::check_config(&loaded.config).map_err(|error| loaded.add_source(error))?;
        // Unlike a configured `ttr`, the default waits for the feature level that it needs.
        if !loaded
            .sources
            .iter()
            .any(|(key, _)| key == "keep_reservations")
        {
            settings.keep_reservations = None;
        }
        Ok(settings)
    }

    /// Returns `config` with the derived values of `name`, `peer_address` and `memory_bytes_max`
    /// filled in.
    pub(crate) fn effective_config(&self, config: Config) -> Config {
        Config {
            name: self.name.clone(),
            peer_address: self.peer_address.clone(),
            memory_bytes_max: self.memory_bytes_max,
            ..config
        }
    }

    /// Returns what may be a mistake, but does not fail `config check`.
    pub(crate) fn notices(&self) -> Vec<String> {
        let mut notices = self.unprotected_ports();
        notices.extend(self.address_notice.clone());
        notices
    }

    /// Describes each port on which other machines can reach the queues without any check, although
    /// the HTTP API requires tokens. This is no error, because a firewall may protect the port.
    fn unprotected_ports(&self) -> Vec<String> {
        let has_tokens =
            (self.api.as_ref()).is_some_and(|api| api.token_policy != TokenPolicy::Nobody);
        if !has_tokens || !self.security.listen_allow.is_open() || self.security.restricts_clients()
        {
            return Vec::new();
        }
        let checks_certificates = matches!(
            self.security.client_tls,
            Some((_, ClientCertificates::Required))
        );
        let beanstalk = self.listen.iter().filter_map(|listener| match listener {
            ListenAddress::Tcp(address) => Some(*address),
            ListenAddress::Tls(address) if !checks_certificates => Some(*address),
            ListenAddress::Tls(_) | ListenAddress::Unix(_) => None,
        });
        let ports = beanstalk.chain(self.adf.as_ref().map(|adf| adf.address));
        let describe = |address| {
            format!(
                "the HTTP API requires tokens, but anyone who can reach {address} can read and change all queues: restrict it with listen_allow or a firewall"
            )
        };
        ports
            .filter(|address| !address.ip().is_loopback())
            .map(describe)
            .collect()
    }

    fn check_config(config: &Config) -> Result<Self, ConfigError> {
        let mut warnings = Vec::new();
        let name = if config.name.is_empty() {
            // Prefer the name in the data directory, so that renaming the host does not lock the
            // node out of its data. A read error is ignored here, because each command reports it.
            let recorded = trellis_store::local_name(&config.data_dir);
            recorded.ok().flatten().unwrap_or_else(host_name)
        } else {
            config.name.clone()
        };
        check_name("name", &name)?;

        if config.listen.is_empty() {
            return Err(ConfigError::new(
                "listen",
                "empty",
                "at least one ADDR, ADDR:PORT, tls:ADDR:PORT or unix:PATH",
            ));
        }
        let mut listen = Vec::with_capacity(config.listen.len());
        for text in &config.listen {
            listen.extend(parse_listen(text, config.port)?);
        }
        let peer_listen = resolve_address("peer_listen", &config.peer_listen)?;
        let admin_listen = resolve_address("admin_listen", &config.admin_listen)?;

        check_distinct(&listen, peer_listen, admin_listen)?;
        let api = ApiPortSettings::check(config, &listen, [peer_listen, admin_listen])?;
        let others = [peer_listen, admin_listen].into_iter();
        let others = others.chain(api.iter().map(|api| api.address));
        let adf = AdfPortSettings::check(config, &listen, others)?;

        let security = SecuritySettings::check(config, &listen, admin_listen)?;
        security.check_adf(adf.as_ref().map(|adf| adf.address))?;

        let mut initial_members: BTreeMap<String, String> = BTreeMap::new();
        for text in &config.initial_members {
            let Some((member, address)) = text.split_once('=') else {
                return Err(ConfigError::new(
                    "initial_members",
                    quoted(text),
                    "entries of the form NAME=HOST:PORT",
                ));
            };
            check_name("initial_members", member)?;
            check_host_port("initial_members", address)?;
            if initial_members.values().any(|other| other == address) {
                return Err(ConfigError::new(
                    "initial_members",
                    format!("a list with {address} twice"),
                    "unique addresses",
                ));
            }
            if initial_members
                .insert(member.to_owned(), address.to_owned())
                .is_some()
            {
                return Err(ConfigError::new(
                    "initial_members",
                    format!("a list with {member} twice"),
                    "unique names",
                ));
            }
        }
        for text in &config.join {
            check_host_port("join", text)?;
        }
        let mut join = config.join.clone();
        // With `rejoin`, a node that is not an initial member joins those members. All nodes can
        // then share one configuration, including those that are added later.
        if config.rejoin && join.is_empty() && !initial_members.contains_key(&name) {
            join = std::mem::take(&mut initial_members).into_values().collect();
        }
        if !initial_members.is_empty() && join.is_empty() && !initial_members.contains_key(&name) {
            let names: Vec<&str> = initial_members.keys().map(String::as_str).collect();
            return Err(ConfigError::new(
                "name",
                quoted(&name),
                format!("a name listed in initial_members ({})", names.join(", ")),
            ));
        }
        let peer_address = if !config.peer_address.is_empty() {
            config.peer_address.clone()
        } else if let Some(address) = initial_members.get(&name) {
            address.clone()
        } else {
            config.peer_listen.clone()
        };
        check_host_port("peer_address", &peer_address)?;
        let others = initial_members
            .iter()
            .filter(|(member, _)| **member != name)
            .map(|(_, address)| address)
            .chain(&join);
        check_peer_address(&peer_address, others.clone())?;
        warnings.extend(check_peer_listen(peer_listen, &peer_address, others).err());
        let mut address_notice = None;
        if config.peer_address.is_empty() {
            address_notice = checks::describe_other_address(peer_listen, &peer_address);
        }
        if initial_members.is_empty() && join.is_empty() {
            initial_members.insert(name.clone(), peer_address.clone());
        }

        let body_bytes_max = in_range(
            "body_bytes_max",
            config.body_bytes_max.into(),
            0,
            limits::BODY_BYTES_MAX.into(),
        )? as u32;
        let keep_reservations = match config.keep_reservations.as_str() {
            "lease" => KeepReservations::Lease,
            "ttr" => KeepReservations::Ttr,
            "always" => KeepReservations::Always,
            other => {
                return Err(ConfigError::new(
                    "keep_reservations",
                    quoted(other),
                    "ttr, always or lease",
                ));
            }
        };
        let reads_local = match config.reads.as_str() {
            "linearizable" => false,
            "local" => true,
            other => {
                return Err(ConfigError::new(
                    "reads",
                    quoted(other),
                    "linearizable or local",
                ));
            }
        };
        let log_json = match config.log_format.as_str() {
            "text" => false,
            "json" => true,
            other => {
                return Err(ConfigError::new(
                    "log_format",
                    quoted(other),
                    "text or json",
                ));
            }
        };
        check_filter(&config.log)?;
        check_user(&config.user)?;

        let heartbeat = in_range("heartbeat_ms", config.heartbeat_ms, 10, 10_000)?;
        let election_min = in_range(
            "election_min_ms",
            config.election_min_ms,
            heartbeat * 2,
            60_000,
        )
        .map_err(|error| error.with_reason("at least twice heartbeat_ms"))?;
        let election_max = in_range(
            "election_max_ms",
            config.election_max_ms,
            election_min + 1,
            120_000,
        )
        .map_err(|error| error.with_reason("greater than election_min_ms"))?;
        let lease = in_range(
            "node_lease_ms",
            config.node_lease_ms,
            election_max * 2,
            3_600_000,
        )
        .map_err(|error| error.with_reason("at least twice election_max_ms"))?;
        let safe_lease = in_range(
            "node_lease_ms",
            lease,
            min_node_lease_ms(heartbeat, election_max),
            3_600_000,
        );
        warnings.extend(safe_lease.err().map(|error| {
            error.with_reason(
                "a node without a leader disconnects its clients after 0.8 of the lease, and replacing a failed \
                 leader can take twice election_max_ms",
            )
        }));
        let connections = in_range(
            "connections_max",
            config.connections_max as u64,
            1,
            1_000_000,
        )?;

        let memory_bytes_max = match config.memory_bytes_max {
            0 => memory::available().unwrap_or(MEMORY_BYTES_FALLBACK),
            configured => in_range(
                "memory_bytes_max",
                configured,
                MEMORY_BYTES_MIN,
                i64::MAX as u64,
            )?,
        };
        Ok(Self {
            name,
            data_dir: config.data_dir.clone(),
            listen,
            peer_listen,
            peer_address,
            admin_listen,
            security,
            api,
            sqs_encrypted_volumes: config.sqs_encrypted_volumes,
            adf,
            push: outgoing::check(config, memory_bytes_max)?,
            initial_members,
            join,
            rejoin: config.rejoin,
            cluster_name: config.cluster_name.clone(),
            body_bytes_max,
            connections_max: connections as usize,
            memory_bytes_max,
            default_max_messages: config.default_max_messages,
            reads_local,
            keep_reservations: Some(keep_reservations),
            node_lease: Duration::from_millis(lease),
            commit_timeout: Duration::from_millis(in_range(
                "commit_timeout_ms",
                config.commit_timeout_ms,
                100,
                3_600_000,
            )?),
            slow_node_delay: Duration::from_millis(match config.slow_node_ms {
                0 => 0,
                ms => in_range("slow_node_ms", ms, 50, 60_000)
                    .map_err(|error| error.with_reason("or 0"))?,
            }),
            sync_timeout: Duration::from_millis(in_range(
                "sync_timeout_ms",
                config.sync_timeout_ms,
                1_000,
                86_400_000,
            )?),
            heartbeat: Duration::from_millis(heartbeat),
            election: (
                Duration::from_millis(election_min),
                Duration::from_millis(election_max),
            ),
            disk_low: (
                config.disk_low_bytes,
                in_range("disk_low_percent", config.disk_low_percent.into(), 0, 90)? as u8,
            ),
            downtime_max: Duration::from_secs(
                in_range(
                    "downtime_max_hours",
                    config.downtime_max_hours,
                    0,
                    24 * 3650,
                )? * 3600,
            ),
            scrub_period: Duration::from_secs(
                in_range(
                    "scrub_period_hours",
                    config.scrub_period_hours,
                    0,
                    24 * 3650,
                )? * 3600,
            ),
            keepalive: (
                check_seconds("keepalive_idle_s", config.keepalive_idle_s)?,
                check_seconds("keepalive_interval_s", config.keepalive_interval_s)?,
                in_range("keepalive_probes", config.keepalive_probes.into(), 1, 100)? as u32,
            ),
            user_timeout: check_seconds("user_timeout_s", config.user_timeout_s)?,
            drain_timeout: check_seconds("drain_timeout_s", config.drain_timeout_s)?,
            user: (!config.user.is_empty()).then(|| config.user.clone()),
            log: config.log.clone(),
            log_json,
            warnings,
            address_notice,
        })
    }
}

/// Loads and validates the configuration. Only the first error is returned.
pub(crate) fn load_settings(args: &ServeArgs) -> Result<(LoadedConfig, Settings), Failure> {
    let loaded = super::load(args)?;
    let settings = Settings::check(&loaded)?;
    Ok((loaded, settings))
}

#[cfg(test)]
mod tests;
