//! Tests of message history, including the worker that it records for each attempt.

use std::sync::Arc;

use trellis_queue::{
    Change, EntryContent, LeaderCommand, Machine, Protocol, TimingKind, WorkerInfo,
    managed::{AttemptOutcome, ExitReason, HistoryRecord},
};

use super::{
    super::fixture::{incarnation, put},
    *,
};

fn with_history(seconds: u32) -> Policy {
    Policy {
        history: Some(Seconds(seconds)),
        retry_delay: Seconds(0),
        ..two_retries()
    }
}

fn http_worker(address: &str) -> Arc<WorkerInfo> {
    WorkerInfo::from_address(Protocol::Http, address.to_owned())
}

fn reserve(queue: &str) -> Command {
    Command::Reserve {
        tubes: vec![name(queue)],
        timeout: None,
    }
}

impl Fixture {
    /// Returns the history records that the last log entry emitted.
    pub(super) fn records(&self) -> Vec<HistoryRecord> {
        let records = self
            .last_outcome
            .changes
            .iter()
            .filter_map(|change| match change {
                Change::HistoryRecord(filed) => Some(filed.record.clone()),
                _ => None,
            });
        records.collect()
    }

    fn only_record(&self) -> (Option<AttemptOutcome>, Option<ExitReason>) {
        let [record] = &self.records()[..] else {
            panic!("not one record: {:?}", self.records());
        };
        let exit = record.exit.as_ref().map(|exit| exit.reason.clone());
        (record.attempt.as_ref().map(|attempt| attempt.outcome), exit)
    }

    fn send_and_ack(&mut self, session: SessionId, queue: &str, body: &str) {
        self.send_message(session, queue, message(body));
        let lease = self.lease_one(session, queue).unwrap();
        self.settle(session, queue, lease, Disposition::Ack);
    }

    fn complete_since(&self, queue: &str) -> u64 {
        self.machine.history(&name(queue)).unwrap().complete_since.0
    }
}

#[test]
fn each_attempt_is_recorded_with_its_worker_and_times() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", with_history(3_600));
    fixture.send_message(client, "q", keyed_message("k"));
    fixture.at_ms(400);
    let with_worker = PullCommand {
        worker: Some(http_worker("10.0.0.1")),
        ..pull("q", 1)
    };
    let lease = fixture.pull_messages(client, with_worker)[0];
    let timing = fixture.last_outcome.timings[0];
    assert_eq!((timing.kind, timing.ms), (TimingKind::Wait, 400));
    fixture.at_ms(650);
    fixture.fail_lease(client, "q", lease);
    let timing = fixture.last_outcome.timings[0];
    assert_eq!((timing.kind, timing.ms), (TimingKind::Run, 250));
    let attempt = fixture.records()[0].attempt.clone().unwrap();
    assert_eq!(
        (attempt.number, attempt.started.0, &*attempt.error),
        (1, 400, "no")
    );
    assert_eq!(attempt.worker, Some(http_worker("10.0.0.1")));

    let worker = fixture.new_session();
    fixture.submit(worker, Command::Identify(http_worker("10.0.0.2")));
    fixture.submit(worker, reserve("q"));
    assert!(
        fixture.last_outcome.timings.is_empty(),
        "only the first wait counts"
    );
    fixture.disconnect(worker);
    assert_eq!(
        fixture.only_record(),
        (Some(AttemptOutcome::Disconnected), None)
    );
    let attempt = fixture.records()[0].attempt.clone().unwrap();
    assert_eq!(attempt.worker, Some(http_worker("10.0.0.2")));
    assert_eq!(
        fixture.machine.sessions_from(SessionId::default()).count(),
        0
    );

    let lease = fixture.lease_one(client, "q").unwrap();
    fixture.fail_lease(client, "q", lease);
    let dropped = (Some(AttemptOutcome::Failed), Some(ExitReason::Dropped));
    assert_eq!(fixture.only_record(), dropped);
    let exit = fixture.records()[0].exit.clone().unwrap();
    assert_eq!(
        (exit.attempts, exit.key.as_deref(), exit.keeps_body),
        (3, Some("k"), true)
    );
}

#[test]
fn the_loss_of_a_node_is_recorded_as_an_interruption() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", with_history(3_600));
    fixture.send_message(client, "q", message("a"));
    let remote_worker = fixture.new_session_on(incarnation(2, 1));
    fixture.submit(remote_worker, Command::Identify(http_worker("10.0.0.2")));
    fixture.submit(remote_worker, reserve("q"));
    fixture.apply_leader_command(LeaderCommand::ExpireIncarnation(remote_worker.incarnation));
    assert_eq!(
        fixture.only_record(),
        (Some(AttemptOutcome::Interrupted), None)
    );
}

