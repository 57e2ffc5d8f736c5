//! Reads the project's files once for all rules.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};

/// The tracked files and the untracked files that Git does not ignore. A file that is not valid
/// UTF-8 has empty text.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    pub(crate) files: Vec<SourceFile>,
}

#[derive(Debug)]
pub(crate) struct SourceFile {
    /// The path relative to the workspace root, with `/` as the separator.
    pub(crate) path: String,
    pub(crate) text: String,
}

impl Tree {
    /// Lists the files with `git ls-files` and reads them.
    pub(crate) fn read(root: &Path) -> anyhow::Result<Self> {
        let mut git = Command::new("git");
        if !root.join(".git").exists() {
            // In a source archive, an empty repository elsewhere lets Git apply the ignore rules.
            let empty = std::env::current_exe()?.with_file_name("empty.git");
            Command::new("git")
                .args(["init", "--quiet", "--bare"])
                .arg(&empty)
                .status()
                .context("git is needed to list the project's files")?;
            git.arg("--git-dir").arg(empty).arg("--work-tree=.");
        }
        let listed = git
            .current_dir(root)
            .args([
                "ls-files",
                "-z",
                "--cached",
                "--others",
                "--exclude-standard",
                "--deduplicate",
            ])
            .output()
            .context("git is needed to list the project's files")?;
        if !listed.status.success() {
            bail!(
                "git ls-files: {}",
                String::from_utf8_lossy(&listed.stderr).trim()
            );
        }
        let mut files = Vec::new();
        for path in String::from_utf8_lossy(&listed.stdout).split_terminator('\0') {
            // Skip a file that cannot be read, such as one that was deleted but is still in the
            // index.
            let Ok(bytes) = std::fs::read(root.join(path)) else {
                continue;
            };
            files.push(SourceFile {
                path: path.to_owned(),
                text: String::from_utf8(bytes).unwrap_or_default(),
            });
        }
        Ok(Self { files })
    }

    /// Returns the files whose paths end with `suffix`, such as `.rs`.
    pub(crate) fn with_suffix<'a>(
        &'a self,
        suffix: &'a str,
    ) -> impl Iterator<Item = &'a SourceFile> {
        self.files
            .iter()
            .filter(move |file| file.path.ends_with(suffix))
    }

    pub(crate) fn contains(&self, path: &str) -> bool {
        self.files.iter().any(|file| file.path == path)
    }

    #[cfg(test)]
    pub(crate) fn from_files(files: &[(&str, &str)]) -> Self {
        let file = |&(path, text): &(&str, &str)| SourceFile {
            path: path.into(),
            text: text.into(),
        };
        Self {
            files: files.iter().map(file).collect(),
        }
    }
}

impl SourceFile {
    /// Returns the lines with their numbers, starting at 1.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text
            .lines()
            .enumerate()
            .map(|(index, line)| (index + 1, line))
    }

    /// Like [`lines`](Self::lines), but without `//` comments. A `//` inside a string also cuts the
    /// line, so a rule can miss something after it.
    pub(crate) fn code_lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.lines()
            .map(|(number, line)| (number, line.split("//").next().unwrap_or_default()))
    }
}
