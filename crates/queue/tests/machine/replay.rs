//! Replay tests: machines that apply the same random log must be equal, even if they restart from
//! stored rows or see a batch twice.

use std::collections::BTreeMap;

use proptest::{collection::vec, prelude::*};
use trellis_queue::{BatchStatus, Change, Entry, EntryContent, Event, Key, Machine, Outcome, Row};
use trellis_types::JobId;

use crate::random::{self, EntryBuilder};

/// A model of a node's disk. It is updated only from the changes that `apply` reports.
#[derive(Default)]
struct StoredState {
    rows: BTreeMap<Key, Row>,
    bodies: BTreeMap<JobId, usize>,
}

impl StoredState {
    fn apply_changes(&mut self, machine: &Machine, outcome: &Outcome) {
        for change in &outcome.changes {
            match change {
                Change::Body { job, body } => {
                    self.bodies.insert(*job, body.len());
                }
                Change::HistoryRecord(_)
                | Change::FailedJobMove(_)
                | Change::ResolvedJobRemoval(_) => {}
                Change::Row(key) => match machine.row(*key) {
                    Some(row) => {
                        assert_eq!(row.key(), *key);
                        self.rows.insert(*key, row);
                    }
                    None => {
                        self.rows.remove(key);
                        if let Key::Job(job) = key {
                            self.bodies.remove(job);
                        }
                    }
                },
            }
        }
    }
}

/// A node that can restart from its stored state.
struct Replica {
    machine: Machine,
    stored: StoredState,
}

impl Replica {
    fn apply(&mut self, entry: &Entry) -> Outcome {
        let outcome = self.machine.apply(entry);
        self.stored.apply_changes(&self.machine, &outcome);
        outcome
    }

    fn restart(&mut self) {
        self.machine =
            Machine::load(self.stored.rows.values().cloned()).expect("the stored rows are valid");
    }
}

proptest! {
    /// P7: replicas at the same applied index have the same state, however they reached it.
    #[test]
    fn replicas_that_restart_stay_equal(
        level in random::level(),
        log in random::log(1..60),
        restarts in vec(0..6_u32, 60),
    ) {
        let mut baseline = Machine::new();
        let mut restarting = Replica { machine: Machine::new(), stored: StoredState::default() };
        let mut builder = EntryBuilder::default();
        let mut entries = vec![random::raise_level(level), random::open_incarnations()];
        for entry in &entries {
            baseline.apply(entry);
            restarting.apply(entry);
        }
        for (template, roll) in log.iter().zip(&restarts) {
            let entry = builder.build(template, &baseline);
            if *roll == 0 {
                restarting.restart();
            }
            prop_assert_eq!(baseline.apply(&entry), restarting.apply(&entry), "{:?}", entry);
            prop_assert_eq!(baseline.digest(), restarting.machine.digest(), "{:?}", entry);
            prop_assert_eq!(&baseline, &restarting.machine);
            entries.push(entry);
        }
        prop_assert_eq!(restarting.machine.check(), Ok(()));

        // The stored state has a body for every job, and every row except possibly that of
        // `default`.
        for row in baseline.rows() {
            if let Row::Job(job) = &row {
                prop_assert_eq!(
                    restarting.stored.bodies.get(&job.id),
                    Some(&(job.body_bytes as usize))
                );
            }
            let untouched_default = matches!(&row, Row::Tube(tube) if tube.name.is_default());
            if !untouched_default {
                prop_assert_eq!(restarting.stored.rows.get(&row.key()), Some(&row));
            }
        }
        prop_assert!(restarting.stored.rows.len() as u64 <= baseline.rows().count() as u64);

        // A third node loads a snapshot whose rows are in a different order.
        let mut rows: Vec<Row> = baseline.rows().collect();
        rows.reverse();
        let from_snapshot = Machine::load(rows).expect("the snapshot's rows are valid");
        prop_assert_eq!(&baseline, &from_snapshot);
        prop_assert_eq!(baseline.digest(), from_snapshot.digest());

        // A fourth node replays the whole log from the start.
        let mut from_log = Machine::new();
        for entry in &entries {
            from_log.apply(entry);
        }
        prop_assert_eq!(&baseline, &from_log);
    }

    /// P4: after a stream fails, a node may resend batches that were already applied. Each batch
    /// must still take effect only once.
    #[test]
    fn a_resent_batch_changes_nothing(level in random::level(), log in random::log(1..40)) {
        let mut machine = Machine::new();
        let mut builder = EntryBuilder::default();
        machine.apply(&random::raise_level(level));
        machine.apply(&random::open_incarnations());
        for template in &log {
            let entry = builder.build(template, &machine);
            machine.apply(&entry);
            let EntryContent::Batches(batches) = &entry.content else { continue };
            // Fire any remaining timers first, so that only the resent batches could change the
            // state.
            while machine.next_due().is_some_and(|at| at <= machine.now()) {
                machine.apply(&Entry { timestamp: machine.now(), content: EntryContent::Batches(vec![]) });
            }
            let (before, digest) = (machine.clone(), machine.digest());
            let unapplied = batches
                .iter()
                .filter(|batch| {
                    machine.incarnation(batch.incarnation.node).is_some_and(|view| {
                        view.open == Some(batch.incarnation) && batch.seq > view.last_seq
                    })
                })
                .count();
            if unapplied > 0 {
                continue;
            }
            let again = machine.apply(&Entry { timestamp: machine.now(), content: entry.content.clone() });
            for event in &again.events {
                prop_assert!(
                    matches!(event, Event::Batch { status: BatchStatus::Duplicate | BatchStatus::NotOpen, .. }),
                    "{:?}", event
                );
            }
            prop_assert_eq!(&machine, &before);
            prop_assert_eq!(machine.digest(), digest);
        }
    }
}
