//! `trellis backup …`: saves, describes and checks backups.

mod directory;
mod keeping;
pub(crate) mod text;

use std::{
    fs::File,
    io::{self, BufReader, Read, Seek, SeekFrom, Write},
    path::Path,
    time::Instant,
};

use serde_json::{Value, json};
use trellis_cli::output::print;
use trellis_store::{BackupReader, BadBackup, end_of_backup, load};

use crate::{
    args::{BackupCommand, SaveArgs},
    exit::{Exit, Failure},
    progress::Progress,
};
pub(crate) use directory::with_latest;
pub(crate) use keeping::Target;

/// `trellis backup …`
pub(crate) fn run(what: BackupCommand) -> Result<(), Failure> {
    match what {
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

/// `trellis backup save`
fn save(args: &SaveArgs) -> Result<(), Failure> {
    let mut target = Target::choose(&args.file, args.force, args.keep)?;
    let admin = args.admin.connect()?;
    let begun = Instant::now();
    let path = match args.stale {
        true => "/v1/backup?stale=true",
        false => "/v1/backup",
    };
    let name = target.name();
    let failed = |error| match error {
        // What came was cut off on its way: another try may do.
        BadBackup::Cut { .. } | BadBackup::Broken(_) | BadBackup::Read(_) => {
            let why = format!("the backup is incomplete and was discarded: {error}; try again");
            Failure::new(Exit::Temporary, why)
        }
        error => bad(&name, &error),
    };
    let mut reader = BackupReader::open(admin.stream(path)?).map_err(failed)?;
    transfer(&mut reader, &mut target, args.json, failed)?;
    let file = target.finish()?;
    // Only for the metrics: the backup is there.
    let _ = admin.post("/v1/backup/kept", &json!({}));
    let head = reader.head().clone();
    let removed = match (args.keep, &file) {
        (Some(keep), Some(file)) => keeping::remove_oldest(file, &head.cluster, keep as usize)?,
        _ => Vec::new(),
    };

    let mut said = text::facts(&name, &head, reader.end(), reader.bytes());
    said["seconds"] = json!((begun.elapsed().as_secs_f64() * 10.0).round() / 10.0);
    said["removed"] = json!(removed);
    let Some(_) = file else {
        // Standard output is the backup.
        eprintln!("{}", text::saved(&said).trim_end());
        return Ok(());
    };
    match args.json {
        true => print(&format!("{said:#}\n")),
        false => print(&text::saved(&said)),
    }
    Ok(())
}

/// `trellis backup copy`
fn copy(source: &Path, destination: &Path, force: bool) -> Result<(), Failure> {
    let (name, mut reader) = open(source)?;
    // Retention goes by file name, so an old backup must not be named as a new one.
    let mut target = match destination != Path::new("-") && destination.is_dir() {
        true => Target::choose(
            &destination.join(keeping::name_at(reader.head().written)),
            force,
            None,
        ),
        false => Target::choose(destination, force, None),
    }?;
    transfer(&mut reader, &mut target, false, |error| bad(&name, &error))?;
    let summary = format!(
        "copied {} jobs from {name} to {}\n",
        reader.jobs(),
        target.name()
    );
    match target.finish()? {
        Some(_) => print(&summary),
        // Standard output is the backup.
        None => eprint!("{summary}"),
    }
    Ok(())
}

/// Writes a whole backup to `target`, checking the checksum of each block.
fn transfer(
    reader: &mut BackupReader<impl Read>,
    target: &mut Target,
    is_quiet: bool,
    failed: impl Fn(BadBackup) -> Failure,
) -> Result<(), Failure> {
    let mut progress = Progress::new(is_quiet);
    loop {
        target.write(reader.raw())?;
        if reader.end().is_some() {
            return Ok(());
        }
        reader.next_block().map_err(&failed)?;
        progress.update_backup("saving", reader);
    }
}

/// Why a backup can't be used.
pub(crate) fn bad(name: &str, error: &BadBackup) -> Failure {
    let exit = match error {
        BadBackup::Newer { .. } => Exit::Incompatible,
        BadBackup::Read(_) | BadBackup::Write(_) => Exit::Disk,
        _ => Exit::Damaged,
    };
    let full = match error {
        BadBackup::Write(error) if error.kind() == io::ErrorKind::StorageFull => {
            "; the partial output was discarded: free some disk space and try again"
        }
        _ => "",
    };
    Failure::new(exit, format!("{name} {error}{full}"))
}

/// The backup in `file`, or on standard input, from its begin.
pub(crate) fn open(file: &Path) -> Result<(String, BackupReader<Box<dyn Read>>), Failure> {
    let (name, input): (_, Box<dyn Read>) = match file.to_str() {
        Some("-") => ("standard input".to_owned(), Box::new(io::stdin())),
        _ => (file.display().to_string(), Box::new(open_file(file)?)),
    };
    let input: Box<dyn Read> = Box::new(BufReader::with_capacity(256 * 1024, input));
    match BackupReader::open(input) {
        Ok(reader) => Ok((name, reader)),
        Err(error) => Err(bad(&name, &error)),
    }
}

fn open_file(file: &Path) -> Result<File, Failure> {
    File::open(file).map_err(|error| {
        let why = format!("cannot read {}: {error}", file.display());
        Failure::new(Exit::Disk, why)
    })
}

/// `trellis backup info`
fn info(file: &Path, as_json: bool) -> Result<(), Failure> {
    let (name, mut reader) = open(file)?;
    let (end, bytes) = if file.to_str() == Some("-") {
        while reader.next_block().map_err(|error| bad(&name, &error))? {}
        (reader.end().cloned(), reader.bytes())
    } else {
        last_words(file).map_err(|error| bad(&name, &BadBackup::Read(error)))?
    };
    let is_whole = end.is_some();
    let said = text::facts(&name, reader.head(), end.as_ref(), bytes);
    match as_json {
        true => print(&format!("{said:#}\n")),
        false => print(&text::described(&said)),
    }
    if is_whole {
        return Ok(());
    }
    let why = format!("{name} is incomplete: its trailer is missing");
    Err(Failure::new(Exit::Damaged, why))
}

/// The end of a backup, if it has one, and its length.
fn last_words(file: &Path) -> io::Result<(Option<trellis_rpc::pb::BackupEnd>, u64)> {
    /// More than an end takes.
    const TAIL: u64 = 4096;
    let mut file = File::open(file)?;
    let bytes = file.seek(SeekFrom::End(0))?;
    file.seek(SeekFrom::Start(bytes.saturating_sub(TAIL)))?;
    let mut tail = Vec::new();
    file.take(TAIL).read_to_end(&mut tail)?;
    Ok((end_of_backup(&tail), bytes))
}

/// `trellis backup verify`
fn verify(path: &Path, as_json: bool) -> Result<(), Failure> {
    let said = with_latest(path, |file| verified(file, as_json))?;
    let name = said["file"].as_str().unwrap_or_default();
    match as_json {
        true => print(&format!("{said:#}\n")),
        false => print(&format!("{name} is valid\n{}", text::described(&said))),
    }
    Ok(())
}

/// Loads a backup as a restore would, and describes it.
fn verified(file: &Path, is_quiet: bool) -> Result<Value, Failure> {
    let (name, mut reader) = open(file)?;
    let mut progress = Progress::new(is_quiet);
    let after = |reader: &BackupReader<_>| progress.update_backup("reading", reader);
    load(&mut reader, |_, _| Ok(()), after).map_err(|error| bad(&name, &error))?;
    Ok(text::facts(
        &name,
        reader.head(),
        reader.end(),
        reader.bytes(),
    ))
}

/// Writes to standard output, all of it or with an error.
fn to_stdout(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()
}
