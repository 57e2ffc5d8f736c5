//! `trellis serve`: runs one node.
//!
//! This module does what precedes the async runtime: it loads the configuration, starts logging, fits the connection
//! limits to memory and file descriptors, binds the ports, switches the user and reads the certificates. [`startup`]
//! then opens storage and runs the node, and [`shutdown`] bounds the time that exiting takes.

pub(crate) mod backups;
mod removed;
pub(crate) mod security;
mod shutdown;
pub(crate) mod signals;
mod socket_activation;
mod startup;
pub(crate) mod storage;
mod systemd;

use std::{fs, io, net::TcpListener, num::NonZero, sync::Arc, thread};

use nix::unistd;
use trellis_beanstalk::{Frontend, FrontendSettings, KeepAlive, Listen};
use trellis_http::{AdfSettings, AdminPort, ApiPort, ApiSettings};

use trellis_service::Capacity;
use trellis_types::limits;

use security::PortSecurity;

use crate::{
    args::ServeArgs,
    config,
    exit::{Exit, Failure},
    settings::{self, Settings},
    telemetry,
};

/// Runs one node until a signal stops it or it fails. The [`Exit`] code of an error identifies the cause.
pub(crate) fn run(args: &ServeArgs) -> Result<(), Failure> {
    if let Some(parent) = args.die_with_parent {
        die_with_parent(parent)?;
    }
    let loaded = config::load(args)?;
    if loaded.config.log_format == "json" {
        telemetry::enable_json();
    }
    let mut settings = Settings::check(&loaded)?;
    let tag = args.die_with_parent.map(|_| settings.name.clone());
    telemetry::init_logging(&settings, tag);
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
    for message in args.ignored_flag_warnings() {
        tracing::warn!("{message}");
    }
    shutdown::install_failure_hooks();
    let descriptors = raise_descriptor_limit();
    let connections = fit_to_memory(settings.memory_bytes_max, settings.connections_max);
    settings.connections_max = fit_to_descriptors(descriptors, connections);

    // Ports and certificates are checked before the data directory is opened, so that an error in them leaves it
    // untouched.
    let sockets = socket_activation::inherited_sockets()?;
    let frontend = if sockets.is_empty() {
        Frontend::bind(frontend_settings(&settings))
    } else {
        tracing::info!("using the service manager's sockets; ignoring `listen` and `port`");
        Frontend::inherit(frontend_settings(&settings), sockets)
    }
    .map_err(|error| Failure::new(Exit::System, format!("{error} (listen)")))?;
    // The clients' Unix sockets were created with the operator's umask. The data directory must be private to this
    // user.
    restrict_umask();
    let bind_failure = |key: &str, address, error: io::Error| {
        let reason = match error.kind() {
            io::ErrorKind::AddrInUse => "another process is using the address".to_owned(),
            _ => error.to_string(),
        };
        let reason = format!("cannot listen on {address}: {reason} ({key})");
        Failure::new(Exit::System, reason)
    };
    let admin = AdminPort::bind(settings.admin_listen)
        .map_err(|error| bind_failure("admin_listen", settings.admin_listen, error))?;
    let api = match &settings.api {
        None => None,
        Some(api) => match ApiPort::bind(api.address) {
            Ok(port) => Some(port),
            Err(error) if api.is_default => {
                let address = api.address;
                tracing::info!(%error, "starting without the HTTP API: cannot listen on {address}; set api_listen to use another address");
                None
            }
            Err(error) => return Err(bind_failure("api_listen", api.address, error)),
        },
    };
    let adf = settings.adf.as_ref().map(|adf| {
        ApiPort::bind(adf.address).map_err(|error| bind_failure("adf_listen", adf.address, error))
    });
    let adf = adf.transpose()?;
    // This listener is dropped at once, and only reports a port conflict early. The node binds the port after opening
    // storage.
    TcpListener::bind(settings.peer_listen)
        .map_err(|error| bind_failure("peer_listen", settings.peer_listen, error))?;
    if let Some(user) = &settings.user {
        become_user(user)?;
    }
    // Certificates and tokens are reloaded later, so they must be readable after the switch of user.
    let security = PortSecurity::open(&settings)?;
    security::warn_if_admin_is_open(&settings);
    let frontend = frontend.with_tls(security.client_handshakes.clone());
    let mut capacity = Capacity::for_memory(settings.memory_bytes_max);
    capacity.connections =
        api_connections(descriptors, settings.connections_max).min(capacity.connections);
    let api = api.map(|port| ApiListener {
        port: security.secure_api(port),
        settings: ApiSettings {
            capacity,
            access: security.api_access.clone(),
            push: Arc::default(),
            hosts: settings
                .api
                .iter()
                .flat_map(|api| api.hosts.clone())
                .collect(),
            price_per_million: settings.api.as_ref().and_then(|api| api.price_per_million),
            sqs: settings
                .api
                .as_ref()
                .map(|api| api.sqs.clone())
                .unwrap_or_default(),
        },
    });
    let adf = adf
        .zip(settings.adf.clone())
        .map(|(port, adf)| AdfListener {
            port,
            settings: ApiSettings {
                capacity,
                access: security.adf_access.clone(),
                push: Arc::default(),
                hosts: adf.hosts,
                price_per_million: None,
                sqs: Default::default(),
            },
            pulls: adf.pulls,
        });

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .worker_threads(worker_threads(
            thread::available_parallelism().map_or(1, NonZero::get),
        ))
        .thread_name("trellis")
        .build()
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;
    let serving = startup::run(Arc::new(settings), frontend, admin, security, (api, adf));
    let result = runtime.block_on(serving);
    shutdown::limit_exit_time(match &result {
        Ok(()) => Exit::Done,
        Err(failure) => failure.exit,
    });
    // The remaining tasks have nothing left to persist, so there is no need to wait for them.
    runtime.shutdown_background();
    if result.is_ok() {
        tracing::info!("stopped");
    }
    result
}

