//! Tests of the scheduler's decisions.

use trellis_types::TubeName;

use super::*;

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
/// Midnight in UTC on 2027-03-26. Two days later, the clocks in Berlin go forward.
const START: i64 = 20_903 * DAY;

fn every_minute(missed: MissedRunPolicy, now: i64) -> Schedule {
    let timing =
        Timing::cron("* * * * *", "UTC", &ZoneRules::default()).expect("a valid expression");
    let queue = TubeName::default_tube();
    Schedule::new(
        timing,
        &queue,
        MessageTemplate::new(b"1", 0),
        missed,
        now,
        &ZoneRules::default(),
    )
    .expect("a schedule")
}

/// Checks the schedule every second from `from` to `to`. Returns the number of messages sent
/// and the final schedule.
fn simulate(mut schedule: Schedule, from: i64, to: i64) -> (u32, Schedule) {
    let mut sent = 0;
    for now in from..=to {
        while let Some(update) = due_update(&schedule, now, &ZoneRules::default()) {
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
    assert_eq!(
        due_update(&schedule, 10 * MINUTE, &ZoneRules::default()),
        None
    );
}

#[test]
fn a_wrong_next_run_time_is_corrected() {
    let mut schedule = every_minute(MissedRunPolicy::Once, 0);
    assert_eq!(
        with_corrected_next(&schedule, 10, &ZoneRules::default()),
        None
    );
    schedule.next = Some(5 * MINUTE);
    let corrected_schedule =
        with_corrected_next(&schedule, 10, &ZoneRules::default()).expect("a corrected time");
    assert_eq!(corrected_schedule.next, Some(MINUTE));
}

#[test]
fn a_clock_that_was_set_back_sends_nothing_twice() {
    let (_, schedule) = simulate(every_minute(MissedRunPolicy::Once, 0), 0, 60 * MINUTE);
    let earlier = 30 * MINUTE;
    let schedule =
        with_corrected_next(&schedule, earlier, &ZoneRules::default()).unwrap_or(schedule);
    let (sent, _) = simulate(schedule, earlier, 60 * MINUTE);
    assert_eq!(sent, 0);
}

#[test]
fn a_step_back_and_its_correction_repeat_no_run() {
    let start = 30_000_000 * MINUTE;
    let ran_at = start + MINUTE;
    let (_, schedule) = simulate(every_minute(MissedRunPolicy::Once, start), start, ran_at);
    for step in [10 * MINUTE, 90 * 24 * 60 * MINUTE] {
        let set_back = with_corrected_next(&schedule, ran_at - step, &ZoneRules::default())
            .unwrap_or_else(|| schedule.clone());
        let (_, set_back) = simulate(set_back, ran_at - step, ran_at - step + MINUTE);
        let (sent, corrected) = simulate(set_back, ran_at + 10, ran_at + 20);
        assert_eq!((sent, corrected.next), (0, Some(ran_at + MINUTE)));
    }
}

/// Rules by which every zone is this many minutes ahead of UTC.
fn ahead(minutes: i32) -> ZoneRules {
    ZoneRules::with_offsets(move |_| Some(minutes * 60))
}

/// Creates a schedule in Berlin that skips missed runs, so that a late run would be lost.
fn in_berlin(cron: &str, now: i64, rules: &ZoneRules) -> Schedule {
    let timing = Timing::cron(cron, "Europe/Berlin", rules).expect("a valid expression");
    let queue = TubeName::default_tube();
    let message = MessageTemplate::default();
    Schedule::new(timing, &queue, message, MissedRunPolicy::Skip, now, rules).expect("a schedule")
}

/// Does what a leader with these rules does at `now`, and returns the number of messages.
fn lead(schedule: &mut Schedule, now: i64, rules: &ZoneRules) -> i64 {
    let mut sent = 0;
    loop {
        if let Some(update) = due_update(schedule, now, rules) {
            sent += i64::from(update.sends_message);
            *schedule = update.schedule;
        } else if let Some(corrected) = with_corrected_next(schedule, now, rules) {
            *schedule = corrected;
        } else {
            return sent;
        }
    }
}

#[test]
fn each_time_runs_once_a_day_while_leaders_with_different_rules_alternate() {
    for (cron, per_day) in [
        ("0 9 * * *", 1),
        ("30 2 * * *", 1),
        ("0 9,10 * * *", 2),
        ("*/20 9-10 * * *", 6),
    ] {
        for other in [0, 60, 90, 180] {
            for term in [10 * MINUTE, 50 * MINUTE, 7 * HOUR] {
                let leaders = [ZoneRules::default(), ahead(other)];
                // No leader has a run between 18:00 and 22:00 UTC.
                let start = START - 4 * HOUR;
                let mut schedule = in_berlin(cron, start, &leaders[0]);
                for day in 0..4 {
                    let times = (start + day * DAY..start + (day + 1) * DAY).step_by(600);
                    let sent = times.map(|now| {
                        let rules = &leaders[usize::from(now / term % 2 == 1)];
                        lead(&mut schedule, now, rules)
                    });
                    let sent: i64 = sent.sum();
                    assert_eq!(sent, per_day, "{cron}, {other}, {term}, day {day}");
                }
                assert_eq!(schedule.missed_at, None, "{cron}, {other}, {term}");
            }
        }
    }
}

#[test]
fn an_interval_follows_elapsed_time_when_the_rules_change() {
    let mut schedule = in_berlin("*/10 * * * *", START, &ahead(0));
    for (step, minutes) in (1..).zip([60, 0, -60, 60]) {
        let now = START + step * 10 * MINUTE;
        assert_eq!(lead(&mut schedule, now, &ahead(minutes)), 1);
    }
}

#[test]
fn other_rules_repeat_no_run_in_a_preview_or_after_a_pause() {
    let mut schedule = in_berlin("0 9 * * *", START, &ahead(60));
    assert_eq!(lead(&mut schedule, START + 8 * HOUR, &ahead(60)), 1);
    let now = START + 8 * HOUR + MINUTE;
    let tomorrow = START + DAY + 9 * HOUR;
    assert_eq!(schedule.next_times(now, 1, &ahead(0)), [tomorrow]);

    schedule.paused = true;
    let mut resumed = in_berlin("0 9 * * *", now, &ahead(0));
    resumed
        .inherit_from(schedule, now, &ahead(0))
        .expect("a next run");
    assert_eq!(lead(&mut resumed, now, &ahead(0)), 0);
    assert_eq!(resumed.next, Some(tomorrow));
}

#[test]
fn a_run_that_the_previous_release_planned_with_other_rules_takes_place_once() {
    for minutes in [-60, 60] {
        let mut schedule = in_berlin("0 9 * * *", START - DAY, &ahead(0));
        // That release advances the time, and leaves the position as it is.
        schedule.next = Some(START + 9 * HOUR);
        let times = (START + 8 * HOUR + 30 * MINUTE..START + DAY).step_by(600);
        let sent = times.map(|now| lead(&mut schedule, now, &ahead(minutes)));
        assert_eq!(sent.sum::<i64>(), 1, "{minutes}");
    }
}

#[test]
fn a_schedule_that_was_saved_while_the_clocks_were_ahead_is_corrected() {
    let mut schedule = in_berlin("0 9 * * *", START + 90 * DAY, &ahead(60));
    assert_eq!(lead(&mut schedule, START, &ahead(60)), 0);
    assert_eq!(schedule.next, Some(START + 8 * HOUR));
}

#[test]
fn a_one_time_schedule_that_was_paused_at_its_time_expires() {
    let rules = ZoneRules::default();
    let mut schedule = every_minute(MissedRunPolicy::Once, 0);
    schedule.timing = Timing::At { at: MINUTE };
    schedule.skip_until(HOUR, &rules).expect("no further run");
    assert!(!is_expired(&schedule, DAY));
    assert!(is_expired(&schedule, 8 * DAY));
}

#[test]
fn a_due_schedule_that_cannot_be_evaluated_is_tried_again_later() {
    let timing = Timing::Cron {
        cron: "* * * * 5#2L".to_owned(),
        zone: "UTC".to_owned(),
    };
    let entry = CachedSchedule {
        version: 1,
        schedule: Schedule {
            timing,
            ..every_minute(MissedRunPolicy::Once, 0)
        },
        retry_at: None,
        is_checked: false,
    };
    let mut cached = BTreeMap::from([("report".to_owned(), entry)]);
    assert!(pending_updates(&mut cached, HOUR, true, &ZoneRules::default()).is_empty());
    assert!(cached["report"].retry_at > Some(Instant::now()));
}
