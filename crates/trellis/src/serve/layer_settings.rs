//! Derives the settings of the lower layers from the node's validated settings.

use trellis_beanstalk::{FrontendSettings, KeepAlive};
use trellis_consensus::ConsensusSettings;
use trellis_node::{
    NodeSettings, ReadConsistency,
    cluster::{DiskThreshold, MemberSettings, Seed},
};

use crate::config::settings::Settings;

pub(super) fn frontend_settings(settings: &Settings) -> FrontendSettings {
    let (idle, interval, probes) = settings.keepalive;
    let sizes = settings.sizes();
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
        unsent_reply_bytes_max: sizes.reply_pool_bytes,
        read_ahead_bytes_max: sizes.read_ahead_bytes,
        pipelined_commands_max: sizes.pipelined_commands_max,
        watches_max: sizes.watches_max,
        connections_max: settings.connections_max,
        ..FrontendSettings::new(settings.listen.clone())
    }
}

pub(super) fn node_settings(settings: &Settings) -> NodeSettings {
    NodeSettings {
        cluster_name: settings.cluster_name.clone(),
        node_lease: settings.node_lease,
        keep_reservations: settings.keep_reservations,
        commit_timeout: settings.commit_timeout,
        reads: if settings.reads_local {
            ReadConsistency::Local
        } else {
            ReadConsistency::Linearizable
        },
        body_bytes_max: settings.body_bytes_max,
        connections_max: settings.connections_max,
        body_pool_bytes: settings.sizes().body_pool_bytes,
        remote_body_bytes: settings.sizes().remote_body_bytes,
        remote_reply_bytes_max: settings.sizes().remote_reply_bytes_max,
        drain_timeout: settings.drain_timeout,
        max_downtime: settings.downtime_max,
        election_timeout_max: settings.election.1,
        ..NodeSettings::default()
    }
}

pub(super) fn consensus_settings(settings: &Settings) -> ConsensusSettings {
    let (election_min, election_max) = settings.election;
    ConsensusSettings {
        heartbeat: settings.heartbeat,
        election_min,
        election_max,
        window_bytes: settings.sizes().raft_window_bytes,
        ..ConsensusSettings::default()
    }
}

pub(super) fn member_settings(settings: &Settings) -> MemberSettings {
    let seeds = settings.initial_members.iter();
    let (bytes, percent) = settings.disk_low;
    MemberSettings {
        name: settings.name.clone(),
        listen: settings.peer_listen,
        address: settings.peer_address.clone(),
        initial_members: seeds
            .map(|(name, address)| Seed {
                name: name.clone(),
                address: address.clone(),
            })
            .collect(),
        join: settings.join.clone(),
        rejoin: settings.rejoin,
        disk_threshold: DiskThreshold { bytes, percent },
        jobs_max: settings.sizes().jobs_max,
        default_messages_max: settings.default_max_messages,
        slow_node_delay: settings.slow_node_delay,
        scrub_period: settings.scrub_period,
    }
}
