//! A short run of the cluster simulation. `make sim SEEDS=1..500` runs the full one.
//!
//! These tests start the `trellis-sim` binary, because a seed is deterministic only in a new
//! process.

use std::{
    path::Path,
    process::{Command, Output},
};

use trellis_checker::{
    Invariant, check,
    history::{self, Call, Record, Reply},
};
use trellis_types::JobId;

const SIM: &str = env!("CARGO_BIN_EXE_trellis-sim");

fn run_simulation(dir: &Path, arguments: &[&str]) -> Output {
    Command::new(SIM)
        .args(["cluster", "--commit", "test", "--histories"])
        .arg(dir)
        .args(arguments)
        .output()
        .expect("the simulation starts")
}

fn output_text(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    text(&output.stdout) + &text(&output.stderr)
}

#[test]
fn a_seed_reproduces_its_history_byte_for_byte() {
    let first_dir = tempfile::tempdir().expect("a temporary directory");
    let second_dir = tempfile::tempdir().expect("a temporary directory");
    // Seed 4 starts at an earlier feature level and has a lasting fault. Seed 5 has neither.
    for seed in ["4", "5"] {
        let mut histories = Vec::new();
        for dir in [first_dir.path(), second_dir.path()] {
            let output = run_simulation(dir, &["--seed", seed, "--seconds", "12"]);
            let file = dir.join(format!("seed-{seed}.jsonl"));
            let history = std::fs::read(&file).unwrap_or_default();
            assert!(history.len() > 100_000, "{}", output_text(&output));
            histories.push(history);
        }
        let first_difference = histories[0]
            .split(|byte| *byte == b'\n')
            .zip(histories[1].split(|byte| *byte == b'\n'))
            .find(|(one, other)| one != other);
        if let Some((one, other)) = first_difference {
            let text = |line| String::from_utf8_lossy(line).into_owned();
            panic!(
                "seed {seed} first differs at\n{}\n{}",
                text(one),
                text(other)
            );
        }
        assert_eq!(histories[0].len(), histories[1].len(), "seed {seed}");
    }
}

#[test]
fn the_first_seeds_pass() {
    // These seeds also guard against a leader that proposes ticks in a busy loop after losing its
    // majority, which would stop simulated time.
    assert!(
        run_seeds("1..4", "moved_sessions") > 0,
        "the proxy moved no session"
    );
}

#[test]
fn a_seed_with_single_faults_passes() {
    // The seeded bugs in claims, orphans and the proxy's fence rely on this seed.
    assert!(
        run_seeds("7..7", "moved_sessions") > 0,
        "the proxy moved no session"
    );
}

#[test]
fn more_seeds_pass() {
    // About one seed in three sends a batch of webhooks, so only this test runs enough seeds to
    // expect one.
    assert!(
        run_seeds("8..15", "batched_webhooks") > 0,
        "no seed sent webhooks in a batch"
    );
}

/// Runs a range of seeds, which must pass. Returns the sum of one counter of their results.
fn run_seeds(range: &str, counter: &str) -> u64 {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let results = dir.path().join("results.jsonl");
    let path = results.to_str().expect("a UTF-8 path");
    let output = run_simulation(
        dir.path(),
        &["--seeds", range, "--seconds", "25", "--results", path],
    );
    assert!(
        output.status.success(),
        "replay: make sim SEED=<the failed seed> SECONDS=25\n{}",
        output_text(&output)
    );
    let results = std::fs::read_to_string(&results).expect("the results");
    let counts = results
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok()?[counter].as_u64());
    counts.sum()
}

#[test]
fn a_run_without_faults_is_inconclusive() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let output = run_simulation(dir.path(), &["--seed", "1", "--seconds", "0"]);
    assert_eq!(output.status.code(), Some(2), "{}", output_text(&output));
    assert!(
        output_text(&output).contains("INCONCLUSIVE"),
        "{}",
        output_text(&output)
    );
}

