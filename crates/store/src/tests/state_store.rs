//! Tests of write windows, flushes and pinned bodies in the stored state.

use trellis_consensus::{Membership, StateStore};
use trellis_types::JobId;

use super::replica::*;
use super::*;

/// Keeps a window open until the test closes it or it reaches its size limit.
pub(super) fn long_windows(options: &mut StoreOptions) {
    options.state.window_duration = Duration::from_secs(3600);
}

/// Closes a window after every entry that changes something, as long as the queue has space.
pub(super) fn window_per_entry(options: &mut StoreOptions) {
    options.state.window_duration = Duration::ZERO;
}

#[test]
fn a_restart_loads_the_applied_state() {
    let dir = TestDir::with(window_per_entry);
    let mut node = Replica::new(&dir);
    for n in 0..50 {
        node.put(format!("letter {n}"));
    }
    node.apply_commands(vec![reserve(), reserve()]);
    node.apply_commands(vec![delete(JobId(1)), delete(JobId(30))]);
    node.write_all();
    let (digest, next) = (node.machine.digest(), node.next_index);
    drop(node);
    let node = Replica::load(dir.open());
    assert_eq!((node.machine.digest(), node.next_index), (digest, next));
    let pinned = node.pin_body(JobId(7), 8);
    assert_eq!(pinned.in_memory(), None);
    assert_eq!(pinned.read().unwrap(), "letter 6");
}

/// A window with many changed jobs encodes some rows before it closes. Later changes must replace
/// those encodings.
#[test]
fn a_row_that_changes_after_early_encoding_is_encoded_again() {
    let dir = TestDir::with(long_windows);
    let mut node = Replica::new(&dir);
    for n in 0..2_500 {
        node.put(format!("letter {n}"));
    }
    node.apply_commands(vec![reserve(), reserve()]);
    node.apply_commands((1..100).map(|job| delete(JobId(5 * job))).collect());
    for n in 0..1_500 {
        node.put(format!("late letter {n}"));
    }
    node.apply_commands((1..50).map(|job| delete(JobId(7 * job))).collect());
    node.write_all();
    let (digest, next) = (node.machine.digest(), node.next_index);
    drop(node);
    let node = Replica::load(dir.open());
    assert_eq!((node.machine.digest(), node.next_index), (digest, next));
}

#[test]
fn a_job_put_and_deleted_within_one_window_is_not_written() {
    let dir = TestDir::with(long_windows);
    let mut node = Replica::new(&dir);
    node.write_all();
    let before = node.store.state.metrics().rows.get();
    for _ in 0..100 {
        let job = node.put("short life");
        node.apply_commands(vec![delete(job)]);
    }
    node.write_all();
    let metrics = node.store.state.metrics();
    assert_eq!(metrics.short_lived_jobs.get(), 100);
    // The limit allows for the meta row, the incarnation and the tube.
    assert!(
        metrics.rows.get() - before <= 5,
        "{} rows",
        metrics.rows.get() - before
    );
}

/// Design 10.2: otherwise a power failure could leave the state ahead of the log.
#[test]
fn a_window_waits_until_the_log_is_on_disk() {
    let dir = TestDir::with(window_per_entry);
    let (store, disk) = dir.open_faulty();
    let mut node = Replica::load(store);
    node.apply(&open_incarnation());
    eventually(
        || node.store.state.written_index(),
        |written| *written == Some(0),
    );

    disk.set_hanging(true);
    node.put("ahead of its log");
    // 300 ms is far longer than the window would take if it did not wait for the log.
    let (written, _) = eventually(
        || {
            let state = &node.store.state;
            (state.written_index(), state.oldest_window_age())
        },
        |(written, waiting)| {
            let long = waiting.is_some_and(|waiting| waiting >= Duration::from_millis(300));
            *written != Some(0) || long
        },
    );
    assert_eq!(written, Some(0));
    disk.set_hanging(false);
    eventually(
        || node.store.state.written_index(),
        |written| *written == Some(1),
    );
}

