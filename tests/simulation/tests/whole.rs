//! The lean part of the simulation of whole nodes, for every day. `make sim SEEDS=1..500` is the
//! whole. Each seed is a process of its own: chance is the same again only in a new one.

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

fn whole(folder: &Path, arguments: &[&str]) -> Output {
    Command::new(SIM)
        .args(["whole", "--commit", "test", "--histories"])
        .arg(folder)
        .args(arguments)
        .output()
        .expect("the simulation starts")
}

fn said(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    text(&output.stdout) + &text(&output.stderr)
}

#[test]
fn one_seed_is_one_history_byte_for_byte() {
    let once = tempfile::tempdir().expect("a folder");
    let twice = tempfile::tempdir().expect("a folder");
    // Snapshots, lost disks, kills: whatever it is, it is the same again.
    for seed in ["4", "12"] {
        let mut histories = Vec::new();
        for folder in [once.path(), twice.path()] {
            let output = whole(folder, &["--seed", seed, "--seconds", "12"]);
            let file = folder.join(format!("seed-{seed}.jsonl"));
            let history = std::fs::read(&file).unwrap_or_default();
            assert!(history.len() > 100_000, "{}", said(&output));
            histories.push(history);
        }
        let differs = histories[0]
            .split(|byte| *byte == b'\n')
            .zip(histories[1].split(|byte| *byte == b'\n'))
            .find(|(one, other)| one != other);
        if let Some((one, other)) = differs {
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
fn some_seeds_keep_all_promises() {
    // The first of them found a leader that proposed ticks as fast as it could when it had lost its
    // majority, and so would stand still in simulated time.
    run_seeds("1..4");
}

#[test]
fn more_seeds_keep_all_promises() {
    // About one seed in three has a batch, so only this test runs enough of them to expect one.
    assert!(run_seeds("5..12") > 0, "no seed sent webhooks in a batch");
}

/// Runs a range of seeds, which must pass. Returns the number of webhooks that were sent in batches.
fn run_seeds(range: &str) -> u64 {
    let folder = tempfile::tempdir().expect("a folder");
    let results = folder.path().join("results.jsonl");
    let path = results.to_str().expect("a UTF-8 path");
    let output = whole(
        folder.path(),
        &["--seeds", range, "--seconds", "25", "--results", path],
    );
    assert!(
        output.status.success(),
        "replay: make sim SEED=<of the broken one> SECONDS=25\n{}",
        said(&output)
    );
    let results = std::fs::read_to_string(&results).expect("the results");
    let batched = results.lines().filter_map(|line| {
        serde_json::from_str::<serde_json::Value>(line).ok()?["batched_webhooks"].as_u64()
    });
    batched.sum()
}

#[test]
fn a_run_in_which_nothing_was_broken_proves_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let output = whole(folder.path(), &["--seed", "1", "--seconds", "0"]);
    assert_eq!(output.status.code(), Some(2), "{}", said(&output));
    assert!(said(&output).contains("REJECTED"), "{}", said(&output));
}

/// The checker's own stories are short. Here it must find one lie among thousands of answers, while nodes die and
/// outcomes are unknown.
#[test]
fn one_lie_in_a_sound_history_is_found() {
    let folder = tempfile::tempdir().expect("a folder");
    let output = whole(folder.path(), &["--seed", "1", "--seconds", "25"]);
    let history = history::read_file(&folder.path().join("seed-1.jsonl")).expect("a history");
    let verdict = check(history.clone()).expect("a history");
    assert!(verdict.is_sound(), "{verdict}\n{}", said(&output));

    let lies: [(Invariant, Lie); 4] = [
        (Invariant::I1, lose),
        (Invariant::I2, bring_back),
        (Invariant::I11, let_a_node_differ),
        (Invariant::I20, change_a_byte),
    ];
    for (broken, lie) in lies {
        let verdict = check(lie(history.clone())).expect("a history");
        let found = verdict.findings.iter().any(|it| it.invariant == broken);
        assert!(found, "{broken} is broken:\n{verdict}");
    }
}

/// A history with a lie in it.
type Lie = fn(Vec<Record>) -> Vec<Record>;

/// The question that had this job deleted, and the job: in the middle of the run.
fn a_delete(history: &[Record]) -> (usize, JobId) {
    let deletes = history.iter().enumerate().filter_map(|(at, record)| {
        let Record::Invoked { op, call: Call::Delete { job }, .. } = record else {
            return None;
        };
        let done = |it: &Record| matches!(it, Record::Replied { op: of, reply: Reply::Deleted, .. } if of == op);
        history[at..].iter().any(done).then_some((at, *job))
    });
    let deletes: Vec<_> = deletes.collect();
    deletes[deletes.len() / 2]
}

/// Nobody ever got the job, and it is gone.
fn lose(mut history: Vec<Record>) -> Vec<Record> {
    let (_, lost) = a_delete(&history);
    let about_it = |record: &Record| match record {
        Record::Invoked { op, call, .. } if call.job() == Some(lost) => Some(*op),
        Record::Replied {
            op,
            reply: Reply::Reserved { job, .. } | Reply::Found { job, .. },
            ..
        } if *job == lost => Some(*op),
        _ => None,
    };
    let gone: Vec<u64> = history.iter().filter_map(about_it).collect();
    history.retain(|record| match record {
        Record::Invoked { op, .. } | Record::Replied { op, .. } | Record::Unknown { op, .. } => {
            !gone.contains(op)
        }
        _ => true,
    });
    history
}

/// A deleted job is delivered once more, to the last who is told of one.
fn bring_back(mut history: Vec<Record>) -> Vec<Record> {
    let (deleted_at, deleted) = a_delete(&history);
    let body = history.iter().find_map(|record| match record {
        Record::Replied {
            reply: Reply::Reserved { job, body },
            ..
        } if *job == deleted => Some(body.clone()),
        _ => None,
    });
    let later = history
        .iter_mut()
        .skip(deleted_at)
        .filter_map(|record| match record {
            Record::Replied {
                reply: Reply::Reserved { job, body },
                ..
            } => Some((job, body)),
            _ => None,
        });
    let (job, its_body) = later.last().expect("a later delivery");
    (*job, *its_body) = (deleted, body.expect("it was delivered"));
    history
}

fn let_a_node_differ(mut history: Vec<Record>) -> Vec<Record> {
    let last = history.iter_mut().rev().find_map(|record| match record {
        Record::Sample { digest, .. } => digest.as_mut(),
        _ => None,
    });
    last.expect("a sample").push('x');
    history
}

fn change_a_byte(mut history: Vec<Record>) -> Vec<Record> {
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
