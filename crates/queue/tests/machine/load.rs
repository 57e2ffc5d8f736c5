//! Tests of converting the state to rows, loading it, and the digest.

use trellis_queue::{Change, Entry, Key, Machine, Row, TubeId};
use trellis_types::{JobId, NodeId, Seconds, Timestamp};

use crate::fixture::{Fixture, incarnation, name, names};

/// Returns a state with two incarnations, one of them suspended, jobs in all four states, blocked
/// reserves and a paused tube.
fn populated_fixture() -> Fixture {
    populated_at_level(trellis_queue::FEATURE_LEVEL)
}

fn populated_at_level(level: u32) -> Fixture {
    let mut fixture = Fixture::at_level(level);
    let (alice, bob, carol) = (
        fixture.new_session(),
        fixture.new_session_on(incarnation(2, 1)),
        fixture.new_session_on(incarnation(2, 1)),
    );
    fixture.at(1);
    fixture.add_reference(alice, "fax");
    fixture.add_reference(bob, "fax");
    for priority in [5, 3, 9, 1] {
        fixture.put_with(alice, "mail", priority, 0, 60);
    }
    fixture.put_with(alice, "mail", 0, 30, 60);
    for job in [3, 1].map(JobId) {
        fixture.reserve_job(alice, job);
        fixture.bury(alice, job, 7);
    }
    fixture.reserve_job(bob, JobId(4));
    fixture.reserve_job(bob, JobId(2));
    fixture.reserve_blocking_for(bob, &["fax", "telex"], 20);
    fixture.reserve_blocking(carol, &["telex"]);
    fixture.put(alice, "slow");
    fixture.pause(alice, "slow", 40);
    fixture.apply_leader_command(trellis_queue::LeaderCommand::SuspendIncarnation(
        incarnation(2, 1),
    ));
    fixture.apply_leader_command(trellis_queue::LeaderCommand::RetireNode(NodeId(9)));
    fixture
}

fn rows(fixture: &Fixture) -> Vec<Row> {
    fixture.machine.rows().collect()
}

/// Loads the populated state after passing the row `key` through `alter`. If that returns `None`,
/// the row is omitted.
fn load_with_row(key: Key, alter: impl Fn(Row) -> Option<Row>) -> Result<Machine, String> {
    let rows = rows(&populated_fixture()).into_iter().filter_map(|row| {
        if row.key() == key {
            alter(row)
        } else {
            Some(row)
        }
    });
    Machine::load(rows).map_err(|error| error.to_string())
}

fn load_with_job(id: u64, alter: impl Fn(&mut trellis_queue::JobRow)) -> Result<Machine, String> {
    load_with_row(Key::Job(JobId(id)), |row| {
        let Row::Job(mut row) = row else { return None };
        alter(&mut row);
        Some(Row::Job(row))
    })
}

fn load_with_meta(alter: impl Fn(&mut trellis_queue::MetaRow)) -> Result<Machine, String> {
    load_with_row(Key::Meta, |row| {
        let Row::Meta(mut row) = row else { return None };
        alter(&mut row);
        Some(Row::Meta(row))
    })
}

fn assert_load_error(loaded: Result<Machine, String>, expected: &str) {
    match loaded {
        Err(message) => assert!(
            message.contains(expected),
            "{message:?} does not contain {expected:?}"
        ),
        Ok(_) => panic!("the rows were accepted, but {expected:?} was expected"),
    }
}

#[test]
fn rows_load_to_the_same_machine_in_any_order() {
    let fixture = populated_fixture();
    let mut rows = rows(&fixture);
    for _ in 0..rows.len() {
        rows.rotate_left(1);
        let loaded = Machine::load(rows.clone()).expect("the rows are valid");
        assert_eq!(loaded, fixture.machine);
        assert_eq!(loaded.digest(), fixture.machine.digest());
        assert_eq!(loaded.check(), Ok(()));
    }
}

