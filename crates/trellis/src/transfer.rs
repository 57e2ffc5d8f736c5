//! `trellis import` and `trellis export`: jobs from one place into another.
//!
//! A job is deleted where it was only when its copy is acknowledged, so whatever dies, none is lost. At most
//! `MOVED_AT_ONCE_JOBS_MAX` are in both places at once; those that may be done twice are named.

mod backup_file;
mod binlog_dir;
mod client;
mod copier;
mod delays;
mod endpoint;
mod file_source;
mod from_file;
mod job;
mod live;
mod managed;
mod progress_file;
mod report;
mod restore;
mod rows;
mod source;
mod target;
mod target_api;
mod to_backup;
mod to_binlog;

use crate::{
    args::{ExportArgs, ImportArgs},
    exit::{Exit, Failure},
};

/// `trellis import`
///
/// # Errors
///
/// Why not all jobs have been moved.
pub(crate) fn import(args: &ImportArgs) -> Result<(), Failure> {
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

/// `trellis export`
///
/// # Errors
///
/// Why there is no log folder.
pub(crate) fn export(args: &ExportArgs) -> Result<(), Failure> {
    to_binlog::export(args)
}
