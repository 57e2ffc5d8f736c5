//! Tests of the scheduler's decisions.

use trellis_types::TubeName;

use super::*;

const MINUTE: i64 = 60;

fn every_minute(missed: MissedRunPolicy, now: i64) -> Schedule {
    let timing = Timing::cron("* * * * *", "UTC").expect("a valid expression");
    let queue = TubeName::default_tube();
    Schedule::new(timing, &queue, MessageTemplate::new(b"1", 0), missed, now).expect("a schedule")
}

/// Checks the schedule every second from `from` to `to`. Returns the number of messages sent
/// and the final schedule.
fn simulate(mut schedule: Schedule, from: i64, to: i64) -> (u32, Schedule) {
    let mut sent = 0;
    for now in from..=to {
        while let Some(update) = due_update(&schedule, now) {
            sent += u32::from(update.sends_message);
            schedule = update.schedule;
        }
    }
    (sent, schedule)
}

#[test]
fn each_run_sends_one_message() {
    let (sent, schedule) = simulate(every_minute(MissedRunPolicy::Once, 0), 0, 60 * MINUTE);
    assert_eq!(sent, 60);
    assert_eq!(schedule.next, Some(61 * MINUTE));
}

#[test]
fn a_missed_run_is_reported_for_an_hour_though_later_runs_are_punctual() {
    let (_, punctual) = simulate(every_minute(MissedRunPolicy::Once, 0), 0, 10 * MINUTE);
    assert!(!punctual.has_missed_run(12 * MINUTE));
    assert!(punctual.has_missed_run(12 * MINUTE + 1));
    let (_, recovered) = simulate(punctual, 20 * MINUTE, 79 * MINUTE);
    assert!(recovered.has_missed_run(79 * MINUTE));
    assert!(!recovered.has_missed_run(80 * MINUTE));
}

#[test]
fn runs_missed_during_an_outage_are_merged_or_skipped() {
    let restart = 60 * MINUTE + 30;
    let (sent, schedule) = simulate(every_minute(MissedRunPolicy::Once, 0), restart, restart);
    assert_eq!((sent, schedule.next), (1, Some(61 * MINUTE)));
    assert_eq!(schedule.last.map(|last| last.missed), Some(59));

    // The run that was due 30 s ago does not count as missed, so it sends a message.
    let (sent, schedule) = simulate(every_minute(MissedRunPolicy::Skip, 0), restart, restart);
    assert_eq!((sent, schedule.next), (1, Some(61 * MINUTE)));
}

#[test]
fn a_paused_schedule_sends_nothing() {
    let mut schedule = every_minute(MissedRunPolicy::Once, 0);
    schedule.paused = true;
    assert_eq!(due_update(&schedule, 10 * MINUTE), None);
}

#[test]
fn a_wrong_next_run_time_is_corrected() {
    let mut schedule = every_minute(MissedRunPolicy::Once, 0);
    assert_eq!(with_corrected_next(&schedule, 10), None);
    schedule.next = Some(5 * MINUTE);
    let corrected_schedule = with_corrected_next(&schedule, 10).expect("a corrected time");
    assert_eq!(corrected_schedule.next, Some(MINUTE));
}

#[test]
fn a_clock_that_was_set_back_sends_nothing_twice() {
    let (_, schedule) = simulate(every_minute(MissedRunPolicy::Once, 0), 0, 60 * MINUTE);
    let earlier = 30 * MINUTE;
    let schedule = with_corrected_next(&schedule, earlier).unwrap_or(schedule);
    let (sent, _) = simulate(schedule, earlier, 60 * MINUTE);
    assert_eq!(sent, 0);
}

#[test]
fn a_step_back_and_its_correction_repeat_no_run() {
    let start = 30_000_000 * MINUTE;
    let ran_at = start + MINUTE;
    let (_, schedule) = simulate(every_minute(MissedRunPolicy::Once, start), start, ran_at);
    for step in [10 * MINUTE, 90 * 24 * 60 * MINUTE] {
        let set_back =
            with_corrected_next(&schedule, ran_at - step).unwrap_or_else(|| schedule.clone());
        let (_, set_back) = simulate(set_back, ran_at - step, ran_at - step + MINUTE);
        let (sent, corrected) = simulate(set_back, ran_at + 10, ran_at + 20);
        assert_eq!((sent, corrected.next), (0, Some(ran_at + MINUTE)));
    }
}
