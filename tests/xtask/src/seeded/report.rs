//! Saves the results of `cargo xtask seeded-bugs` for the fault report, and prints a summary.

use std::{
    fs::{self, File},
    io::Write,
    path::Path,
};

use serde_json::{Value, json};

use super::{
    patch::Patch,
    runner::{Check, Outcome},
};

/// Writes one JSON line per bug for `tests/run fault-report`.
pub(super) struct Report {
    results: File,
    commit: String,
    caught: usize,
    /// The name and description of each bug that was not caught.
    missed: Vec<String>,
}

impl Report {
    /// Opens the file that `SEEDED_RESULTS` names, or else `results.jsonl` in `dir`. Results are
    /// appended, and the latest line for a bug supersedes earlier ones.
    pub(super) fn open(root: &Path, dir: &Path) -> anyhow::Result<Self> {
        let path = std::env::var_os("SEEDED_RESULTS")
            .map_or_else(|| dir.join("results.jsonl"), Into::into);
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        println!("results: {}", path.display());
        let commit = crate::command(root, "git")
            .args(["describe", "--always", "--dirty"])
            .output()?;
        Ok(Self {
            results: File::options().create(true).append(true).open(path)?,
            commit: String::from_utf8_lossy(&commit.stdout).trim().to_owned(),
            caught: 0,
            missed: Vec::new(),
        })
    }

    /// Records the result for a bug.
    pub(super) fn add(
        &mut self,
        patch: &Patch,
        is_caught: bool,
        outcomes: &[(Check<'_>, Outcome)],
    ) -> anyhow::Result<()> {
        let failures: Vec<Value> = outcomes
            .iter()
            .filter_map(|(check, outcome)| {
                let failure = outcome.failure()?;
                Some(json!({
                    "instrument": check.label(),
                    "test": failure.test,
                    "message": failure.message,
                    "seconds": (outcome.elapsed.as_secs_f64() * 10.0).round() / 10.0,
                }))
            })
            .collect();
        let tried: Vec<&str> = outcomes.iter().map(|(check, _)| check.label()).collect();
        let line = json!({
            "seeded_bug": patch.name,
            "does": patch.description,
            "like": patch.consequence,
            "found": is_caught,
            "by": failures,
            "tried": tried,
            "commit": self.commit,
        });
        writeln!(self.results, "{line}")?;
        if is_caught {
            self.caught += 1
        } else {
            self.missed
                .push(format!("{}: {}", patch.name, patch.description))
        }
        Ok(())
    }

    /// Prints the summary, and returns whether every bug was caught.
    pub(super) fn finish(self) -> bool {
        for bug in &self.missed {
            println!("NOT CAUGHT: {bug}");
        }
        let total = self.caught + self.missed.len();
        println!("{} of {total} seeded bugs caught", self.caught);
        self.missed.is_empty()
    }
}
