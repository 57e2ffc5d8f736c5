//! The scratch copy of the sources, in which patches are applied and built.
//!
//! Cargo identifies a crate by its path within the workspace, and uses modification times to decide
//! whether to rebuild it. With a shared target directory, it could therefore confuse this copy's
//! artifacts with the original's. Two settings ensure that only dependencies are shared:
//! - `RUSTC_WORKSPACE_WRAPPER` is set to a wrapper that just runs the compiler. Cargo hashes the
//!   wrapper's path into the artifact names of workspace crates, which makes those names distinct.
//! - `CARGO_TARGET_DIR` gives the copy its own directory for executables, whose names have no hash.
//!
//! Every change to a file in the copy updates its modification time, so Cargo notices both a patch
//! and its revert.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, File},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};

use crate::tidy::Tree;

/// A shell script would not do, because `dash` drops variables such as `CARGO_BIN_EXE_trellis-sim`.
const WRAPPER: &str = "/usr/bin/env";

pub(super) struct Scratch {
    /// The directory `seeded-bugs` in the build cache, which contains all files of this command.
    pub(super) dir: PathBuf,
    /// The root of the copy.
    pub(super) source: PathBuf,
    build_cache: PathBuf,
    /// The checkout's target directory.
    shared_target: PathBuf,
    /// Keeps other runs out of `dir`.
    _lock: File,
}

impl Scratch {
    /// Brings the copy up to date with the checkout. This also removes a patch that an interrupted
    /// run has left.
    pub(super) fn open(root: &Path, tree: &Tree) -> anyhow::Result<Self> {
        let build_cache = cache_path(root, "BUILD_CACHE")?;
        let dir = build_cache.join("seeded-bugs");
        let source = dir.join("source");
        fs::create_dir_all(&source)?;
        fs::create_dir_all(dir.join("logs"))?;
        let lock = File::create(dir.join("lock"))?;
        lock.try_lock()
            .with_context(|| format!("another run is using {}", dir.display()))?;

        let paths = tree.files.iter().map(|file| Path::new(&file.path));
        mirror(root, &source, &paths.collect())?;
        Ok(Self {
            dir,
            source,
            build_cache,
            shared_target: cache_path(root, "CARGO_TARGET_DIR")?,
            _lock: lock,
        })
    }

    /// Returns the path of a program that was built from the copy.
    pub(super) fn program(&self, name: &str) -> PathBuf {
        self.dir.join("target/debug").join(name)
    }

    /// Creates a command that runs in the copy, with the environment for building and testing it.
    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = crate::command(&self.source, program);
        command
            .env("BUILD_CACHE", &self.build_cache)
            .env("CARGO_BUILD_BUILD_DIR", &self.shared_target)
            .env("CARGO_TARGET_DIR", self.dir.join("target"))
            .env("RUSTC_WORKSPACE_WRAPPER", WRAPPER)
            .env("TRELLIS_BIN", self.program("trellis"))
            .env("RUST_BACKTRACE", "0")
            // A failure that one bug causes must not be replayed as a regression case for the next.
            .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
        command
    }
}

/// Returns the absolute path of a directory that `tests/scripts/cache.sh` defines.
fn cache_path(root: &Path, variable: &str) -> anyhow::Result<PathBuf> {
    let script = format!(". tests/scripts/cache.sh && printf %s \"${variable}\"");
    let output = crate::command(root, "sh").args(["-c", &script]).output()?;
    ensure!(output.status.success(), "cannot determine {variable}");
    Ok(root.join(String::from_utf8(output.stdout)?))
}

/// Makes `to` contain exactly the files `paths` of `from`. Unchanged files keep their times, and so
/// are not rebuilt.
fn mirror(from: &Path, to: &Path, paths: &BTreeSet<&Path>) -> anyhow::Result<()> {
    remove_unlisted(to, to, paths)?;
    for path in paths {
        let (original, copy) = (from.join(path), to.join(path));
        let content = fs::read(&original)?;
        if !fs::read(&copy).is_ok_and(|old| old == content) {
            fs::create_dir_all(copy.parent().unwrap_or(to))?;
            fs::write(&copy, content)?;
        }
        let mode = fs::metadata(&original)?.permissions().mode();
        fs::set_permissions(&copy, fs::Permissions::from_mode(mode | 0o200))?;
    }
    Ok(())
}

/// Removes the files below `dir` whose paths relative to `root` are not in `paths`, and the
/// directories left empty.
fn remove_unlisted(root: &Path, dir: &Path, paths: &BTreeSet<&Path>) -> anyhow::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            remove_unlisted(root, &path, paths)?;
            if fs::read_dir(&path)?.next().is_none() {
                fs::remove_dir(&path)?;
            }
        } else if !paths.contains(path.strip_prefix(root)?) {
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn only_files_that_differ_are_written_and_they_get_a_new_time() -> anyhow::Result<()> {
        let (from, to) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let (from, to) = (from.path(), to.path());
        fs::create_dir(to.join("old"))?;
        for (path, text) in [
            (from.join("same"), "correct"),
            (from.join("patched"), "correct"),
            (to.join("same"), "correct"),
            (to.join("patched"), "faulty"),
            (to.join("old/deleted"), ""),
        ] {
            fs::write(&path, text)?;
            File::open(&path)?.set_modified(SystemTime::UNIX_EPOCH)?;
        }

        mirror(from, to, &["same", "patched"].map(Path::new).into())?;

        let modified = |name: &str| fs::metadata(to.join(name))?.modified();
        assert_eq!(modified("same")?, SystemTime::UNIX_EPOCH);
        assert!(modified("patched")? > SystemTime::UNIX_EPOCH);
        assert_eq!(fs::read_to_string(to.join("patched"))?, "correct");
        assert!(!to.join("old").exists());
        Ok(())
    }
}
