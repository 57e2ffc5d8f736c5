//! The backups in a directory: listing them, and finding the latest one.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use serde::Serialize;
use serde_json::json;
use trellis_cli::{
    exit::{Exit, Failure},
    output::{align_columns, notice, optional_cell, print},
};
use trellis_rpc::{ClusterId, pb::BackupHeader};
use trellis_store::{BackupError, BackupLineage, BackupReader};
use trellis_types::GroupId;

use super::{
    coverage::{SAVE_ALL, shard_list},
    files,
    reader::{read_trailer, verify_file},
    selection::{Owner, choose_lineage},
    summary::{self, BackupSummary},
};

/// A backup file and its header.
struct BackupEntry {
    path: PathBuf,
    header: Result<BackupHeader, BackupError>,
    /// The backup's shard and the clusters from which its cluster descends, or `None` if the first
    /// block is unreadable.
    lineage: Option<BackupLineage>,
}

impl BackupEntry {
    fn read(path: PathBuf) -> Self {
        let file = File::open(&path).map_err(BackupError::Read);
        let (header, lineage) = match file.and_then(BackupReader::open) {
            Ok(mut reader) => {
                // Whoever uses the backup reads this block again, and reports the error.
                let _ = reader.next_block();
                (Ok(reader.header().clone()), reader.lineage().cloned())
            }
            Err(error) => (Err(error), None),
        };
        Self {
            path,
            header,
            lineage,
        }
    }

    fn owner(&self) -> Option<Owner> {
        let (header, lineage) = (self.header.as_ref().ok()?, self.lineage.as_ref()?);
        let cluster = summary::cluster_id(header).unwrap_or(ClusterId::NONE);
        Some(Owner {
            group: lineage.group,
            cluster,
            lineage: lineage.ancestors.first().copied().unwrap_or(cluster),
        })
    }
}

/// The subdirectory in which `backup save --all-groups` stores the backups of `group`.
pub(crate) fn of_group(directory: &Path, group: GroupId) -> PathBuf {
    directory.join(format!("{SUBDIRECTORY_PREFIX}{group}"))
}

const SUBDIRECTORY_PREFIX: &str = "group-";

pub(super) fn is_of_group(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    let number = name.and_then(|name| name.strip_prefix(SUBDIRECTORY_PREFIX));
    number.is_some_and(|number| number.parse::<u16>().is_ok()) && path.is_dir()
}

fn paths_in(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let items = fs::read_dir(directory);
    let paths = items.and_then(|items| items.map(|item| Ok(item?.path())).collect());
    paths.map_err(|error: io::Error| {
        let message = format!("cannot read directory {}: {error}", directory.display());
        Failure::new(Exit::Disk, message)
    })
}

