//! Tests of a [`ClusterContext`] without Raft or tasks.

use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use trellis_queue::{LeaderCommand, Setting};
use trellis_rpc::TcpNetwork;
use trellis_types::IncarnationId;

use super::*;
use crate::{
    MemberSettings, create_context,
    testing::{MemoryDisk, MemoryIdentity},
};

async fn new_context() -> Arc<ClusterContext> {
    let settings = MemberSettings {
        name: "trellis-0".into(),
        listen: ([127, 0, 0, 1], 11301).into(),
        address: "127.0.0.1:11301".into(),
        initial_members: Vec::new(),
        join: Vec::new(),
        rejoin: false,
        disk_threshold: DiskThreshold::default(),
        jobs_max: 1,
        default_messages_max: 0,
        slow_node_delay: Duration::ZERO,
        scrub_period: Duration::ZERO,
    };
    let identity = Arc::new(MemoryIdentity::new(NodeId(1)));
    let disk = Arc::new(MemoryDisk::new(1 << 30));
    let network = Arc::new(TcpNetwork::default());
    create_context(identity, disk, &settings, String::new(), network)
        .await
        .expect("the settings are valid")
}

#[tokio::test]
async fn binding_to_the_same_cluster_again_does_not_end_the_backoff() {
    let context = new_context().await;
    let was_woken = || context.bound_or_invited.notified().now_or_never().is_some();
    context.bind(ClusterId(7)).await.expect("it is not bound");
    assert!(was_woken());
    context.bind(ClusterId(7)).await.expect("the same cluster");
    assert!(!was_woken());
}

/// A data plane that only records why clients are blocked.
#[derive(Default)]
struct BlockRecorder(Mutex<Option<&'static str>>);

impl DataPlaneControl for BlockRecorder {
    fn block_clients(&self, reason: Option<&'static str>) {
        *self.0.lock() = reason;
    }
    fn leader_contact_age(&self) -> Option<Duration> {
        None
    }
    fn is_live(&self, _: NodeId) -> bool {
        false
    }
    fn ping_delay(&self, _: NodeId) -> Option<Duration> {
        None
    }
    fn request_padding(&self, _: Vec<NodeId>) {}
    fn set_slow(&self, _: bool) {}
    fn set_outranked(&self, _: bool) {}
    fn clock_report(&self) -> pb::Clock {
        pb::Clock::default()
    }
    fn on_clock_report(&self, _: NodeId, _: pb::Clock) {}
    fn on_wall_clock(&self, _: NodeId, _: u64, _: Duration) {}
    fn incarnation(&self) -> Option<IncarnationId> {
        None
    }
    fn closed_reason(&self) -> String {
        String::new()
    }
    fn propose(&self, _: Vec<LeaderCommand>) -> BoxFuture<'_, Result<u64, String>> {
        ready(Ok(0)).boxed()
    }
    fn set_initial_settings(&self, _: Vec<Setting>) {}
    fn set_disk_quota(&self, _: u64) {}
    fn set_write_budget(&self, _: u64) {}
    fn refuses_puts(&self) -> bool {
        false
    }
    fn ready_contact_age_max(&self) -> Duration {
        Duration::ZERO
    }
    fn drain_timeout(&self) -> Duration {
        Duration::ZERO
    }

    fn close_frontends(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
    fn drain_clients(&self, _: Duration) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn resume_clients(&self) {}
}

#[tokio::test]
async fn an_update_that_overlaps_a_quarantine_keeps_clients_blocked() {
    let context = new_context().await;
    let recorder = Arc::new(BlockRecorder::default());
    assert!(context.data_plane.set(recorder.clone()).is_ok());
    assert!(
        context
            .faults
            .quarantine_reason
            .set("diverged".into())
            .is_ok()
    );
    recorder.block_clients(Some("quarantined"));
    // This is the last step of an update that began before the quarantine.
    context.update_client_block();
    assert_eq!(*recorder.0.lock(), Some("quarantined"));
}

#[test]
fn a_node_that_has_not_received_its_own_admission_cannot_be_taken_for_a_removed_one() {
    let founder = trellis_consensus::Member {
        id: NodeId(1),
        name: "founder".to_owned(),
        address: "founder:11301".to_owned(),
    };
    let membership = Membership {
        position: Some(trellis_consensus::Position {
            index: 10,
            ..Default::default()
        }),
        members: [(founder.id, founder)].into(),
        ..Membership::default()
    };
    assert_eq!(listing_index(&membership, NodeId(1)), Some(10));
    assert_eq!(listing_index(&membership, NodeId(2)), None);
}
