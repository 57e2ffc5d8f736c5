//! Tests of the limits that `apply` enforces: the replicated settings, and the number of timers per
//! entry.

use trellis_queue::{
    CommandReply, CommandStatus, Entry, EntryContent, LeaderCommand, Machine, MetaRow, Row, Setting,
};
use trellis_types::{JobId, SessionId, Timestamp, limits};

use crate::fixture::{Fixture, put, reserve};

const OUT_OF_MEMORY: CommandStatus = CommandStatus::Reply(CommandReply::OutOfMemory);

fn inserted(id: u64) -> CommandStatus {
    CommandStatus::Reply(CommandReply::Inserted(JobId(id)))
}

/// Edge 144: a refused put creates no tube and uses up no ID, and the other commands still work.
#[test]
fn while_puts_are_refused_the_queue_can_be_drained() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put(alice, "mail");
    fixture.set(Setting::PutsRefused(true));
    assert!(fixture.server().puts_refused);
    assert_eq!(
        fixture.submit(alice, put("mail", 0, 0, 1, "")),
        OUT_OF_MEMORY
    );
    assert_eq!(
        fixture.submit(alice, put("fax", 0, 0, 1, "")),
        OUT_OF_MEMORY
    );
    assert!(!fixture.tube_exists("fax"));
    assert_eq!(fixture.try_reserve(alice, &["mail"]), Some(job));
    assert_eq!(fixture.release(alice, job, 0, 1), CommandReply::Released);
    assert_eq!(fixture.delete(alice, job), CommandReply::Deleted);
    fixture.set(Setting::PutsRefused(false));
    assert_eq!(fixture.submit(alice, put("mail", 0, 0, 1, "")), inserted(2));
}

#[test]
fn the_job_limit_is_enforced() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.set(Setting::JobsMax(2));
    assert_eq!(fixture.submit(alice, put("mail", 0, 0, 1, "")), inserted(1));
    assert_eq!(fixture.submit(alice, put("mail", 0, 9, 1, "")), inserted(2));
    assert_eq!(
        fixture.submit(alice, put("mail", 0, 0, 1, "")),
        OUT_OF_MEMORY
    );
    fixture.delete(alice, JobId(1));
    assert_eq!(fixture.submit(alice, put("mail", 0, 0, 1, "")), inserted(3));
}

/// The sequence part of an ID has 44 bits, because the group number is stored above it (design 13).
#[test]
fn when_the_ids_are_used_up_puts_are_refused() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let rows = fixture.machine.rows().map(|row| match row {
        Row::Meta(meta) => Row::Meta(MetaRow {
            next_job: limits::JOB_ID_MAX,
            ..meta
        }),
        other => other,
    });
    fixture.machine = Machine::load(rows).expect("the rows are valid");
    assert_eq!(
        fixture.submit(alice, put("mail", 0, 0, 1, "")),
        inserted(limits::JOB_ID_MAX)
    );
    assert_eq!(
        fixture.submit(alice, put("mail", 0, 0, 1, "")),
        OUT_OF_MEMORY
    );
}

#[test]
fn the_body_bytes_limit_is_enforced() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.set(Setting::JobBytesMax(10));
    assert_eq!(
        fixture.submit(alice, put("mail", 0, 0, 1, "123456")),
        inserted(1)
    );
    assert_eq!(
        fixture.submit(alice, put("mail", 0, 0, 1, "12345")),
        OUT_OF_MEMORY
    );
    assert_eq!(
        fixture.submit(alice, put("mail", 0, 0, 1, "1234")),
        inserted(2),
        "the limit is inclusive"
    );
    assert_eq!(fixture.submit(alice, put("mail", 0, 0, 1, "")), inserted(3));
    fixture.delete(alice, JobId(1));
    assert_eq!(fixture.server().job_bytes, 4);
    assert_eq!(
        fixture.submit(alice, put("mail", 0, 0, 1, "123456")),
        inserted(4)
    );
}

#[test]
fn the_tube_limit_is_enforced() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.set(Setting::TubesMax(2));
    assert_eq!(
        fixture.add_reference(alice, "mail"),
        CommandReply::TubeRefUpdated
    );
    assert_eq!(
        fixture.add_reference(alice, "fax"),
        CommandReply::OutOfMemory
    );
    assert_eq!(
        fixture.submit(alice, put("fax", 0, 0, 1, "")),
        OUT_OF_MEMORY
    );
    assert_eq!(
        fixture.submit(alice, put("mail", 0, 0, 1, "")),
        inserted(1),
        "it exists already"
    );
    assert_eq!(
        fixture.submit(alice, put("default", 0, 0, 1, "")),
        inserted(2)
    );
}

#[test]
fn the_watch_list_limit_is_enforced() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.set(Setting::WatchNamesMax(2));
    assert_eq!(
        fixture.submit(alice, reserve(&["a", "b", "c"])),
        OUT_OF_MEMORY
    );
    assert!(!fixture.machine.is_waiting(alice));
    fixture.reserve_blocking(alice, &["a", "b"]);
}

/// The log may already contain entries that need the higher level.
#[test]
fn the_feature_level_is_never_lowered() {
    let mut fixture = Fixture::at_level(3);
    fixture.set(Setting::FeatureLevel(2));
    assert_eq!(fixture.server().feature_level, 3);
    fixture.set(Setting::FeatureLevel(4));
    assert_eq!(fixture.server().feature_level, 4);
}