#[test]
fn apply_waits_when_the_windows_are_full() {
    let dir = TestDir::with(|options| {
        long_windows(options);
        options.state.window_bytes = 20_000;
    });
    let (store, disk) = dir.open_faulty();
    let mut node = Replica::load(store);
    disk.set_hanging(true);
    node.apply(&open_incarnation());
    let mut puts = 0;
    while node.store.state.has_capacity() {
        node.put(vec![b'x'; 3_000]);
        puts += 1;
        assert!(puts < 100, "the store must eventually apply backpressure");
    }
    assert!(
        puts >= 9,
        "two closed windows and a full one after {puts} puts"
    );
    let state = node.store.state.clone();
    let still_full = node.block_on(async {
        tokio::select! {
            biased;
            result = state.wait_for_capacity() => panic!("{result:?}"),
            () = tokio::task::yield_now() => true,
        }
    });
    assert!(still_full);
    disk.set_hanging(false);
    node.block_on(state.wait_for_capacity()).unwrap();
}

/// An entry that changes no row must not cause a write, so that an idle cluster writes nothing.
#[test]
fn entries_without_changes_write_no_window() {
    let dir = TestDir::with(window_per_entry);
    let mut node = Replica::new(&dir);
    node.write_all();
    let before = node.store.state.metrics().windows.get();
    for _ in 0..5 {
        let position = at(node.next_index);
        node.next_index += 1;
        let state = &node.store.state;
        state
            .record(position, None, &node.machine, Vec::new())
            .unwrap();
    }
    assert_eq!(node.store.state.metrics().windows.get(), before);
    assert_eq!(node.store.state.oldest_window_age(), None);
}

#[test]
fn the_membership_is_stored_with_the_state() {
    let dir = TestDir::with(window_per_entry);
    let mut node = Replica::new(&dir);
    let membership = Membership {
        position: Some(at(1)),
        voters: vec![[NodeId(1), NodeId(2)].into()],
        members: [NodeId(1), NodeId(2)]
            .map(|id| {
                let (name, address) = (format!("trellis-{id}"), "host:11301".to_owned());
                (id, trellis_consensus::Member { id, name, address })
            })
            .into(),
    };
    node.apply_membership(&membership);
    assert_eq!(node.snapshot().membership(), membership);
    drop(node);
    assert_eq!(dir.open().state.load().unwrap().membership, membership);
}

#[test]
fn a_body_is_readable_from_the_window_the_cache_and_the_disk() {
    let dir = TestDir::with(|options| {
        long_windows(options);
        options.state.body_cache_bytes = 1_000;
    });
    let mut node = Replica::new(&dir);
    let (small, large) = ("a".repeat(100), "b".repeat(50_000));
    let (first, second) = (node.put(small.clone()), node.put(large.clone()));
    assert_eq!(
        node.pin_body(first, 100).in_memory().unwrap(),
        small,
        "in the open window"
    );
    node.write_all();
    assert_eq!(
        node.pin_body(first, 100).in_memory().unwrap(),
        small,
        "in the cache"
    );
    let pinned = node.pin_body(second, 50_000);
    assert_eq!(
        pinned.in_memory(),
        None,
        "too large for this cache, so on disk"
    );
    assert_eq!(pinned.read().unwrap(), large);
    assert_eq!(
        pinned.in_memory().unwrap(),
        large,
        "the pin keeps the body after the first read"
    );
    assert_eq!(node.store.state.pinned_bytes(), 50_000);
    drop(pinned);
    assert_eq!(node.store.state.pinned_bytes(), 0);
    assert_eq!(
        node.pin_body(JobId(99), 0).in_memory().unwrap(),
        "",
        "an empty body needs no lookup"
    );
}

