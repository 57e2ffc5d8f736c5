//! Reads the result files of the test suites.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use serde::Deserialize;
use serde_json::Value;

use crate::result::{RunResult, RunVerdict};

/// The stored results of all test suites.
#[derive(Debug, Default)]
pub(super) struct Results {
    pub(super) chaos: Vec<RunResult>,
    pub(super) sims: Vec<SimResult>,
    pub(super) disks: Vec<RunResult>,
    /// The last result of each seeded bug that still exists.
    pub(super) seeded: Vec<SeededBugResult>,
    /// The names of the seeded bugs that have no result.
    pub(super) seeded_not_run: BTreeSet<String>,
}

/// The result of one simulation run.
#[derive(Debug, Deserialize)]
pub(super) struct SimResult {
    pub(super) seed: u64,
    #[serde(default)]
    pub(super) commit: String,
    pub(super) acknowledged: u64,
    pub(super) unknown: u64,
    /// How often each fault took effect, by number.
    pub(super) faults: BTreeMap<u32, u64>,
    /// The counters of the managed queue workload, by name.
    #[serde(default)]
    pub(super) managed: BTreeMap<String, u64>,
    #[serde(rename = "sound")]
    pub(super) passed: bool,
    #[serde(default, rename = "rejected")]
    pub(super) inconclusive: bool,
    #[serde(default, rename = "why")]
    pub(super) reason: String,
}

impl SimResult {
    pub(super) fn verdict(&self) -> RunVerdict {
        if self.passed {
            RunVerdict::Passed
        } else if self.inconclusive {
            RunVerdict::Inconclusive
        } else {
            RunVerdict::Failed
        }
    }
}

/// The result of running the test suites against one seeded bug.
#[derive(Debug, Deserialize)]
pub(super) struct SeededBugResult {
    pub(super) seeded_bug: String,
    #[serde(rename = "does")]
    pub(super) description: String,
    pub(super) found: bool,
    pub(super) by: Vec<Detection>,
    #[serde(default)]
    pub(super) tried: Vec<String>,
    #[serde(default)]
    pub(super) commit: String,
}

/// A test that found a seeded bug, and how long it took.
#[derive(Debug, Deserialize)]
pub(super) struct Detection {
    #[serde(rename = "instrument")]
    pub(super) suite: String,
    pub(super) test: String,
    pub(super) seconds: f64,
}

impl Results {
    /// Reads every `*.jsonl` file in `dir`. The fields of each line identify the suite that wrote
    /// it. The patches in `bugs_dir` determine which seeded bugs exist.
    ///
    /// # Errors
    ///
    /// The error for a line that cannot be parsed includes its file and line number.
    pub(super) fn read(dir: &Path, bugs_dir: &Path) -> Result<Self> {
        let files = list_files(dir, "jsonl").with_context(|| {
            format!(
                "no results in {}: run `tests/run chaos` first",
                dir.display()
            )
        })?;
        let mut results = Self::default();
        for file in files {
            for (number, line) in fs::read_to_string(&file)?.lines().enumerate() {
                results
                    .add_line(line)
                    .with_context(|| format!("{}, line {}", file.display(), number + 1))?;
            }
        }
        // Keep only the last result for each seeded bug.
        let mut newest: BTreeMap<String, SeededBugResult> = BTreeMap::new();
        for bug in results.seeded.drain(..) {
            newest.insert(bug.seeded_bug.clone(), bug);
        }
        let patches = list_files(bugs_dir, "patch")
            .with_context(|| format!("cannot list the seeded bugs in {}", bugs_dir.display()))?;
        ensure!(
            !patches.is_empty(),
            "no seeded bugs in {}",
            bugs_dir.display()
        );
        for name in patches.iter().filter_map(|patch| patch.file_stem()) {
            let name = name.to_string_lossy().into_owned();
            if let Some(result) = newest.remove(&name) {
                results.seeded.push(result);
            } else {
                results.seeded_not_run.insert(name);
            }
        }
        Ok(results)
    }

    fn add_line(&mut self, line: &str) -> Result<()> {
        let value: Value = serde_json::from_str(line)?;
        if value["instrument"] == "chaos" {
            self.chaos.push(serde_json::from_value(value)?);
        } else if value["instrument"] == "sim" {
            self.sims.push(serde_json::from_value(value)?);
        } else if value["instrument"] == "disks" {
            self.disks.push(serde_json::from_value(value)?);
        } else if !value["seeded_bug"].is_null() {
            self.seeded.push(serde_json::from_value(value)?);
        } else {
            bail!("the line is not a result of any test suite");
        }
        Ok(())
    }
}

/// Returns the sorted paths of the files in `dir` that have this extension.
fn list_files(dir: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let file = entry?.path();
        if file.extension().is_some_and(|found| found == extension) {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}
