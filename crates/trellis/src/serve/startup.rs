//! Assembles a node from its parts and runs it until it stops.
//!
//! The admin port and the HTTP listeners start first, so that probes get a response while storage
//! is opened, which can take minutes. They reach the node through `OnceLock` slots, which are
//! filled once it has booted. The beanstalkd frontend starts last.

use std::sync::{Arc, OnceLock};

use prometheus_client::registry::Registry;
use tokio::{runtime::Handle, sync::watch};
use trellis_beanstalk::Frontend;
use trellis_consensus::BuildError;
use trellis_http::{AdfSettings, AdminPort, AdminState, ApiPort, ApiSettings};
use trellis_node::{BootError, BootParts, Environment, Node, boot_with};
use trellis_push::{Push, PushMetrics};
use trellis_service::QueueService;
use trellis_store::OpenStore;

use super::{
    backups::BackupSource,
    control::{NodeControl, run_until_stopped},
    layer_settings::{consensus_settings, member_settings, node_settings},
    memory_probe,
    metrics::MetricsCollector,
    open::{check_can_rejoin, open_store, will_open_empty},
    process::PidFile,
    runtimes,
    scrub::Scrubber,
    security::PortSecurity,
    signals::{Signals, wait_for_stop_signal},
    storage::{DiskIdentity, Volume},
    systemd::SystemdNotifier,
};
use crate::{
    config::settings::Settings,
    exit::{Exit, Failure},
};

