use std::sync::Arc;

use trellis_node::TubeStep;
use trellis_queue::managed::{Policy, Rate, Totals};
use trellis_types::{JobId, Seconds};

use super::*;

const NOW: Timestamp = Timestamp(10_000_000);

fn ago(seconds: u64) -> Timestamp {
    NOW.before_ms(seconds * 1_000)
}

fn empty_queue() -> QueueActivity {
    QueueActivity {
        queue: QueueView {
            delayed_retries: 0,
            name: TubeName::default_tube(),
            managed: Some(ManagedView {
                unmatched: 0,
                keyless_streak: 0,
                failing_name: None,
                has_failed_message: true,
                reported: 0,
                version: 1,
                policy: Policy::default(),
                annotations: Default::default(),
                totals: Totals::default(),
                last_failure: None,
                operations_today: 0,
                dead_letter_sources: 0,
                deleting: false,
                reindexing: 0,
            }),
            ready: 0,
            delayed: 0,
            in_flight: 0,
            buried: 0,
            bytes: 0,
            oldest: None,
            waiting: 0,
            paused: None,
        },
        blocker: None,
        send_error: None,
        full_key: None,
        full_key_has_buried: false,
        key_unread_at: None,
        last_reserved: NOW,
        last_progress: NOW,
        timeout: Seconds(30),
        recent: Totals::default(),
        recent_minutes: 5,
        last_hour: Totals::default(),
        unresolved_last_hour: 0,
        postponing_minutes: 0,
        counts_failed_jobs: true,
        expired_failed_jobs: 0,
        ready_dead_letters: 0,
    }
}

/// Returns a queue whose deliveries ended as in `outcomes`: `+` for an acknowledgement and `-` for
/// a failure.
fn after(outcomes: &str) -> QueueActivity {
    let mut activity = empty_queue();
    let managed = activity.queue.managed.as_mut().unwrap();
    let mut streak = 0;
    for outcome in outcomes.chars() {
        if outcome == '+' {
            (managed.totals.done, streak) = (managed.totals.done + 1, 0);
            continue;
        }
        (managed.totals.failed, streak) = (managed.totals.failed + 1, streak + 1);
        managed.last_failure = Some(Arc::new(FailureRecord {
            job: JobId(1),
            at: NOW,
            error: "HTTP 502: <html>\n<title>Bad Gateway</title>".to_owned(),
            is_rejection: false,
            done: managed.totals.done,
            streak,
        }));
    }
    activity.recent = managed.totals;
    activity
}

fn status_of(activity: &QueueActivity) -> QueueStatus {
    status_with(activity, &Observations::default())
}

fn status_with(activity: &QueueActivity, observed: &Observations) -> QueueStatus {
    let webhook = WebhookState {
        outgoing: OutgoingMode::On,
        error: None,
    };
    status(activity, &webhook, observed, NOW)
}

#[test]
fn a_queue_is_failing_until_it_recovers() {
    for (outcomes, is_failing) in [
        ("--", false),
        ("---", true),
        ("-+-+-+", true),
        ("++-++-++-", false),
        ("++++++++++-----", true),
        ("----------++++", true),
        ("----------+++++", false),
    ] {
        let status = status_of(&after(outcomes));
        assert_eq!(
            status.code == QueueCondition::Failing,
            is_failing,
            "{outcomes}"
        );
        assert_eq!(status.needs_attention, is_failing);
        assert_eq!(
            status
                .detail
                .ends_with("Latest error: HTTP 502: Bad Gateway."),
            is_failing
        );
    }
}

#[test]
fn no_other_status_hides_a_loss() {
    let mut activity = after("-");
    activity.recent.dropped = 1;
    assert_eq!(status_of(&activity).code, QueueCondition::Dropping);
    activity.queue.paused = Some(86_399);
    let expected = "Delivery is paused for another 23 h 59 min. In the last 5 minutes, the queue dropped 1 job that failed.";
    assert_eq!(
        status_of(&activity),
        new_status(QueueCondition::Paused, true, expected)
    );

    let mut activity = empty_queue();
    activity.recent.expired = 2;
    assert_eq!(status_of(&activity).code, QueueCondition::Dropping);
    activity.queue.managed.as_mut().unwrap().dead_letter_sources = 1;
    assert_eq!(status_of(&activity).code, QueueCondition::Idle);
}

