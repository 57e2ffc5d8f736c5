//! Tests of the estimate of cluster time, and of the start of a leader's clock.

use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn after_base(clock: &ClusterClock, ms: u64) -> Instant {
    clock.base + Duration::from_millis(ms)
}

#[test]
fn a_delayed_ping_is_ignored_and_old_samples_expire() {
    let clock = ClusterClock::default();
    assert_eq!(
        clock.estimate_at(after_base(&clock, 0)),
        None,
        "there is no estimate before the first ping"
    );
    clock.on_ping(Timestamp(10_000), None, after_base(&clock, 100));
    // This ping was delayed by 70 ms more than the first.
    clock.on_ping(Timestamp(10_200), None, after_base(&clock, 370));
    assert_eq!(
        clock.estimate_at(after_base(&clock, 500)),
        Some(Timestamp(10_400))
    );
    // The leader's clock now runs 70 ms behind the first offset. After 50 more pings, that
    // offset has expired.
    for step in 1..=50 {
        clock.on_ping(
            Timestamp(10_200 + step * 100),
            None,
            after_base(&clock, 370 + step * 100),
        );
    }
    assert_eq!(
        clock.estimate_at(after_base(&clock, 5_370)),
        Some(Timestamp(15_200))
    );
}

#[test]
fn a_new_leader_continues_from_the_freshest_estimate() {
    let clock = ClusterClock::default();
    clock.on_ping(Timestamp(50_000), None, after_base(&clock, 0));
    clock.peer_readings.lock().insert(
        NodeId(2),
        (
            ClockReading {
                cluster_time: Some(Timestamp(52_100)),
                last_ping: Timestamp(52_000),
                wall_ms: 9,
                ..ClockReading::default()
            },
            after_base(&clock, 1_000),
        ),
    );
    let (leader_clock, start) =
        clock.start_leader_clock(Timestamp(51_000), 2, DAY, after_base(&clock, 1_500));
    assert_eq!(start, ClockStart::Warm);
    assert_eq!(
        leader_clock.now(after_base(&clock, 1_500)),
        Timestamp(52_600)
    );
    assert_eq!(
        leader_clock.now(after_base(&clock, 2_500)),
        Timestamp(53_600)
    );
}

#[test]
fn a_new_leader_with_an_estimate_ignores_its_wall_clock() {
    let hour = 3_600_000;
    for wall_ms in [0, 50_000, 1_000 * hour] {
        let clock = ClusterClock::new(WallClock::new(move || wall_ms));
        clock.on_ping(Timestamp(50_000), None, after_base(&clock, 0));
        let (leader_clock, start) =
            clock.start_leader_clock(Timestamp(50_000), 2, DAY, after_base(&clock, 10));
        assert_eq!(start, ClockStart::Warm);
        assert_eq!(leader_clock.now(after_base(&clock, 10)), Timestamp(50_010));
    }
}

#[test]
fn a_new_leader_never_starts_before_the_last_entry() {
    let clock = ClusterClock::default();
    clock.on_ping(Timestamp(50_000), None, after_base(&clock, 0));
    let (leader_clock, _) =
        clock.start_leader_clock(Timestamp(70_000), 2, DAY, after_base(&clock, 10));
    assert_eq!(leader_clock.now(after_base(&clock, 10)), Timestamp(70_000));
}

#[test]
fn an_estimate_follows_a_leader_that_was_suspended() {
    let clock = ClusterClock::default();
    clock.on_ping(Timestamp(10_000), Some(500_000), after_base(&clock, 0));
    let minute_later = after_base(&clock, 60_000);
    clock.on_ping(Timestamp(10_200), Some(560_000), minute_later);
    assert_eq!(clock.estimate_at(minute_later), Some(Timestamp(10_200)));
}

#[test]
fn a_later_checkpoint_limits_the_estimate_of_an_isolated_node() {
    let isolated = ClockReading {
        cluster_time: Some(Timestamp(900_000)),
        last_ping: Timestamp(10_000),
        ..ClockReading::default()
    };
    let restarted = ClockReading {
        checkpoint: Some(ClockCheckpoint {
            cluster_time: 20_000,
            wall_ms: 895_000,
        }),
        wall_ms: 900_000,
        ..ClockReading::default()
    };
    assert_eq!(
        warm_start_time(&[isolated, restarted], Timestamp(21_000)),
        Some(Timestamp(25_000))
    );
}

#[test]
fn a_cold_start_does_not_take_the_lag_of_cluster_time_for_downtime() {
    let wall_ms = 90 * to_ms(DAY);
    let clock = ClusterClock::new(WallClock::new(move || wall_ms));
    let start_after = |last_timestamp| {
        let (started, _) = clock.start_leader_clock(Timestamp(last_timestamp), 1, DAY, clock.base);
        started.now(clock.base).0
    };
    assert_eq!(start_after(0), wall_ms, "a new cluster");
    assert_eq!(start_after(50_000), 50_000, "no checkpoint");
    clock.set_checkpoint(Some(ClockCheckpoint {
        cluster_time: 60_000,
        wall_ms: wall_ms - 3_000,
    }));
    assert_eq!(start_after(50_000), 63_000);
}

#[test]
fn a_starting_node_with_two_readings_keeps_the_calendar_of_its_peer() {
    let true_ms = 90 * to_ms(DAY);
    let clock = ClusterClock::new(WallClock::new(move || true_ms));
    clock.set_peers([NodeId(1), NodeId(2)].into());
    let slow_peer = ClockReading {
        wall_ms: true_ms - 600_000,
        calendar_ms: Some(true_ms),
        ..ClockReading::default()
    };
    clock.record_reading(NodeId(1), slow_peer);
    clock.on_ping(Timestamp(50_000), None, clock.base);
    assert_eq!(clock.calendar_ms(), true_ms);
}
