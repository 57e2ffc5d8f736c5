//! Prints the results of `cargo xtask seeded-bugs` and saves them for the fault report.

use std::{
    fs::{self, File},
    io::Write,
    path::Path,
    process::Command,
    time::Duration,
};

use serde_json::{Value, json};
use trellis_types::seeded::Bug;

use super::{build::Artifacts, runner::Outcome, suite::Suite};

/// A suite's failure that revealed a bug.
pub(super) struct Detection {
    pub(super) suite: Suite,
    pub(super) test: String,
    pub(super) message: String,
    pub(super) elapsed: Duration,
}

/// Collects a table for the terminal, and writes one JSON line per bug for `make fault-report`.
pub(super) struct Report {
    results: File,
    commit: String,
    rows: Vec<(Bug, Option<Detection>)>,
}

impl Report {
    /// Opens the file that `SEEDED_RESULTS` names, or else `results.jsonl` in this command's directory. Results are
    /// appended, and the latest line for a bug supersedes earlier ones.
    pub(super) fn open(root: &Path, artifacts: &Artifacts) -> anyhow::Result<Self> {
        let path = std::env::var_os("SEEDED_RESULTS")
            .map_or_else(|| artifacts.dir.join("results.jsonl"), Into::into);
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        println!("results: {}", path.display());
        let results = File::options().create(true).append(true).open(path)?;
        let commit = Command::new("git")
            .current_dir(root)
            .args(["describe", "--always", "--dirty"])
            .output();
        let commit = commit.map_or_else(
            |_| String::new(),
            |out| String::from_utf8_lossy(&out.stdout).trim().to_owned(),
        );
        Ok(Self {
            results,
            commit,
            rows: Vec::new(),
        })
    }

    /// Prints the outcome of a run without a bug, and returns whether it passed.
    pub(super) fn print_control(&self, name: &str, outcome: &Outcome) -> bool {
        let (passes, summary) = match outcome {
            Outcome::Passed { elapsed } => {
                (true, format!("passes ({:.0} s)", elapsed.as_secs_f64()))
            }
            Outcome::Failed { test, message, .. } => (false, format!("FAILS: {test}: {message}")),
            Outcome::Inconclusive { .. } => (false, "came to nothing".to_owned()),
        };
        println!("no bug: {name} {summary}");
        passes
    }

    /// Prints the outcome of one suite with a bug enabled.
    pub(super) fn print_attempt(&self, bug: Bug, suite: Suite, outcome: &Outcome) {
        let summary = match outcome {
            Outcome::Passed { elapsed } => {
                format!("finds nothing in {:.0} s", elapsed.as_secs_f64())
            }
            Outcome::Failed {
                test,
                message,
                elapsed,
            } => {
                format!(
                    "finds it in {:.1} s: {test}: {message}",
                    elapsed.as_secs_f64()
                )
            }
            Outcome::Inconclusive { elapsed } => {
                format!("given up after {:.0} s", elapsed.as_secs_f64())
            }
        };
        println!("{}: {} {summary}", bug.name(), suite.name());
    }

    /// Records the final result for a bug. The table shows only its first detection.
    pub(super) fn add(
        &mut self,
        bug: Bug,
        mut found: Vec<Detection>,
        tried: Vec<Suite>,
    ) -> anyhow::Result<()> {
        let found_by: Vec<Value> = found
            .iter()
            .map(|found| {
                json!({
                    "instrument": found.suite.name(),
                    "test": found.test,
                    "message": found.message,
                    "seconds": (found.elapsed.as_secs_f64() * 10.0).round() / 10.0,
                })
            })
            .collect();
        let mut tried: Vec<&str> = tried.iter().map(|suite| suite.name()).collect();
        tried.dedup();
        let line = json!({
            "seeded_bug": bug.name(),
            "does": bug.does(),
            "like": bug.like(),
            "found": !found_by.is_empty(),
            "by": found_by,
            "tried": tried,
            "commit": self.commit,
        });
        writeln!(self.results, "{line}")?;
        self.results.flush()?;
        let first = (!found.is_empty()).then(|| found.remove(0));
        self.rows.push((bug, first));
        Ok(())
    }

    pub(super) fn print_table(self) -> anyhow::Result<()> {
        println!(
            "\n{:<27} {:<11} {:>7}  test: what it says",
            "bug", "found by", "after"
        );
        for (bug, found) in &self.rows {
            match found {
                Some(found) => println!(
                    "{:<27} {:<11} {:>5.1} s  {}: {}",
                    bug.name(),
                    found.suite.name(),
                    found.elapsed.as_secs_f64(),
                    found.test,
                    found.message.chars().take(160).collect::<String>(),
                ),
                None => println!("{:<27} NOT FOUND: {}", bug.name(), bug.does()),
            }
        }
        let found = self
            .rows
            .iter()
            .filter(|(_, found)| found.is_some())
            .count();
        println!("{found} of {} seeded bugs found", self.rows.len());
        Ok(())
    }
}
