//! Message history and the identity of workers.

use std::sync::Arc;

use trellis_queue::{
    Change, Content, LeaderCommand, Machine, Protocol, TimingKind, WorkerInfo,
    managed::{AttemptOutcome, ExitReason, Record},
};

use super::{
    super::story::{origin, put},
    *,
};

fn keeping(seconds: u32) -> Policy {
    Policy {
        history: Some(Seconds(seconds)),
        retry_delay: Seconds(0),
        ..twice()
    }
}

fn worker(address: &str) -> Arc<WorkerInfo> {
    WorkerInfo::at(Protocol::Http, address.to_owned())
}

fn reserve(queue: &str) -> Command {
    Command::Reserve {
        tubes: vec![name(queue)],
        timeout: None,
    }
}

impl Story {
    /// The records of the last entry.
    pub(super) fn records(&self) -> Vec<Record> {
        let records = self.last.changes.iter().filter_map(|change| match change {
            Change::Record(filed) => Some(filed.record.clone()),
            _ => None,
        });
        records.collect()
    }

    fn only_record(&self) -> (Option<AttemptOutcome>, Option<ExitReason>) {
        let [record] = &self.records()[..] else {
            panic!("not one record: {:?}", self.records());
        };
        let exit = record.exit.as_ref().map(|exit| exit.reason.clone());
        (record.attempt.as_ref().map(|it| it.outcome), exit)
    }

    fn finishes(&mut self, who: SessionId, queue: &str, body: &str) {
        self.sends(who, queue, message(body));
        let lease = self.leases(who, queue).unwrap();
        self.settles(who, queue, lease, End::Done);
    }

    fn complete_since(&self, queue: &str) -> u64 {
        self.machine.archive(&name(queue)).unwrap().complete_since.0
    }
}

#[test]
fn each_attempt_is_recorded_with_its_worker_and_times() {
    let (mut story, ann) = cluster();
    story.queue(ann, "q", keeping(3_600));
    story.sends(ann, "q", of_key("k"));
    story.at_ms(400);
    let named = Pull {
        worker: Some(worker("10.0.0.1")),
        ..pull("q", 1)
    };
    let lease = story.pulls(ann, named)[0];
    let timing = story.last.timings[0];
    assert_eq!((timing.kind, timing.ms), (TimingKind::Wait, 400));
    story.at_ms(650);
    story.fails(ann, "q", lease);
    let timing = story.last.timings[0];
    assert_eq!((timing.kind, timing.ms), (TimingKind::Run, 250));
    let attempt = story.records()[0].attempt.clone().unwrap();
    assert_eq!(
        (attempt.number, attempt.started.0, &*attempt.error),
        (1, 400, "no")
    );
    assert_eq!(attempt.worker, Some(worker("10.0.0.1")));

    let bob = story.person();
    story.says(bob, Command::Identify(worker("10.0.0.2")));
    story.says(bob, reserve("q"));
    assert!(story.last.timings.is_empty(), "only the first wait counts");
    story.is_lost(bob);
    assert_eq!(
        story.only_record(),
        (Some(AttemptOutcome::Disconnected), None)
    );
    let attempt = story.records()[0].attempt.clone().unwrap();
    assert_eq!(attempt.worker, Some(worker("10.0.0.2")));
    assert_eq!(story.machine.waiters(SessionId::default()).count(), 0);

    let lease = story.leases(ann, "q").unwrap();
    story.fails(ann, "q", lease);
    let dropped = (Some(AttemptOutcome::Failed), Some(ExitReason::Dropped));
    assert_eq!(story.only_record(), dropped);
    let exit = story.records()[0].exit.clone().unwrap();
    assert_eq!(
        (exit.attempts, exit.key.as_deref(), exit.keeps_body),
        (3, Some("k"), true)
    );
}

