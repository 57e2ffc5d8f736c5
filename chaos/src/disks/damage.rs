//! Scenario: one file of one node is damaged while another node lags, so that these two could form
//! a majority without the newest jobs. No acknowledged job may be lost.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rand::{SeedableRng, rngs::StdRng, seq::SliceRandom as _};
use rustix::process::Signal;
use serde_json::{Map, Value};
use trellis_testkit::{Client, admin};
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    context::ScenarioContext,
    outcome::{Outcome, Violation},
};
use crate::{
    cluster::{Cluster, EXIT_DAMAGED, EXIT_DISK_FAILED, EXIT_INCOMPATIBLE, poll_until, wait_until},
    result::FaultRecord,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const SECTOR_BYTES: usize = 512;

/// The name of a kind of file, and a predicate that recognizes it by its path within the data
/// directory.
type FileKind = (&'static str, fn(&str) -> bool);

const SEGMENT: &str = "log segment";
const FILE_KINDS: [FileKind; 11] = [
    (SEGMENT, |path| path.ends_with(".segment")),
    ("record of the active segment", |path| path == "log/ACTIVE"),
    ("state table", |path| {
        path.starts_with("state/") && path.ends_with(".sst")
    }),
    ("state blob", |path| {
        path.starts_with("state/") && path.ends_with(".blob")
    }),
    ("state manifest", |path| {
        path.starts_with("state/") && path.contains("/MANIFEST")
    }),
    ("state pointer", |path| path == "state/CURRENT"),
    ("RocksDB pointer", |path| {
        path.starts_with("state/") && path.ends_with("/CURRENT") && path != "state/CURRENT"
    }),
    ("snapshot table", |path| {
        path.starts_with("snapshots/") && path.ends_with(".sst")
    }),
    ("snapshot manifest", |path| {
        path.starts_with("snapshots/") && path.ends_with("/manifest")
    }),
    ("format", |path| path == "FORMAT"),
    ("member list", |path| path == "members"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Damage {
    Truncated,
    ZeroedAtEnd,
    Removed,
    RolledBack,
}

const DAMAGES: [Damage; 4] = [
    Damage::Truncated,
    Damage::ZeroedAtEnd,
    Damage::Removed,
    Damage::RolledBack,
];

/// The contents of a data directory's files, by relative path. The unused sectors at the end of log
/// segments are omitted.
type Files = BTreeMap<String, Vec<u8>>;

/// Each round takes one kind of file, starting with log segments, and tests every type of damage on
/// it, each in a new cluster.
pub(super) fn damaged_files(context: &ScenarioContext) -> Result<Outcome> {
    let mut kinds = FILE_KINDS;
    kinds[1..].shuffle(&mut StdRng::seed_from_u64(context.seed));
    // The default number of rounds covers all kinds.
    let count = match context.settings.rounds {
        rounds @ ..10 => rounds as usize,
        _ => kinds.len(),
    };
    let (mut faults, mut measurements) = (Vec::new(), Map::new());
    let mut errors = Outcome::default();
    for kind in &kinds[..count] {
        for damage in DAMAGES {
            let case = format!("{}, {damage:?}", kind.0);
            let outcome = run_case(context, kind, damage).unwrap_or_else(|error| {
                errors.record_error(&error.context(case.clone()));
                "failed"
            });
            context.log(format!("{case}: {outcome}"));
            let count = measurements.entry(outcome).or_insert(0.into());
            *count = Value::from(count.as_u64().unwrap_or_default() + 1);
            faults.push(FaultRecord {
                fault: 59,
                kind: context.name.to_owned(),
                paired_with: None,
                observation: format!("{case}: {outcome}"),
                nodes: Vec::new(),
                from: 0,
                to: 0,
                gap_ms: 0,
            });
        }
    }
    Ok(Outcome {
        faults,
        measurements,
        ..errors
    })
}

fn run_case(context: &ScenarioContext, kind: &FileKind, damage: Damage) -> Result<&'static str> {
    let mut cluster = context.launch()?;
    let intact = cluster.wait_for_sole_leader()?;
    let (damaged, lagging) = ((intact + 1) % 3, (intact + 2) % 3);
    let directory = cluster.disk(damaged)?.path().to_owned();
    let mut jobs = BTreeMap::new();

    put_jobs(&cluster, damaged, &mut jobs)?;
    take_snapshot(&cluster, damaged)?;
    let older_files = read_files(&directory)?;
    put_jobs(&cluster, damaged, &mut jobs)?;
    // A second snapshot would make the stored state newer than a rolled-back log, which would
    // reveal the damage. Skip it for log segments.
    if kind.0 != SEGMENT {
        take_snapshot(&cluster, damaged)?;
    }
    kill(&mut cluster, &[lagging])?;
    for _ in 0..4 {
        put_jobs(&cluster, damaged, &mut jobs)?;
    }
    kill(&mut cluster, &[intact, damaged])?;
    if !apply_damage(damage, kind, &directory, &older_files)? {
        return Ok("no older version");
    }

    cluster.start(lagging)?;
    cluster.start(damaged)?;
    for code in [EXIT_DAMAGED, EXIT_DISK_FAILED, EXIT_INCOMPATIBLE] {
        cluster.allow_exit(damaged, code);
    }
    poll_until("the damaged node to serve or stop", TIMEOUT, || {
        Ok(cluster.has_exited(damaged) || cluster.is_serving(lagging))
    })?;
    cluster.start(intact)?;
    // Whether the damage excuses this exit is decided below.
    cluster.allow_exit(intact, EXIT_DAMAGED);
    poll_until("all acknowledged jobs", TIMEOUT, || {
        Ok(cluster.has_exited(intact) || has_all_jobs(&cluster, lagging, &jobs))
    })
    .with_context(|| Violation(cluster.log_tails()))?;
    if !cluster.has_exited(intact) {
        return Ok(if cluster.has_exited(damaged) {
            "detected"
        } else {
            "harmless"
        });
    }

    let is_undetectable =
        kind.0 == SEGMENT && matches!(damage, Damage::ZeroedAtEnd | Damage::RolledBack);
    ensure!(
        is_undetectable,
        Violation(format!(
            "the damaged node participated in the cluster\n{}",
            cluster.log_tails()
        ))
    );
    recover(&mut cluster, intact, [damaged, lagging])?;
    poll_until("all jobs after the recovery", TIMEOUT, || {
        Ok(has_all_jobs(&cluster, lagging, &jobs))
    })
    .with_context(|| Violation(cluster.log_tails()))?;
    Ok("detected by the intact node")
}

/// Damages the last file of this kind, in path order. Returns false if a rollback finds no file
/// with a different older version.
fn apply_damage(
    damage: Damage,
    kind: &FileKind,
    directory: &Path,
    older_files: &Files,
) -> Result<bool> {
    let mut files = read_files(directory)?;
    files.retain(|path, content| kind.1(path) && !content.is_empty());
    ensure!(!files.is_empty(), "there is no such file");
    if damage == Damage::RolledBack {
        files.retain(|path, content| {
            older_files
                .get(path)
                .is_some_and(|older_content| older_content != content)
        });
    }
    let Some((name, content)) = files.pop_last() else {
        return Ok(false);
    };
    let path = directory.join(&name);
    let file = fs::File::options().write(true).open(&path)?;
    let length = file.metadata()?.len();
    // Cut at a sector boundary if the file is large enough, because that is hardest to detect.
    let kept_bytes = match content.len() / 2 {
        half @ ..SECTOR_BYTES => half,
        half => half / SECTOR_BYTES * SECTOR_BYTES,
    };
    match damage {
        Damage::Truncated => file.set_len(kept_bytes as u64)?,
        Damage::ZeroedAtEnd => {
            file.set_len(kept_bytes as u64)?;
            file.set_len(length)?;
        }
        Damage::Removed => fs::remove_file(&path)?,
        Damage::RolledBack => {
            fs::write(&path, &older_files[&name])?;
            if kind.0 == SEGMENT {
                file.set_len(length)?;
            }
        }
    }
    Ok(true)
}

/// Recovers the cluster from `survivor` and rebuilds the other nodes, as
/// docs/operations/troubleshooting.md#a-node-is-quarantined describes.
fn recover(cluster: &mut Cluster, survivor: usize, others: [usize; 2]) -> Result<()> {
    let log = cluster.log(survivor);
    ensure!(log.contains("has lost committed entries"), Violation(log));
    kill(cluster, &others)?;
    ensure!(
        cluster.run_offline(survivor, &["rebuild"]).is_err(),
        Violation("the only copy of the jobs was moved aside without --force".to_owned())
    );
    let report: Value =
        serde_json::from_str(&cluster.run_offline(survivor, &["recover", "--json"])?)?;
    let old_cluster_id = report["cluster"].as_str().unwrap_or_default();
    cluster.run_offline(survivor, &["recover", "--give-up", old_cluster_id])?;
    cluster.start(survivor)?;
    for node in others {
        wait_until(TIMEOUT, "the new cluster permits the rebuild", || {
            cluster.run_offline(node, &["rebuild"])
        })?;
        cluster.start(node)?;
    }
    Ok(())
}

fn kill(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    for node in nodes {
        cluster.signal(*node, Signal::KILL);
    }
    for node in nodes {
        cluster.wait_for_exit(*node, TIMEOUT)?;
    }
    Ok(())
}

/// Puts 20 jobs and adds them to `jobs`. Every second body is large enough to be stored in a blob
/// file.
fn put_jobs(cluster: &Cluster, node: usize, jobs: &mut BTreeMap<JobId, String>) -> Result<()> {
    let mut client = Client::connect(cluster.client_address(node))?;
    for repeats in [3, 3_000].repeat(10) {
        let body = format!("{} ", jobs.len()).repeat(repeats);
        jobs.insert(client.put(&body, 0)?, body);
    }
    Ok(())
}

fn has_all_jobs(cluster: &Cluster, node: usize, jobs: &BTreeMap<JobId, String>) -> bool {
    Client::connect(cluster.client_address(node)).is_ok_and(|mut client| {
        jobs.iter().all(|(job, expected)| {
            let reply = client.request(&Request::Peek(*job));
            matches!(reply, Ok(Reply::Found { body, .. }) if body == expected.as_bytes())
        })
    })
}

fn take_snapshot(cluster: &Cluster, node: usize) -> Result<()> {
    let applied = admin::status(cluster.admin_address(node))?["applied"].as_u64();
    poll_until("a snapshot", TIMEOUT, || {
        admin::http_request(
            cluster.admin_address(node),
            "POST",
            "/v1/snapshot",
            "{}",
            TIMEOUT,
        )?;
        Ok(admin::status(cluster.admin_address(node))?["snapshot"].as_u64() >= applied)
    })
    .map(drop)
}

fn read_files(directory: &Path) -> Result<Files> {
    let (mut files, mut pending) = (Files::new(), vec![PathBuf::from(directory)]);
    while let Some(path) = pending.pop() {
        // Ignore read errors, because a running node may delete files meanwhile.
        if let Ok(entries) = fs::read_dir(&path) {
            pending.extend(entries.flatten().map(|entry| entry.path()));
        } else if let Ok(mut content) = fs::read(&path) {
            if path.extension().is_some_and(|part| part == "segment") {
                let used = content
                    .chunks(SECTOR_BYTES)
                    .take_while(|part| **part != [0; SECTOR_BYTES]);
                content.truncate(used.count() * SECTOR_BYTES);
            }
            files.insert(path.strip_prefix(directory)?.display().to_string(), content);
        }
    }
    Ok(files)
}
