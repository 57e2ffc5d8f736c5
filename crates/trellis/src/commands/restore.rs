//! `trellis restore`: creates the first node of a new cluster from a backup.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use serde::Serialize;
use serde_json::json;
use trellis_cli::{
    output::{failed_job_count, notice, print, print_stderr, sorted_json},
    utc,
};
use trellis_store::{
    BackupReader, NewNode, OpenError, RestoreError, check_new_owner, contains_node, restore,
};
use trellis_transfer::{
    Progress,
    backup::{self, BackupSummary, backup_failure, job_counts, open},
};

use crate::{
    args::ServeArgs,
    config::settings::{Settings, load_settings},
    exit::{Exit, Failure},
    recovery::{advice, peers},
    serve::{process::restrict_umask, storage},
};

/// How long `--if-empty` waits for the other configured nodes to respond. It then fails with
/// [`Exit::Temporary`], so that its caller can retry.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(600);

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The JSON report of a restore that took place.
#[derive(Serialize)]
struct RestoreReport {
    #[serde(flatten)]
    backup: BackupSummary,
    /// Always true here. The separate report of a skipped restore has this key set to false.
    restored: bool,
    new_cluster: String,
    new_node: String,
}

/// Runs `trellis restore`.
pub(crate) fn run(
    file: &Path,
    group: Option<u16>,
    if_empty: bool,
    force: bool,
    as_json: bool,
    serve: &ServeArgs,
) -> Result<(), Failure> {
    let (_, settings) = load_settings(serve)?;
    if let Some(reason) = skip_reason(&settings, if_empty, force)? {
        if as_json {
            print(&format!(
                "{:#}\n",
                json!({ "restored": false, "why": reason })
            ))
        } else {
            print(&format!("nothing to do: {reason}\n"))
        }
        return Ok(());
    }
    // An owner without an account is a user of a container's host, and does not run the node.
    if let Err(error) = check_new_owner(&settings.data_dir)
        && matches!(&error, OpenError::OtherUser { owner, .. } if advice::user_name(*owner).is_some())
    {
        return Err(storage::open_failure(error));
    }
    restrict_umask();
    backup::with_latest(file, group, |file| {
        restore_file(file, &settings, serve, as_json)
    })
}

fn restore_file(
    file: &Path,
    settings: &Settings,
    args: &ServeArgs,
    as_json: bool,
) -> Result<(), Failure> {
    let dir = &settings.data_dir;
    let (name, mut reader) = open(file)?;
    let header = reader.header().clone();
    if !as_json {
        print_stderr(&format!(
            "restoring {name}, written {} ({} ago): jobs completed since then will run again, and jobs added since \
             then are missing\n",
            utc::format_time(header.written_at_ms),
            utc::format_age(header.written_at_ms)
        ));
    }
    let mut progress = Progress::new(as_json);
    let on_progress = |reader: &BackupReader<_>| progress.update_backup("restoring", reader);
    let node = NewNode {
        name: settings.name.clone(),
        address: settings.peer_address.clone(),
        downtime: Duration::from_millis(utc::now_ms().saturating_sub(header.written_at_ms))
            .min(settings.downtime_max),
    };
    let options = settings.sizes().store;
    let restored = restore(dir, &mut reader, &node, options, on_progress);
    drop(progress);
    let restored = restored.map_err(|error| match error {
        RestoreError::DataDir(error) => storage::open_failure(error),
        RestoreError::Backup(error) => backup_failure(&name, &error),
    })?;
    if restored.missing_failed_jobs > 0 {
        notice(&format!(
            "warning: {name} lacks {} that its cluster had, now counted as expired; versions before 0.9.0 do not save failed jobs",
            failed_job_count(restored.missing_failed_jobs)
        ));
    }
    if as_json {
        print(&sorted_json(&RestoreReport {
            backup: BackupSummary::from_reader(&name, &reader),
            restored: true,
            new_cluster: restored.cluster.to_string(),
            new_node: restored.node.to_string(),
        }));
        return Ok(());
    }
    print(&format!(
        "restored {} to {} as cluster {}\n{}{}",
        job_counts(restored.jobs, restored.failed_jobs),
        dir.display(),
        restored.cluster,
        advice::new_level(header.feature_level),
        advice::complete_cluster(&settings.name, args),
    ));
    if let Some(group) = restored.group {
        print(&format!(
            "this is shard {group}: once it serves, reconnect it to the other shards with `trellis group replace`, unless this is only a test\n"
        ));
    }
    Ok(())
}

/// Returns why `--if-empty` should skip the restore, or `None` if the restore should proceed.
///
/// # Errors
///
/// Without `if_empty`, it fails if another configured node may be in a cluster, because both
/// clusters would run the same jobs. With `if_empty`, it fails if a configured node does not
/// respond within [`MEMBERS_TIMEOUT`].
fn skip_reason(
    settings: &Settings,
    if_empty: bool,
    force: bool,
) -> Result<Option<String>, Failure> {
    let dir = &settings.data_dir;
    if if_empty && contains_node(dir) {
        return Ok(Some(format!("{} already contains a node", dir.display())));
    }
    let started_at = Instant::now();
    loop {
        let survey = peers::survey_blocking(settings, peers::configured(settings))?;
        let mut members_with_log = survey.iter().filter_map(|(member, survey)| {
            let response = survey.as_ref().ok().filter(|response| response.has_log)?;
            Some((&member.address, response.cluster?))
        });
        if let Some((address, cluster)) = members_with_log.next() {
            let description = format!("{address} is a node of cluster {cluster}");
            return if if_empty {
                Ok(Some(format!("{description}, which this node can join")))
            } else {
                Err(Failure::new(
                    Exit::Failed,
                    format!(
                        "{description}: if you have already restored that node, start this one with an empty directory; \
                         otherwise stop all nodes of the old cluster first, or both clusters would run the same jobs; to \
                         test a restore alongside it, give this node a separate initial_members"
                    ),
                ))
            };
        }
        if !if_empty {
            print_stderr(&peers::unreachable_warnings(&survey));
            return match peers::unanswered(&survey) {
                Some(refusal) if !force => Err(Failure::new(Exit::Failed, refusal)),
                _ => Ok(None),
            };
        }
        let unreachable = survey.iter().find_map(|(member, survey)| {
            let reason = &survey.as_ref().err()?.reason;
            Some(format!("{}: {reason}", member.address))
        });
        let Some(unreachable) = unreachable else {
            return Ok(None);
        };
        if started_at.elapsed() > MEMBERS_TIMEOUT {
            let reason = format!("some initial members do not respond ({unreachable})");
            return Err(Failure::new(Exit::Temporary, reason));
        }
        print_stderr(&format!(
            "waiting for all initial members to respond, in case their cluster is still running ({unreachable})\n"
        ));
        thread::sleep(POLL_INTERVAL);
    }
}
