//! `trellis restore`: a backup becomes the first node of a new cluster.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use serde_json::json;
use trellis_cli::output::print;
use trellis_store::{BackupReader, NewNode, RestoreError, StoreOptions, holds_node, restore};

use crate::{
    args::ServeArgs,
    backup::{self, text},
    exit::{Exit, Failure},
    others,
    progress::Progress,
    serve::storage,
    settings::Settings,
    settings_of, utc,
};

/// How long the other initial members are waited for; whoever runs this before each start tries again.
const OTHERS_WITHIN: Duration = Duration::from_secs(600);

const ASK_AGAIN: Duration = Duration::from_secs(2);

/// `trellis restore`
pub(crate) fn run(
    file: &Path,
    if_empty: bool,
    as_json: bool,
    serve: &ServeArgs,
) -> Result<(), Failure> {
    let (_, settings) = settings_of(serve)?;
    if let Some(why) = nothing_to_do(&settings, if_empty)? {
        match as_json {
            true => print(&format!("{:#}\n", json!({ "restored": false, "why": why }))),
            false => print(&format!("nothing to do: {why}\n")),
        }
        return Ok(());
    }
    crate::serve::private();
    // A failed restore leaves the data directory empty, so an older backup can follow.
    backup::with_latest(file, |file| restore_file(file, &settings, as_json))
}

fn restore_file(file: &Path, settings: &Settings, as_json: bool) -> Result<(), Failure> {
    let folder = &settings.data_dir;
    let (name, mut reader) = backup::open(file)?;
    let head = reader.head().clone();
    if !as_json {
        eprintln!(
            "restoring {name}, written {} ({} ago): jobs completed since then will run again, and jobs added since \
             then are missing",
            utc::shown(head.written),
            utc::age(head.written)
        );
    }
    let mut progress = Progress::new(as_json);
    let after = |reader: &BackupReader<_>| progress.update_backup("restoring", reader);
    let node = NewNode {
        name: settings.name.clone(),
        address: settings.peer_address.clone(),
    };
    let options = StoreOptions::default().in_memory(settings.memory_bytes_max);
    let restored = restore(folder, &mut reader, &node, options, after);
    drop(progress);
    let restored = restored.map_err(|error| match error {
        RestoreError::Folder(error) => storage::refused(error),
        RestoreError::Backup(error) => backup::bad(&name, &error),
    })?;
    if as_json {
        let mut said = text::facts(&name, &head, reader.end(), reader.bytes());
        said["restored"] = true.into();
        said["new_cluster"] = restored.cluster.to_string().into();
        said["new_node"] = restored.node.to_string().into();
        print(&format!("{said:#}\n"));
        return Ok(());
    }
    print(&format!(
        "restored {} jobs to {} as cluster {}: start {} with `trellis serve` and the same settings, and the other \
         nodes with empty directories\n",
        restored.jobs,
        folder.display(),
        restored.cluster,
        settings.name,
    ));
    Ok(())
}

/// Why there is nothing to restore here, for what runs before each start.
///
/// # Errors
///
/// The others' cluster lives: a restored one would do the same jobs beside it.
fn nothing_to_do(settings: &Settings, if_empty: bool) -> Result<Option<String>, Failure> {
    let folder = &settings.data_dir;
    if if_empty && holds_node(folder) {
        return Ok(Some(format!(
            "{} already contains a node",
            folder.display()
        )));
    }
    let begun = Instant::now();
    loop {
        let heard = others::ask(settings, others::configured(settings))?;
        let mut formed = heard.iter().filter_map(|(member, heard)| {
            let seen = heard.as_ref().ok().filter(|seen| seen.formed)?;
            Some((&member.address, seen.cluster?))
        });
        if let Some((address, cluster)) = formed.next() {
            let lives = format!("{address} is a node of cluster {cluster}");
            return match if_empty {
                true => Ok(Some(format!("{lives}, which this node can join"))),
                false => Err(Failure::new(
                    Exit::Failed,
                    format!(
                        "{lives}: stop all nodes of the old cluster first, or both clusters would run the same \
                         jobs; to test a restore alongside it, give this node a separate initial_members"
                    ),
                )),
            };
        }
        let silent = heard.iter().find_map(|(member, heard)| {
            let why = heard.as_ref().err()?;
            Some(format!("{}: {why}", member.address))
        });
        let Some(silent) = silent.filter(|_| if_empty) else {
            return Ok(None);
        };
        if begun.elapsed() > OTHERS_WITHIN {
            let why = format!("some initial members do not respond ({silent})");
            return Err(Failure::new(Exit::Temporary, why));
        }
        eprintln!(
            "waiting for all initial members to respond, in case their cluster is still running ({silent})"
        );
        thread::sleep(ASK_AGAIN);
    }
}