/// A mass expiry must not stall one entry. Later entries fire the remaining timers in smaller
/// numbers, so that their clients are not delayed much.
#[test]
fn an_entry_fires_a_bounded_number_of_timers() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let (per_entry, per_client_entry, per_tick) = (
        limits::TIMERS_PER_ENTRY_MAX as u64,
        limits::BACKLOG_TIMERS_PER_CLIENT_ENTRY as u64,
        limits::BACKLOG_TIMERS_PER_TICK as u64,
    );
    let total = per_entry + per_client_entry + per_tick + 7;
    put_delayed_jobs(&mut fixture, alice, total);
    let first = fixture.at(1).put(alice, "mail");
    assert_eq!(
        fixture.server().ready,
        per_entry + 1,
        "the entry's commands run despite the backlog"
    );
    assert_eq!(first, JobId(total + 1));
    assert_eq!(
        fixture.machine.next_due(),
        Some(Timestamp(1_000)),
        "timers are still due"
    );
    fixture.put(alice, "mail");
    assert_eq!(
        fixture.server().delayed,
        per_tick + 7,
        "a client entry fires fewer timers during a backlog"
    );
    fixture.tick();
    assert_eq!(
        fixture.server().delayed,
        7,
        "a tick fires more timers than a client entry"
    );
    fixture.tick();
    assert_eq!(fixture.server().delayed, 0);
    assert_eq!(fixture.machine.next_due(), None, "no timers remain");
}

/// The first command after an election must see the jobs that became due in the meantime. With a
/// small budget, a reserve could get `TIMED_OUT` while hundreds of jobs are overdue.
#[test]
fn the_first_entry_after_an_outage_fires_the_full_timer_budget() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let overdue = limits::TIMERS_PER_ENTRY_MAX as u64;
    put_delayed_jobs(&mut fixture, alice, overdue);
    let last = fixture.put_with(alice, "letters", 0, 2, 60);
    fixture.at(7);
    assert_eq!(fixture.put(alice, "mail"), JobId(last.0 + 1));
    let server = fixture.server();
    assert_eq!((server.ready, server.delayed), (overdue + 1, 1));
    assert_eq!(fixture.try_reserve(alice, &["letters"]), Some(last));
}

/// Each entry adds 100 delayed jobs. If it fired fewer timers than that, one short stall would make
/// all later timers increasingly late.
#[test]
fn a_timer_backlog_is_cleared_under_load() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let (puts_per_entry, interval_ms) = (100_u64, 20);
    let (mut now, mut lag_ms) = (0, 0);
    for entry in 1..=170 {
        // Stall once, for long enough that more timers become due than one entry fires.
        now += if entry == 60 { 2_000 } else { interval_ms };
        let puts = (0..puts_per_entry).map(|_| (alice, put("mail", 0, 1, 9, "")));
        fixture.at_ms(now).apply_batch(puts.collect());
        lag_ms = fixture
            .machine
            .next_due()
            .map_or(0, |due| now.saturating_sub(due.0));
    }
    assert_eq!(
        lag_ms, 0,
        "the backlog is cleared two seconds after the stall"
    );
    assert!(fixture.server().delayed <= puts_per_entry * 1_000 / interval_ms + puts_per_entry);
}

/// Puts `count` jobs with a delay of one second.
fn put_delayed_jobs(fixture: &mut Fixture, session: SessionId, count: u64) {
    for from in (0..count).step_by(53) {
        let puts = (from..count.min(from + 53)).map(|_| (session, put("mail", 0, 1, 9, "")));
        fixture.apply_batch(puts.collect());
    }
    assert_eq!(fixture.server().delayed, count);
}

/// Times saturate at the maximum instead of wrapping or panicking.
#[test]
fn the_maximum_timestamp_does_not_overflow() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.put_with(alice, "mail", u32::MAX, u32::MAX, u32::MAX);
    fixture.at_ms(u64::MAX).tick();
    fixture.put_with(alice, "mail", u32::MAX, u32::MAX, u32::MAX);
    fixture.put_with(alice, "mail", 0, 0, u32::MAX);
    fixture.try_reserve(alice, &["mail"]);
    fixture.reserve_blocking_for(alice, &["fax"], u32::MAX);
    fixture.reserve_blocking_for(bob, &["fax"], u32::MAX);
    let carol = fixture.new_session();
    fixture.pause(carol, "mail", u32::MAX);
    for _ in 0..3 {
        fixture.tick();
    }
    assert_eq!(fixture.machine.now(), Timestamp(u64::MAX));
}

#[test]
fn settings_survive_a_restart() {
    let mut machine = Machine::new();
    machine.apply(&Entry {
        timestamp: Timestamp(1),
        content: EntryContent::Leader(vec![
            LeaderCommand::Set(Setting::JobsMax(1)),
            LeaderCommand::Set(Setting::JobBytesMax(2)),
            LeaderCommand::Set(Setting::TubesMax(3)),
            LeaderCommand::Set(Setting::WatchNamesMax(4)),
            LeaderCommand::Set(Setting::FeatureLevel(5)),
            LeaderCommand::Set(Setting::PutsRefused(true)),
        ]),
    });
    assert_eq!(Machine::load(machine.rows()), Ok(machine));
}
