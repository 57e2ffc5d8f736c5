//! Single seeds of the cluster simulation. `tests/run sim SEEDS=1..500` runs many.
//!
//! Each test is named after the faults or options that its seed selects, and asserts them if they
//! are visible in the outcome. The bugs in `tests/mutations` rely on these seeds to be caught. The
//! tests start the `trellis-sim` binary, because a seed is deterministic only in a new process.

use std::{fs, path::PathBuf, process::Command};

use tempfile::TempDir;
use trellis_checker::{
    Invariant, check,
    history::{self, Call, Record, Reply},
};
use trellis_sim::cluster::Outcome;
use trellis_types::JobId;

/// The numbers of the lasting faults in `docs/internals/fault-report.md`.
const SLOW_DISK: u32 = 29;
const NARROW_LINK: u32 = 60;
const LOSSY_LINK: u32 = 61;
const LARGE_PACKETS_LOST: u32 = 62;
const PAUSES: u32 = 63;
const ALL_DISKS_SLOW: u32 = 64;

/// The numbers of a frozen process, and of a shard without a majority.
const FREEZE: u32 = 6;
const SHARD_WITHOUT_MAJORITY: u32 = 55;

/// The number of damaged state files.
const DAMAGED_STATE: u32 = 34;

/// The numbers of the clock faults: steps, suspensions, and restarts of all nodes.
const CLOCK_FAULTS: [u32; 3] = [73, 74, 75];

/// A finished run of one seed.
struct Run {
    seed: u64,
    directory: TempDir,
    exit_code: Option<i32>,
    output: String,
}

impl Run {
    fn new(seed: u64, seconds: u64) -> Self {
        Self::with_flags(seed, seconds, &[])
    }

    fn with_flags(seed: u64, seconds: u64, flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let output = Command::new(env!("CARGO_BIN_EXE_trellis-sim"))
            .args(["cluster", "--commit", "test", "--histories", "."])
            .args(["--outcome", "outcome.json"])
            .args([format!("--seed={seed}"), format!("--seconds={seconds}")])
            .args(flags)
            .current_dir(&directory)
            .output()
            .expect("the simulation starts");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self {
            seed,
            directory,
            exit_code: output.status.code(),
            output: text(&output.stdout) + &text(&output.stderr),
        }
    }

    /// Runs a seed as `tests/run sim` does. It must pass.
    fn passing(seed: u64) -> Self {
        let run = Self::new(seed, 25);
        // The output begins with the command that replays the run.
        assert_eq!(run.exit_code, Some(0), "{}", run.output);
        run
    }

    fn history_path(&self) -> PathBuf {
        let name = format!("seed-{}.jsonl", self.seed);
        self.directory.path().join(name)
    }

    fn outcome(&self) -> Outcome {
        let json = fs::read(self.directory.path().join("outcome.json")).expect("an outcome");
        serde_json::from_slice(&json).expect("a valid outcome")
    }

    /// Asserts that the run had the fault with this number.
    fn assert_had(&self, fault: u32) {
        assert!(
            self.outcome().faults.contains_key(&fault),
            "{}",
            self.output
        );
    }

    fn assert_judged_a_schedule(&self) {
        let availability = self
            .outcome()
            .verdict
            .expect("a verdict")
            .coverage
            .availability;
        assert!(
            availability.judged_ms > availability.scheduled_ms / 3,
            "{availability}"
        );
    }

    fn assert_had_five_nodes(&self) {
        let history = history::read_file(&self.history_path()).expect("a history");
        let Some(Record::Header(header)) = history.first() else {
            panic!("the history has no header");
        };
        assert_eq!(header.requirements.finals, 5);
    }
}

