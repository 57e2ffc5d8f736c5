//! `trellis rebuild`: moves a node's data aside, so that it joins its cluster as a new member.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use serde_json::json;
use trellis_cli::{admin::status::print_result, args::NodeArgs, output::print};
use trellis_node::Environment;
use trellis_store::StoreOptions;
use trellis_types::JobId;

use crate::{
    args::ServeArgs,
    config::settings::load_settings,
    exit::{Exit, Failure},
    recovery::{
        advice::{newer_jobs, undo_rebuild},
        peers,
        rebuild_guard::{reject_only_copy, verify_other_copies},
        verification::STILL_VERIFYING,
    },
    serve::{process::restrict_umask, security::PortSecurity, storage},
};

/// How long to wait for the scrubs of the other nodes. This is enough for about 600 GiB.
const VERIFY_TIME_MAX: Duration = Duration::from_secs(6 * 3600);

/// Runs `trellis rebuild`. With `data_dir` it moves the data aside itself, and otherwise it asks
/// the running node to do so.
pub(super) fn run(
    admin: &NodeArgs,
    data_dir: Option<&Path>,
    config: Option<PathBuf>,
    force: bool,
) -> Result<(), Failure> {
    let Some(dir) = data_dir else {
        return ask_node(admin);
    };
    trellis_store::check_rebuildable(dir).map_err(storage::open_failure)?;
    let note = if force {
        format!("no other node was verified, so {}", newer_jobs())
    } else if trellis_store::is_being_rebuilt(dir) {
        "this completes an earlier rebuild".to_owned()
    } else {
        reject_only_copy(dir).map_err(|refusal| Failure::new(Exit::Failed, refusal))?;
        verify_source(dir, config)?
    };
    restrict_umask();
    let evidence = trellis_store::rebuild(dir).map_err(storage::open_failure)?;
    print(&format!(
        "moved the data to {}; {}\n{note}\nnext, start this node with initial_members or join, so that it joins as a new \
         member; keep the old data at least until `trellis member list` shows it as a voter\n",
        evidence.display(),
        undo_rebuild()
    ));
    Ok(())
}

fn ask_node(admin: &NodeArgs) -> Result<(), Failure> {
    let client = admin.connect()?;
    let deadline = Instant::now() + VERIFY_TIME_MAX;
    loop {
        match print_result(client.post("/v1/rebuild", &json!({}))?) {
            Err(failure)
                if failure.message.contains(STILL_VERIFYING) && Instant::now() < deadline =>
            {
                print(&format!("{STILL_VERIFYING}\n"));
            }
            result => return result,
        }
    }
}

/// Has the other voters of the node in `dir` verify their data. Returns a note for the operator.
fn verify_source(dir: &Path, config: Option<PathBuf>) -> Result<String, Failure> {
    let args = ServeArgs {
        config,
        data_dir: Some(dir.to_owned()),
        ..ServeArgs::default()
    };
    // The settings provide only peer TLS and further addresses, so the command also runs without.
    let loaded = load_settings(&args).and_then(|(_, settings)| {
        let security = PortSecurity::open(&settings)?;
        Ok((security.network, peers::configured(&settings)))
    });
    let (network, configured) = match loaded {
        Ok(loaded) => loaded,
        Err(failure) if args.config.is_some() => return Err(failure),
        Err(_) => (Environment::default().network, Vec::new()),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;
    let verifying = verify_other_copies(dir, configured, network, Duration::ZERO);
    runtime
        .block_on(async { tokio::time::timeout(VERIFY_TIME_MAX, verifying).await })
        .unwrap_or_else(|_| {
            Err(format!(
                "{STILL_VERIFYING}; pass --force to rebuild without them"
            ))
        })
        .map_err(|refusal| Failure::new(Exit::Failed, refusal))
}

/// Runs `trellis rebuild --salvage`.
pub(super) fn salvage(dir: &Path, donors: &[PathBuf], discard: &[u64]) -> Result<(), Failure> {
    restrict_umask();
    let discard: Vec<JobId> = discard.iter().copied().map(JobId).collect();
    let summary = trellis_store::salvage(dir, StoreOptions::default(), donors, &discard)
        .map_err(storage::open_failure)?;
    print(&format!(
        "salvaged the state, and moved the old one to {}\nbodies taken from other copies: {}\ngaps in history: {}\n",
        dir.join("evidence").display(),
        summary.repaired,
        summary.history_gaps
    ));
    for job in summary.discarded {
        print(&format!(
            "discarded the body of job {job}; delete that job once the node is ready\n"
        ));
    }
    Ok(())
}
