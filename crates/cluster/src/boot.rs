//! Creates a node's [`ClusterContext`], and spawns the membership and maintenance tasks.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU64},
};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tracing::{error, info};
use trellis_consensus::{Consensus, blocking, time};
use trellis_rpc::{BootId, ClusterId, Identity as PeerIdentity, Network, Peers, SharedIdentity};
use trellis_types::manual_link;

use crate::{
    BootError, ClusterContext, ClusterHandle, DataPlaneControl, Disk, Identity, IdentityChange,
    MemberSettings,
    admission::{search::search_for_peers, state::AdmissionState, store::save_changes},
    assessment::{self_check::probe_periodically, state::AssessmentState},
    bootstrap::{alone, plan::BootstrapConfig, replacement::await_initial_members},
    context::format_cluster_id,
    election::{handover::hand_over_while_faulty, task::control_campaigns},
    fault_state::FaultState,
    health::{
        greetings::greet_missing_members, member_table::MemberTable, reports::report_periodically,
    },
    lifecycle::{HandoverState, Stage},
    maintenance::{scrub_schedule::ScrubSchedule, task::run_maintenance},
    membership::reconcile::reconcile_membership,
    slow::task::watch_delays,
    startup::{
        duplicate::watch_duplicates,
        own_port::check_advertised_port,
        task::{start_participating, watch_feature_level, watch_for_removal},
    },
    upgrade::{serving::await_serving_level, tracker::UpgradeTracker},
};

/// Checks the settings against the data directory, and creates the state that the membership tasks
/// share.
pub async fn create_context(
    identity: Arc<dyn Identity>,
    disk: Arc<dyn Disk>,
    settings: &MemberSettings,
    version: String,
    network: Arc<dyn Network>,
) -> Result<Arc<ClusterContext>, BootError> {
    settings.validate()?;
    let cluster = identity.get().cluster.unwrap_or(ClusterId::NONE);
    let (configured, stored) = (settings.name.clone(), identity.get().name);
    if stored.is_empty() {
        let (identity, name) = (identity.clone(), configured.clone());
        blocking(move || identity.update(IdentityChange::Name(name)))
            .await
            .map_err(BootError::Identity)?;
    } else if stored != configured {
        return Err(BootError::NameMismatch { configured, stored });
    }
    let node = identity.get().node;
    let cluster_text = format_cluster_id(identity.get().cluster);
    info!(%node, name = settings.name, cluster = cluster_text, "node");
    let quarantined = disk.quarantine_reason();
    if let Some(reason) = &quarantined {
        error!(
            why = reason,
            "this node is quarantined: it cannot serve clients or become leader until `trellis rebuild` has \
             replaced its state ({})",
            manual_link("docs/operations/troubleshooting.md#a-node-is-quarantined")
        );
    }
    let scrub_schedule = ScrubSchedule::new(node, settings.scrub_period, &disk.scrub_record());
    let now = time::now();
    let peer_identity = PeerIdentity { cluster, node };
    let boot_id = BootId(rand::random_range(1..=u64::MAX));
    let admission = AdmissionState::new(&identity.get(), settings.listen, network.clone());
    Ok(Arc::new(ClusterContext {
        claims_id: AtomicBool::new(false),
        participating_since: OnceLock::new(),
        duplicate_tracker: Mutex::default(),
        verifying: Mutex::default(),
        peers: Peers::with_network(
            SharedIdentity::with_boot_id(peer_identity, boot_id).with_secret(admission.secret),
            network,
        ),
        admission,
        bootstrap: BootstrapConfig {
            id: node,
            name: settings.name.clone(),
            initial_members: settings.initial_members.clone(),
            join: settings.join.clone(),
        },
        address: settings.address.clone(),
        listen: settings.listen,
        port_hint: Mutex::new(None),
        version,
        identity,
        consensus: OnceLock::new(),
        data_plane: OnceLock::new(),
        disk,
        disk_threshold: settings.disk_threshold,
        jobs_max: settings.jobs_max,
        default_messages_max: settings.default_messages_max,
        slow_node_delay: settings.slow_node_delay,
        verdicts: watch::Sender::default(),
        verdicts_at: Mutex::new(now),
        handover: HandoverState::default(),
        scrub_schedule: Mutex::new(scrub_schedule),
        log_history: Mutex::default(),
        catching_up: Mutex::default(),
        catch_up_failures: Mutex::default(),
        commit_wait: Mutex::default(),
        member_table: MemberTable::default(),
        assessment: AssessmentState::default(),
        applied_info: Arc::default(),
        digest_mismatches: AtomicU64::new(0),
        divergence: Mutex::default(),
        faults: FaultState::new(quarantined),
        replaced_by: OnceLock::new(),
        fork_warning: Mutex::new(None),
        separate_cluster: Mutex::new(None),
        bind_lock: tokio::sync::Mutex::new(()),
        bound_or_invited: Notify::new(),
        invited_via: Mutex::new(Vec::new()),
        listening_since: OnceLock::new(),
        calls_from_elsewhere: Mutex::default(),
        waiting_nodes: Mutex::default(),
        rejoin: settings.rejoin,
        numbered_peers: settings.numbered_peers(),
        stage: watch::Sender::new(Stage::Bootstrapping("starting".to_owned())),
        draining: watch::Sender::new(false),
        drain_progress: Mutex::default(),
        has_participated: AtomicBool::new(false),
        waiting_learners: Mutex::new(Vec::new()),
        upgrade: UpgradeTracker::default(),
        change_lock: tokio::sync::Mutex::new(()),

        low_disk_voters: Mutex::default(),
        last_report_ack: Mutex::default(),
        leader_positions: Mutex::default(),
        stage_logged_at: Mutex::new(now),
        started_at: now,
        stall_checked_at: Mutex::new(now),
    }))
}