/// The bound port of the HTTP API, and the settings with which it is served.
struct ApiListener {
    port: ApiPort,
    settings: ApiSettings,
}

/// The bound port for Adf.QueueServer clients, and the settings with which it is served.
struct AdfListener {
    port: ApiPort,
    settings: ApiSettings,
    pulls: AdfSettings,
}

/// Makes the files that this process creates from now on accessible only to its user, because jobs are private data.
pub(crate) fn restrict_umask() {
    use rustix::fs::Mode;
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Returns the number of Tokio worker threads: half the cores, rounded up.
///
/// The log, the state store and RocksDB have their own threads, and slow work runs on other threads too. Moving a task
/// between workers costs more than most tasks do.
fn worker_threads(cores: usize) -> usize {
    cores.div_ceil(2)
}

/// The file descriptors that beanstalkd clients must leave for storage, peers and listeners. With a low descriptor
/// limit, half of it is reserved instead.
const RESERVED_DESCRIPTORS: usize = 1_024;

/// Tries to raise the soft limit on file descriptors to the hard limit. Returns the resulting limit, or `None` if it is
/// unlimited.
fn raise_descriptor_limit() -> Option<usize> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    let available = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    available.and_then(|available| usize::try_from(available).ok())
}

/// Lowers `connections_max` so that clients cannot use up the file descriptors. Storage would treat a failure to open a
/// file as a disk failure.
fn fit_to_descriptors(descriptors: Option<usize>, connections_max: usize) -> usize {
    let Some(available) = descriptors else {
        return connections_max;
    };
    let allowed = client_connections(available);
    if allowed < connections_max {
        tracing::info!(
            descriptors = available,
            connections_max = allowed,
            "the connection limit is lower than configured: raise the file descriptor limit (ulimit -n)"
        );
    }
    allowed.min(connections_max)
}

/// Lowers `connections_max` to one connection per 64 KiB of memory.
///
/// An idle connection takes about 8 KiB including its socket, and a busy one three times as much outside the shared
/// budgets. Most of the memory must remain available for jobs.
fn fit_to_memory(bytes: u64, connections_max: usize) -> usize {
    let allowed = crate::memory::share(bytes, 64 * 1024, connections_max);
    if allowed < connections_max {
        tracing::info!(
            memory_bytes = bytes,
            connections_max = allowed,
            "the connection limit is lower than configured: each connection needs 64 KiB of the memory limit"
        );
    }
    allowed
}

/// Returns how many beanstalkd connections fit into `descriptors` after [`RESERVED_DESCRIPTORS`] are set aside.
fn client_connections(descriptors: usize) -> usize {
    descriptors.saturating_sub(RESERVED_DESCRIPTORS.min(descriptors / 2))
}

/// Returns the connection limit of the HTTP API: a quarter of the descriptors that beanstalkd clients leave, up to
/// [`limits::API_CONNECTIONS_MAX`].
fn api_connections(descriptors: Option<usize>, clients: usize) -> usize {
    let remaining = descriptors.map_or(usize::MAX, |available| available.saturating_sub(clients));
    (remaining / 4).min(limits::API_CONNECTIONS_MAX)
}

