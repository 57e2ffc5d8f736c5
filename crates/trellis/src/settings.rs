mod api;
mod checks;
mod outgoing;
mod protection;

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

use trellis_node::KeepReservations;
use trellis_push::PushSettings;
use trellis_types::limits;

use crate::{
    config::{Config, Mistake, Said},
    memory,
};
pub(crate) use api::{Adf, Api};
use checks::{
    address, check_filter, check_name, check_user, differ, host_name, host_port, least_lease,
    listens_to, parse_listen, quoted, reachable, seconds, within,
};
pub(crate) use protection::Protection;

/// What the configuration means: checked once at start-up. Holding one is the proof.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// This node's name.
    pub name: String,
    /// The data folder.
    pub data_dir: PathBuf,
    /// Where clients connect; at least one.
    pub listen: Vec<Listen>,
    /// Where peers connect.
    pub peer_listen: SocketAddr,
    /// The peer address as others reach it.
    pub peer_address: String,
    /// Where the admin port is.
    pub admin_listen: SocketAddr,
    /// How the ports are protected.
    pub protection: Protection,
    /// Where the HTTP API is; `None` without.
    pub api: Option<Api>,
    /// Where clients of Adf.QueueServer connect; `None` without.
    pub adf: Option<Adf>,
    /// What this node may send by itself.
    pub push: PushSettings,
    /// Name → peer address of every node of the first boot; this node among them, unless it joins.
    pub initial_members: BTreeMap<String, String>,
    /// Peer addresses of a cluster to join.
    pub join: Vec<String>,
    /// Whether a node that was removed joins again when it is started again.
    pub rejoin: bool,
    /// Longest job body in bytes.
    pub body_bytes_max: u32,
    /// Client connections of this node.
    pub connections_max: usize,
    /// Bytes of memory that this node may use.
    pub memory_bytes_max: u64,
    /// Whether reads are answered without asking the leader.
    pub reads_local: bool,
    /// How long a silent node keeps its sessions.
    pub node_lease: Duration,
    /// How long reservations outlast the node of their client.
    pub keep_reservations: KeepReservations,
    /// How long a command waits for a majority.
    pub commit_timeout: Duration,
    /// Interval of heartbeats.
    pub heartbeat: Duration,
    /// Shortest and longest election time-out.
    pub election: (Duration, Duration),
    /// Free bytes below which puts are refused, and the share of the disk in percent.
    pub disk_low: (u64, u8),
    /// Longest step of the cluster's clock at a cold start.
    pub downtime_max: Duration,
    /// Keep-alive of client sockets: idle, interval, probes.
    pub keepalive: (Duration, Duration, u32),
    /// TCP user time-out of client sockets.
    pub user_timeout: Duration,
    /// Bound of a drain.
    pub drain_timeout: Duration,
    /// Become this user once bound.
    pub user: Option<String>,
    /// A tracing filter.
    pub log: String,
    /// Whether the log is JSON.
    pub log_json: bool,
    /// What will go wrong one day. `config check` refuses it; a node that an earlier version started with it starts, and
    /// warns.
    pub doubts: Vec<Mistake>,
}

/// What a node needs at least, and a little for jobs.
pub(crate) const MEMORY_BYTES_MIN: u64 = 128 * 1024 * 1024;
/// Of a system that does not say what there is.
const MEMORY_BYTES_UNKNOWN: u64 = 1024 * 1024 * 1024;

/// One address that clients connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Listen {
    /// A TCP address; port 0 lets the system choose.
    Tcp(SocketAddr),
    /// The same with TLS.
    Tls(SocketAddr),
    /// A Unix stream socket; a stale socket file is replaced.
    Unix(PathBuf),
}

impl Settings {
    /// Checks what was said.
    ///
    /// # Errors
    ///
    /// The first mistake, with the place where its key was said.
    pub(crate) fn check(said: &Said) -> Result<Self, Mistake> {
        Self::check_config(&said.config).map_err(|mistake| said.locate(mistake))
    }

    /// The configuration with what stands for an empty key.
    pub(crate) fn in_force(&self, config: Config) -> Config {
        Config {
            name: self.name.clone(),
            peer_address: self.peer_address.clone(),
            memory_bytes_max: self.memory_bytes_max,
            ..config
        }
    }

