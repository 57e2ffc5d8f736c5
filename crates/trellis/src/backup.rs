//! `trellis backup …`: saves, describes and checks backups.

mod directory;
mod files;
pub(crate) mod summary;

use std::{
    fs::File,
    io::{self, BufReader, Read, Seek, SeekFrom, Write},
    path::Path,
    time::Instant,
};

use serde_json::{Value, json};
use trellis_cli::output::print;
use trellis_store::{BackupError, BackupReader, find_trailer, load_backup};

use crate::{
    args::{BackupCommand, SaveArgs},
    exit::{Exit, Failure},
    progress::Progress,
};
pub(crate) use directory::with_latest;
pub(crate) use files::BackupTarget;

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

/// Converts an error in the backup called `name` to a message and an exit code.
pub(crate) fn backup_failure(name: &str, error: &BackupError) -> Failure {
    let exit = match error {
        BackupError::TooNew { .. } => Exit::Incompatible,
        BackupError::Read(_) | BackupError::Write(_) => Exit::Disk,
        _ => Exit::Damaged,
    };
    let hint = match error {
        BackupError::Write(error) if error.kind() == io::ErrorKind::StorageFull => {
            "; the partial output was discarded: free some disk space and try again"
        }
        _ => "",
    };
    Failure::new(exit, format!("{name} {error}{hint}"))
}

/// Opens the backup in `file`, or on standard input for `-`, and reads its header. Also returns a name for messages.
pub(crate) fn open(file: &Path) -> Result<(String, BackupReader<Box<dyn Read>>), Failure> {
    let (name, input): (_, Box<dyn Read>) = match file.to_str() {
        Some("-") => ("standard input".to_owned(), Box::new(io::stdin())),
        _ => (file.display().to_string(), Box::new(open_file(file)?)),
    };
    let input: Box<dyn Read> = Box::new(BufReader::with_capacity(256 * 1024, input));
    match BackupReader::open(input) {
        Ok(reader) => Ok((name, reader)),
        Err(error) => Err(backup_failure(&name, &error)),
    }
}

fn open_file(file: &Path) -> Result<File, Failure> {
    File::open(file).map_err(|error| {
        let reason = format!("cannot read {}: {error}", file.display());
        Failure::new(Exit::Disk, reason)
    })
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

/// Returns the trailer of a backup file, if it has one, and the file's size in bytes.
fn read_trailer(file: &Path) -> io::Result<(Option<trellis_rpc::pb::BackupTrailer>, u64)> {
    /// More than the size of a trailer.
    const TAIL_BYTES: u64 = 4096;
    let mut file = File::open(file)?;
    let bytes = file.seek(SeekFrom::End(0))?;
    file.seek(SeekFrom::Start(bytes.saturating_sub(TAIL_BYTES)))?;
    let mut tail = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    Ok((find_trailer(&tail), bytes))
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

/// Loads a backup as a restore would, without writing anything, and returns its description.
fn verify_file(file: &Path, is_quiet: bool) -> Result<Value, Failure> {
    let (name, mut reader) = open(file)?;
    let mut progress = Progress::new(is_quiet);
    let on_progress = |reader: &BackupReader<_>| progress.update_backup("reading", reader);
    load_backup(&mut reader, |_, _| Ok(()), on_progress)
        .map_err(|error| backup_failure(&name, &error))?;
    Ok(summary::to_json(
        &name,
        reader.header(),
        reader.trailer(),
        reader.bytes_read(),
    ))
}

/// Writes `bytes` to standard output and flushes it. Unlike `print!`, it returns errors.
fn write_stdout(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()
}
