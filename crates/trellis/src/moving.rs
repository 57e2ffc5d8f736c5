//! `trellis import` and `trellis export`: jobs from one place into another.
//!
//! A job is deleted where it was only when its copy is acknowledged, so whatever dies, none is lost. At most
//! `MOVED_AT_ONCE_JOBS_MAX` are in both places at once; those that may be done twice are named.

mod backup_file;
mod carrier;
mod delays;
mod endpoint;
mod folder;
mod job;
mod live;
mod managed;
mod notes;
mod report;
mod restore;
mod rows;
mod server;
mod source;
mod store;
mod stored;
mod target;
mod target_api;
mod to_backup;
mod to_folder;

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
        (_, Some(path), _) => stored::import(args, path, folder::read(path, &args.tubes)?),
        (_, _, Some(path)) => {
            let store = backup_file::read(path, &args.tubes, args.salvage)?;
            stored::import(args, path, store)
        }
        (None, None, None) => {
            let why = "one of --from, --binlog and --backup is required";
            Err(Failure::new(Exit::Usage, why))
        }
    }
}

/// `trellis export`
///
/// # Errors
///
/// Why there is no log folder.
pub(crate) fn export(args: &ExportArgs) -> Result<(), Failure> {
    to_folder::export(args)
}