    fn check_config(config: &Config) -> Result<Self, Mistake> {
        let mut doubts = Vec::new();
        let name = if config.name.is_empty() {
            host_name()
        } else {
            config.name.clone()
        };
        check_name("name", &name)?;

        if config.listen.is_empty() {
            return Err(Mistake::new(
                "listen",
                "empty",
                "at least one ADDR, ADDR:PORT, tls:ADDR:PORT or unix:PATH",
            ));
        }
        let mut listen = Vec::with_capacity(config.listen.len());
        for text in &config.listen {
            listen.extend(parse_listen(text, config.port)?);
        }
        let peer_listen = address("peer_listen", &config.peer_listen)?;
        let admin_listen = address("admin_listen", &config.admin_listen)?;

        differ(&listen, peer_listen, admin_listen)?;
        let api = Api::check(config, &listen, [peer_listen, admin_listen])?;
        let others = [peer_listen, admin_listen].into_iter();
        let others = others.chain(api.iter().map(|api| api.address));
        let adf = Adf::check(config, &listen, others)?;

        let protection = Protection::check(config, &listen)?;

        let mut initial_members: BTreeMap<String, String> = BTreeMap::new();
        for text in &config.initial_members {
            let Some((member, address)) = text.split_once('=') else {
                return Err(Mistake::new(
                    "initial_members",
                    quoted(text),
                    "entries of the form NAME=HOST:PORT",
                ));
            };
            check_name("initial_members", member)?;
            host_port("initial_members", address)?;
            if initial_members.values().any(|other| other == address) {
                return Err(Mistake::new(
                    "initial_members",
                    format!("a list with {address} twice"),
                    "unique addresses",
                ));
            }
            if initial_members
                .insert(member.to_owned(), address.to_owned())
                .is_some()
            {
                return Err(Mistake::new(
                    "initial_members",
                    format!("a list with {member} twice"),
                    "unique names",
                ));
            }
        }
        for text in &config.join {
            host_port("join", text)?;
        }
        let mut join = config.join.clone();
        // Lets all nodes share one configuration, including those that are added later.
        if config.rejoin && join.is_empty() && !initial_members.contains_key(&name) {
            join = std::mem::take(&mut initial_members).into_values().collect();
        }
        if !initial_members.is_empty() && join.is_empty() && !initial_members.contains_key(&name) {
            let names: Vec<&str> = initial_members.keys().map(String::as_str).collect();
            return Err(Mistake::new(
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
        host_port("peer_address", &peer_address)?;
        let others = initial_members
            .iter()
            .filter(|(member, _)| **member != name)
            .map(|(_, address)| address)
            .chain(&join);
        reachable(&peer_address, others.clone())?;
        doubts.extend(listens_to(peer_listen, &peer_address, others).err());
        if initial_members.is_empty() && join.is_empty() {
            initial_members.insert(name.clone(), peer_address.clone());
        }

        let body_bytes_max = within(
            "body_bytes_max",
            config.body_bytes_max.into(),
            0,
            limits::BODY_BYTES_MAX.into(),
        )? as u32;
        let keep_reservations = match config.keep_reservations.as_str() {
            "lease" => KeepReservations::Lease,
            "ttr" => KeepReservations::Ttr,
            other => {
                return Err(Mistake::new(
                    "keep_reservations",
                    quoted(other),
                    "lease or ttr",
                ));
            }
        };
        let reads_local = match config.reads.as_str() {
            "linearizable" => false,
            "local" => true,
            other => {
                return Err(Mistake::new(
                    "reads",
                    quoted(other),
                    "linearizable or local",
                ));
            }
        };
        let log_json = match config.log_format.as_str() {
            "text" => false,
            "json" => true,
            other => return Err(Mistake::new("log_format", quoted(other), "text or json")),
        };
        check_filter(&config.log)?;
        check_user(&config.user)?;

        let heartbeat = within("heartbeat_ms", config.heartbeat_ms, 10, 10_000)?;
        let shortest = within(
            "election_min_ms",
            config.election_min_ms,
            heartbeat * 2,
            60_000,
        )
        .map_err(|mistake| mistake.because("at least twice heartbeat_ms"))?;
        let longest = within(
            "election_max_ms",
            config.election_max_ms,
            shortest + 1,
            120_000,
        )
        .map_err(|mistake| mistake.because("greater than election_min_ms"))?;
        let lease = within(
            "node_lease_ms",
            config.node_lease_ms,
            longest * 2,
            3_600_000,
        )
        .map_err(|mistake| mistake.because("at least twice election_max_ms"))?;
        let safe = within(
            "node_lease_ms",
            lease,
            least_lease(heartbeat, longest),
            3_600_000,
        );
        doubts.extend(safe.err().map(|mistake| {
            mistake.because(
                "a node without a leader disconnects its clients after 0.8 of the lease, and replacing a failed \
                 leader can take twice election_max_ms",
            )
        }));
        let connections = within(
            "connections_max",
            config.connections_max as u64,
            1,
            1_000_000,
        )?;

        let memory_bytes_max = match config.memory_bytes_max {
            0 => memory::available().unwrap_or(MEMORY_BYTES_UNKNOWN),
            said => within("memory_bytes_max", said, MEMORY_BYTES_MIN, i64::MAX as u64)?,
        };
        Ok(Self {
            name,
            data_dir: config.data_dir.clone(),
            listen,
            peer_listen,
            peer_address,
            admin_listen,
            protection,
            api,
            adf,
            push: outgoing::check(config, memory_bytes_max)?,
            initial_members,
            join,
            rejoin: config.rejoin,
            body_bytes_max,
            connections_max: connections as usize,
            memory_bytes_max,
            reads_local,
            keep_reservations,
            node_lease: Duration::from_millis(lease),
            commit_timeout: Duration::from_millis(within(
                "commit_timeout_ms",
                config.commit_timeout_ms,
                100,
                3_600_000,
            )?),
            heartbeat: Duration::from_millis(heartbeat),
            election: (
                Duration::from_millis(shortest),
                Duration::from_millis(longest),
            ),
            disk_low: (
                config.disk_low_bytes,
                within("disk_low_percent", config.disk_low_percent.into(), 0, 90)? as u8,
            ),
            downtime_max: Duration::from_secs(
                within(
                    "downtime_max_hours",
                    config.downtime_max_hours,
                    0,
                    24 * 3650,
                )? * 3600,
            ),
            keepalive: (
                seconds("keepalive_idle_s", config.keepalive_idle_s)?,
                seconds("keepalive_interval_s", config.keepalive_interval_s)?,
                within("keepalive_probes", config.keepalive_probes.into(), 1, 100)? as u32,
            ),
            user_timeout: seconds("user_timeout_s", config.user_timeout_s)?,
            drain_timeout: seconds("drain_timeout_s", config.drain_timeout_s)?,
            user: (!config.user.is_empty()).then(|| config.user.clone()),
            log: config.log.clone(),
            log_json,
            doubts,
        })
    }
}

#[cfg(test)]
mod tests;
