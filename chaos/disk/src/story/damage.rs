//! Damages one file of one node while another node lags, so that these two could form a majority without the newest
//! jobs. No acknowledged job may be lost.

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
use trellis_tests::Client;
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, Request};

use super::{Scene, Told, account::Fault, cluster::Cluster, within};

const TIMEOUT: Duration = Duration::from_secs(60);
const SECTOR: usize = 512;

/// A kind of file, and whether a path in a data directory has it.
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

/// The files of a data directory. Segments lack their unused sectors.
type Files = BTreeMap<String, Vec<u8>>;

/// Each round takes one kind of file, beginning with log segments, and applies every damage to it in a new cluster.
pub(super) fn minority(scene: &Scene) -> Result<Told> {
    let mut kinds = FILE_KINDS;
    kinds[1..].shuffle(&mut StdRng::seed_from_u64(scene.args.seed));
    // The default number of rounds covers all kinds.
    let count = match scene.args.rounds {
        rounds @ ..10 => rounds as usize,
        _ => kinds.len(),
    };
    let (mut seen, mut short, mut figures) = (Vec::new(), Vec::new(), Map::new());
    for kind in &kinds[..count] {
        for damage in DAMAGES {
            let what = format!("{}, {damage:?}", kind.0);
            let outcome = run_case(scene, kind, damage).unwrap_or_else(|error| {
                short.push(format!("{what}: {error:#}"));
                "failed"
            });
            scene.say(format!("{what}: {outcome}"));
            let count = figures.entry(outcome).or_insert(0.into());
            *count = Value::from(count.as_u64().unwrap_or_default() + 1);
            seen.push(Fault {
                fault: 59,
                kind: scene.name.to_owned(),
                with: None,
                seen: format!("{what}: {outcome}"),
                nodes: Vec::new(),
                from: 0,
                to: 0,
                gap_ms: 0,
            });
        }
    }
    Ok(Told {
        end: None,
        seen,
        figures,
        short,
    })
}

fn run_case(scene: &Scene, kind: &FileKind, damage: Damage) -> Result<&'static str> {
    let mut cluster = Cluster::start(scene.plan.clone())?;
    let intact = cluster.leader(&[0, 1, 2])?;
    let (damaged, lagging) = ((intact + 1) % 3, (intact + 2) % 3);
    let directory = cluster.disk(damaged).path().to_owned();
    let mut jobs = BTreeMap::new();

    put_jobs(&cluster, damaged, &mut jobs)?;
    take_snapshot(&cluster, damaged)?;
    let older = read_files(&directory)?;
    put_jobs(&cluster, damaged, &mut jobs)?;
    // The state would reveal that the log is an older one.
    if kind.0 != SEGMENT {
        take_snapshot(&cluster, damaged)?;
    }
    kill(&mut cluster, &[lagging])?;
    for _ in 0..4 {
        put_jobs(&cluster, damaged, &mut jobs)?;
    }
    kill(&mut cluster, &[intact, damaged])?;
    if !apply(damage, kind, &directory, &older)? {
        return Ok("no older version");
    }

    cluster.start_node(lagging)?;
    cluster.start_node(damaged)?;
    within("the damaged node to serve or stop", TIMEOUT, || {
        Ok(cluster.has_ended(damaged) || cluster.is_ready(lagging))
    })?;
    cluster.start_node(intact)?;
    within("all acknowledged jobs", TIMEOUT, || {
        Ok(cluster.has_ended(intact) || has_all(&cluster, lagging, &jobs))
    })
    .with_context(|| cluster.last_words())?;
    if !cluster.has_ended(intact) {
        return Ok(if cluster.has_ended(damaged) {
            "detected"
        } else {
            "harmless"
        });
    }

    let is_undetectable =
        kind.0 == SEGMENT && matches!(damage, Damage::ZeroedAtEnd | Damage::RolledBack);
    ensure!(
        is_undetectable,
        "the damaged node took part\n{}",
        cluster.last_words()
    );
    recover(&mut cluster, intact, [damaged, lagging])?;
    within("all jobs after the recovery", TIMEOUT, || {
        Ok(has_all(&cluster, lagging, &jobs))
    })?;
    Ok("detected by the intact node")
}