#[test]
fn a_queue_is_stalled_only_by_deliveries_without_a_timeout() {
    let mut stuck = empty_queue();
    (stuck.queue.ready, stuck.queue.in_flight) = (19, 1);
    (stuck.queue.oldest, stuck.last_reserved, stuck.last_progress) =
        (Some(ago(35)), ago(35), ago(35));
    assert_eq!(status_of(&stuck).code, QueueCondition::Active);

    let mut observed = Observations::default();
    observed.workers.running.without_timeout = 1;
    let changed = |change: fn(&mut QueueActivity)| {
        let mut activity = stuck.clone();
        change(&mut activity);
        let status = status_with(&activity, &observed);
        assert_ne!(status.detail, "Jobs are being delivered.");
        status.code
    };
    assert_eq!(changed(|_| {}), QueueCondition::Stalled);
    assert_eq!(
        changed(|tube| tube.queue.managed = None),
        QueueCondition::Stalled
    );
    assert_eq!(
        changed(|queue| queue.blocker = Some(DeliveryBlocker::Concurrency(1))),
        QueueCondition::Stalled
    );
    assert_eq!(
        changed(|queue| queue.timeout = Seconds(600)),
        QueueCondition::Active
    );
    assert_eq!(
        changed(|queue| queue.last_progress = ago(5)),
        QueueCondition::Active
    );
    assert_eq!(
        changed(|queue| queue.queue.oldest = Some(ago(5))),
        QueueCondition::Active
    );
}

#[test]
fn a_receiver_error_ends_with_a_success_or_with_time() {
    assert!(receiver_error(&after("+-").queue, NOW).is_some());
    assert_eq!(receiver_error(&after("-+").queue, NOW), None);
    let (mut queue, later) = (after("-").queue, NOW.after(Seconds(3_600)));
    assert_eq!(receiver_error(&queue, later), None);
    queue.delayed = 1;
    assert!(receiver_error(&queue, later).is_some());
}

#[test]
fn failed_jobs_need_attention_while_a_noticeable_share_is_unresolved() {
    for (given_up, unresolved, done, expected) in [
        (20, 20, 20, true),
        (20, 0, 20, false),
        (1, 1, 1, true),
        (1, 1, 10, false),
        (5, 5, 100, true),
        (5, 5, 101, false),
    ] {
        let activity = QueueActivity {
            last_hour: Totals {
                given_up,
                done,
                ..Totals::default()
            },
            unresolved_last_hour: unresolved,
            ..empty_queue()
        };
        assert_eq!(
            status_of(&activity).needs_attention,
            expected,
            "{unresolved} of {done}"
        );
    }
}

#[test]
fn postponed_jobs_need_attention_only_after_minutes_without_a_result() {
    let mut activity = empty_queue();
    (
        activity.recent.failed,
        activity.recent.postponed,
        activity.queue.delayed,
    ) = (50, 50, 1);
    assert!(!status_of(&activity).needs_attention);
    activity.postponing_minutes = POSTPONING_MINUTES;
    assert_eq!(status_of(&activity).code, QueueCondition::Failing);
}

#[test]
fn an_unread_key_is_reported_for_an_hour() {
    for (age_s, code) in [
        (3_599, QueueCondition::MissingKeys),
        (3_600, QueueCondition::Idle),
    ] {
        let activity = QueueActivity {
            key_unread_at: Some(ago(age_s)),
            ..empty_queue()
        };
        assert_eq!(status_of(&activity).code, code);
    }
}

fn with_backlog(ready: u64, wait_s: u64) -> QueueActivity {
    let mut activity = empty_queue();
    activity.queue.ready = ready;
    activity.queue.oldest = Some(ago(wait_s));
    activity
}

#[test]
fn no_workers_means_that_every_node_has_found_none() {
    use QueueCondition::{NoWorkers, WorkersBusy, WorkersInactive, WorkersUnknown};

    let high = TubeName::parse(b"high").unwrap();
    for (count, is_busy, is_complete, first_round_tubes, wait_s, expected) in [
        (0, false, true, None, 10, (NoWorkers, true, Some(0))),
        (0, false, true, Some(1), 9, (NoWorkers, false, Some(0))),
        (0, false, true, Some(2), 59, (WorkersUnknown, false, None)),
        (0, false, false, None, 60, (WorkersUnknown, true, None)),
        (2, false, true, None, 60, (WorkersInactive, true, Some(2))),
        (2, true, true, None, 59, (WorkersBusy, false, Some(2))),
        (2, true, false, None, 60, (WorkersBusy, true, None)),
    ] {
        let mut activity = with_backlog(1, wait_s);
        activity.last_reserved = ago(600);
        let name = activity.queue.name.clone();
        let mut census = WorkerCensus {
            is_complete,
            first_round: first_round_tubes.map(|tubes| (tubes, high.clone())),
            ..WorkerCensus::default()
        };
        let found = census.tubes.entry(name.clone()).or_default();
        found.count = count;
        if is_busy {
            found.busy_with.insert(high.clone());
        }
        let observed = Observations {
            workers: Workers::of(&name, &census, false, Visibility::default()),
            ..Observations::default()
        };
        let status = status_with(&activity, &observed);
        assert_eq!(
            (
                status.code,
                status.needs_attention,
                observed.workers.count()
            ),
            expected
        );
        assert_eq!(
            status.detail.contains("`high`"),
            is_busy || first_round_tubes.is_some()
        );

        activity.queue.managed.as_mut().unwrap().dead_letter_sources = 1;
        assert!(!status_with(&activity, &observed).needs_attention);
    }
}