/// Unlike in beanstalkd (edges 135-137), a restart changes nothing: buried jobs keep their order
/// and counts, reservations keep their holder, and pauses keep their end.
#[test]
fn a_restart_preserves_the_state() {
    let mut fixture = populated_fixture();
    let alice = fixture.new_session();
    fixture.machine = Machine::load(rows(&fixture)).expect("the rows are valid");
    assert_eq!(
        fixture.machine.peek_buried(&name("mail")),
        Some(JobId(3)),
        "this job was buried first"
    );
    assert_eq!(fixture.job(JobId(3)).buries, 1);
    assert_eq!(
        fixture
            .job(JobId(4))
            .holder
            .map(|session| session.incarnation),
        Some(incarnation(2, 1))
    );
    assert_eq!(fixture.tube("slow").pause_left_seconds, 40);
    assert_eq!(
        fixture.put(alice, "mail"),
        JobId(7),
        "IDs continue after the restart"
    );
    fixture.apply_leader_command(trellis_queue::LeaderCommand::ResumeIncarnation(
        incarnation(2, 1),
    ));
    let job = fixture.put(alice, "telex");
    assert_eq!(
        fixture.job(job).holder.map(|session| session.connection.0),
        Some(2),
        "the first waiter gets the job"
    );
}

#[test]
fn loading_no_rows_gives_a_new_machine() {
    assert_eq!(Machine::load([]), Ok(Machine::new()));
    assert_eq!(Machine::default(), Machine::new());
    assert_eq!(Machine::new().check(), Ok(()));
}

/// Only changed rows are stored, and the row of `default` may never have changed.
#[test]
fn the_row_of_an_unchanged_default_tube_may_be_missing() {
    let mut machine = Machine::new();
    let outcome = machine.apply(&Entry {
        timestamp: Timestamp(5),
        content: trellis_queue::EntryContent::Leader(vec![]),
    });
    assert_eq!(
        outcome.changes,
        [Change::Row(Key::Meta)],
        "only the time has changed"
    );
    let stored = machine.row(Key::Meta);
    assert_eq!(Machine::load(stored), Ok(machine));
}

#[test]
fn a_row_is_found_by_its_key_until_it_is_deleted() {
    let mut fixture = populated_fixture();
    for row in rows(&fixture) {
        assert_eq!(fixture.machine.row(row.key()), Some(row));
    }
    let alice = fixture.new_session();
    fixture.delete(alice, JobId(1));
    assert_eq!(fixture.machine.row(Key::Job(JobId(1))), None);
    assert!(
        fixture
            .last_outcome
            .changes
            .contains(&Change::Row(Key::Job(JobId(1))))
    );
}

/// If this fails, replicas of different releases would report a divergence. Never update the
/// expected values; make new fields and rows leave the old digests unchanged instead.
#[test]
fn the_digest_is_stable_across_versions() {
    assert_eq!(
        format!("{:016x}", Machine::new().digest()),
        "587ea0e10731b796"
    );
    assert_eq!(
        format!("{:016x}", populated_at_level(0).machine.digest()),
        "b8f829fb6ab913a8"
    );
}

