//! Applies the project file of `trellis local --apply`.

use std::{
    io,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context as _, ensure};

/// Runs `trellis apply` against a local API port. Its report goes to standard error, because an
/// ephemeral cluster reserves standard output for its addresses.
pub(super) fn apply(file: &Path, api_port: u16) -> anyhow::Result<()> {
    let run = || {
        Command::new(std::env::current_exe()?)
            .args(["apply", "--api", &format!("127.0.0.1:{api_port}"), "--file"])
            .arg(file)
            .stdin(Stdio::null())
            .stdout(io::stderr())
            .status()
    };
    let status = run().context("cannot run `trellis apply`")?;
    ensure!(status.success(), "cannot apply {}", file.display());
    Ok(())
}