#[test]
fn a_worker_that_comes_every_minute_needs_no_attention() {
    let census = WorkerCensus {
        is_complete: true,
        ..WorkerCensus::default()
    };
    for (wait_s, expected) in [(59, false), (60, true)] {
        let mut managed = with_backlog(3, wait_s);
        managed.last_reserved = ago(600);
        managed.queue.managed.as_mut().unwrap().totals.delivered = 1;
        let mut plain = managed.clone();
        plain.queue.managed = None;
        let observed = Observations {
            workers: Workers::of(&plain.queue.name, &census, false, Visibility::default()),
            ..Observations::default()
        };
        for activity in [managed, plain] {
            let status = status_with(&activity, &observed);
            assert_eq!(status.code, QueueCondition::NoWorkers);
            assert_eq!(status.needs_attention, expected, "{wait_s} s");
        }
    }
}

#[test]
fn expired_failed_jobs_change_no_status() {
    for mut activity in [empty_queue(), with_backlog(1, 1), after("---")] {
        let expected = status_of(&activity);
        activity.expired_failed_jobs = 1;
        assert_eq!(status_of(&activity), expected);
    }
}

#[test]
fn a_backlog_falls_behind_unless_it_is_being_worked_off() {
    for (case, peaks, ready, wait_s, expected) in [
        ("steady growth", &[100, 200, 300][..], 310, 300, true),
        ("a burst every minute", &[200, 220, 150], 140, 300, true),
        ("a batch", &[900, 800, 700], 690, 300, false),
        ("a new batch", &[2, 900, 800], 790, 90, false),
        (
            "a slow arrival",
            &[300, 600, 900, 840, 780],
            770,
            300,
            false,
        ),
        ("a batch of long jobs", &[50, 50, 50], 50, 300, false),
        ("starved jobs", &[50; 11], 50, 900, true),
        ("no samples", &[], 500, 300, false),
    ] {
        assert_eq!(falls_behind(peaks, ready, wait_s), expected, "{case}");
    }
}

/// An alert needs ten minutes of attention in a row, so the answer must be the same in each.
#[test]
fn the_trend_of_a_backlog_does_not_change_from_minute_to_minute() {
    let bursts: fn(u32) -> u32 = |minute| 1_000 * (minute / 5 + 1) - 60 * minute;
    for (case, peak_at, expected) in [
        ("a burst every five minutes", bursts, true),
        ("weeks of work", |minute| 20_000 - minute, true),
        ("hours of work", |minute| 20_000 - 60 * minute, false),
    ] {
        for minute in 10..40 {
            let peaks: Vec<u32> = (0..=minute).map(peak_at).collect();
            let found = falls_behind(&peaks, peak_at(minute).into(), 900);
            assert_eq!(found, expected, "{case}, minute {minute}");
        }
    }
}

/// The last of `peaks` is that of the current minute.
fn falls_behind(peaks: &[u32], ready: u64, wait_s: u64) -> bool {
    let current = u32::try_from(Resolution::Minute.bucket_at(NOW)).unwrap();
    let first = current + 1 - u32::try_from(peaks.len()).unwrap();
    let minutes: Vec<_> = (first..)
        .zip(peaks)
        .map(|(number, peak)| TubeStep {
            number,
            ready: *peak,
            ..TubeStep::default()
        })
        .collect();
    backlog::is_falling_behind(&with_backlog(ready, wait_s), minutes.iter(), NOW)
}