/// The checker's own tests use short histories. Here it must find one violation among thousands of
/// replies, in a run with faults and unknown outcomes.
#[test]
fn seed_1_is_busy_and_the_checker_finds_a_violation_injected_into_its_history() {
    let run = Run::passing(1);
    let history = history::read_file(&run.history_path()).expect("a history");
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

mod long {
    use super::*;

    #[test]
    fn seed_2_narrows_the_leaders_link() {
        let run = Run::passing(2);
        run.assert_had(NARROW_LINK);
        // The seeded bugs of orphaned reservations need a worker that takes one over.
        let coverage = run.outcome().verdict.expect("a verdict").coverage;
        let (takeovers, _) = coverage.excused["takeover"];
        assert!(takeovers > 0, "{}", run.output);
    }

    /// This seed also starts at an earlier feature level.
    #[test]
    fn seed_4_narrows_a_followers_link_and_repeats_its_history_byte_for_byte() {
        let runs = [Run::passing(4), Run::passing(4)];
        runs[0].assert_had(NARROW_LINK);
        let [first, second] =
            runs.map(|run| fs::read_to_string(run.history_path()).expect("a history"));
        for (number, (one, other)) in (1..).zip(first.lines().zip(second.lines())) {
            assert_eq!(one, other, "line {number}");
        }
        assert_eq!(first.len(), second.len());
    }

    #[test]
    fn seed_5_overlaps_faults() {
        let run = Run::passing(5);
        run.assert_judged_a_schedule();
        run.assert_had(LARGE_PACKETS_LOST);
    }

    #[test]
    fn seed_6_has_five_nodes_and_a_lossy_link() {
        let run = Run::passing(6);
        run.assert_had_five_nodes();
        run.assert_had(LOSSY_LINK);
    }

    #[test]
    fn seed_14_slows_one_disk() {
        Run::passing(14).assert_had(SLOW_DISK);
    }

    #[test]
    fn seed_37_damages_the_leader() {
        Run::passing(37).assert_had(DAMAGED_STATE);
    }

    #[test]
    fn shards_seed_10_freezes_shard_0() {
        assert_outage_stays_in_its_shard(10, FREEZE);
    }
}

#[test]
fn seed_3_reads_from_a_deposed_leader() {
    Run::passing(3);
}

#[test]
fn seed_7_has_single_faults() {
    let outcome = Run::passing(7).outcome();
    assert!(outcome.moved_sessions > 0, "the proxy moved no session");
    assert!(
        outcome.reused_connections > 0,
        "the proxy reused no connection"
    );
    assert!(outcome.early_replies > 0, "the proxy gave no early reply");
}

mod nightly {
    use super::*;

    #[test]
    fn seed_8_pauses_a_follower() {
        Run::passing(8).assert_had(PAUSES);
    }

    /// This seed also covers a run that uses no managed queues.
    #[test]
    fn seed_10_slows_all_disks() {
        Run::passing(10).assert_had(ALL_DISKS_SLOW);
    }

    #[test]
    fn seed_12_has_five_nodes_and_loses_large_packets() {
        let run = Run::passing(12);
        run.assert_had_five_nodes();
        run.assert_had(LARGE_PACKETS_LOST);
    }

    #[test]
    fn seed_17_overlaps_faults_on_five_nodes() {
        let run = Run::passing(17);
        run.assert_had_five_nodes();
        run.assert_judged_a_schedule();
    }

    #[test]
    fn shards_seed_7_takes_the_majority_of_shard_1() {
        assert_outage_stays_in_its_shard(7, SHARD_WITHOUT_MAJORITY);
    }
}

#[test]
fn seed_21_steps_clocks_suspends_hosts_and_restarts_all_nodes() {
    let run = Run::passing(21);
    for fault in CLOCK_FAULTS {
        run.assert_had(fault);
    }
}

#[test]
fn a_run_without_faults_is_inconclusive() {
    let run = Run::new(1, 0);
    assert_eq!(run.exit_code, Some(2), "{}", run.output);
    assert!(run.output.contains("INCONCLUSIVE"), "{}", run.output);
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

fn assert_outage_stays_in_its_shard(seed: u64, fault: u32) {
    let run = Run::with_flags(seed, 25, &["--shards"]);
    assert_eq!(run.exit_code, Some(0), "{}", run.output);
    run.assert_had(fault);
}

#[test]
fn an_empty_range_of_seeds_is_refused() {
    let output = Command::new(env!("CARGO_BIN_EXE_trellis-sim"))
        .args(["cluster", "--seeds", "50..1"])
        .output()
        .expect("the simulation starts");
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("contains no seed"));
}