/// Asks the kernel to send SIGTERM to this process when `parent` exits.
fn die_with_parent(parent: i32) -> Result<(), Failure> {
    use rustix::process::{Signal, getppid, set_parent_process_death_signal};
    let parent_exited = || Failure::new(Exit::System, "the parent process has exited");
    set_parent_process_death_signal(Some(Signal::TERM))
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;
    // The parent may have exited before the signal was requested.
    match getppid() {
        Some(pid) if pid.as_raw_nonzero().get() == parent => Ok(()),
        _ => Err(parent_exited()),
    }
}

/// Switches to the user `name` and that user's groups.
fn become_user(name: &str) -> Result<(), Failure> {
    let to_failure = |reason: String| {
        Failure::new(
            Exit::System,
            format!("cannot switch to user {name}: {reason}"),
        )
    };
    let user = unistd::User::from_name(name)
        .map_err(|error| to_failure(error.to_string()))?
        .ok_or_else(|| to_failure("no such user".to_owned()))?;
    if user.uid == unistd::geteuid() {
        return Ok(());
    }
    let c_name = std::ffi::CString::new(name).map_err(|error| to_failure(error.to_string()))?;
    unistd::initgroups(&c_name, user.gid)
        .and_then(|()| unistd::setgid(user.gid))
        .and_then(|()| unistd::setuid(user.uid))
        .map_err(|error| to_failure(error.to_string()))
}

fn frontend_settings(settings: &Settings) -> FrontendSettings {
    let listen = settings.listen.iter().map(|listen| match listen {
        settings::Listen::Tcp(address) => Listen::Tcp(*address),
        settings::Listen::Tls(address) => Listen::Tls(*address),
        settings::Listen::Unix(path) => Listen::Unix(path.clone()),
    });
    let (idle, interval, probes) = settings.keepalive;
    // A buffer scales with memory, but holds at least four bodies of the maximum size unless that exceeds `max`.
    let buffer = |divisor, max: usize| {
        let bodies = (settings.body_bytes_max as usize).saturating_mul(4);
        crate::memory::share(settings.memory_bytes_max, divisor, max).max(bodies.min(max))
    };
    FrontendSettings {
        allow: settings.security.listen_allow.clone(),
        proxies: settings.security.proxy_protocol_from.clone(),
        body_bytes_max: settings.body_bytes_max,
        keep_alive: KeepAlive {
            idle,
            interval,
            probes,
            user_timeout: settings.user_timeout,
        },
        unsent_reply_bytes_max: buffer(32, limits::UNSENT_REPLY_BYTES_MAX),
        input_bytes_max: buffer(32, limits::PARTIAL_BODY_BYTES_MAX),
        pipelined_commands_max: crate::memory::share(
            settings.memory_bytes_max,
            32 * 1024,
            usize::MAX,
        ),
        watches_max: crate::memory::share(settings.memory_bytes_max, 8 * 1024, usize::MAX),
        large_bodies_bytes_max: buffer(64, limits::LARGE_BODIES_BYTES_MAX),
        ..FrontendSettings::new(listen.collect())
    }
}

/// The `pid` file in the data directory, which holds the ID of the process that uses the directory. Dropping this value
/// removes the file.
struct PidFile(std::path::PathBuf);

impl PidFile {
    fn write(settings: &Settings) -> Result<Self, Failure> {
        let path = settings.data_dir.join("pid");
        fs::write(&path, format!("{}\n", std::process::id())).map_err(|error| {
            Failure::new(
                Exit::DataDir,
                format!("cannot write {}: {error}", path.display()),
            )
        })?;
        Ok(Self(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // A leftover file is harmless, because it is not what locks the directory.
        let _ = fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_threads_are_half_the_cores_rounded_up() {
        assert_eq!([1, 2, 3, 4, 64].map(worker_threads), [1, 1, 2, 2, 32]);
    }

    #[test]
    fn clients_leave_descriptors_for_storage_and_peers() {
        assert_eq!(client_connections(100_000), 98_976);
        assert_eq!(client_connections(1_024), 512);
        assert_eq!(client_connections(0), 0);
        let api = [100_000, 21_024, 1_024].map(|available| {
            api_connections(Some(available), client_connections(available).min(20_000))
        });
        assert_eq!(api, [10_000, 256, 128]);
    }
}