#[test]
fn a_pin_owns_no_new_body_and_finds_it_after_its_job_is_deleted() {
    let dir = TestDir::with(|options| {
        long_windows(options);
        options.state.body_cache_bytes = 0;
    });
    let mut node = Replica::new(&dir);
    let body = "b".repeat(20_000);
    let job = node.put(body.clone());
    let pin = node.pin_body(job, 20_000);
    assert!(!pin.holds_memory());
    assert_eq!(pin.in_memory().unwrap(), body);
    node.apply_commands(vec![delete(job)]);
    node.write_all();
    assert_eq!(pin.in_memory(), None);
    assert_eq!(pin.read().unwrap(), body);
}

#[test]
fn pinning_a_large_cached_body_does_not_keep_it_in_memory() {
    let dir = TestDir::with(|options| {
        long_windows(options);
        options.state.body_cache_bytes = 30_000;
    });
    let mut node = Replica::new(&dir);
    let (short, long) = ("a".repeat(1_000), "b".repeat(20_000));
    let (first, second) = (node.put(short.clone()), node.put(long.clone()));
    node.write_all();
    let (short_pin, long_pin) = (node.pin_body(first, 1_000), node.pin_body(second, 20_000));
    assert!(short_pin.holds_memory() && !long_pin.holds_memory());
    assert_eq!(long_pin.in_memory().unwrap(), long);

    node.apply_commands(vec![delete(first), delete(second)]);
    node.put("c".repeat(25_000));
    node.write_all();
    assert_eq!(short_pin.in_memory().unwrap(), short);
    assert_eq!(
        long_pin.in_memory(),
        None,
        "the body was evicted from the cache"
    );
    assert_eq!(
        long_pin.read().unwrap(),
        long,
        "the body is still in RocksDB"
    );
    assert!(long_pin.holds_memory());
}

/// Design 10.6.
#[test]
fn a_pinned_body_outlives_its_job() {
    let dir = TestDir::with(|options| {
        long_windows(options);
        options.state.body_cache_bytes = 0;
    });
    let mut node = Replica::new(&dir);
    let job = node.put("b".repeat(5_000));
    node.write_all();
    let (first_pin, second_pin) = (node.pin_body(job, 5_000), node.pin_body(job, 5_000));
    node.apply_commands(vec![delete(job)]);
    node.write_all();
    assert_eq!(first_pin.read().unwrap().len(), 5_000);
    drop(first_pin);
    node.put("something else");
    node.write_all();
    assert_eq!(
        second_pin.read().unwrap().len(),
        5_000,
        "the second pin still protects the body"
    );

    // After a crash at this point the body is an orphan, which the next start must delete.
    node.store.state.flush();
    let image = dir.crash_image();
    let reopened = Replica::load(image.open());
    assert_eq!(reopened.machine.digest(), node.machine.digest());
    assert_eq!(reopened.store.state.body_on_disk(job), None);

    drop(second_pin);
    node.put("something else");
    node.write_all();
    assert_eq!(node.store.state.body_on_disk(job), None);
}

/// A pipelining client can guess a job's ID, and reserve and delete the job in one entry. The reply
/// to the reserve pins the body only after that entry, whether or not the entry closed a window.
#[test]
fn a_body_can_be_pinned_after_the_entry_that_deleted_its_job() {
    for configure_windows in [long_windows, window_per_entry] {
        let dir = TestDir::with(|options| {
            configure_windows(options);
            options.state.body_cache_bytes = 0;
        });
        let mut node = Replica::new(&dir);
        node.apply_commands(vec![put("now"), reserve(), delete(JobId(1))]);
        assert_eq!(node.pin_body(JobId(1), 3).read().unwrap(), "now");

        let job = node.put("later");
        node.write_all();
        node.apply_commands(vec![reserve(), delete(job)]);
        // If the deletion closed a window, let the writer finish it before the body is pinned.
        node.wait_for_closed_windows();
        assert_eq!(node.pin_body(job, 5).read().unwrap(), "later");
    }
}