#[test]
fn changing_a_field_changes_the_digest() {
    let digest = populated_fixture().machine.digest();
    let variants = [
        load_with_meta(|row| row.now = row.now.after_ms(1)),
        load_with_meta(|row| row.next_job += 1),
        load_with_meta(|row| row.next_tube += 1),
        load_with_meta(|row| row.next_sequence += 1),
        load_with_meta(|row| row.total_jobs += 1),
        load_with_meta(|row| row.job_timeouts += 1),
        load_with_meta(|row| row.puts_refused = true),
        load_with_meta(|row| row.jobs_max += 1),
        load_with_meta(|row| row.job_bytes_max += 1),
        load_with_meta(|row| row.tubes_max += 1),
        load_with_meta(|row| row.watch_names_max += 1),
        load_with_meta(|row| row.feature_level += 1),
        load_with_meta(|row| row.retired = vec![]),
        load_with_job(3, |row| row.priority.0 += 1),
        load_with_job(3, |row| row.order += 1),
        load_with_job(3, |row| row.delay.0 += 1),
        load_with_job(3, |row| row.ttr.0 += 1),
        load_with_job(3, |row| row.created.0 += 1),
        load_with_job(3, |row| row.reserves += 1),
        load_with_job(4, |row| row.undelivered += 1),
        load_with_job(4, |row| {
            if let trellis_queue::JobState::Reserved { reserved_at, .. } = &mut row.state {
                reserved_at.0 += 1;
            }
        }),
        load_with_job(3, |row| row.timeouts += 1),
        load_with_job(3, |row| row.releases += 1),
        load_with_job(3, |row| row.buries += 1),
        load_with_job(3, |row| row.kicks += 1),
        load_with_job(3, |row| row.body_bytes += 1),
        load_with_job(3, |row| row.body_crc += 1),
        load_with_job(3, |row| row.state = trellis_queue::JobState::Ready),
        load_with_row(Key::Incarnation(NodeId(1)), |row| {
            let Row::Incarnation(mut row) = row else {
                return None;
            };
            row.last_seq += 1;
            Some(Row::Incarnation(row))
        }),
        load_with_row(Key::Tube(TubeId(2)), |row| {
            let Row::Tube(mut row) = row else { return None };
            row.references.pop();
            Some(Row::Tube(row))
        }),
        load_with_row(Key::Tube(TubeId(2)), |row| {
            let Row::Tube(mut row) = row else { return None };
            row.name = name("other");
            Some(Row::Tube(row))
        }),
    ];
    let mut digests = vec![digest];
    for variant in variants {
        let variant = variant.expect("the changed rows are still valid").digest();
        assert!(!digests.contains(&variant));
        digests.push(variant);
    }
}

#[test]
fn duplicate_rows_are_rejected() {
    for row in rows(&populated_fixture()) {
        let with_duplicate = rows(&populated_fixture()).into_iter().chain([row.clone()]);
        assert!(Machine::load(with_duplicate).is_err(), "{row:?}");
    }
}

#[test]
fn a_missing_or_invalid_meta_row_is_rejected() {
    assert_load_error(load_with_row(Key::Meta, |_| None), "no counters");
    assert_load_error(load_with_meta(|row| row.next_job = 6), "never assigned");
    assert_load_error(load_with_meta(|row| row.next_job = 0), "next job id");
    assert_load_error(load_with_meta(|row| row.next_job = u64::MAX), "next job id");
    assert_load_error(load_with_meta(|row| row.next_tube = 2), "never assigned");
    assert_load_error(
        load_with_meta(|row| row.next_sequence = 2),
        "invalid position",
    );
    assert_load_error(
        load_with_meta(|row| row.next_sequence = u64::MAX),
        "next numbers",
    );
    assert_load_error(
        load_with_meta(|row| row.retired = vec![NodeId(9), NodeId(8)]),
        "retired",
    );
    assert_load_error(
        load_with_meta(|row| row.retired = vec![NodeId(1)]),
        "retired",
    );
}

#[test]
fn dangling_references_are_rejected() {
    assert_load_error(
        load_with_job(1, |row| row.tube = TubeId(99)),
        "does not belong to a tube",
    );
    assert_load_error(load_with_row(Key::Incarnation(NodeId(2)), |_| None), "");
    assert_load_error(
        load_with_row(Key::Incarnation(NodeId(2)), |row| {
            let Row::Incarnation(mut row) = row else {
                return None;
            };
            row.open = false;
            Some(Row::Incarnation(row))
        }),
        "still has active state",
    );
    for id in [2, 4] {
        assert_load_error(
            load_with_job(id, |row| {
                if let trellis_queue::JobState::Reserved { holder, .. } = &mut row.state {
                    holder.incarnation = incarnation(7, 7);
                }
            }),
            "no longer exists",
        );
    }
}