#[test]
fn the_loss_of_a_node_is_recorded_as_an_interruption() {
    let (mut story, ann) = cluster();
    story.queue(ann, "q", keeping(3_600));
    story.sends(ann, "q", message("a"));
    let far = story.person_at(origin(2, 1));
    story.says(far, Command::Identify(worker("10.0.0.2")));
    story.says(far, reserve("q"));
    story.leader(LeaderCommand::ExpireOrigin(far.origin));
    assert_eq!(
        story.only_record(),
        (Some(AttemptOutcome::Interrupted), None)
    );
}

#[test]
fn old_records_expire_and_leave_a_gap() {
    let (mut story, ann) = cluster();
    story.queue(ann, "q", keeping(60));
    for at in [1_000, 30_000] {
        story.at_ms(at);
        story.finishes(ann, "q", "a");
    }
    assert_eq!(story.machine.next_due(), Some(Timestamp(61_000)));
    story.at_ms(61_000);
    story.apply(Content::Leader(vec![LeaderCommand::Tick]));
    assert_eq!(story.machine.segments_of(&name("q")).len(), 1);
    assert_eq!(story.complete_since("q"), 1_000);
    story.queue(ann, "q", twice());
    assert_eq!(story.machine.archive_bytes().0, 0);
    story.queue(ann, "q", keeping(60));
    assert_eq!(story.complete_since("q"), 61_000);
}

#[test]
fn history_stays_within_its_size_and_keeps_no_body_that_would_evict_it() {
    let (mut story, ann) = cluster();
    let policy = Policy {
        history_bytes: Some(65_536),
        ..keeping(3_600)
    };
    story.queue(ann, "q", policy);
    for _ in 0..100 {
        story.finishes(ann, "q", &"x".repeat(1_000));
    }
    assert!((60_000..=65_536).contains(&story.machine.archive_bytes().0));
    story.finishes(ann, "q", &"x".repeat(40_000));
    assert!(!story.records()[0].exit.as_ref().unwrap().keeps_body);
}

#[test]
fn the_oldest_history_gives_way_to_the_limit_of_the_disks() {
    let (mut story, ann) = cluster();
    for (at, queue) in [(10, "old"), (20, "new")] {
        story.queue(ann, queue, keeping(3_600));
        story.at_ms(at);
        story.finishes(ann, queue, "a");
    }
    story.set(Setting::ArchiveBytesMax(
        story.machine.archive_bytes().0 - 1,
    ));
    let kept = |story: &Story| ["old", "new"].map(|it| story.machine.segments_of(&name(it)).len());
    assert_eq!(kept(&story), [0, 1]);
    story.set(Setting::ArchiveBytesMax(0));
    story.at_ms(30);
    story.finishes(ann, "new", "b");
    assert_eq!((kept(&story), story.records()), ([0, 0], vec![]));
    story.set(Setting::ArchiveBytesMax(1 << 30));
    story.at_ms(40);
    story.finishes(ann, "new", "c");
    assert_eq!((kept(&story), story.complete_since("new")), ([0, 1], 30));
}

#[test]
fn a_new_cluster_keeps_the_records_and_reports_a_gap_until_it_began() {
    let (mut story, ann) = cluster();
    story.queue(ann, "q", keeping(3_600));
    story.finishes(ann, "q", "a");
    for (at, cluster, since) in [(10, 7, 10), (20, 7, 10), (30, 8, 30)] {
        story.at_ms(at);
        story.set(Setting::ArchiveCluster(cluster));
        assert_eq!(story.complete_since("q"), since);
    }
    assert_eq!(story.machine.segments_of(&name("q")).len(), 1);
}

/// The previous release ignores the fields that it does not know.
#[test]
fn below_level_3_history_and_workers_leave_no_trace() {
    let play = |is_new: bool| -> Machine {
        let (mut story, ann) = cluster_at(2);
        let history = is_new.then_some(Seconds(60));
        story.queue(ann, "q", Policy { history, ..twice() });
        story.says(ann, put("q", 1, 0, 2, "a"));
        let named = Pull {
            worker: is_new.then(|| worker("10.0.0.1")),
            wait: None,
            ..pull("q", 1)
        };
        story.pulls(ann, named.clone());
        story.says(ann, Command::Pull(Box::new(named)));
        story.machine
    };
    assert_eq!(play(true), play(false));
}