#[test]
fn a_backlog_needs_attention_while_it_grows_with_its_wait() {
    for (ready, wait_s, earlier_wait_s, is_falling_behind, expected) in [
        (500, 59, 0, true, QueueCondition::Active),
        (500, 60, 0, true, QueueCondition::BacklogGrowing),
        (500, 60, 0, false, QueueCondition::Active),
        (500, 300, 300, true, QueueCondition::Active),
        (9, 300, 0, true, QueueCondition::Active),
    ] {
        let mut observed = Observations {
            is_falling_behind,
            ..Observations::default()
        };
        observed.workers.found.earlier_wait_s = earlier_wait_s;
        let status = status_with(&with_backlog(ready, wait_s), &observed);
        assert_eq!(status.code, expected, "{ready} for {wait_s} s");
        assert_eq!(status.needs_attention, expected != QueueCondition::Active);
    }
}

#[test]
fn a_flood_needs_attention_only_if_it_delays_other_keys() {
    use QueueCondition::{Active, Flooded};

    for (ready, of_key, wait_s, fair, concurrency, expected) in [
        (500, 250, 60, false, None, (Active, false)),
        (100, 99, 60, false, None, (Active, false)),
        (500, 500, 60, false, None, (Active, false)),
        (500, 251, 59, false, None, (Flooded, false)),
        (500, 251, 60, false, None, (Flooded, true)),
        (500, 499, 60, true, None, (Flooded, false)),
        (500, 499, 60, false, Some(2), (Flooded, false)),
        (500, 499, 60, false, Some(20), (Flooded, true)),
    ] {
        let mut activity = with_backlog(ready, wait_s);
        let per_key = &mut activity.queue.managed.as_mut().unwrap().policy.per_key;
        per_key.fair = fair;
        per_key.concurrency = concurrency;
        activity.queue.in_flight = 10;
        let observed = Observations {
            longest_key: Some(("umbrella".to_owned(), of_key)),
            ..Observations::default()
        };
        let status = status_with(&activity, &observed);
        assert_eq!(
            (status.code, status.needs_attention),
            expected,
            "{of_key} of {ready} for {wait_s} s"
        );
    }
}

#[test]
fn a_backlog_hides_no_cause_and_is_not_reported_if_it_is_intended() {
    const RATE: Option<Rate> = Some(Rate {
        deliveries: 1,
        per: Seconds(1),
        burst: 1,
    });
    let check = |change: fn(&mut QueueActivity), code: QueueCondition, is_reported: bool| {
        let mut activity = with_backlog(500, 300);
        change(&mut activity);
        let observed = Observations {
            is_falling_behind: true,
            ..Observations::default()
        };
        let status = status_with(&activity, &observed);
        assert_eq!(
            (status.code, status.detail.contains("growing")),
            (code, is_reported)
        );
    };
    check(
        |queue| queue.recent.dropped = 1,
        QueueCondition::Dropping,
        true,
    );
    check(
        |queue| queue.blocker = Some(DeliveryBlocker::Concurrency(1)),
        QueueCondition::BacklogGrowing,
        true,
    );
    check(
        |queue| queue.queue.paused = Some(5),
        QueueCondition::Paused,
        false,
    );
    check(
        |queue| queue.queue.managed.as_mut().unwrap().policy.rate = RATE,
        QueueCondition::Active,
        false,
    );
    check(
        |queue| queue.queue.managed.as_mut().unwrap().dead_letter_sources = 1,
        QueueCondition::Active,
        false,
    );
}

#[test]
fn the_counts_of_failed_jobs_name_their_period() {
    let totals = |done| Totals {
        done,
        given_up: 16,
        ..Totals::default()
    };
    let mut activity = empty_queue();
    activity.unresolved_last_hour = 16;
    activity.recent = totals(20);
    for (done, expected) in [
        (30, "Jobs in the last hour: 16 failed, 14 done."),
        (1_000_000, "Jobs in the last 5 minutes: 16 failed, 4 done."),
    ] {
        activity.last_hour = totals(done);
        assert_eq!(
            failed_jobs_status(&activity).expect("a status").detail,
            expected
        );
    }
}

#[test]
fn buried_jobs_are_always_counted_and_need_attention_while_failures_add_to_them() {
    let mut activity = empty_queue();
    activity.queue.buried = 2;
    let status = status_of(&activity);
    assert_eq!(status.code, QueueCondition::Idle);
    assert_eq!(status.detail, "No job is ready. 2 jobs are buried.");
    assert!(!status.needs_attention);

    activity.recent.died = 1;
    let status = status_of(&activity);
    assert_eq!(status.code, QueueCondition::HoldsDeadLetters);
    assert!(status.needs_attention);

    activity.queue.buried = 0;
    assert!(!status_of(&activity).needs_attention);
}
