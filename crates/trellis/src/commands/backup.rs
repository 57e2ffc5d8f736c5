//! `trellis backup …`: saves, lists, copies, describes and verifies backups.

use std::{io::Read, path::Path, time::Instant};

use serde_json::json;
use trellis_cli::output::print;
use trellis_store::{BackupError, BackupReader};

use crate::{
    args::{BackupCommand, SaveArgs},
    backup::{
        BackupTarget, directory, files,
        reader::{backup_failure, open, read_trailer, verify_file},
        summary, with_latest,
    },
    exit::{Exit, Failure},
    progress::Progress,
};

/// Runs the subcommands of `trellis backup`.
pub(crate) fn run(command: BackupCommand) -> Result<(), Failure> {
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
            force,
        } => copy(&directory::resolve(&source)?, &destination, force),
        BackupCommand::Info { file, json } => info(&directory::resolve(&file)?, json),
        BackupCommand::Verify { file, json } => verify(&file, json),
    }
}

/// Runs `trellis backup save`, which downloads a backup from a node's admin port.
fn save(args: &SaveArgs) -> Result<(), Failure> {
    let mut target = BackupTarget::create(&args.file, args.force, args.keep)?;
    let admin = args.admin.connect()?;
    let started_at = Instant::now();
    let path = match args.stale {
        true => "/v1/backup?stale=true",
        false => "/v1/backup",
    };
    let name = target.name();
    let to_failure = |error| match error {
        // The download was interrupted, so a retry may succeed.
        BackupError::Truncated { .. } | BackupError::Aborted(_) | BackupError::Read(_) => {
            let reason = format!("the backup is incomplete and was discarded: {error}; try again");
            Failure::new(Exit::Temporary, reason)
        }
        error => backup_failure(&name, &error),
    };
    let mut reader = BackupReader::open(admin.stream(path)?).map_err(to_failure)?;
    copy_blocks(&mut reader, &mut target, args.json, to_failure)?;
    let file = target.finish()?;
    // This only updates a metric. The backup is already stored, so an error is ignored.
    let _ = admin.post("/v1/backup/kept", &json!({}));
    let header = reader.header().clone();
    let removed = match (args.keep, &file) {
        (Some(keep), Some(file)) => files::remove_oldest(file, &header.cluster, keep as usize)?,
        _ => Vec::new(),
    };

    let mut report = summary::to_json(&name, &header, reader.trailer(), reader.bytes_read());
    report["seconds"] = json!((started_at.elapsed().as_secs_f64() * 10.0).round() / 10.0);
    report["removed"] = json!(removed);
    let Some(_) = file else {
        // Standard output carries the backup, so the report goes to standard error.
        eprintln!("{}", summary::format_saved(&report).trim_end());
        return Ok(());
    };
    match args.json {
        true => print(&format!("{report:#}\n")),
        false => print(&summary::format_saved(&report)),
    }
    Ok(())
}

/// Runs `trellis backup copy`.
fn copy(source: &Path, destination: &Path, force: bool) -> Result<(), Failure> {
    let (name, mut reader) = open(source)?;
    // Retention goes by file name, so an old backup must not be named as a new one.
    let mut target = match destination != Path::new("-") && destination.is_dir() {
        true => BackupTarget::create(
            &destination.join(files::file_name_at(reader.header().written_at_ms)),
            force,
            None,
        ),
        false => BackupTarget::create(destination, force, None),
    }?;
    copy_blocks(&mut reader, &mut target, false, |error| {
        backup_failure(&name, &error)
    })?;
    let summary = format!(
        "copied {} jobs from {name} to {}\n",
        reader.jobs(),
        target.name()
    );
    match target.finish()? {
        Some(_) => print(&summary),
        // Standard output carries the backup, so the summary goes to standard error.
        None => eprint!("{summary}"),
    }
    Ok(())
}

/// Writes a whole backup to `target`, and verifies the checksum of each block.
fn copy_blocks(
    reader: &mut BackupReader<impl Read>,
    target: &mut BackupTarget,
    is_quiet: bool,
    to_failure: impl Fn(BackupError) -> Failure,
) -> Result<(), Failure> {
    let mut progress = Progress::new(is_quiet);
    loop {
        target.write(reader.raw())?;
        if reader.trailer().is_some() {
            return Ok(());
        }
        reader.next_block().map_err(&to_failure)?;
        progress.update_backup("saving", reader);
    }
}

/// Runs `trellis backup info`. It reads only the header and trailer of a file, but all of standard input, which cannot
/// seek.
fn info(file: &Path, as_json: bool) -> Result<(), Failure> {
    let (name, mut reader) = open(file)?;
    let (trailer, bytes) = if file.to_str() == Some("-") {
        while reader
            .next_block()
            .map_err(|error| backup_failure(&name, &error))?
        {}
        (reader.trailer().cloned(), reader.bytes_read())
    } else {
        read_trailer(file).map_err(|error| backup_failure(&name, &BackupError::Read(error)))?
    };
    let is_complete = trailer.is_some();
    let report = summary::to_json(&name, reader.header(), trailer.as_ref(), bytes);
    match as_json {
        true => print(&format!("{report:#}\n")),
        false => print(&summary::format_info(&report)),
    }
    if is_complete {
        return Ok(());
    }
    let reason = format!("{name} is incomplete: its trailer is missing");
    Err(Failure::new(Exit::Damaged, reason))
}

/// Runs `trellis backup verify`.
fn verify(path: &Path, as_json: bool) -> Result<(), Failure> {
    let report = with_latest(path, |file| verify_file(file, as_json))?;
    let name = report["file"].as_str().unwrap_or_default();
    match as_json {
        true => print(&format!("{report:#}\n")),
        false => print(&format!(
            "{name} is valid\n{}",
            summary::format_info(&report)
        )),
    }
    Ok(())
}