#[test]
fn old_records_expire_and_leave_a_gap() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", with_history(60));
    for at in [1_000, 30_000] {
        fixture.at_ms(at);
        fixture.send_and_ack(client, "q", "a");
    }
    assert_eq!(fixture.machine.next_due(), Some(Timestamp(61_000)));
    fixture.at_ms(61_000);
    fixture.apply(EntryContent::Leader(vec![LeaderCommand::Tick]));
    assert_eq!(fixture.machine.history_segments(&name("q")).len(), 1);
    assert_eq!(fixture.complete_since("q"), 1_000);
    fixture.configure_queue(client, "q", two_retries());
    assert_eq!(fixture.machine.history_bytes().0, 0);
    fixture.configure_queue(client, "q", with_history(60));
    assert_eq!(fixture.complete_since("q"), 61_000);
}

#[test]
fn history_stays_within_its_size_and_keeps_no_body_that_would_evict_it() {
    let (mut fixture, client) = setup();
    let policy = Policy {
        history_bytes: Some(65_536),
        ..with_history(3_600)
    };
    fixture.configure_queue(client, "q", policy);
    for _ in 0..100 {
        fixture.send_and_ack(client, "q", &"x".repeat(1_000));
    }
    assert!((60_000..=65_536).contains(&fixture.machine.history_bytes().0));
    fixture.send_and_ack(client, "q", &"x".repeat(40_000));
    assert!(!fixture.records()[0].exit.as_ref().unwrap().keeps_body);
}

#[test]
fn the_oldest_history_is_deleted_at_the_disk_limit() {
    let (mut fixture, client) = setup();
    for (at, queue) in [(10, "old"), (20, "new")] {
        fixture.configure_queue(client, queue, with_history(3_600));
        fixture.at_ms(at);
        fixture.send_and_ack(client, queue, "a");
    }
    fixture.set(Setting::HistoryBytesMax(
        fixture.machine.history_bytes().0 - 1,
    ));
    let segment_counts = |fixture: &Fixture| {
        ["old", "new"].map(|tube| fixture.machine.history_segments(&name(tube)).len())
    };
    assert_eq!(segment_counts(&fixture), [0, 1]);
    fixture.set(Setting::HistoryBytesMax(0));
    fixture.at_ms(30);
    fixture.send_and_ack(client, "new", "b");
    assert_eq!(
        (segment_counts(&fixture), fixture.records()),
        ([0, 0], vec![])
    );
    fixture.set(Setting::HistoryBytesMax(1 << 30));
    fixture.at_ms(40);
    fixture.send_and_ack(client, "new", "c");
    assert_eq!(
        (segment_counts(&fixture), fixture.complete_since("new")),
        ([0, 1], 30)
    );
}

#[test]
fn a_new_cluster_keeps_the_records_and_reports_a_gap_until_it_began() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", with_history(3_600));
    fixture.send_and_ack(client, "q", "a");
    for (at, cluster, since) in [(10, 7, 0), (20, 7, 0), (30, 8, 30)] {
        fixture.at_ms(at);
        fixture.set(Setting::HistoryClusterId(cluster));
        assert_eq!(fixture.complete_since("q"), since);
    }
    assert_eq!(fixture.machine.history_segments(&name("q")).len(), 1);
}

/// The previous release ignores these fields, so below level 3 they must not affect the state.
#[test]
fn below_level_3_history_and_workers_leave_no_trace() {
    let run = |uses_new_fields: bool| -> Machine {
        let (mut fixture, client) = setup_at_level(2);
        let history = uses_new_fields.then_some(Seconds(60));
        fixture.configure_queue(
            client,
            "q",
            Policy {
                history,
                ..two_retries()
            },
        );
        fixture.submit(client, put("q", 1, 0, 2, "a"));
        let with_worker = PullCommand {
            worker: uses_new_fields.then(|| http_worker("10.0.0.1")),
            wait: None,
            ..pull("q", 1)
        };
        fixture.pull_messages(client, with_worker.clone());
        fixture.submit(client, Command::Pull(Box::new(with_worker)));
        fixture.machine
    };
    assert_eq!(run(true), run(false));
}

#[test]
fn the_prefix_of_a_large_body_is_kept_and_counted_from_level_7() {
    let [before, after] = [(6, 0), (7, 4_096)].map(|(level, prefix_bytes)| {
        let (mut fixture, client) = setup_at_level(level);
        let policy = Policy {
            history_bytes: Some(65_536),
            ..with_history(3_600)
        };
        fixture.configure_queue(client, "q", policy);
        fixture.send_and_ack(client, "q", &"x".repeat(40_000));
        let exit = fixture.records()[0].exit.clone().unwrap();
        assert_eq!((exit.keeps_body, exit.prefix_bytes), (false, prefix_bytes));
        fixture.machine.history_bytes().0
    });
    assert_eq!(after, before + 4_096);
}
