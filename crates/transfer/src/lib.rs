//! Layer 7: `trellis import`, `trellis export` and `trellis backup`, which transfer jobs between
//! servers, backup files and beanstalkd binlogs, and `trellis tubes relocate`, which moves them
//! between shards.
//!
//! An import from a running server *moves* jobs: it deletes the original only after the target has
//! acknowledged the copy, so a crash of any party loses no job. An import from files only copies
//! them. An import transfers jobs in batches of at most `IMPORT_JOBS_IN_FLIGHT_MAX`, which limits
//! how many one interruption can duplicate. The report lists the possible duplicates, and a
//! progress file carries that list across runs.
//!
//! Doc comments on clap arguments are the `--help` texts.

// These macros panic if a write fails. Use the functions of `trellis_cli::output` instead.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod args;
pub mod backup;
mod client;
mod copier;
mod delays;
mod endpoint;
mod from_file;
mod job;
mod live;
mod progress;
mod progress_file;
pub mod relocation;
mod report;
mod resume;
mod rights;
mod rows;
mod server_error;
mod sink;
mod source;

use trellis_cli::exit::{Exit, Failure};

use sink::to_binlog;
use source::{backup_file, binlog_dir};

pub use args::{ExportArgs, ImportArgs};
pub use progress::Progress;

/// Runs `trellis import` from a server, a binlog directory or a backup.
pub fn import(args: &ImportArgs) -> Result<(), Failure> {
    match (&args.from, &args.binlog, &args.backup) {
        (Some(from), _, _) => live::import(args, from),
        (_, Some(path), _) => from_file::import(args, path, binlog_dir::read(path, &args.tubes)?),
        (_, _, Some(path)) => {
            let store = backup_file::read(path, &args.tubes, args.salvage)?;
            from_file::import(args, path, store)
        }
        (None, None, None) => {
            let reason = "one of --from, --binlog and --backup is required";
            Err(Failure::new(Exit::Usage, reason))
        }
    }
}

/// Runs `trellis export`.
pub fn export(args: &ExportArgs) -> Result<(), Failure> {
    to_binlog::export(args)
}
