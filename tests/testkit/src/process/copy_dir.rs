//! Copies the data directory of a node that may be running.

use std::{fs, path::Path, process::Command};

use crate::wait_until;

/// Copies `from` to `to` as a volume snapshot would: the copy shows the directory at one instant.
/// Panics if the directory keeps changing for 30 s.
///
/// A copy during which the node wrote or renamed a file is repeated. Freezing the node instead
/// could cause an election.
pub(super) fn copy_dir(from: &Path, to: &Path) {
    let listing = || run(Command::new("ls").args(["-liR", "--full-time"]).arg(from));
    wait_until("a consistent copy of the data directory", || {
        if to.exists() {
            fs::remove_dir_all(to).expect("the previous copy is removed");
        }
        let before = listing()?;
        run(Command::new("cp").arg("-r").args([from, to]))?;
        if listing()? == before {
            Ok(())
        } else {
            Err(format!("{} changed during the copy", from.display()))
        }
    });
}

/// Returns the command's standard output, or its standard error if it fails.
fn run(command: &mut Command) -> Result<Vec<u8>, String> {
    let output = command.output().expect("the command starts");
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}