/// The checker's own tests use short histories. Here it must find one violation among thousands of
/// replies, in a run with faults and unknown outcomes.
#[test]
fn the_checker_finds_one_violation_injected_into_a_valid_history() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let output = run_simulation(dir.path(), &["--seed", "1", "--seconds", "25"]);
    let history = history::read_file(&dir.path().join("seed-1.jsonl")).expect("a history");
    let verdict = check(history.clone()).expect("a history");
    assert!(verdict.passed(), "{verdict}\n{}", output_text(&output));

    let corruptions: [(Invariant, Corruption); 4] = [
        (Invariant::I1, lose_job),
        (Invariant::I2, redeliver_deleted_job),
        (Invariant::I11, corrupt_digest),
        (Invariant::I20, corrupt_body),
    ];
    for (invariant, corrupt) in corruptions {
        let verdict = check(corrupt(history.clone())).expect("a history");
        let found = verdict
            .findings
            .iter()
            .any(|finding| finding.invariant == invariant);
        assert!(found, "{invariant} must be reported:\n{verdict}");
    }
}

/// A function that injects one violation into a history.
type Corruption = fn(Vec<Record>) -> Vec<Record>;

/// Returns the record index and the job of the middle one of the acknowledged deletes.
fn middle_delete(history: &[Record]) -> (usize, JobId) {
    let deletes = history.iter().enumerate().filter_map(|(index, record)| {
        let Record::Invoked { op, call: Call::Delete { job }, .. } = record else {
            return None;
        };
        let is_acknowledgement = |other: &Record| matches!(other, Record::Replied { op: replied_op, reply: Reply::Deleted, .. } if replied_op == op);
        history[index..].iter().any(is_acknowledgement).then_some((index, *job))
    });
    let deletes: Vec<_> = deletes.collect();
    deletes[deletes.len() / 2]
}

/// Removes the operations that name or return a deleted job, so that it appears to vanish after its
/// put.
fn lose_job(mut history: Vec<Record>) -> Vec<Record> {
    let (_, lost) = middle_delete(&history);
    let op_on_lost_job = |record: &Record| match record {
        Record::Invoked { op, call, .. } if call.job() == Some(lost) => Some(*op),
        Record::Replied {
            op,
            reply: Reply::Reserved { job, .. } | Reply::Found { job, .. },
            ..
        } if *job == lost => Some(*op),
        _ => None,
    };
    let removed_ops: Vec<u64> = history.iter().filter_map(op_on_lost_job).collect();
    history.retain(|record| match record {
        Record::Invoked { op, .. } | Record::Replied { op, .. } | Record::Unknown { op, .. } => {
            !removed_ops.contains(op)
        }
        _ => true,
    });
    history
}

/// Changes the last delivery in the history into one of a job that was deleted earlier.
fn redeliver_deleted_job(mut history: Vec<Record>) -> Vec<Record> {
    let (deleted_at, deleted) = middle_delete(&history);
    let body = history.iter().find_map(|record| match record {
        Record::Replied {
            reply: Reply::Reserved { job, body },
            ..
        } if *job == deleted => Some(body.clone()),
        _ => None,
    });
    let later_deliveries = history
        .iter_mut()
        .skip(deleted_at)
        .filter_map(|record| match record {
            Record::Replied {
                reply: Reply::Reserved { job, body },
                ..
            } => Some((job, body)),
            _ => None,
        });
    let (job, delivered_body) = later_deliveries.last().expect("a later delivery");
    (*job, *delivered_body) = (deleted, body.expect("it was delivered"));
    history
}

fn corrupt_digest(mut history: Vec<Record>) -> Vec<Record> {
    let last = history.iter_mut().rev().find_map(|record| match record {
        Record::Sample { digest, .. } => digest.as_mut(),
        _ => None,
    });
    last.expect("a sample").push('x');
    history
}

fn corrupt_body(mut history: Vec<Record>) -> Vec<Record> {
    let delivered = history.iter_mut().find_map(|record| match record {
        Record::Replied {
            reply: Reply::Reserved { body, .. },
            ..
        } => Some(body),
        _ => None,
    });
    delivered.expect("a delivery").crc ^= 1;
    history
}
