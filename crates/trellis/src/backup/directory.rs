//! The backups in a directory: listing them, and finding the latest valid one.

use std::{
    cmp::Reverse,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};
use trellis_cli::output::{align_columns, print};
use trellis_rpc::pb::BackupHeader;
use trellis_store::{BackupError, BackupReader};

use super::{
    files,
    reader::{read_trailer, verify_file},
    summary,
};
use crate::exit::{Exit, Failure};

/// A backup file and its header.
struct BackupEntry {
    path: PathBuf,
    header: Result<BackupHeader, BackupError>,
}

/// The backups in `directory`, newest first. They are ordered by the time in their headers, because copying a file can
/// change its name and modification time. Backups with an unreadable header come first, since they may be the newest.
/// Partial and unrelated files are omitted.
fn entries(directory: &Path) -> Result<Vec<BackupEntry>, Failure> {
    let to_failure = |error: io::Error| {
        let message = format!("cannot read directory {}: {error}", directory.display());
        Failure::new(Exit::Disk, message)
    };
    let mut entries = Vec::new();
    for item in fs::read_dir(directory).map_err(to_failure)? {
        let path = item.map_err(to_failure)?.path();
        let has_suffix = |suffix: &str| path.to_string_lossy().ends_with(suffix);
        if !path.is_file() || has_suffix(files::PARTIAL_SUFFIX) {
            continue;
        }
        let header = File::open(&path)
            .map_err(BackupError::Read)
            .and_then(BackupReader::open)
            .map(|reader| reader.header().clone());
        let is_unrelated = matches!(
            header,
            Err(BackupError::NotABackup
                | BackupError::Read(_)
                | BackupError::Truncated { length: 0, .. })
        );
        if !is_unrelated || has_suffix(files::NAME_AFFIXES.1) {
            entries.push(BackupEntry { path, header });
        }
    }
    entries.sort_by_cached_key(|entry| {
        let written = entry
            .header
            .as_ref()
            .map_or(u64::MAX, |header| header.written_at_ms);
        Reverse((written, entry.path.clone()))
    });
    Ok(entries)
}

/// Calls `attempt` with `path`. If that is a directory, tries its backups from newest to oldest until one is not
/// damaged. Any other error ends the search, because falling back to an older backup would lose jobs needlessly.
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
pub(crate) fn resolve(path: &Path) -> Result<PathBuf, Failure> {
    if !is_directory(path) {
        return Ok(path.to_owned());
    }
    with_latest(path, |file| {
        verify_file(file, true).map(|_| file.to_owned())
    })
}

fn is_directory(path: &Path) -> bool {
    path != Path::new("-") && path.is_dir()
}

/// Runs `trellis backup list`.
pub(crate) fn list(directory: &Path, verify: bool, as_json: bool) -> Result<(), Failure> {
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
        print(&align_columns(&[vec![heading], rows.collect()].concat()));
    }
    Ok(())
}

/// Returns the JSON fields of `backup info`, plus an `error` that is set if the file is unusable.
fn describe(entry: BackupEntry, verify: bool, is_quiet: bool) -> Value {
    let name = entry.path.display().to_string();
    let report = entry.header.and_then(|header| {
        let (trailer, bytes) = read_trailer(&entry.path).map_err(BackupError::Read)?;
        Ok(summary::to_json(&name, &header, trailer.as_ref(), bytes))
    });
    let (mut report, error) = match report {
        Err(error) => (
            json!({ "file": name, "whole": false }),
            Some(error.to_string()),
        ),
        Ok(report) if report["whole"] == false => (report, Some("is truncated".to_owned())),
        Ok(report) if verify => {
            let failure = verify_file(&entry.path, is_quiet).err();
            let prefix = format!("{name} ");
            (
                report,
                failure.map(|cause| cause.message.replacen(&prefix, "", 1)),
            )
        }
        Ok(report) => (report, None),
    };
    report["error"] = json!(error);
    report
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
