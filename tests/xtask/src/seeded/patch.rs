//! Parses and applies the patches in `tests/mutations`.
//!
//! A patch is the output of `git diff`, preceded by a header that Git ignores:
//!
//! ```text
//! Description: The log is written but not synced.
//! Consequence: A power failure loses acknowledged writes.
//! Package: trellis-store
//! Test: every_write_is_synced_before_it_returns
//! Suites: store, disks, processes
//! ```
//!
//! A bug that makes its test hang also has a line `Hangs:`, which says where. Other lines of the
//! header are comments.

use std::path::Path;

use anyhow::{Context, ensure};

use super::suite::Suite;

pub(crate) const DIRECTORY: &str = "tests/mutations";

/// A seeded bug.
pub(crate) struct Patch {
    /// The file's name without `.patch`.
    pub(super) name: String,
    /// One sentence that describes the faulty behavior.
    pub(super) description: String,
    /// The consequence of the bug and, for some, the system in which it occurred.
    pub(super) consequence: String,
    /// The Cargo package that contains the test.
    pub(crate) package: String,
    /// The name of the test function that must catch the bug, without its module path.
    pub(crate) test: String,
    /// Whether the patch declares that its test hangs. Only then does a timeout count as catching
    /// the bug.
    pub(super) hangs: bool,
    /// The suites that should also catch the bug, cheapest first.
    pub(super) suites: Vec<&'static Suite>,
    /// The path of the first file that the patch changes.
    pub(super) first_file: String,
}

/// Returns the name of the bug if `path`, which is relative to the workspace root, is that of a
/// patch.
pub(crate) fn bug_name(path: &str) -> Option<&str> {
    path.strip_prefix(DIRECTORY)?
        .strip_prefix('/')?
        .strip_suffix(".patch")
}

impl Patch {
    pub(crate) fn parse(name: &str, text: &str) -> anyhow::Result<Self> {
        let (header, diff) = text
            .split_once("\ndiff --git a/")
            .context("expected a header and the output of `git diff`")?;
        let field = |key: &str| {
            header
                .lines()
                .find_map(|line| line.strip_prefix(key)?.strip_prefix(':'))
                .map(|value| value.trim().to_owned())
                .filter(|value| !value.is_empty())
                .with_context(|| format!("the header has no `{key}:`"))
        };
        Ok(Self {
            name: name.to_owned(),
            description: field("Description")?,
            consequence: field("Consequence")?,
            package: field("Package")?,
            test: field("Test")?,
            hangs: field("Hangs").is_ok(),
            suites: Suite::parse_list(&field("Suites")?)?,
            first_file: diff.split(' ').next().unwrap_or_default().to_owned(),
        })
    }

    /// Runs `git apply` with `options` on the sources in `root`, which need not be a repository.
    pub(crate) fn git_apply(&self, root: &Path, options: &[&str]) -> anyhow::Result<()> {
        let output = crate::command(root, "git")
            // In a subdirectory of another repository, Git would skip the patch's files and report
            // success.
            .env("GIT_CEILING_DIRECTORIES", root.parent().unwrap_or(root))
            .env_remove("GIT_DIR")
            .env_remove("GIT_WORK_TREE")
            .arg("apply")
            .args(options)
            .arg(format!("{DIRECTORY}/{}.patch", self.name))
            .output()
            .context("cannot start git")?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "{}.patch does not apply: {}",
            self.name,
            stderr.lines().next().unwrap_or_default()
        );
        Ok(())
    }
}