#[test]
fn a_flush_that_fails_stops_the_node_once() {
    let dir = TestDir::with(window_per_entry);
    let mut node = Replica::new(&dir);
    node.put("lost");
    node.write_all();
    std::fs::remove_dir_all(dir.path().join("state/1")).unwrap();
    let building = node.begin_snapshot();
    assert!(node.block_on(building).is_err());
    let failures = dir.failures();
    assert_eq!(failures.len(), 1, "{failures:?}");
    let state = &node.store.state;
    assert!(
        state
            .record(at(node.next_index), None, &node.machine, Vec::new())
            .is_err()
    );
}

#[test]
fn written_windows_are_flushed_after_flush_bytes() {
    let dir = TestDir::with(|options| {
        window_per_entry(options);
        options.state.flush_bytes = 50_000;
    });
    let mut node = Replica::new(&dir);
    for _ in 0..30 {
        node.put(vec![b'x'; 4_000]);
        node.write_all();
    }
    eventually(
        || node.store.state.durable_index(),
        |durable| *durable >= Some(10),
    );
}

#[test]
fn the_writer_does_not_outrun_the_flusher() {
    let dir = TestDir::with(|options| {
        long_windows(options);
        options.state.flush_bytes = 1;
        options.state.unflushed_bytes_max = 1;
    });
    let mut node = Replica::new(&dir);
    node.write_all();
    node.store.state.flush();
    for _ in 0..30 {
        node.put("x");
        node.write_all();
        // One window is being flushed, and one waits. A third may be written as the flush starts.
        let unflushed = node.next_index - 1 - node.store.state.durable_index().unwrap();
        assert!(unflushed <= 3, "{unflushed} windows are in memtables");
    }
}

#[test]
fn a_flush_is_forced_when_a_restart_would_replay_too_much() {
    let dir = TestDir::with(|options| {
        window_per_entry(options);
        options.state.replay_bytes = 2 * 1024 * 1024;
    });
    let mut node = Replica::new(&dir);
    node.write_all();
    assert_eq!(node.store.state.durable_index(), None);
    let start = node.next_index;
    let log_entries: Vec<_> = (start..start + 40)
        .map(|index| entry(index, 100_000))
        .collect();
    let appending = append(&mut node.store.log, log_entries);
    tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
        .block_on(appending)
        .unwrap();
    for _ in 0..40 {
        node.put("x");
        node.write_all();
    }
    eventually(
        || node.store.state.durable_index(),
        |durable| *durable >= Some(20),
    );
}

/// Design 10.1: RocksDB also flushes on its own when a memtable is full. If it flushed only that
/// family, its rows would be ahead of the stored applied index.
#[test]
fn an_automatic_flush_is_atomic_across_column_families() {
    let dir = TestDir::with(|options| {
        window_per_entry(options);
        // This is the smallest size that RocksDB allows. The memtable for jobs fills long before
        // the others.
        options.state.memtable_bytes = 64 * 1024;
        options.state.flush_bytes = u64::MAX;
    });
    let mut node = Replica::new(&dir);
    let mut applied_entries = Vec::new();
    for _ in 0..60 {
        let index = node.next_index;
        let entry = batch_entry(index, index, 1, (0..100).map(|_| put("")).collect());
        node.apply(&entry);
        applied_entries.push(entry);
        node.wait_for_closed_windows();
    }
    node.store.state.halt();
    let image = dir.crash_image();
    let mut reopened = Replica::load(image.open());
    assert!(reopened.next_index > 1, "nothing was flushed at all");
    assert!(
        reopened.next_index < node.next_index,
        "everything was flushed"
    );
    assert_eq!(
        reopened.machine.server().ready,
        100 * (reopened.next_index - 1),
        "the stored jobs do not match entry {}",
        reopened.next_index - 1
    );
    for entry in &applied_entries[usize::try_from(reopened.next_index - 1).unwrap()..] {
        reopened.apply(entry);
    }
    assert_eq!(reopened.machine.digest(), node.machine.digest());
}
