//! `trellis rebuild`: moves a node's data aside, so that it joins its cluster as a new member.

use std::path::Path;

use serde_json::json;
use trellis_cli::{admin::status::print_result, args::NodeArgs, output::print};
use trellis_types::manual_link;

use crate::{
    exit::{Exit, Failure},
    serve::{process::restrict_umask, storage},
};

/// Runs `trellis rebuild`. With `data_dir` it moves the data aside itself, and otherwise it asks
/// the running node to do so.
pub(super) fn run(admin: &NodeArgs, data_dir: Option<&Path>, force: bool) -> Result<(), Failure> {
    let Some(dir) = data_dir else {
        let response = admin.connect()?.post("/v1/rebuild", &json!({}))?;
        return print_result(response);
    };
    if trellis_store::is_only_voter(dir) && !force {
        return Err(Failure::new(
            Exit::Failed,
            format!(
                "the node in {} is the only voter of its cluster and has the only copy of its jobs, so a new member \
                 would start empty; pass --force to move them aside anyway",
                dir.display()
            ),
        ));
    }
    if trellis_store::Quarantine::is_ahead(dir) && !force {
        return Err(Failure::new(
            Exit::Failed,
            format!(
                "the node in {} has the only copy of jobs that the cluster has lost ({}); \
                 pass --force to move them aside anyway",
                dir.display(),
                manual_link("docs/errors/quarantined.md")
            ),
        ));
    }
    restrict_umask();
    let evidence = trellis_store::rebuild(dir).map_err(storage::open_failure)?;
    print(&format!(
        "moved the data to {}; when restarted with initial_members or join, this node joins its cluster as a new \
         member\n",
        evidence.display()
    ));
    Ok(())
}
