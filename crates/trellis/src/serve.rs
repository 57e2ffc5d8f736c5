//! `trellis serve`: one node, from the first line of its configuration to its last goodbye.

mod assemble;
pub(crate) mod backups;
mod inherited;
mod leave;
pub(crate) mod protect;
mod removed;
pub(crate) mod signals;
pub(crate) mod storage;
mod supervisor;

use std::{fs, io, net::TcpListener, num::NonZero, sync::Arc, thread};

use nix::unistd;
use trellis_beanstalk::{Door, DoorSettings, KeepAlive, Listen};
use trellis_http::{AdfSettings, AdminPort, ApiPort, ApiSettings};

use trellis_service::Capacity;
use trellis_types::limits;

use protect::Guards;

use crate::{
    args::ServeArgs,
    config,
    exit::{Exit, Failure},
    settings::{self, Settings},
    telemetry,
};

/// Runs one node until it is told to stop, or has to.
///
/// # Errors
///
/// Every way in which a node does not start or does not go on; see [`Exit`].
pub(crate) fn run(args: &ServeArgs) -> Result<(), Failure> {
    if let Some(parent) = args.die_with_parent {
        die_with(parent)?;
    }
    let said = config::read(args)?;
    if said.config.log_format == "json" {
        telemetry::speak_json();
    }
    let mut settings = Settings::check(&said)?;
    let tag = args.die_with_parent.map(|_| settings.name.clone());
    telemetry::start(&settings, tag);
    for doubt in &settings.doubts {
        tracing::warn!("{doubt}");
    }
    for line in args.unused_flags() {
        tracing::warn!("{line}");
    }
    leave::on_failure();
    let descriptors = descriptors();
    let connections = within_memory(settings.memory_bytes_max, settings.connections_max);
    settings.connections_max = within(descriptors, connections);

    // Whatever can be refused is refused before anything is written.
    let sockets = inherited::sockets()?;
    let door = if sockets.is_empty() {
        Door::bind(door_settings(&settings))
    } else {
        tracing::info!("using the service manager's sockets; ignoring `listen` and `port`");
        Door::inherit(door_settings(&settings), sockets)
    }
    .map_err(|error| Failure::new(Exit::System, format!("{error} (listen)")))?;
    // Clients' sockets are as the operator's umask wants them; the data folder is for this user alone.
    private();
    let in_use = |key: &str, address, error: io::Error| {
        let why = match error.kind() {
            io::ErrorKind::AddrInUse => "another process is using the address".to_owned(),
            _ => error.to_string(),
        };
        let why = format!("cannot listen on {address}: {why} ({key})");
        Failure::new(Exit::System, why)
    };
    let admin = AdminPort::bind(settings.admin_listen)
        .map_err(|error| in_use("admin_listen", settings.admin_listen, error))?;
    let api = match &settings.api {
        None => None,
        Some(api) => match ApiPort::bind(api.address) {
            Ok(port) => Some(port),
            Err(error) if api.is_default => {
                let address = api.address;
                tracing::info!(%error, "starting without the HTTP API: cannot listen on {address}; set api_listen to use another address");
                None
            }
            Err(error) => return Err(in_use("api_listen", api.address, error)),
        },
    };
    let adf = settings.adf.as_ref().map(|adf| {
        ApiPort::bind(adf.address).map_err(|error| in_use("adf_listen", adf.address, error))
    });
    let adf = adf.transpose()?;
    // Taken for good when storage is open; here only so that a mistake is told in time.
    TcpListener::bind(settings.peer_listen)
        .map_err(|error| in_use("peer_listen", settings.peer_listen, error))?;
    if let Some(user) = &settings.user {
        become_user(user)?;
    }
    // Read again later, so the user that this process is by now has to be able to.
    let guards = Guards::open(&settings)?;
    protect::warn_of_open_ports(&settings);
    let door = door.secured(guards.clients.clone());
    let mut capacity = Capacity::for_memory(settings.memory_bytes_max);
    capacity.connections =
        api_connections(descriptors, settings.connections_max).min(capacity.connections);
    let api = api.map(|port| Api {
        port: guards.secure(port),
        settings: ApiSettings {
            capacity,
            access: guards.api.clone(),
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
    let adf = adf.zip(settings.adf.clone()).map(|(port, adf)| Adf {
        port,
        settings: ApiSettings {
            capacity,
            access: guards.adf.clone(),
            push: Arc::default(),
            hosts: adf.hosts,
            price_per_million: None,
            sqs: Default::default(),
        },
        pulls: adf.pulls,
    });

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .worker_threads(workers(
            thread::available_parallelism().map_or(1, NonZero::get),
        ))
        .thread_name("trellis")
        .build()
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;
    let running = assemble::run(Arc::new(settings), door, admin, guards, (api, adf));
    let result = runtime.block_on(running);
    leave::within_bounds(match &result {
        Ok(()) => Exit::Done,
        Err(ended) => ended.exit,
    });
    // Tasks that are still there hold nothing that is not on disk.
    runtime.shutdown_background();
    if result.is_ok() {
        tracing::info!("stopped");
    }
    result
}

/// The HTTP API of a node that has one.
struct Api {
    port: ApiPort,
    settings: ApiSettings,
}

/// The port for clients of Adf.QueueServer, of a node that has one.
struct Adf {
    port: ApiPort,
    settings: ApiSettings,
    pulls: AdfSettings,
}

/// What this process makes from now on is for its own user alone: jobs are private.
pub(crate) fn private() {
    use rustix::fs::Mode;
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Threads that run tasks on a machine with `cores`: half as many. Log, state and RocksDB's own work
/// have threads beside them, and every hand-over from one worker to another costs more than most
/// tasks do; what may take long goes to other threads anyway.
fn workers(cores: usize) -> usize {
    cores.div_ceil(2)
}

/// Descriptors beside those of clients: files of storage, peers, listeners.
const DESCRIPTORS_BESIDE: usize = 1_024;

/// Raises the number of descriptors to what the system lets this process have; `None` is without end.
fn descriptors() -> Option<usize> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    let have = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    have.and_then(|have| usize::try_from(have).ok())
}

/// How many connections may be allowed: storage that is refused a descriptor is storage that failed, so clients must
/// not be able to use them up.
fn within(descriptors: Option<usize>, connections_max: usize) -> usize {
    let Some(have) = descriptors else {
        return connections_max;
    };
    let allowed = connections_for(have);
    if allowed < connections_max {
        tracing::info!(
            descriptors = have,
            connections_max = allowed,
            "the connection limit is lower than configured: raise the file descriptor limit (ulimit -n)"
        );
    }
    allowed.min(connections_max)
}

/// How many beanstalkd connections fit. An idle one takes about 8 KiB with its socket, and a busy one three times as
/// much outside the shared budgets, but jobs may use most of the memory.
fn within_memory(bytes: u64, connections_max: usize) -> usize {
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

/// Connections that leave enough of `descriptors` for everything else.
fn connections_for(descriptors: usize) -> usize {
    descriptors.saturating_sub(DESCRIPTORS_BESIDE.min(descriptors / 2))
}

/// Connections of the HTTP API: a quarter of the descriptors that beanstalkd clients leave.
fn api_connections(descriptors: Option<usize>, clients: usize) -> usize {
    let left = descriptors.map_or(usize::MAX, |have| have.saturating_sub(clients));
    (left / 4).min(limits::API_CONNECTIONS_MAX)
}

/// Ends this process when its parent ends.
fn die_with(parent: i32) -> Result<(), Failure> {
    use rustix::process::{Signal, getppid, set_parent_process_death_signal};
    let orphan = || Failure::new(Exit::System, "the parent process has exited");
    set_parent_process_death_signal(Some(Signal::TERM))
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;
    // It may have ended before we asked to be told.
    match getppid() {
        Some(pid) if pid.as_raw_nonzero().get() == parent => Ok(()),
        _ => Err(orphan()),
    }
}

/// Gives up this user's rights for those of `name`, and of its groups.
fn become_user(name: &str) -> Result<(), Failure> {
    let failed =
        |why: String| Failure::new(Exit::System, format!("cannot switch to user {name}: {why}"));
    let user = unistd::User::from_name(name)
        .map_err(|error| failed(error.to_string()))?
        .ok_or_else(|| failed("no such user".to_owned()))?;
    if user.uid == unistd::geteuid() {
        return Ok(());
    }
    let c_name = std::ffi::CString::new(name).map_err(|error| failed(error.to_string()))?;
    unistd::initgroups(&c_name, user.gid)
        .and_then(|()| unistd::setgid(user.gid))
        .and_then(|()| unistd::setuid(user.uid))
        .map_err(|error| failed(error.to_string()))
}

fn door_settings(settings: &Settings) -> DoorSettings {
    let listen = settings.listen.iter().map(|listen| match listen {
        settings::Listen::Tcp(address) => Listen::Tcp(*address),
        settings::Listen::Tls(address) => Listen::Tls(*address),
        settings::Listen::Unix(path) => Listen::Unix(path.clone()),
    });
    let (idle, interval, probes) = settings.keepalive;
    let buffer = |divisor, max: usize| {
        let bodies = (settings.body_bytes_max as usize).saturating_mul(4);
        crate::memory::share(settings.memory_bytes_max, divisor, max).max(bodies.min(max))
    };
    DoorSettings {
        allow: settings.protection.listen_allow.clone(),
        proxies: settings.protection.proxy_protocol_from.clone(),
        body_bytes_max: settings.body_bytes_max,
        keep_alive: KeepAlive {
            idle,
            interval,
            probes,
            user_timeout: settings.user_timeout,
        },
        owed_bytes_max: buffer(32, limits::OWED_BYTES_MAX),
        arriving_bytes_max: buffer(32, limits::ARRIVING_BYTES_MAX),
        pipelined_commands_max: crate::memory::share(
            settings.memory_bytes_max,
            32 * 1024,
            usize::MAX,
        ),
        watches_max: crate::memory::share(settings.memory_bytes_max, 8 * 1024, usize::MAX),
        large_bodies_bytes_max: buffer(64, limits::LARGE_BODIES_BYTES_MAX),
        ..DoorSettings::on(listen.collect())
    }
}

/// The file that says which process serves a data folder, for as long as it does.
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
        // A file that stays names a process that is gone; nobody trusts it alone.
        let _ = fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_the_cores_run_tasks_and_one_always_does() {
        assert_eq!([1, 2, 3, 4, 64].map(workers), [1, 1, 2, 2, 32]);
    }

    #[test]
    fn clients_leave_descriptors_for_storage_and_peers() {
        assert_eq!(connections_for(100_000), 98_976);
        assert_eq!(connections_for(1_024), 512);
        assert_eq!(connections_for(0), 0);
        let api = [100_000, 21_024, 1_024]
            .map(|have| api_connections(Some(have), connections_for(have).min(20_000)));
        assert_eq!(api, [10_000, 256, 128]);
    }
}
