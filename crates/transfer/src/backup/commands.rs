//! `trellis backup …`: saves, lists, copies, describes and verifies backups.

use std::{fs, io::ErrorKind, path::Path, time::Instant};

use serde_json::{Value, json};
use trellis_api::admin::GroupsOverview;
use trellis_cli::{
    client::Client,
    exit::{Exit, Failure},
    output::{job_count, notice, print, print_stderr, sorted_json},
};
use trellis_store::BackupError;
use trellis_types::GroupId;

use super::{
    args::{BackupCommand, SaveArgs},
    coverage::{SAVE_ALL, shard_list},
    directory::{self, with_latest},
    download::{copy_blocks, receive},
    files::{self, BackupTarget},
    reader::{backup_failure, open, read_trailer, verify_file},
    summary::{BackupSummary, SavedBackup},
};

/// Runs the subcommands of `trellis backup`.
pub fn run(command: BackupCommand) -> Result<(), Failure> {
    match command {
        BackupCommand::Save(args) => save(&args),
        BackupCommand::List {
            directory,
            verify,
            json,
        } => directory::list(&directory, verify, json),
        BackupCommand::Copy {
            source,
            destination,
            group,
            force,
        } => copy(&directory::resolve(&source, group)?, &destination, force),
        BackupCommand::Info { file, group, json } => info(&directory::resolve(&file, group)?, json),
        BackupCommand::Verify { file, group, json } => verify(&file, group, json),
    }
}

/// Runs `trellis backup save`, which downloads a backup from a node's admin port.
fn save(args: &SaveArgs) -> Result<(), Failure> {
    let is_directory = directory::is_directory(&args.file);
    // The directory is not created, because that could hide a volume that is not mounted.
    if args.all_groups && !is_directory {
        let name = args.file.display();
        let reason = format!("--all-groups requires an existing directory, but {name} is not one");
        return Err(Failure::new(Exit::Usage, reason));
    }
    let admin = args.admin.connect()?;
    // A restore would not look for backups below the subdirectory of a shard.
    let may_save_all = is_directory && !args.own_group && !directory::is_of_group(&args.file);
    if args.all_groups || may_save_all {
        let overview = list_groups(&admin)?;
        if args.all_groups || !other_groups(&overview).is_empty() {
            return save_all_groups(args, &admin, &overview);
        }
    }
    let target = BackupTarget::create(&args.file, args.force, args.keep)?;
    let is_stdout = matches!(target, BackupTarget::Stdout);
    let others = check_coverage(args, &admin)?;
    let mut report = download(args, &admin, None, target)?;
    report.summary.other_groups = Some(others);
    if is_stdout {
        // Standard output carries the backup, so the report goes to standard error.
        print_stderr(&report.to_text());
    } else if args.json {
        print(&sorted_json(&report));
    } else {
        print(&report.to_text());
    }
    Ok(())
}

fn list_groups(admin: &Client) -> Result<GroupsOverview, Failure> {
    admin.get("/v1/groups")?.parse()
}

fn other_groups(overview: &GroupsOverview) -> Vec<GroupId> {
    let groups = overview.groups.iter().map(|listed| listed.group);
    groups.filter(|group| *group != overview.group).collect()
}

/// Returns the shards that a backup of the node's own shard lacks. Fails if there are any, unless
/// the user has asked for one shard.
fn check_coverage(args: &SaveArgs, admin: &Client) -> Result<Vec<GroupId>, Failure> {
    let overview = list_groups(admin)?;
    let others = other_groups(&overview);
    if others.is_empty() || args.own_group {
        return Ok(others);
    }
    let reason = format!(
        "this backup would cover only shard {}, not {}. {SAVE_ALL} saves one backup of each shard; to save only this one, pass --own-group",
        overview.group,
        shard_list(&others)
    );
    Err(Failure::new(Exit::Failed, reason))
}

/// Saves each shard into its subdirectory. A shard that is down must not stop the backups of the
/// others.
fn save_all_groups(
    args: &SaveArgs,
    admin: &Client,
    overview: &GroupsOverview,
) -> Result<(), Failure> {
    let (mut reports, mut failures) = (Vec::new(), Vec::new());
    for group in overview.groups.iter().map(|listed| listed.group) {
        match save_group(args, admin, group) {
            Ok(report) if args.json => reports.push(report),
            Ok(report) => {
                print(&format!("shard {group}: {}", report.to_text()));
                reports.push(report);
            }
            Err(failure) => failures.push((group, failure)),
        }
    }
    if args.json {
        let failed = failures.iter();
        let failed =
            failed.map(|(group, failure)| json!({ "group": group.0, "error": failure.message }));
        let failed: Vec<Value> = failed.collect();
        print(&format!(
            "{:#}\n",
            json!({ "backups": reports, "failed": failed })
        ));
    }
    let messages = (failures.iter())
        .map(|(group, failure)| format!("shard {group} was not saved: {}", failure.message));
    match failures.first() {
        Some((_, first)) => Err(Failure::new(
            first.exit,
            messages.collect::<Vec<_>>().join("; "),
        )),
        None if reports.is_empty() => Err(Failure::new(
            Exit::Temporary,
            "the node does not belong to a cluster yet",
        )),
        None => Ok(()),
    }
}

