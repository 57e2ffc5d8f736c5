//! Tests of settings that reach a backlog in steps.

use std::collections::{BTreeMap, BTreeSet};

use proptest::{collection::vec, option, prelude::*};
use trellis_queue::{
    Entry, EntryContent, LeaderCommand, Machine,
    managed::{PerKeyPolicy, Purge},
};
use trellis_types::limits;

use super::*;

const QUEUE: &str = "q";

impl Fixture {
    fn remaining(&self) -> u64 {
        let view = self.machine.queue(&name(QUEUE), Timestamp(0));
        view.unwrap().managed.unwrap().reindexing
    }

    /// Applies the tick that the leader would propose next.
    fn next_tick(&mut self) {
        let due = self.machine.next_due().expect("work is pending");
        self.at_ms(due.0.max(self.machine.now().0)).tick();
    }

    /// Sends `count` messages, with `keys` different keys or none.
    fn fill(&mut self, client: SessionId, count: usize, keys: usize) {
        let messages: Vec<_> = (0..count)
            .map(|index| match index.checked_rem(keys) {
                Some(key) => keyed_message(&key.to_string()),
                None => message(""),
            })
            .collect();
        for batch in messages.chunks(limits::MESSAGES_PER_COMMAND_MAX) {
            self.send_messages(client, QUEUE, batch.to_vec());
        }
    }
}

fn backlog(level: u32, count: usize, keys: usize) -> (Fixture, SessionId) {
    let (mut fixture, client) = setup_at_level(level);
    fixture.configure_queue(client, QUEUE, Policy::default());
    fixture.fill(client, count, keys);
    (fixture, client)
}

fn retention(seconds: u32) -> Policy {
    Policy {
        retention: Some(Seconds(seconds)),
        ..Policy::default()
    }
}

fn ordered() -> Policy {
    let mut policy = Policy::default();
    policy.per_key.ordered = true;
    policy
}

#[test]
fn a_retention_takes_effect_when_every_message_is_indexed() {
    let (mut fixture, client) = backlog(5, 100, 0);
    fixture.at(60).configure_queue(client, QUEUE, retention(10));
    assert_eq!(fixture.remaining(), 96);
    let lease = fixture
        .lease_one(client, QUEUE)
        .expect("the old rule holds");
    fixture.fail_lease(client, QUEUE, lease);
    fixture.fill(client, 10, 3);
    while fixture.remaining() > 0 {
        assert_eq!(fixture.totals(QUEUE).expired, 0);
        fixture.next_tick();
    }
    fixture.next_tick();
    assert_eq!(fixture.totals(QUEUE).expired, 100);
    assert_eq!(fixture.drain(client, QUEUE).len(), 10);
}

#[test]
fn below_level_5_one_entry_changes_all_messages() {
    let (mut fixture, client) = backlog(4, 100, 50);
    let policy = Policy {
        retention: Some(Seconds(10)),
        ..ordered()
    };
    fixture.configure_queue(client, QUEUE, policy);
    assert_eq!(fixture.remaining(), 0);
    assert_eq!(fixture.pull_messages(client, pull(QUEUE, 100)).len(), 50);
}

#[test]
fn removing_a_retention_leaves_its_index_to_the_caller() {
    let (mut fixture, client) = backlog(5, 100, 0);
    fixture.configure_queue(client, QUEUE, retention(10));
    fixture.configure_queue(client, QUEUE, Policy::default());
    assert_eq!(fixture.last_outcome.garbage.len(), 1);
    assert_eq!((fixture.remaining(), fixture.machine.next_due()), (0, None));
}

#[test]
fn each_key_follows_the_old_or_the_new_policy() {
    let (mut fixture, client) = backlog(5, 100, 50);
    fixture.configure_queue(client, QUEUE, ordered());
    assert_eq!(fixture.remaining(), 46);
    let pulled = fixture.pull_messages(client, pull(QUEUE, 100));
    assert_eq!(pulled.len(), 4 + 2 * 46);
}

#[test]
fn a_change_that_is_taken_back_reaches_no_more_keys() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, QUEUE, ordered());
    fixture.fill(client, 200, 100);
    fixture.configure_queue(client, QUEUE, Policy::default());
    fixture.configure_queue(client, QUEUE, ordered());
    let mut pulled = 0;
    while fixture.remaining() > 0 {
        pulled += fixture.pull_messages(client, pull(QUEUE, 100)).len();
        fixture.next_tick();
    }
    pulled += fixture.pull_messages(client, pull(QUEUE, 100)).len();
    assert!(pulled <= 100 + 4, "{pulled} messages of 100 keys");
}

