//! `trellis serve`: runs one node.
//!
//! This module does what precedes the async runtime: it loads the configuration, starts logging,
//! fits the connection limits to memory and file descriptors, binds the ports, switches the user
//! and reads the certificates. [`startup`] then opens storage and runs the node, and [`shutdown`]
//! bounds the time that exiting takes.

mod backups;
mod control;
mod layer_settings;
pub(crate) mod limits;
mod memory_probe;
mod metrics;
mod open;
pub(crate) mod process;
mod removed;
pub(crate) mod runtimes;
mod scrub;
pub(crate) mod security;
mod shutdown;
pub(crate) mod signals;
mod socket_activation;
pub(crate) mod socket_store;
mod startup;
pub(crate) mod storage;
pub(crate) mod systemd;

use std::{io, net::TcpListener, sync::Arc};

use trellis_beanstalk::Frontend;
use trellis_http::{AdminPort, ApiPort, ApiSettings};

use crate::{
    args::ServeArgs,
    config::{self, settings::Settings},
    exit::{Exit, Failure},
    telemetry,
};
use layer_settings::frontend_settings;
use limits::{api_connections, fit_to_descriptors, fit_to_memory, raise_descriptor_limit};
use process::{become_user, die_with_parent, restrict_umask};
use runtimes::Runtimes;
use security::PortSecurity;
use startup::{AdfListener, ApiListener};

/// Runs one node until a signal stops it or it fails. The [`Exit`] code of an error identifies the
/// cause.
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
    telemetry::init_logging(&settings.log, settings.log_json, tag);
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
    for message in settings.notices() {
        tracing::warn!("{message}");
    }
    for message in args.ignored_flag_warnings() {
        tracing::warn!("{message}");
    }
    shutdown::install_failure_hooks();
    let descriptors = raise_descriptor_limit();
    let connections = fit_to_memory(settings.memory_bytes_max, settings.connections_max);
    settings.connections_max = fit_to_descriptors(descriptors, connections);
    settings
        .sizes()
        .socket_limits(settings.connections_max)
        .install();

    // Ports and certificates are checked before the data directory is opened, so that an error in
    // them leaves it untouched.
    let sockets = socket_activation::inherited_sockets()?;
    let frontend = if sockets.is_empty() {
        Frontend::bind(frontend_settings(&settings))
    } else {
        tracing::info!("using the service manager's sockets; ignoring `listen` and `port`");
        Frontend::inherit(frontend_settings(&settings), sockets)
    }
    .map_err(|error| Failure::new(Exit::System, format!("{error} (listen)")))?;
    // The clients' Unix sockets were created with the operator's umask. The data directory must be
    // private to this user.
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
    // This listener is dropped at once, and only reports a port conflict early. The node binds the
    // port after opening storage.
    TcpListener::bind(settings.peer_listen)
        .map_err(|error| bind_failure("peer_listen", settings.peer_listen, error))?;
    if let Some(user) = &settings.user {
        become_user(user)?;
        // Linux clears the parent-death signal when the user or group changes.
        if let Some(parent) = args.die_with_parent {
            die_with_parent(parent)?;
        }
    }
    // Certificates and tokens are reloaded later, so they must be readable after the switch of
    // user.
    let security = PortSecurity::open(&settings)?;
    for message in security.ineffective_rights(&settings) {
        tracing::warn!("{message}");
    }
    let frontend = frontend
        .with_tls(security.client_handshakes.clone())
        .with_access(security.client_access.clone());
    let mut capacity = settings.sizes().http;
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

    trellis_node::time::align_timers();
    let runtimes = Runtimes::start()?;
    let frontend = frontend.with_tls_runtime(runtimes.requests());
    let serving = startup::run(
        Arc::new(settings),
        frontend,
        admin,
        security,
        (api, adf),
        runtimes.requests(),
    );
    let result = runtimes.consensus.block_on(serving);
    shutdown::limit_exit_time(match &result {
        Ok(()) => Exit::Done,
        Err(failure) => failure.exit,
    });
    // The remaining tasks have nothing left to persist, so there is no need to wait for them.
    runtimes.shutdown_background();
    if result.is_ok() {
        tracing::info!("stopped");
    }
    result
}