/// The backups in `directory` and in its subdirectories for shards, newest first. They are ordered
/// by the time in their headers, because copying a file can change its name and modification time.
/// Backups with an unreadable header come first, since they may be the newest. Partial and
/// unrelated files are omitted, and so are the copies of a move.
fn entries(directory: &Path) -> Result<Vec<BackupEntry>, Failure> {
    let mut paths = Vec::new();
    for path in paths_in(directory)? {
        if is_of_group(&path) {
            paths.extend(paths_in(&path)?)
        } else {
            paths.push(path)
        }
    }
    let mut entries = Vec::new();
    for path in paths {
        let has_suffix = |suffix: &str| path.to_string_lossy().ends_with(suffix);
        if !path.is_file() || has_suffix(files::PARTIAL_SUFFIX) {
            continue;
        }
        let is_named_as_backup = has_suffix(files::NAME_AFFIXES.1);
        let entry = BackupEntry::read(path);
        let is_unrelated = matches!(
            entry.header,
            Err(BackupError::NotABackup
                | BackupError::Read(_)
                | BackupError::Truncated { length: 0, .. })
        );
        let has_only_some_tubes = entry
            .header
            .as_ref()
            .is_ok_and(|header| !header.only_tubes.is_empty());
        if !has_only_some_tubes && (!is_unrelated || is_named_as_backup) {
            entries.push(entry);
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

/// Calls `attempt` with `path`. If that is a directory, calls it with the latest backup there. If
/// that backup is damaged, the error names the newest valid one. Only the operator may choose it,
/// because it lacks the jobs that were added since.
///
/// It refuses a directory with the backups of several shards or unrelated clusters, unless `group`
/// leaves only one. With `group`, it also refuses a file of another shard.
pub fn with_latest<T>(
    path: &Path,
    group: Option<u16>,
    attempt: impl FnOnce(&Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let group = group.map(GroupId);
    if !is_directory(path) {
        group.map_or(Ok(()), |group| check_group(path, group))?;
        return attempt(path);
    }
    let mut entries = entries(path)?;
    let owners: Vec<Owner> = entries.iter().filter_map(BackupEntry::owner).collect();
    if !owners.is_empty() {
        let lineage = choose_lineage(&owners, group).map_err(|contents| {
            Failure::new(
                Exit::Failed,
                format!("{} contains {contents:#}", path.display()),
            )
        })?;
        let chosen = owners.iter().find(|owner| owner.lineage == lineage);
        let chosen = chosen.map(|owner| (owner.lineage, owner.group));
        // Also detect other shards by their subdirectories. If all backups of one shard are
        // unreadable, another shard's backup must not be restored in their place.
        let has_other_group = |entry: &BackupEntry| {
            let subdirectory = entry.path.parent().filter(|parent| *parent != path);
            subdirectory
                .zip(chosen)
                .is_some_and(|(parent, (_, group))| parent != of_group(path, group))
        };
        if group.is_none() && entries.iter().any(has_other_group) {
            let message = format!(
                "{} contains the backups of several shards: select one with --group",
                path.display()
            );
            return Err(Failure::new(Exit::Failed, message));
        }
        // `owner()` is `None` if the start of a backup is unreadable. Keep such a backup in the
        // list, unless it is in another shard's subdirectory, so that its error is reported.
        entries.retain(|entry| match entry.owner() {
            Some(owner) => Some((owner.lineage, owner.group)) == chosen,
            None => !has_other_group(entry),
        });
    }
    let Some((latest, older)) = entries.split_first() else {
        return Err(no_valid_backup(path));
    };
    attempt(&latest.path).map_err(|mut failure| {
        if failure.exit == Exit::Damaged {
            let mut files = older.iter().map(|entry| &entry.path);
            let valid = files.find(|file| verify_file(file, true).is_ok());
            let advice = match valid {
                Some(file) => format!(
                    "the newest valid backup is {}: to use it, name that file",
                    file.display()
                ),
                None => no_valid_backup(path).message,
            };
            failure.message += &format!("; {advice}");
        }
        failure
    })
}

fn no_valid_backup(directory: &Path) -> Failure {
    let message = format!("{} contains no valid backup", directory.display());
    Failure::new(Exit::Damaged, message)
}

fn check_group(file: &Path, group: GroupId) -> Result<(), Failure> {
    if file == Path::new("-") || file.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        let message = "--group requires a directory or a regular file";
        return Err(Failure::new(Exit::Usage, message));
    }
    match BackupEntry::read(file.to_owned()).owner() {
        Some(owner) if owner.group != group => {
            let (name, found) = (file.display(), owner.group);
            let message = format!("{name} is a backup of shard {found}, not of shard {group}");
            Err(Failure::new(Exit::Failed, message))
        }
        _ => Ok(()),
    }
}

/// The file that `path` names: itself, or the latest backup, verified, if it is a directory.
pub(crate) fn resolve(path: &Path, group: Option<u16>) -> Result<PathBuf, Failure> {
    with_latest(path, group, |file| {
        if is_directory(path) {
            verify_file(file, true)?;
        }
        Ok(file.to_owned())
    })
}

pub(super) fn is_directory(path: &Path) -> bool {
    path != Path::new("-") && path.is_dir()
}

/// Runs `trellis backup list`.
pub(crate) fn list(directory: &Path, verify: bool, as_json: bool) -> Result<(), Failure> {
    let backups: Vec<ListedBackup> = entries(directory)?
        .into_iter()
        .map(|entry| describe(entry, verify, as_json))
        .collect();
    let missing = missing_groups(&backups);
    if !missing.is_empty() {
        notice(&format!(
            "warning: {} has no valid backup of {}. {SAVE_ALL} saves one backup of each shard",
            directory.display(),
            shard_list(&missing)
        ));
    }
    if as_json {
        print(&format!("{:#}\n", json!({ "backups": backups })));
    } else if backups.is_empty() {
        print(&format!("no backups in {}\n", directory.display()));
    } else {
        let heading = [
            "name", "written", "jobs", "bytes", "cluster", "shard", "level", "state",
        ]
        .map(str::to_owned);
        let rows = backups.iter().map(|backup| row(backup, directory, verify));
        print(&align_columns(&[vec![heading], rows.collect()].concat()));
    }
    if verify {
        check_all_valid(&backups, directory)?;
    }
    Ok(())
}

/// Fails unless there are backups, and all are valid.
fn check_all_valid(backups: &[ListedBackup], directory: &Path) -> Result<(), Failure> {
    let valid: Vec<_> = backups.iter().filter_map(ListedBackup::usable).collect();
    if valid.is_empty() {
        return Err(no_valid_backup(directory));
    }
    if valid.len() == backups.len() {
        return Ok(());
    }
    let mut newest = BTreeMap::new();
    for backup in &valid {
        newest.entry(backup.group()).or_insert(backup.file.as_str());
    }
    let files: Vec<_> = newest.into_values().collect();
    let advice = match files[..] {
        [file] => format!("the newest valid backup is {file}"),
        _ => format!("the newest valid backups are {}", files.join(", ")),
    };
    let message = format!(
        "{} of the {} backups in {} cannot be restored; {advice}",
        backups.len() - valid.len(),
        backups.len(),
        directory.display(),
    );
    Err(Failure::new(Exit::Damaged, message))
}

/// Returns the shards that have no usable backup, although the newest usable one names them. Only
/// `--verify` reads a backup far enough to find those names.
fn missing_groups(backups: &[ListedBackup]) -> Vec<GroupId> {
    let usable = backups.iter().filter_map(ListedBackup::usable);
    let newest = usable.clone().next();
    let mut groups = (newest.and_then(|summary| summary.other_groups.clone())).unwrap_or_default();
    groups.retain(|group| usable.clone().all(|other| other.group() != Some(*group)));
    groups
}

/// An item of `backup list`.
#[derive(Serialize)]
#[serde(untagged)]
enum ListedBackup {
    Described {
        #[serde(flatten)]
        summary: Box<BackupSummary>,
        /// Why the backup is unusable, if it is.
        error: Option<String>,
    },
    Unreadable {
        file: String,
        /// Always false. It is included so that every item in the JSON list has the key `whole`.
        whole: bool,
        error: String,
    },
}

impl ListedBackup {
    fn usable(&self) -> Option<&BackupSummary> {
        match self {
            Self::Described {
                summary,
                error: None,
            } => Some(summary),
            Self::Described { .. } | Self::Unreadable { .. } => None,
        }
    }
}

fn describe(entry: BackupEntry, verify: bool, is_quiet: bool) -> ListedBackup {
    let name = entry.path.display().to_string();
    let summary = entry.header.and_then(|header| {
        let (trailer, bytes) = read_trailer(&entry.path).map_err(BackupError::Read)?;
        Ok(BackupSummary::new(
            &name,
            &header,
            entry.lineage.as_ref(),
            trailer.as_ref(),
            bytes,
        ))
    });
    let mut summary = match summary {
        Ok(summary) => Box::new(summary),
        Err(error) => {
            return ListedBackup::Unreadable {
                file: name,
                whole: false,
                error: error.to_string(),
            };
        }
    };
    let error = if !summary.whole {
        Some("is truncated".to_owned())
    } else if verify {
        match verify_file(&entry.path, is_quiet) {
            Ok(verified) => {
                summary.other_groups = verified.other_groups;
                None
            }
            Err(failure) => Some(failure.message.replacen(&format!("{name} "), "", 1)),
        }
    } else {
        None
    };
    ListedBackup::Described { summary, error }
}

fn row(backup: &ListedBackup, directory: &Path, verify: bool) -> [String; 8] {
    let (file, summary, error) = match backup {
        ListedBackup::Described { summary, error } => {
            (&summary.file, Some(summary), error.as_ref())
        }
        ListedBackup::Unreadable { file, error, .. } => (file, None, Some(error)),
    };
    let file = Path::new(file);
    let name = file.strip_prefix(directory).unwrap_or(file);
    let state = match error {
        Some(error) => error.strip_prefix("is ").unwrap_or(error),
        None if verify => "verified",
        None => "complete",
    };
    [
        name.to_string_lossy().escape_debug().to_string(),
        optional_cell(summary.map(|summary| &summary.written)),
        optional_cell(summary.and_then(|summary| summary.jobs())),
        optional_cell(summary.map(|summary| summary.bytes)),
        optional_cell(summary.and_then(|summary| summary.cluster.as_ref())),
        optional_cell(summary.and_then(|summary| summary.group())),
        optional_cell(summary.map(|summary| summary.feature_level)),
        state.to_owned(),
    ]
}