/// Returns false if the damage would change nothing.
fn apply(damage: Damage, kind: &FileKind, directory: &Path, older: &Files) -> Result<bool> {
    let mut files = read_files(directory)?;
    files.retain(|path, content| kind.1(path) && !content.is_empty());
    ensure!(!files.is_empty(), "there is no such file");
    if damage == Damage::RolledBack {
        files.retain(|path, content| older.get(path).is_some_and(|it| it != content));
    }
    let Some((name, content)) = files.pop_last() else {
        return Ok(false);
    };
    let path = directory.join(&name);
    let file = fs::File::options().write(true).open(&path)?;
    let length = file.metadata()?.len();
    // At a sector boundary, where a cut is hardest to notice.
    let kept = match content.len() / 2 {
        half @ ..SECTOR => half,
        half => half / SECTOR * SECTOR,
    };
    match damage {
        Damage::Truncated => file.set_len(kept as u64)?,
        Damage::ZeroedAtEnd => {
            file.set_len(kept as u64)?;
            file.set_len(length)?;
        }
        Damage::Removed => fs::remove_file(&path)?,
        Damage::RolledBack => {
            fs::write(&path, &older[&name])?;
            if kind.0 == SEGMENT {
                file.set_len(length)?;
            }
        }
    }
    Ok(true)
}

/// Follows docs/errors/quarantined.md.
fn recover(cluster: &mut Cluster, survivor: usize, others: [usize; 2]) -> Result<()> {
    let words = cluster.log(survivor);
    ensure!(words.contains("has lost committed entries"), "{words}");
    kill(cluster, &others)?;
    ensure!(
        cluster.run(survivor, &["rebuild"]).is_err(),
        "the only copy of the jobs was moved aside without --force"
    );
    let report: Value = serde_json::from_str(&cluster.run(survivor, &["recover", "--json"])?)?;
    let old = report["cluster"].as_str().unwrap_or_default();
    cluster.run(survivor, &["recover", "--give-up", old])?;
    for node in others {
        cluster.run(node, &["rebuild"])?;
    }
    for node in [survivor, others[0], others[1]] {
        cluster.start_node(node)?;
    }
    Ok(())
}

fn kill(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    for node in nodes {
        cluster.signal(*node, Signal::KILL);
    }
    for node in nodes {
        cluster.wait_for_end(*node, TIMEOUT)?;
    }
    Ok(())
}

/// Every second body is large enough for a blob file.
fn put_jobs(cluster: &Cluster, node: usize, jobs: &mut BTreeMap<JobId, String>) -> Result<()> {
    let mut client = Client::connect(cluster.clients(node))?;
    for repeats in [3, 3_000].repeat(10) {
        let body = format!("{} ", jobs.len()).repeat(repeats);
        jobs.insert(client.put(&body, 0)?, body);
    }
    Ok(())
}

fn has_all(cluster: &Cluster, node: usize, jobs: &BTreeMap<JobId, String>) -> bool {
    Client::connect(cluster.clients(node)).is_ok_and(|mut client| {
        jobs.iter().all(|(job, wanted)| {
            let reply = client.ask(&Request::Peek(*job));
            matches!(reply, Ok(Reply::Found { body, .. }) if body == wanted.as_bytes())
        })
    })
}

fn take_snapshot(cluster: &Cluster, node: usize) -> Result<()> {
    let applied = cluster.status(node)?["applied"].as_u64();
    within("a snapshot", TIMEOUT, || {
        trellis_testkit::admin::ask(cluster.admin(node), "POST", "/v1/snapshot", "{}", TIMEOUT)?;
        Ok(cluster.status(node)?["snapshot"].as_u64() >= applied)
    })
    .map(drop)
}

fn read_files(directory: &Path) -> Result<Files> {
    let (mut files, mut pending) = (Files::new(), vec![PathBuf::from(directory)]);
    while let Some(path) = pending.pop() {
        // A running node deletes files.
        if let Ok(entries) = fs::read_dir(&path) {
            pending.extend(entries.flatten().map(|entry| entry.path()));
        } else if let Ok(mut content) = fs::read(&path) {
            if path.extension().is_some_and(|it| it == "segment") {
                let used = content.chunks(SECTOR).take_while(|it| **it != [0; SECTOR]);
                content.truncate(used.count() * SECTOR);
            }
            files.insert(path.strip_prefix(directory)?.display().to_string(), content);
        }
    }
    Ok(files)
}
