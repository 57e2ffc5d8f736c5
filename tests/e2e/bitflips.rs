//! Corrupts the data of one node in a cluster of real processes, by flipping a bit in a file
//! (faults 33 to 35 in `docs/internals/fault-report.md`) or by editing its stored state.
//!
//! The cluster must lose no job. The node must either keep serving correct data, or report the
//! damage and stop serving until `trellis rebuild` repairs it.

use std::{
    collections::BTreeMap,
    fmt, fs, io,
    path::{Path, PathBuf},
    process::{Command, Output},
    thread,
    time::{Duration, Instant},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use trellis_store::tamper::corrupt_job_priority;
use trellis_testkit::{
    Client, Load, Roles,
    admin::{get, status},
    assert_released_metrics,
    process::{Cluster, Timers, trellis_binary},
    rounds, wait_until_within,
};
use trellis_types::{JobId, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

/// The name of a kind of file, and a predicate that matches its paths relative to the data
/// directory.
type FileKind = (&'static str, fn(&str) -> bool);

const FILE_KINDS: [FileKind; 9] = [
    ("log", |path| path.starts_with("log/")),
    ("state: table", |path| {
        path.starts_with("state/") && path.ends_with(".sst")
    }),
    ("state: bodies", |path| {
        path.starts_with("state/") && path.ends_with(".blob")
    }),
    ("state: manifest", |path| {
        path.starts_with("state/") && path.contains("/MANIFEST")
    }),
    ("state: pointer", |path| path == "state/CURRENT"),
    ("state: current", |path| {
        path.starts_with("state/") && path.ends_with("/CURRENT") && path != "state/CURRENT"
    }),
    ("snapshot: table", |path| {
        path.starts_with("snapshots/") && path.ends_with(".sst")
    }),
    ("snapshot: manifest", |path| {
        path.starts_with("snapshots/") && path.ends_with("/manifest")
    }),
    ("format", |path| path == "FORMAT"),
];

/// Long enough for a bootstrap, a node lease and catching up on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(150);

/// A three-node cluster with long-lived jobs and a snapshot, so that each node has log, state and
/// snapshot files to corrupt.
struct FilledCluster {
    cluster: Cluster,
    binary: PathBuf,
    /// The body of each long-lived job.
    jobs: BTreeMap<JobId, String>,
}

impl FilledCluster {
    fn new() -> Self {
        let binary = trellis_binary().expect("the binary was built");
        let cluster = Cluster::builder()
            .timers(Timers::Production)
            .nodes(3)
            .auto_restart()
            .start()
            .expect("a cluster");
        let tube = TubeName::parse(b"kept").expect("a valid name");
        let mut client = Client::for_tube(cluster.address(0), &tube).expect("a client");
        let mut jobs = BTreeMap::new();
        for number in 0..40 {
            // Every other body is large, so that it is stored in a blob file.
            let body = format!("{number} ").repeat(if number % 2 == 0 { 3 } else { 3_000 });
            jobs.insert(client.put(&body, 0).expect("a put"), body);
        }
        let filled = Self {
            cluster,
            binary,
            jobs,
        };
        filled.take_snapshots();
        filled
    }

    fn data_dir(&self, node: u16) -> PathBuf {
        self.cluster.data_dir().join(format!("node-{node}"))
    }

    /// Kills the node and waits until its admin port stops responding. `trellis local` restarts it
    /// after three seconds.
    fn kill(&self, node: u16) {
        self.cluster.kill(node).expect("the node was running");
        wait_until_within(TIMEOUT, "the process to exit", || {
            match status(self.cluster.admin_address(node)) {
                Err(_) => Ok(()),
                Ok(state) => Err(state.to_string()),
            }
        });
    }

    fn url(&self, node: u16) -> String {
        format!("http://{}", self.cluster.admin_address(node))
    }

    fn trellis(&self, arguments: &[&str]) -> Output {
        Command::new(&self.binary)
            .args(arguments)
            .output()
            .expect("the binary runs")
    }

    /// Takes a snapshot on every node, so that the state and snapshot directories contain files.
    fn take_snapshots(&self) {
        for node in 0..3 {
            wait_until_within(TIMEOUT, "a snapshot", || {
                let before =
                    status(self.cluster.admin_address(node)).map_err(|error| error.to_string())?;
                self.trellis(&["snapshot", "--addr", &self.url(node)]);
                let state =
                    status(self.cluster.admin_address(node)).map_err(|error| error.to_string())?;
                match (state["snapshot"].as_u64(), before["applied"].as_u64()) {
                    (Some(snapshot), Some(applied)) if snapshot >= applied => Ok(()),
                    _ => Err(state.to_string()),
                }
            });
        }
    }

    /// Peeks at every long-lived job through `node`. Returns an error if the node is unavailable,
    /// and panics if a job is missing or has a wrong body.
    fn check_jobs(&self, node: u16) -> io::Result<()> {
        let mut client = Client::connect(self.cluster.address(node))?;
        for (job, body) in &self.jobs {
            match client.request(&Request::Peek(*job))? {
                Reply::Found {
                    job: id,
                    body: found_body,
                } if id == *job => {
                    assert!(
                        found_body == body.as_bytes(),
                        "node {node} returns a wrong body for job {job:?}"
                    );
                }
                Reply::InternalError => return Err(io::Error::other("INTERNAL_ERROR")),
                other => panic!("node {node} replied for job {job:?}: {other:?}"),
            }
        }
        Ok(())
    }

    /// Repeats [`Self::check_jobs`] until the node is available, for example after an election.
    fn wait_for_jobs(&self, node: u16) {
        wait_until_within(TIMEOUT, "the long-lived jobs to be readable", || {
            self.check_jobs(node).map_err(|error| error.to_string())
        });
    }

    /// Returns why the node is quarantined or refuses to start, if either is the case. The first
    /// `log_offset` bytes of the cluster's log are ignored.
    fn failure_reason(&self, node: u16, log_offset: usize) -> Option<String> {
        let address = self.cluster.admin_address(node);
        if let Ok(state) = status(address) {
            return state["quarantined"].as_str().map(str::to_owned);
        }
        // A node that refuses to start has no admin port, but it logs the reason at each restart.
        let log = self.cluster.log();
        let is_refusal = |line: &&str| {
            let names_data_dir = line.contains(&format!("node-{node} "));
            names_data_dir && (line.contains("no valid FORMAT") || line.contains("has format"))
                || line.contains(&format!("trellis-{node}")) && line.contains("outdated copy")
        };
        let new_log = log.get(log_offset..).unwrap_or_default();
        new_log.lines().rev().find(is_refusal).map(str::to_owned)
    }

    fn is_ready(&self, node: u16) -> bool {
        get(self.cluster.admin_address(node), "/readyz").is_ok()
            && status(self.cluster.admin_address(node))
                .is_ok_and(|state| state["doors_open"] == true)
    }

    /// Waits until all three nodes are voters, serve clients and report the same digest.
    fn wait_until_healthy(&self) {
        wait_until_within(TIMEOUT, "a healthy cluster", || {
            let mut statuses = Vec::new();
            for node in 0..3 {
                statuses.push(
                    status(self.cluster.admin_address(node))
                        .map_err(|value| format!("{node}: {value}"))?,
                );
            }
            let all_serving = statuses
                .iter()
                .all(|value| value["doors_open"] == true && value["quarantined"].is_null());
            let members = statuses[0]["members"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            let all_voters = members.len() == 3
                && members
                    .iter()
                    .all(|value| value["voter"] == true && value["present"] == true);
            let digests_match = statuses
                .iter()
                .all(|value| value["digest"] == statuses[0]["digest"]);
            if all_serving && all_voters && digests_match {
                Ok(())
            } else {
                Err(format!("{statuses:#?}"))
            }
        });
    }

    /// Runs `trellis rebuild` until it succeeds: through the node's admin port if `online`, and
    /// otherwise on its data directory.
    fn rebuild(&self, node: u16, online: bool) {
        let (dir, url) = (self.data_dir(node), self.url(node));
        wait_until_within(TIMEOUT, "the rebuild to start", || {
            let output = if online {
                self.trellis(&["rebuild", "--addr", &url])
            } else {
                self.trellis(&["rebuild", "--data-dir", &dir.to_string_lossy()])
            };
            println!("  {}", String::from_utf8_lossy(&output.stdout).trim());
            if output.status.success() {
                Ok(())
            } else {
                Err(String::from_utf8_lossy(&output.stderr).into_owned())
            }
        });
    }
}

/// Returns the sorted relative paths of all non-empty files under `dir`.
fn list_files(dir: &Path) -> Vec<String> {
    let mut paths = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(next) = pending.pop() {
        for entry in fs::read_dir(next).into_iter().flatten().flatten() {
            let path = entry.path();
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => pending.push(path),
                Ok(metadata) if metadata.len() > 0 => {
                    let relative = path.strip_prefix(dir).unwrap_or(&path);
                    paths.push(relative.to_string_lossy().into_owned());
                }
                _ => {}
            }
        }
    }
    paths.sort();
    paths
}

/// A bit that was flipped in place, as a faulty disk would do it. Hard links to the file see it
/// too.
struct BitFlip {
    file: fs::File,
    bit: usize,
    /// The file's contents right after the flip.
    damaged: Vec<u8>,
}

impl BitFlip {
    fn apply(path: &Path, random: &mut StdRng) -> Self {
        let options = fs::OpenOptions::new().read(true).write(true).open(path);
        let file = options.expect("a file");
        let mut damaged = Self::content(&file);
        let bit = random.random_range(0..damaged.len() * 8);
        damaged[bit / 8] ^= 1 << (bit % 8);
        let flip = Self { file, bit, damaged };
        flip.write(flip.damaged[bit / 8]);
        flip
    }

    /// Restores the bit, unless the file has changed since the flip.
    ///
    /// An undetected flip could otherwise surface in a later round, while another node is damaged
    /// too. A three-node cluster does not tolerate two damaged nodes.
    fn undo(&self) {
        if Self::content(&self.file) == self.damaged {
            self.write(self.damaged[self.bit / 8] ^ (1 << (self.bit % 8)));
        }
    }

    fn write(&self, byte: u8) {
        use std::os::unix::fs::FileExt as _;
        let offset = (self.bit / 8) as u64;
        self.file
            .write_all_at(&[byte], offset)
            .expect("it is written");
    }

    fn content(mut file: &fs::File) -> Vec<u8> {
        use io::{Read as _, Seek as _};
        let mut bytes = Vec::new();
        file.rewind().expect("the seek succeeds");
        file.read_to_end(&mut bytes).expect("it is read");
        bytes
    }
}

impl fmt::Display for BitFlip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bit {} of {} bytes", self.bit, self.damaged.len())
    }
}

mod nightly {
    use super::*;

    #[test]
    fn one_flipped_bit_loses_no_job_and_never_gives_wrong_results() {
        let count = rounds(2);
        let requested_seed = std::env::var("TRELLIS_SEED")
            .ok()
            .and_then(|text| text.parse().ok());
        let seed: u64 = requested_seed.unwrap_or_else(rand::random);
        println!(
            "TRELLIS_ROUNDS={count} TRELLIS_SEED={seed} sh tests/scripts/cargo.sh test -p trellis-tests --test bitflips -- --nocapture"
        );
        let mut random = StdRng::seed_from_u64(seed);
        let started_at = Instant::now();
        let filled = FilledCluster::new();
        let (mut harmless, mut rebuilt) = (0, 0);
        let (mut acknowledged, mut unknown, mut faults) = (0, 0, Vec::new());
        for round in 0..count {
            let victim = random.random_range(0..3_u16);
            let others: Vec<_> = (0..3)
                .filter(|node| *node != victim)
                .map(|node| filled.cluster.address(node))
                .collect();
            let load = Load::start(&others, &format!("round-{round}"), 1, 1).expect("clients");
            load.wait_for_puts(50);

            filled.kill(victim);
            let log_offset = filled.cluster.log().len();
            let dir = filled.data_dir(victim);
            let files = list_files(&dir);
            let start = round % FILE_KINDS.len();
            let (kind, path) = (0..FILE_KINDS.len())
                .map(|step| FILE_KINDS[(start + step) % FILE_KINDS.len()])
                .find_map(|(kind, matches)| {
                    let candidates: Vec<_> = files.iter().filter(|path| matches(path)).collect();
                    let path = candidates.get(random.random_range(0..candidates.len().max(1)))?;
                    Some((kind, dir.join(path)))
                })
                .expect("a file");
            let flip = BitFlip::apply(&path, &mut random);
            let flipped_at = Instant::now();
            println!(
                "round {round}: node {victim}, {kind}: {flip} of {}",
                path.display()
            );

            let failure = wait_until_within(
                TIMEOUT,
                "the node to detect the damage or serve intact jobs",
                || {
                    if let Some(reason) = filled.failure_reason(victim, log_offset) {
                        return Ok(Some(reason));
                    }
                    if !filled.is_ready(victim) {
                        return Err(format!(
                            "{:?}",
                            status(filled.cluster.admin_address(victim))
                        ));
                    }
                    // The node is serving, so it must either return every job intact or detect the
                    // damage when it reads one.
                    match filled.check_jobs(victim) {
                        Ok(()) => Ok(None),
                        Err(error) => Err(error.to_string()),
                    }
                },
            );
            load.wait_for_puts(50);
            let ledger = load.finish();
            ledger.assert_no_error();
            ledger.assert_each_delivered_once();
            acknowledged += ledger.acknowledged.len();
            unknown += ledger.unknown.len();
            faults.push(json!({
            "fault": fault_number(kind), "kind": "bit-flips", "with": null, "seen": format!("{kind}: {flip}"),
            "nodes": [format!("node-{victim}")], "from": 0, "to": 0,
            "gap_ms": u64::try_from(ledger.longest_gap_since(flipped_at).as_millis()).unwrap_or(u64::MAX),
        }));
            match failure {
                None => {
                    harmless += 1;
                    println!("  harmless or repaired");
                    flip.undo();
                    filled.wait_until_healthy();
                }
                Some(reason) => {
                    rebuilt += 1;
                    println!("  quarantined: {reason}");
                    let online =
                        status(filled.cluster.admin_address(victim)).is_ok() && random.random();
                    filled.rebuild(victim, online);
                    filled.wait_until_healthy();
                    let evidence = fs::read_dir(dir.join("evidence")).map(Iterator::count);
                    assert!(evidence.is_ok_and(|count| count > 0), "no evidence is kept");
                }
            }
            for node in 0..3 {
                filled.wait_for_jobs(node);
            }
            filled.take_snapshots();
        }
        println!(
            "{count} bits flipped: {harmless} harmless or repaired, {rebuilt} quarantined and rebuilt, none silently wrong"
        );
        let version = filled.trellis(&["--version"]).stdout;
        record_result(&json!({
            "instrument": "disks", "story": "bit-flips", "seed": seed,
            "version": String::from_utf8_lossy(&version).trim(), "at": 0,
            "seconds": started_at.elapsed().as_secs_f64(), "outage_seconds": 0.0,
            "acknowledged": acknowledged, "unknown": unknown, "invariants": ["I1", "I2", "I11", "I19"],
            "faults": faults, "verdict": "sound", "why": [], "kept": null,
            "figures": {"bits_flipped": count, "harmless_or_repaired": harmless, "out_and_rebuilt": rebuilt},
        }));
    }
}

/// Returns the fault number in `docs/internals/fault-report.md` of a bit flip in this kind of file.
fn fault_number(kind: &str) -> u32 {
    match kind.split(':').next() {
        Some("log") => 33,
        Some("snapshot") => 35,
        _ => 34,
    }
}

/// Appends a result for `tests/run fault-report` to a file in the directory `TRELLIS_RESULTS`, if
/// that is set.
fn record_result(line: &Value) {
    use io::Write as _;
    let Some(dir) = std::env::var_os("TRELLIS_RESULTS").map(PathBuf::from) else {
        return;
    };
    fs::create_dir_all(&dir).expect("the results directory");
    let file = dir.join("bitflips.jsonl");
    let mut file = fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(file)
        .expect("the results file");
    writeln!(file, "{line}").expect("a line");
}

#[test]
fn a_diverged_replica_quarantines_itself_until_it_is_rebuilt() {
    let filled = FilledCluster::new();
    let victim = Roles::discover(&filled.cluster).followers[0];
    let old_id = node_id(&filled, victim);
    filled.cluster.kill(victim).expect("the node was running");
    // Retry, because the kernel releases the directory's lock only when the last thread of the
    // process has exited.
    let job = wait_until_within(TIMEOUT, "the data directory to be unlocked", || {
        corrupt_job_priority(&filled.data_dir(victim)).map_err(|error| error.to_string())
    });
    println!("node {victim}: changed the priority of job {job}, with valid checksums");

    let quarantine_reason = |state: &Value| state["quarantined"].as_str().map(str::to_owned);
    let quarantined = || {
        let state = status(filled.cluster.admin_address(victim)).map_err(|err| err.to_string())?;
        quarantine_reason(&state).ok_or_else(|| state.to_string())
    };
    let reason = wait_until_within(TIMEOUT, "the quarantine", quarantined);
    println!("  quarantined: {reason}");
    assert!(reason.contains("which a majority confirms"), "{reason}");
    assert!(get(filled.cluster.admin_address(victim), "/readyz").is_err());
    wait_until_within(
        TIMEOUT,
        "the client port to close",
        || match Client::connect(filled.cluster.address(victim)) {
            Err(_) => Ok(()),
            Ok(_) => Err("the node accepts clients".to_owned()),
        },
    );
    let metrics = get(filled.cluster.admin_address(victim), "/metrics").expect("metrics");
    assert!(metrics.contains("trellis_quarantined 1"), "{metrics}");
    assert!(
        !metrics.contains("trellis_digest_mismatches_total 0"),
        "{metrics}"
    );
    for node in (0..3).filter(|node| *node != victim) {
        filled.wait_for_jobs(node);
        assert!(filled.is_ready(node), "node {node}");
    }

    // The quarantine survives a restart, and leadership cannot be transferred to the node.
    filled.kill(victim);
    assert_eq!(
        wait_until_within(TIMEOUT, "the quarantine", quarantined),
        reason
    );
    let others: Vec<_> = (0..3).filter(|node| *node != victim).collect();
    let addresses: Vec<_> = others
        .iter()
        .map(|node| (*node, filled.cluster.address(*node)))
        .collect();
    let leader = Roles::discover_among(&addresses).leader;
    let refused = filled.trellis(&[
        "member",
        "transfer-leader",
        &format!("trellis-{victim}"),
        "--addr",
        &filled.url(leader),
    ]);
    assert!(
        !refused.status.success(),
        "a quarantined node must not lead"
    );

    filled.rebuild(victim, true);
    filled.wait_until_healthy();
    assert_ne!(node_id(&filled, victim), old_id, "it is a new member");
    filled.wait_for_jobs(victim);
    assert!(filled.data_dir(victim).join("evidence").exists());
}

/// A quarantined node must not exit when it finds its data directory locked by a rebuild. Its exit
/// would lose the response to `trellis rebuild`.
#[test]
fn a_quarantined_node_keeps_running_while_it_is_rebuilt() {
    let filled = FilledCluster::new();
    let victim = Roles::discover(&filled.cluster).followers[0];
    let dir = filled.data_dir(victim);
    filled.kill(victim);
    fs::write(dir.join("state/CURRENT"), "nonsense").expect("it is written");
    let quarantined = || {
        let state =
            status(filled.cluster.admin_address(victim)).map_err(|error| error.to_string())?;
        let reason = state["quarantined"].as_str().map(str::to_owned);
        reason.ok_or_else(|| state.to_string())
    };
    println!(
        "  out: {}",
        wait_until_within(TIMEOUT, "the quarantine", quarantined)
    );
    let metrics = get(filled.cluster.admin_address(victim), "/metrics").expect("metrics");
    assert!(metrics.contains("trellis_quarantined 1"), "{metrics}");
    assert_released_metrics("quarantined", &metrics);
    let pid = filled.cluster.pid(victim).expect("the node is running");

    // Imitate a slow rebuild: hold the directory's lock, and mark the directory as being rebuilt.
    let lock = fs::File::options().write(true).open(dir.join("LOCK"));
    let lock = lock.expect("a lock");
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).expect("the lock is free");
    fs::write(dir.join("quarantine"), "rebuilding 7\nspoilt\n").expect("it is written");
    for attempt in 0..20 {
        thread::sleep(Duration::from_millis(100));
        assert!(
            quarantined().is_ok(),
            "attempt {attempt}: {:?}",
            quarantined()
        );
    }
    drop(lock);
    filled.wait_until_healthy();
    assert_eq!(
        filled.cluster.pid(victim).expect("the node is running"),
        pid
    );
    filled.wait_for_jobs(victim);
    assert!(dir.join("evidence/7/log").exists());
}

fn node_id(filled: &FilledCluster, node: u16) -> Value {
    status(filled.cluster.admin_address(node)).expect("the node is running")["node"].clone()
}