/// Spawns `peer_server` and the membership and maintenance tasks. Once the node participates in its
/// cluster, `start_data_plane` is called, and `member_task` runs alongside the other tasks of a
/// member.
pub fn start_tasks(
    context: Arc<ClusterContext>,
    consensus: Consensus,
    data_plane: Arc<dyn DataPlaneControl>,
    peer_server: impl Future<Output = Result<(), tonic::transport::Error>> + Send + 'static,
    start_data_plane: impl FnOnce() + Send + 'static,
    member_task: impl Future<Output = ()> + Send + 'static,
) -> ClusterHandle {
    // Both cells are set only here. While they are empty, requests fail with an error that says
    // that the node is starting.
    let _ = context.consensus.set(consensus.clone());
    let _ = context.data_plane.set(data_plane);
    if context.faults.quarantine_reason.get().is_some() {
        context.enforce_quarantine();
    }
    context.update_client_block();

    tokio::spawn(async move {
        if let Err(error) = peer_server.await {
            error!(%error, "the peer listener has failed");
        }
    });
    tokio::spawn(search_for_peers(context.clone()));
    tokio::spawn(save_changes(context.clone()));
    tokio::spawn(run_maintenance(context.clone(), consensus.clone()));
    tokio::spawn(greet_missing_members(context.clone()));
    tokio::spawn(check_advertised_port(context.clone()));
    tokio::spawn({
        let context = context.clone();
        async move {
            if let Err(reason) = start_participating(context.clone(), consensus.clone()).await {
                context.stop(reason);
                return;
            }
            alone::check_at_start(&context).await;
            start_data_plane();
            tokio::join!(
                report_periodically(context.clone(), consensus.clone()),
                reconcile_membership(context.clone(), consensus.clone()),
                watch_delays(context.clone(), consensus.clone()),
                control_campaigns(context.clone(), consensus.clone()),
                watch_feature_level(context.clone(), consensus.clone()),
                await_serving_level(context.clone()),
                watch_duplicates(context.clone()),
                hand_over_while_faulty(context.clone(), consensus.clone()),
                await_initial_members(context.clone()),
                alone::watch_listed_nodes(context.clone()),
                probe_periodically(context.clone()),
                member_task,
                watch_for_removal(context, consensus),
            );
        }
    });
    ClusterHandle(context)
}
