//! Short stories for every commit; `make disks` tells all of them, at length.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use trellis_testkit::process::trellis_binary;

/// Tells a story; its own words are shown if it falls short.
fn holds(story: &str, rounds: u32) {
    let program = Path::new(env!("CARGO_BIN_EXE_trellis-chaos-disk"));
    let told = Command::new(program)
        .args(["story", story, "--rounds", &rounds.to_string()])
        .arg("--trellis")
        .arg(trellis_binary().expect("a trellis binary"))
        .stdin(Stdio::null())
        .output()
        .expect("it can be told");
    let words = String::from_utf8_lossy(&told.stdout);
    println!("{words}");
    assert!(
        told.status.success(),
        "{words}\n{}",
        String::from_utf8_lossy(&told.stderr)
    );
}

#[test]
fn the_power_of_all_nodes_goes_at_once_and_nothing_acknowledged_is_lost() {
    holds("power-cut", 2);
}

/// The node stops with one reason, the last line of its log, and comes back when the disk does.
#[test]
fn one_failed_sync_ends_a_node_with_one_line_and_its_own_code() {
    holds("sync-error", 1);
}

#[test]
fn a_damaged_log_of_one_node_loses_no_job_while_another_lags() {
    holds("damaged-files", 1);
}