/// Opens storage, starts the node and its frontends, and returns when the node has stopped.
/// `requests` is the runtime for work that can run in parallel.
pub(super) async fn run(
    settings: Arc<Settings>,
    frontend: Frontend,
    admin: AdminPort,
    security: PortSecurity,
    (api, adf): (Option<ApiListener>, Option<AdfListener>),
    requests: Handle,
) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let node_slot: Arc<OnceLock<Node>> = Arc::default();
    let (quarantine_sender, quarantine) = watch::channel(None);
    let push: Arc<OnceLock<Push>> = match &api {
        Some(api) => Arc::clone(&api.settings.push),
        None => Arc::default(),
    };
    let control = Arc::new(NodeControl {
        node_slot: Arc::clone(&node_slot),
        push: Arc::clone(&push),
        drain_timeout: settings.drain_timeout,
        settings: Arc::clone(&settings),
        quarantine: quarantine.clone(),
        network: Arc::clone(&security.network),
        verification: Arc::default(),
        rebuild_requested: Arc::default(),
    });
    let backups = BackupSource::new(&settings.data_dir);
    let collector = MetricsCollector {
        name: settings.name.clone(),
        node: Arc::clone(&node_slot),
        push: Arc::clone(&push),
        quarantine: quarantine.clone(),
        runtime: Handle::current(),
        errors: frontend.errors(),
        connections_max: settings.connections_max,
        backups: backups.clone(),
        tls: security.tls_monitors.clone(),
        security: Arc::clone(&security.inspector),
        restricted_clients: frontend.clients(),
        access_file: security.access_file.clone(),
    };
    // The registry is filled only after the node has booted, but the admin port must respond before
    // that.
    let registry_slot = Arc::new(OnceLock::new());
    let view = AdminState {
        name: settings.name.clone(),
        node: Arc::clone(&node_slot),
        quarantine,
        actions: control.clone(),
        backups: Arc::new(backups.clone()),
        registry: Arc::clone(&registry_slot),
        metrics: Arc::new(move || Some(collector.collect())),
        runtime: Handle::current(),
    };
    security
        .secure_admin(admin)
        .start(view)
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;

    if let Some(ApiListener { port, settings }) = api {
        let node = Arc::clone(&node_slot);
        requests.spawn(async move {
            if let Err(error) = port.run(node, settings).await {
                tracing::error!(%error, "the HTTP API listener has stopped");
            }
        });
    }

    if let Some(adf) = adf {
        let node = Arc::clone(&node_slot);
        requests.spawn(async move {
            let running = adf.port.run_adf(node, adf.settings, adf.pulls);
            if let Err(error) = running.await {
                tracing::error!(%error, "the Adf listener has stopped");
            }
        });
    }

    check_can_rejoin(&settings, will_open_empty(&settings.data_dir))?;
    let systemd = SystemdNotifier::from_env();
    let Some(opened) = open_store(&settings, &mut signals, &quarantine_sender, &systemd).await?
    else {
        return Ok(());
    };
    // The check before opening looked only at the directory. An interrupted start may have left a
    // log there that is still empty.
    let is_new = opened.log.last_index().is_none() && opened.state.durable_index().is_none();
    check_can_rejoin(&settings, is_new)?;
    let OpenStore {
        identity: _,
        log,
        state,
        identity_store,
        quarantine_reason,
        lock,
    } = opened;
    let pid_file = PidFile::write(&settings)?;
    let stored_name = Some(identity_store.get().name).filter(|name| !name.is_empty());
    let name = stored_name.as_ref().unwrap_or(&settings.name);
    // A node on a full disk must still start.
    if let Err(error) = trellis_store::write_local_name(&settings.data_dir, name) {
        tracing::warn!(%error, "cannot record the node's name");
    }
    let mut registry = Registry::with_prefix("trellis");
    log.metrics().register(&mut registry);
    state.metrics().register(&mut registry);

    let scrubber = Scrubber::new(
        settings.data_dir.clone(),
        log.clone(),
        Arc::clone(&state),
        &mut registry,
    );
    let volume = Volume {
        scrubber,
        dir: settings.data_dir.clone(),
        log: log.clone(),
        state: Arc::clone(&state),
        quarantine_reason,
    };
    let environment = Environment {
        network: security.network,
        ..Environment::default()
    };
    let parts = BootParts {
        identity: Arc::new(DiskIdentity(identity_store)),
        log,
        state: Arc::clone(&state) as _,
        disk: Arc::new(volume),
        settings: node_settings(&settings),
        consensus: consensus_settings(&settings),
        members: member_settings(&settings),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let node = tokio::select! {
        node = boot_with(environment, parts) => node.map_err(boot_failure)?,
        () = wait_for_stop_signal(&mut signals) => return Ok(()),
    };
    // A single-node cluster can serve at once, but must not report readiness before the client port
    // is open.
    node.set_listening(false);
    memory_probe::install(node.data_plane(), &settings);
    node.cluster().add_inspector(security.inspector);
    node.data_plane().metrics().register(&mut registry);
    let push_metrics = PushMetrics::default();
    push_metrics.register(&mut registry);
    let _ = push.set({
        let _runtime = requests.enter();
        Push::start(node.clone(), settings.push.clone(), push_metrics)
    });
    let price = settings.api.as_ref().and_then(|api| api.price_per_million);
    let service = QueueService::new(Arc::clone(&node_slot), push, price, settings.sizes().http);
    requests.spawn(trellis_service::review_failed_jobs(service.local().clone()));
    requests.spawn(trellis_service::maintain_shares(
        service.clone(),
        node.data_plane().clone(),
        security.access_file,
    ));
    requests.spawn(trellis_sqs::run_move_tasks(service.local().clone()));
    let peer_service = trellis_sqs::PeerService {
        service,
        encrypted_volumes: settings.sqs_encrypted_volumes,
    };
    let peer_api = runtimes::run_on(requests, Arc::new(peer_service));
    node.groups().set_peer_api(peer_api);
    // Only this function sets the slots, so these calls cannot fail.
    let _ = registry_slot.set(registry);
    let _ = node_slot.set(node.clone());
    backups.attach(node.clone(), state);
    tokio::spawn(frontend.run(node.clone()));

    systemd.notify_ready();
    let result = run_until_stopped(&node, &control, &mut signals, &systemd).await;
    systemd.notify_stopping();
    drop((pid_file, lock));
    result
}

/// Converts an error that prevented the node from starting to a message and an exit code.
fn boot_failure(error: BootError) -> Failure {
    let exit = match &error {
        BootError::Members(_) | BootError::NameMismatch { .. } => Exit::Config,
        BootError::Listen { .. } => Exit::System,
        BootError::Consensus(BuildError::UnsupportedLevel(_)) => Exit::Incompatible,
        BootError::Identity(_) | BootError::Consensus(_) => Exit::Disk,
    };
    Failure::new(exit, error.to_string())
}

/// The bound port of the HTTP API, and the settings with which it is served.
pub(super) struct ApiListener {
    pub(super) port: ApiPort,
    pub(super) settings: ApiSettings,
}

/// The bound port for Adf.QueueServer clients, and the settings with which it is served.
pub(super) struct AdfListener {
    pub(super) port: ApiPort,
    pub(super) settings: ApiSettings,
    pub(super) pulls: AdfSettings,
}