#[test]
fn contradictory_rows_are_rejected() {
    assert_load_error(load_with_job(1, |row| row.ttr = Seconds(0)), "no TTR");
    assert_load_error(
        load_with_job(1, |row| row.undelivered = row.reserves + 1),
        "undelivered",
    );
    assert_load_error(
        load_with_job(1, |row| {
            row.state = trellis_queue::JobState::Buried { sequence: 9_999 }
        }),
        "invalid position",
    );
    let Some(Row::Job(third)) = populated_fixture().machine.row(Key::Job(JobId(3))) else {
        panic!()
    };
    assert_load_error(
        load_with_job(1, |row| row.state = third.state),
        "invalid position",
    );
    let Some(Row::Job(fourth)) = populated_fixture().machine.row(Key::Job(JobId(4))) else {
        panic!()
    };
    assert_load_error(
        load_with_job(2, |row| row.state = fourth.state),
        "invalid position",
    );

    // Tube 2 is `fax`, which both incarnations refer to. The references must be sorted and unique,
    // because they are found by binary search.
    for unsorted in [
        vec![incarnation(2, 1), incarnation(1, 1)],
        vec![incarnation(1, 1); 2],
    ] {
        let loaded = load_with_row(Key::Tube(TubeId(2)), |row| {
            let Row::Tube(mut row) = row else { return None };
            assert_eq!(row.references, [incarnation(1, 1), incarnation(2, 1)]);
            row.references = unsorted.clone();
            Some(Row::Tube(row))
        });
        assert_load_error(loaded, "not in order");
    }

    let blocked_reserves: Vec<_> = rows(&populated_fixture())
        .into_iter()
        .filter_map(|row| match row {
            Row::BlockedReserve(blocked) => Some(blocked),
            _ => None,
        })
        .collect();
    let [first, second] = blocked_reserves.as_slice() else {
        panic!("expected two blocked reserves")
    };
    assert_load_error(
        load_with_row(Key::BlockedReserve(first.session), |row| {
            let Row::BlockedReserve(mut row) = row else {
                return None;
            };
            row.sequence = second.sequence;
            Some(Row::BlockedReserve(row))
        }),
        "invalid position in the wait list",
    );
    assert_load_error(
        load_with_row(Key::BlockedReserve(first.session), |row| {
            let Row::BlockedReserve(mut row) = row else {
                return None;
            };
            row.tubes = names(&["fax", "fax"]);
            Some(Row::BlockedReserve(row))
        }),
        "twice for one tube",
    );
}

#[test]
fn states_that_apply_cannot_produce_are_rejected() {
    let resumed = load_with_row(Key::Incarnation(NodeId(2)), |row| {
        let Row::Incarnation(mut row) = row else {
            return None;
        };
        row.suspended = false;
        Some(Row::Incarnation(row))
    });
    assert!(resumed.is_ok(), "no job is ready for the waiters");
    let mut fixture = populated_fixture();
    let alice = fixture.new_session();
    fixture.put(alice, "telex");
    let rows = rows(&fixture).into_iter().map(|row| match row {
        Row::Incarnation(mut row) => {
            row.suspended = false;
            Row::Incarnation(row)
        }
        other => other,
    });
    assert_load_error(
        Machine::load(rows).map_err(|error| error.0),
        "although a job is ready",
    );

    let tube = populated_fixture().machine.row(Key::Tube(TubeId(2)));
    let Some(Row::Tube(mut tube)) = tube else {
        panic!()
    };
    (tube.id, tube.name, tube.references) = (TubeId(1), name("ghost"), vec![]);
    let rows = [
        Machine::new()
            .row(Key::Meta)
            .expect("the meta row always exists"),
        Row::Tube(tube),
    ];
    assert_load_error(
        Machine::load(rows).map_err(|error| error.0),
        "default is missing",
    );
}
