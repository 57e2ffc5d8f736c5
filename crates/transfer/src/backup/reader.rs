//! Opens and verifies backup files, and maps their errors to exit codes.

use std::{
    fs::File,
    io::{self, BufReader, Read, Seek, SeekFrom},
    path::Path,
};

use trellis_cli::exit::{Exit, Failure};
use trellis_store::{BackupError, BackupReader, find_trailer, load_backup};

use super::{coverage::other_groups, summary::BackupSummary};
use crate::progress::Progress;

/// Converts an error in the backup called `name` to a message and an exit code.
pub fn backup_failure(name: &str, error: &BackupError) -> Failure {
    let exit = match error {
        BackupError::TooNew { .. } => Exit::Incompatible,
        BackupError::Read(_) | BackupError::Write(_) => Exit::Disk,
        BackupError::OnlyTubes(_) => Exit::Failed,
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

/// Opens the backup in `file`, or on standard input for `-`, and reads its header. Also returns a
/// name for the input, to use in reports and error messages.
pub fn open(file: &Path) -> Result<(String, BackupReader<Box<dyn Read>>), Failure> {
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

/// Returns the trailer of a backup file, if it has one, and the file's size in bytes.
pub(crate) fn read_trailer(
    file: &Path,
) -> io::Result<(Option<trellis_rpc::pb::BackupTrailer>, u64)> {
    /// More than the size of a trailer.
    const TAIL_BYTES: u64 = 4096;
    let mut file = File::open(file)?;
    let bytes = file.seek(SeekFrom::End(0))?;
    file.seek(SeekFrom::Start(bytes.saturating_sub(TAIL_BYTES)))?;
    let mut tail = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    Ok((find_trailer(&tail), bytes))
}

/// Loads a backup as a restore would, without writing anything, and returns its description.
pub(crate) fn verify_file(file: &Path, is_quiet: bool) -> Result<BackupSummary, Failure> {
    let (name, mut reader) = open(file)?;
    let mut progress = Progress::new(is_quiet);
    let on_progress = |reader: &BackupReader<_>| progress.update_backup("reading", reader);
    let machine =
        load_backup(&mut reader, on_progress).map_err(|error| backup_failure(&name, &error))?;
    let mut summary = BackupSummary::from_reader(&name, &reader);
    summary.other_groups = Some(other_groups(machine.group(), machine.routing()));
    Ok(summary)
}
