//! Tests that timers stay accurate when a restarted node becomes the leader after an hour without
//! log entries. The last timestamp in the log is then an hour old, so the leader must use the
//! estimates of cluster time.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use trellis_harness::{
    WAIT_TIMEOUT,
    client::{Client, POLL, RESERVE, delete, put_with},
    data_planes::{Cluster, eventually},
};
use trellis_types::NodeId;

/// The idle time. It is an hour in optimized builds (`tests/run soak`), and less in debug builds,
/// where that would take a minute of real time.
const IDLE: Duration = if cfg!(debug_assertions) {
    Duration::from_secs(180)
} else {
    Duration::from_secs(3_600)
};
/// How late a timer may fire. On tokio's paused clock, only sleeps and timeouts take time.
const LATENESS_MAX: Duration = Duration::from_millis(200);

/// A cluster that has been idle for [`IDLE`]. Job 1 is reserved and job 2 is delayed, both for
/// about another half minute.
struct IdleCluster {
    cluster: Cluster,
    /// A client of the leader that has reserved job 1.
    holder: Client,
    leader: u64,
    /// A follower that has no client.
    follower: u64,
    /// The earliest time, on the test's clock, at which job 1 may become ready. The next field is
    /// the same for job 2.
    ttr_ends_at: Instant,
    delay_ends_at: Instant,
}

const TTR: Duration = IDLE.saturating_add(Duration::from_secs(25));
const DELAY: Duration = IDLE.saturating_add(Duration::from_secs(30));

async fn idle_for_an_hour() -> IdleCluster {
    let cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let holder = cluster.client(leader);
    let seconds = |time: Duration| time.as_secs() as u32;
    assert_eq!(
        holder.call(put_with("held", 0, seconds(TTR))).await,
        "inserted 1"
    );
    let ttr_ends_at = Instant::now() + TTR;
    assert_eq!(holder.call(RESERVE).await, "reserved 1 held");
    let delay_ends_at = Instant::now() + DELAY;
    let delayed = put_with("delayed", seconds(DELAY), 60);
    assert_eq!(holder.call(delayed).await, "inserted 2");

    let before = cluster.node(leader).consensus.last_log();
    sleep(IDLE).await;
    let after = cluster.node(leader).consensus.last_log();
    assert_eq!(after, before, "an idle cluster writes nothing");
    IdleCluster {
        cluster,
        holder,
        leader,
        follower,
        ttr_ends_at,
        delay_ends_at,
    }
}

impl IdleCluster {
    async fn transfer_leadership_to(&self, target: u64) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut last_result = String::new();
        loop {
            let leader = self.cluster.leader().await;
            if leader == target {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "{last_result}: {:?}",
                self.cluster.roles()
            );
            // The transfer is refused while the target lags, or if the leader has changed.
            let consensus = &self.cluster.node(leader).consensus;
            last_result = format!("{:?}", consensus.transfer_leader(NodeId(target)).await);
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Checks that the TTR and the delay end neither early nor late.
    async fn assert_timers_fire_on_time(self) {
        let Self {
            mut cluster,
            holder,
            ttr_ends_at,
            delay_ends_at,
            ..
        } = self;
        assert!(
            Instant::now() < ttr_ends_at,
            "the TTR ended before the check could start"
        );
        let node = cluster.follower().await;
        let worker = cluster.client(node);
        assert_eq!(worker.call(POLL).await, "TimedOut", "not early");
        for (due_at, expected) in [
            (ttr_ends_at, "reserved 1 held"),
            (delay_ends_at, "reserved 2 delayed"),
        ] {
            assert_eq!(worker.call(RESERVE).await, expected);
            let now = Instant::now();
            // Cluster time has whole milliseconds, so each change of leader may add a rounding
            // error.
            let early = due_at.saturating_duration_since(now);
            assert!(
                early < Duration::from_millis(50),
                "{expected}: {early:?} early"
            );
            let late = now.saturating_duration_since(due_at);
            assert!(late < LATENESS_MAX, "{expected}: {late:?} late");
            let id = expected.split(' ').nth(1).and_then(|id| id.parse().ok());
            assert_eq!(worker.call(delete(id.expect("an id"))).await, "Deleted");
        }
        drop(holder);
        cluster.wait_for_convergence().await;
        cluster.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn timers_stay_on_time_when_a_restarted_node_leads_after_an_idle_hour() {
    let mut idle = idle_for_an_hour().await;
    let restarted = idle.follower;
    let dead = idle.cluster.kill(restarted).await;
    idle.cluster.restart(restarted, dead).await;
    idle.cluster.wait_until_serving(restarted).await;
    idle.transfer_leadership_to(restarted).await;
    idle.assert_timers_fire_on_time().await;
}

/// The hardest case: the new leader has received no ping since it started, and the last entry in
/// the log is an hour old.
#[tokio::test(start_paused = true)]
async fn a_leader_that_has_received_no_ping_uses_the_estimates_of_its_voters() {
    let mut idle = idle_for_an_hour().await;
    let restarted = idle.follower;
    let dead = idle.cluster.kill(restarted).await;
    idle.cluster.peers.isolate(NodeId(restarted));
    let last = idle.cluster.node(idle.leader).consensus.last_log();
    idle.cluster.restart(restarted, dead).await;
    eventually("restarted node with the whole log", || {
        let reached = idle.cluster.node(restarted).consensus.last_log();
        let end = idle.cluster.node(idle.leader).consensus.last_log();
        assert_eq!(end, last, "nothing was written meanwhile");
        if reached == end {
            Ok(())
        } else {
            Err(format!("{reached:?} of {end:?}"))
        }
    })
    .await;
    // Slow syncs delay the start of the term after the votes have arrived. The leader must add that
    // delay to the clock readings in the votes.
    let delay_syncs = |time| {
        idle.cluster
            .nodes
            .values()
            .for_each(|node| node.log.delay_syncs(time))
    };
    delay_syncs(Duration::from_millis(250));
    idle.transfer_leadership_to(restarted).await;
    delay_syncs(Duration::ZERO);
    idle.cluster.heal();
    idle.cluster.wait_until_serving(restarted).await;
    idle.assert_timers_fire_on_time().await;
}