#[test]
fn a_step_serves_the_workers_whose_keys_it_opens() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, QUEUE, ordered());
    fixture.fill(client, 20, 10);
    assert_eq!(fixture.pull_messages(client, pull(QUEUE, 100)).len(), 10);
    let workers: Vec<_> = (0..10).map(|_| fixture.new_session()).collect();
    for worker in &workers {
        fixture.reserve_blocking(*worker, &[QUEUE]);
    }
    fixture.configure_queue(client, QUEUE, Policy::default());
    assert_eq!(fixture.server().waiting, 6);
    fixture.next_tick();
    assert_eq!(fixture.server().waiting, 0);
}

#[test]
fn a_step_changes_a_bounded_number_of_keys() {
    let (mut fixture, client) = backlog(5, 3_000, 3_000);
    let mut policy = Policy::default();
    policy.per_key.fair = true;
    fixture.configure_queue(client, QUEUE, policy);
    let mut rows_max = 0;
    while fixture.remaining() > 0 {
        fixture.next_tick();
        rows_max = rows_max.max(fixture.last_outcome.changes.len());
    }
    assert_eq!(
        rows_max,
        1_000 + 2,
        "the keys, the counters and the meta row"
    );
}

#[test]
fn messages_in_flight_are_deleted_with_their_queue_in_steps() {
    let (mut fixture, client) = backlog(5, 1_100, 0);
    while !fixture.pull_messages(client, pull(QUEUE, 100)).is_empty() {}
    let drop = DropQueue {
        tube: name(QUEUE),
        version: None,
        purge: Some(Purge { arrivals: None }),
        spares_failed_jobs: false,
    };
    fixture.managed_reply(client, Command::DropQueue(Box::new(drop)));
    fixture.next_tick();
    assert_eq!(fixture.server().reserved, 100);
    fixture.next_tick();
    assert!(!fixture.tube_exists(QUEUE));
}

proptest! {
    /// The settings change again before a change is complete, while workers take and fail messages.
    #[test]
    fn ordered_keys_stay_ordered_and_a_restarted_node_continues_alike(
        steps in vec((0..5_u32, option::of(1..4_u32), any::<bool>(), any::<bool>()), 1..40),
    ) {
        let (mut fixture, client) = setup();
        fixture.configure_queue(client, QUEUE, ordered());
        fixture.fill(client, 90, 30);
        let (mut in_flight, mut last_done) = (Vec::new(), BTreeMap::new());
        for (action, concurrency, fair, flag) in steps {
            match action {
                0 => {
                    let per_key = PerKeyPolicy { concurrency, ordered: true, fair, ..PerKeyPolicy::default() };
                    let retention = flag.then_some(Seconds(3_600));
                    fixture.configure_queue(client, QUEUE, Policy { per_key, retention, ..ordered() });
                }
                1 => in_flight.extend(fixture.pull_messages(client, pull(QUEUE, 20))),
                2 => fixture.fill(client, 10, if flag { 40 } else { 0 }),
                3 => {
                    for lease in in_flight.drain(..) {
                        let key = fixture.message(lease.job).key;
                        if flag {
                            fixture.fail_lease(client, QUEUE, lease);
                            continue;
                        }
                        fixture.settle(client, QUEUE, lease, Disposition::Ack);
                        let previous = key.and_then(|key| last_done.insert(key, lease.job));
                        prop_assert!(previous < Some(lease.job));
                    }
                }
                _ if fixture.remaining() > 0 => {
                    let mut restarted = Machine::load(fixture.machine.rows()).unwrap();
                    fixture.next_tick();
                    let outcome = restarted.apply(&Entry {
                        timestamp: fixture.machine.now(),
                        content: EntryContent::Leader(vec![LeaderCommand::Tick]),
                    });
                    prop_assert_eq!(&outcome, &fixture.last_outcome);
                    prop_assert_eq!(restarted.digest(), fixture.machine.digest());
                }
                _ => {}
            }
            let mut keys = in_flight.iter().filter_map(|lease| fixture.message(lease.job).key);
            let mut seen = BTreeSet::new();
            prop_assert!(keys.all(|key| seen.insert(key)), "a key is in flight twice");
        }
    }
}