fn save_group(args: &SaveArgs, admin: &Client, group: GroupId) -> Result<SavedBackup, Failure> {
    let directory = directory::of_group(&args.file, group);
    let created = match fs::create_dir(&directory) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && directory.is_dir() => Ok(()),
        result => result.and_then(|()| fs::File::open(&args.file)?.sync_all()),
    };
    created.map_err(|error| {
        let reason = format!("cannot create {}: {error}", directory.display());
        Failure::new(Exit::Disk, reason)
    })?;
    let target = BackupTarget::create(&directory, args.force, args.keep)?;
    download(args, admin, Some(group), target)
}

/// Stores a backup of `group`, or else of the node's own shard, deletes old ones, and returns the
/// report.
fn download(
    args: &SaveArgs,
    admin: &Client,
    group: Option<GroupId>,
    mut target: BackupTarget,
) -> Result<SavedBackup, Failure> {
    let started_at = Instant::now();
    let group_parameter = group.map(|group| format!("&group={group}"));
    let query = format!(
        "stale={}{}",
        args.stale,
        group_parameter.unwrap_or_default()
    );
    let name = target.name();
    let reader = receive(admin, &query, group, &mut target, args.json)?;
    if group.is_none() && !args.own_group {
        // A node that was behind has caught up for the backup, and may now know of another shard.
        check_coverage(args, admin)?;
    }
    let file = target.finish()?;
    // This only updates a metric. The backup is already stored, so an error is ignored.
    let _ = admin.post(&format!("/v1/backup/kept?{query}"), &json!({}));
    let header = reader.header();
    let removed = match (args.keep, &file) {
        (Some(keep), Some(file)) => files::remove_oldest(file, &header.cluster, keep as usize)?,
        _ => Vec::new(),
    };
    // Warn now if a restore from this directory would be refused. Otherwise the operator would find
    // out only when the backups are needed.
    if let Some(parent) = file
        .as_deref()
        .and_then(std::path::Path::parent)
        .filter(|_| args.keep.is_some())
        && let Err(refusal) = directory::with_latest(parent, None, |_| Ok(()))
    {
        notice(&format!(
            "warning: a restore from this directory would be refused: {}",
            refusal.message
        ));
    }

    Ok(SavedBackup {
        summary: BackupSummary::from_reader(&name, &reader),
        seconds: (started_at.elapsed().as_secs_f64() * 10.0).round() / 10.0,
        removed,
    })
}

/// Runs `trellis backup copy`.
fn copy(source: &Path, destination: &Path, force: bool) -> Result<(), Failure> {
    let (name, mut reader) = open(source)?;
    // Name the copy after the time of the backup, not the current time, because `--keep` uses file
    // names to decide which backups are the oldest.
    let mut target = if destination != Path::new("-") && destination.is_dir() {
        BackupTarget::create(
            &destination.join(files::file_name_at(reader.header().written_at_ms)),
            force,
            None,
        )
    } else {
        BackupTarget::create(destination, force, None)
    }?;
    copy_blocks(&mut reader, &mut target, false, |error| {
        backup_failure(&name, &error)
    })?;
    let summary = format!(
        "copied {} from {name} to {}\n",
        job_count(reader.jobs()),
        target.name()
    );
    match target.finish()? {
        Some(_) => print(&summary),
        // Standard output carries the backup, so the summary goes to standard error.
        None => print_stderr(&summary),
    }
    Ok(())
}

/// Runs `trellis backup info`. It reads only the start and the trailer of a file, but all of
/// standard input, which cannot seek.
fn info(file: &Path, as_json: bool) -> Result<(), Failure> {
    let (name, mut reader) = open(file)?;
    let (trailer, bytes) = if file.to_str() == Some("-") {
        while reader
            .next_block()
            .map_err(|error| backup_failure(&name, &error))?
        {}
        (reader.trailer().cloned(), reader.bytes_read())
    } else {
        // The first block names the shard. If it is damaged, the summary is still useful.
        let _ = reader.next_block();
        read_trailer(file).map_err(|error| backup_failure(&name, &BackupError::Read(error)))?
    };
    let report = BackupSummary::new(
        &name,
        reader.header(),
        reader.lineage(),
        trailer.as_ref(),
        bytes,
    );
    if as_json {
        print(&sorted_json(&report))
    } else {
        print(&report.to_text())
    }
    if report.whole {
        return Ok(());
    }
    let reason = format!("{name} is incomplete: its trailer is missing");
    Err(Failure::new(Exit::Damaged, reason))
}

/// Runs `trellis backup verify`.
fn verify(path: &Path, group: Option<u16>, as_json: bool) -> Result<(), Failure> {
    let report = with_latest(path, group, |file| verify_file(file, as_json))?;
    // With `--group`, the user has asked for one shard.
    if group.is_none()
        && let Some(warning) = report.partial_warning()
    {
        notice(&warning);
    }
    if as_json {
        print(&sorted_json(&report))
    } else {
        print(&format!("{} is valid\n{}", report.file, report.to_text()))
    }
    Ok(())
}
