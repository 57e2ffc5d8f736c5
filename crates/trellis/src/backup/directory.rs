//! The backups in a directory: listing them, and finding the latest valid one.

use std::{
    cmp::Reverse,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};
use trellis_cli::output::{aligned, print};
use trellis_rpc::pb::BackupHead;
use trellis_store::{BackupReader, BadBackup};

use super::{keeping, last_words, text, verified};
use crate::exit::{Exit, Failure};

/// A backup file and its header.
struct Entry {
    path: PathBuf,
    head: Result<BackupHead, BadBackup>,
}

/// The backups in `directory`, newest first. They are ordered by the time in their headers, because copying a file can
/// change its name and modification time. Files with an unreadable header come first, since they may be the newest.
fn entries(directory: &Path) -> Result<Vec<Entry>, Failure> {
    let failed = |error: io::Error| {
        let message = format!("cannot read directory {}: {error}", directory.display());
        Failure::new(Exit::Disk, message)
    };
    let mut entries = Vec::new();
    for item in fs::read_dir(directory).map_err(failed)? {
        let path = item.map_err(failed)?.path();
        let has_suffix = |suffix: &str| path.to_string_lossy().ends_with(suffix);
        if !path.is_file() || has_suffix(keeping::PART) {
            continue;
        }
        let head = File::open(&path)
            .map_err(BadBackup::Read)
            .and_then(BackupReader::open)
            .map(|reader| reader.head().clone());
        let is_unrelated = matches!(
            head,
            Err(BadBackup::NotOurs | BadBackup::Read(_) | BadBackup::Cut { at: 0, .. })
        );
        if !is_unrelated || has_suffix(keeping::NAMED.1) {
            entries.push(Entry { path, head });
        }
    }
    entries.sort_by_cached_key(|entry| {
        let written = entry.head.as_ref().map_or(u64::MAX, |head| head.written);
        Reverse((written, entry.path.clone()))
    });
    Ok(entries)
}

/// Calls `attempt` with `path`. If that is a directory, tries its backups from newest to oldest until one is not damaged.
/// Any other error ends the search, because falling back to an older backup would lose jobs needlessly.
pub(crate) fn with_latest<T>(
    path: &Path,
    mut attempt: impl FnMut(&Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    if !is_directory(path) {
        return attempt(path);
    }
    for entry in entries(path)? {
        match attempt(&entry.path) {
            Err(failure) if failure.exit == Exit::Damaged => {
                eprintln!("trellis: skipping a backup: {}", failure.message);
            }
            result => return result,
        }
    }
    let message = format!("{} contains no valid backup", path.display());
    Err(Failure::new(Exit::Damaged, message))
}

/// The file that `path` names: itself, or the latest valid backup if it is a directory.
pub(super) fn resolve(path: &Path) -> Result<PathBuf, Failure> {
    if !is_directory(path) {
        return Ok(path.to_owned());
    }
    with_latest(path, |file| verified(file, true).map(|_| file.to_owned()))
}

fn is_directory(path: &Path) -> bool {
    path != Path::new("-") && path.is_dir()
}

/// `trellis backup list`
pub(super) fn list(directory: &Path, verify: bool, as_json: bool) -> Result<(), Failure> {
    let backups: Vec<Value> = entries(directory)?
        .into_iter()
        .map(|entry| describe(entry, verify, as_json))
        .collect();
    if as_json {
        print(&format!("{:#}\n", json!({ "backups": backups })));
    } else if backups.is_empty() {
        print(&format!("no backups in {}\n", directory.display()));
    } else {
        let heading = ["name", "written", "jobs", "bytes", "cluster", "state"].map(str::to_owned);
        let rows = backups.iter().map(|backup| row(backup, verify));
        print(&aligned(&[vec![heading], rows.collect()].concat()));
    }
    Ok(())
}

/// The fields of `backup info`, and `error` if the file is unusable.
fn describe(entry: Entry, verify: bool, is_quiet: bool) -> Value {
    let name = entry.path.display().to_string();
    let facts = entry.head.and_then(|head| {
        let (end, bytes) = last_words(&entry.path).map_err(BadBackup::Read)?;
        Ok(text::facts(&name, &head, end.as_ref(), bytes))
    });
    let (mut facts, error) = match facts {
        Err(error) => (
            json!({ "file": name, "whole": false }),
            Some(error.to_string()),
        ),
        Ok(facts) if facts["whole"] == false => (facts, Some("is truncated".to_owned())),
        Ok(facts) if verify => {
            let failure = verified(&entry.path, is_quiet).err();
            let prefix = format!("{name} ");
            (facts, failure.map(|it| it.message.replacen(&prefix, "", 1)))
        }
        Ok(facts) => (facts, None),
    };
    facts["error"] = json!(error);
    facts
}

fn row(backup: &Value, verify: bool) -> [String; 6] {
    let cell = |key: &str| match &backup[key] {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let file = PathBuf::from(cell("file"));
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let state = match backup["error"].as_str() {
        Some(error) => error.strip_prefix("is ").unwrap_or(error),
        None if verify => "verified",
        None => "complete",
    };
    [
        name.escape_debug().to_string(),
        cell("written"),
        cell("jobs"),
        cell("bytes"),
        cell("cluster"),
        state.to_owned(),
    ]
}
