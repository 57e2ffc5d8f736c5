use bytes::Bytes;
use futures::FutureExt as _;
use trellis_queue::{
    Batch, BatchItem, Command, Entry, EntryContent, FEATURE_LEVEL, LeaderCommand, Setting,
};
use trellis_types::{ConnectionId, Epoch, IncarnationId, NodeId, Priority, Seconds};

use super::*;
use crate::session::tests::tube;

const INCARNATION: IncarnationId = IncarnationId {
    node: NodeId(1),
    epoch: Epoch(1),
};

/// The connection that submits the tests' commands.
const CLIENT: u64 = 1;

/// A notifier and a state machine, with a manual clock. The test acts as the notifier's task.
struct Fixture {
    notifier: Notifier,
    machine: Machine,
    notified_jobs: NotifiedJobs,
    now: Instant,
    cluster_time: Timestamp,
    last_seq: u64,
    /// The subscribers that have not been notified, by connection.
    waiting: Vec<(u64, oneshot::Receiver<()>)>,
}

impl Fixture {
    fn new() -> Self {
        let mut fixture = Self {
            notifier: Notifier::default(),
            machine: Machine::new(),
            notified_jobs: NotifiedJobs::new(),
            now: Instant::now(),
            cluster_time: Timestamp(1_000),
            last_seq: 0,
            waiting: Vec::new(),
        };
        fixture.apply(EntryContent::Leader(vec![
            LeaderCommand::Set(Setting::FeatureLevel(FEATURE_LEVEL)),
            LeaderCommand::OpenIncarnation(INCARNATION),
        ]));
        fixture
    }

    fn apply(&mut self, content: EntryContent) {
        let timestamp = self.cluster_time;
        let outcome = self.machine.apply(&Entry { timestamp, content });
        self.notifier.on_changes(&outcome.changes, &self.machine);
    }

    fn submit(&mut self, command: Command) {
        self.last_seq += 1;
        let connection = ConnectionId(CLIENT);
        self.apply(EntryContent::Batches(vec![Batch {
            incarnation: INCARNATION,
            seq: self.last_seq,
            items: vec![BatchItem {
                connection,
                command,
            }],
        }]));
    }

    fn put(&mut self, name: &str, delay_s: u32) {
        self.submit(Command::Put {
            tube: tube(name),
            priority: Priority(0),
            delay: Seconds(delay_s),
            ttr: Seconds(60),
            body: Bytes::new(),
        });
    }

    /// Advances both clocks, and fires the state machine's timers.
    fn advance(&mut self, duration: Duration) {
        self.now += duration;
        let ms = trellis_consensus::time::millis(duration);
        self.cluster_time = self.cluster_time.after_ms(ms);
        self.apply(EntryContent::Leader(vec![LeaderCommand::Tick]));
    }

    fn subscribe(&mut self, connection: u64, tubes: &[&str]) {
        let (sender, receiver) = oneshot::channel();
        self.notifier.subscribers.lock().add(Subscriber {
            session: session(connection),
            tubes: tubes.iter().copied().map(tube).collect(),
            sender,
        });
        self.waiting.push((connection, receiver));
    }

    /// Checks the changed tubes, and returns the connections that were notified since the last
    /// call.
    fn check(&mut self) -> Vec<u64> {
        self.notifier
            .check_changed_tubes(&self.machine, &mut self.notified_jobs, self.now);
        let notified = self
            .waiting
            .extract_if(.., |(_, receiver)| receiver.try_recv().is_ok());
        notified.map(|(connection, _)| connection).collect()
    }

    fn check_on_timer(&mut self) -> Vec<u64> {
        self.notifier.on_timer(&self.machine, self.cluster_time);
        self.check()
    }

    /// Returns whether the task was woken since the last call, and how many tubes it must visit.
    fn pending_work(&self) -> (bool, usize) {
        let was_woken = self.notifier.wakeup.notified().now_or_never().is_some();
        let subscribers = self.notifier.subscribers.lock();
        (was_woken, subscribers.changed_tubes.len())
    }
}

fn session(connection: u64) -> SessionId {
    SessionId {
        incarnation: INCARNATION,
        connection: ConnectionId(connection),
    }
}

#[test]
fn an_entry_leads_to_a_check_of_only_the_watched_tubes_that_it_changes() {
    let mut fixture = Fixture::new();
    for connection in 10..410 {
        fixture.subscribe(connection, &["shared", &format!("own-{connection}")]);
    }
    assert!(fixture.check().is_empty());

    fixture.put("unwatched", 0);
    fixture
        .notifier
        .on_timer(&fixture.machine, fixture.cluster_time);
    assert_eq!(fixture.pending_work(), (false, 0));

    fixture.put("own-200", 0);
    assert_eq!(fixture.pending_work(), (true, 1));
    assert_eq!(fixture.check(), [200]);
    assert_eq!(fixture.notifier.subscriber_count(&tube("shared")), 399);
}

#[test]
fn each_job_is_announced_to_one_subscriber_at_a_time_in_order_of_subscription() {
    let mut fixture = Fixture::new();
    fixture.put("a", 0);
    fixture.put("b", 0);
    for connection in [13, 12, 11] {
        fixture.subscribe(connection, &["a", "b"]);
    }
    assert_eq!(fixture.check(), [13, 12]);
    assert!(fixture.check_on_timer().is_empty());
    fixture.advance(RENOTIFY_DELAY);
    assert_eq!(fixture.check_on_timer(), [11]);
}

#[test]
fn the_end_of_a_delay_or_a_pause_is_announced_without_the_timer() {
    let mut fixture = Fixture::new();
    fixture.put("delayed", 1);
    fixture.put("paused", 0);
    fixture.submit(Command::PauseTube {
        tube: tube("paused"),
        delay: Seconds(2),
        lasting: false,
    });
    fixture.subscribe(10, &["delayed"]);
    fixture.subscribe(11, &["paused"]);
    assert!(fixture.check().is_empty());
    for connection in [10, 11] {
        fixture.advance(Duration::from_secs(1));
        assert_eq!(fixture.check(), [connection]);
    }
}

#[test]
fn the_timer_notifies_a_subscriber_whose_reservation_is_about_to_expire() {
    let mut fixture = Fixture::new();
    fixture.put("held", 0);
    fixture.submit(Command::ReserveJob { job: JobId(1) });
    fixture.subscribe(CLIENT, &[]);
    fixture.subscribe(10, &["empty"]);
    fixture.advance(Duration::from_millis(58_999));
    assert!(fixture.check_on_timer().is_empty());
    fixture.advance(Duration::from_millis(1));
    assert_eq!(fixture.check_on_timer(), [CLIENT]);
}

#[test]
fn the_jobs_of_a_snapshot_are_announced() {
    let mut fixture = Fixture::new();
    fixture.subscribe(10, &["a"]);
    assert!(fixture.check().is_empty());
    let mut leader = Fixture::new();
    leader.put("a", 0);
    fixture.machine = leader.machine;
    fixture.notifier.on_state_replaced();
    assert_eq!(fixture.pending_work(), (true, 1));
    assert_eq!(fixture.check(), [10]);
}

#[test]
fn a_canceled_wait_leaves_nothing_behind() {
    let notifier = Notifier::default();
    let wait = notifier.wait(session(10), vec![tube("a"), tube("b"), tube("a")]);
    assert!(wait.now_or_never().is_none());
    assert!(notifier.is_idle());
    let subscribers = notifier.subscribers.lock();
    assert!(subscribers.by_tube.is_empty() && subscribers.changed_tubes.is_empty());
}
