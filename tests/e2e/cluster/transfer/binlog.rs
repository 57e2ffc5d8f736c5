//! Imports the binlog of a stopped beanstalkd with `trellis import --binlog`.

use std::{
    fs,
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

use trellis_testkit::{Client, wait_until};

use super::{
    beanstalkd, binlog_to_args,
    inventory::{assert_same, fill, read_inventory},
    join_args, node, run_import,
};

#[test]
fn a_binlog_is_imported_without_being_modified() {
    let mut old = beanstalkd(&["-b", "-s", "50000"]);
    fill(old.address(), 1_000);
    let new = node();
    let dir = old.data_dir();
    let endpoints = binlog_to_args(&dir, new.address());
    let running = run_import(&join_args(&endpoints, &[]));
    assert_eq!(running.code, Some(73), "{running:?}");
    assert!(running.stderr.contains("--from HOST:PORT"), "{running:?}");

    let before = read_inventory(old.address());
    old.kill().expect("the process was running");
    let outcome = run_import(&join_args(&endpoints, &[]));
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    assert_same(&before, &read_inventory(new.address()));
    old.restart(None).expect("the binlog is unchanged");
    assert_same(&before, &read_inventory(old.address()));
}

/// Every job that was acknowledged before the kill must be imported. There may be one more, whose
/// reply was lost.
#[test]
fn the_binlog_of_a_beanstalkd_killed_while_writing_is_imported_without_loss() {
    let mut old = beanstalkd(&["-b", "-s", "50000"]);
    let address = old.address();
    let acknowledged = AtomicU32::new(0);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = Client::connect(address).expect("the server is listening");
            while client
                .put(&format!("{:>5000}", acknowledged.load(Ordering::SeqCst)), 0)
                .is_ok()
            {
                acknowledged.fetch_add(1, Ordering::SeqCst);
            }
        });
        wait_until("some jobs", || match acknowledged.load(Ordering::SeqCst) {
            few @ ..500 => Err(few),
            _ => Ok(()),
        });
        thread::sleep(Duration::from_millis(3));
        old.kill().expect("the process was running");
    });
    let acknowledged = acknowledged.into_inner() as usize;
    let new = node();
    let outcome = run_import(&join_args(
        &binlog_to_args(&old.data_dir(), new.address()),
        &[],
    ));
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    let imported_count = read_inventory(new.address()).len();
    assert!(
        (acknowledged..=acknowledged + 1).contains(&imported_count),
        "{imported_count} of {acknowledged}"
    );
}

#[test]
fn a_truncated_binlog_file_is_reported_and_the_rest_is_imported() {
    let mut old = beanstalkd(&["-b", "-s", "50000"]);
    fill(old.address(), 1_000);
    let before = read_inventory(old.address());
    old.kill().expect("the process was running");
    let second = old.data_dir().join("binlog.2");
    let mut bytes = fs::read(&second).expect("it has several files");
    // beanstalkd makes its files read-only.
    fs::remove_file(&second).expect("the test owns it");
    let half = bytes.len() / 2;
    bytes.truncate(half);
    fs::write(&second, &bytes).expect("enough space");

    let new = node();
    let endpoints = binlog_to_args(&old.data_dir(), new.address());
    let dry_run = run_import(&join_args(&endpoints, &["--dry-run"]));
    assert_eq!(dry_run.code, Some(65), "{dry_run:?}");
    let outcome = run_import(&join_args(&endpoints, &[]));
    assert_eq!(outcome.code, Some(65), "{outcome:?}");
    assert!(
        outcome.stderr.contains("binlog.2 ends inside job "),
        "{outcome:?}"
    );
    let after = read_inventory(new.address());
    assert_eq!(outcome.report["moved"], after.len());
    assert!(after.len() < before.len() && after.len() > before.len() / 2);
    let mut intact = before;
    intact.retain(|body, _| after.contains_key(body));
    assert_same(&intact, &after);
}
