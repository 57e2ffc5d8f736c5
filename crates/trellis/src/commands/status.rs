//! `trellis status`: shows the status of a node and its cluster.

use trellis_cli::{admin::status, args::AdminArgs, output::print};

use crate::exit::Failure;

/// Runs `trellis status`.
pub(super) fn run(admin: &AdminArgs, as_json: bool) -> Result<(), Failure> {
    let status = admin.connect()?.get("/v1/status")?.into_result()?;
    if as_json {
        print(&format!("{status:#}\n"));
    } else {
        print(&status::format_status(&status));
    }
    Ok(())
}
