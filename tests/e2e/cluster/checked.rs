//! Records a workload on a cluster of real processes while nodes are killed or frozen, then runs
//! the checker on the history.
//!
//! `CHECKED_SECONDS`, `CHECKED_SEED` and `CHECKED_PROFILE` set the duration, seed and workload
//! profile. The history file is kept if the check fails or `CHECKED_KEEP` is set.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    env, fs, io,
    net::TcpStream,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use rustix::process::Pid;
use trellis_checker::{
    check,
    history::{self, FaultStage, Header, NodeEvent, Requirements, TimeBounds},
};
use trellis_testkit::{
    process::{Cluster, Timers},
    recording::{NodeAddress, Recording},
    wait_until, wait_until_within,
};

/// A run lasts until it has this many replies. The checker requires 100 acknowledged operations,
/// and not every reply acknowledges one.
const REPLIES_MIN: u64 = 500;

/// Parses an environment variable, or returns `default` if it is unset or invalid.
fn env_or<T: std::str::FromStr>(name: &str, default: T) -> T {
    env::var(name)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

/// A three-node cluster, and the workload whose history is being recorded.
struct CheckedRun {
    /// The history file.
    path: PathBuf,
    seed: u64,
    cluster: Cluster,
    recording: Recording,
    /// The PID that each node had when it was last killed.
    killed: RefCell<BTreeMap<u16, Option<Pid>>>,
}

fn node_name(node: u16) -> String {
    format!("n{node}")
}

impl CheckedRun {
    fn start(name: &str, faults: u64) -> Self {
        let seed = env_or("CHECKED_SEED", 1);
        let profile: String = env_or("CHECKED_PROFILE", "mixed".to_owned());
        println!(
            "replay: CHECKED_SEED={seed} CHECKED_PROFILE={profile} sh tests/scripts/cargo.sh test -p trellis-tests --test e2e cluster::checked::{name}"
        );
        let timers = if faults == 0 {
            Timers::Tolerant
        } else {
            Timers::Production
        };
        let cluster = Cluster::builder()
            .timers(timers)
            .nodes(3)
            .auto_restart()
            .start()
            .expect("a cluster");
        let nodes = (0..cluster.nodes())
            .map(|node| NodeAddress {
                name: node_name(node),
                clients: cluster.address(node),
                admin: Some(cluster.admin_address(node)),
            })
            .collect();
        let path = env::temp_dir().join(format!(
            "trellis-checked-{name}-{}.jsonl",
            std::process::id()
        ));
        let requirements = Requirements {
            acknowledged: 100,
            faults,
            finals: 3,
        };
        let header = Header {
            bounds: TimeBounds {
                early_ms: 400,
                ..TimeBounds::default()
            },
            ..Header::for_processes("processes", seed, &profile, requirements)
        };
        let recording = Recording::start(&path, header, nodes).expect("a file for the history");
        let killed = RefCell::default();
        Self {
            path,
            seed,
            cluster,
            recording,
            killed,
        }
    }

    /// Kills the node with SIGKILL. `trellis local` restarts it after three seconds.
    fn kill(&self, node: u16) {
        let name = node_name(node);
        let pid = self.cluster.pid(node);
        let was_killed = self.cluster.kill(node).is_ok();
        self.killed.borrow_mut().insert(node, pid.ok());
        self.recording.record_node_event(&name, NodeEvent::Killed);
        self.recording
            .record_nemesis(1, "kill -9", &[&name], FaultStage::Once, was_killed);
    }

    /// Waits until each of these killed nodes has a new process that accepts connections.
    fn wait_for_restart(&self, nodes: &[u16]) {
        for node in nodes {
            let killed_pid = self.killed.borrow().get(node).copied().flatten();
            let description = format!("{} to restart", node_name(*node));
            wait_until_within(Duration::from_secs(60), &description, || {
                let is_back = self
                    .cluster
                    .pid(*node)
                    .is_ok_and(|pid| Some(pid) != killed_pid)
                    && TcpStream::connect(self.cluster.address(*node)).is_ok();
                is_back.then_some(()).ok_or_else(|| self.cluster.log())
            });
            self.recording
                .record_node_event(&node_name(*node), NodeEvent::Started);
        }
    }

    /// Sends SIGSTOP if `frozen` is true, and otherwise SIGCONT.
    fn set_frozen(&self, node: u16, frozen: bool) {
        let (result, stage) = if frozen {
            (self.cluster.freeze(node), FaultStage::Begin)
        } else {
            (self.cluster.thaw(node), FaultStage::End)
        };
        self.recording
            .record_nemesis(6, "SIGSTOP", &[&node_name(node)], stage, result.is_ok());
    }

    /// Stops the workload and asserts that the history passes the checker.
    fn finish(mut self) -> io::Result<()> {
        let reply_count = wait_until("enough replies", || match self.recording.reply_count() {
            few @ ..REPLIES_MIN => Err(few),
            count => Ok(count),
        });
        println!("seed {}: {reply_count} replies", self.seed);
        if let Err(error) = self.recording.drain_and_finish() {
            panic!("{error}\n{}", self.cluster.log());
        }
        let verdict = check(history::read_file(&self.path)?).map_err(io::Error::other)?;
        println!("{verdict}");
        assert!(
            verdict.passed(),
            "{verdict}\nthe history is {}\n{}",
            self.path.display(),
            self.cluster.log()
        );
        if env::var_os("CHECKED_KEEP").is_none() {
            fs::remove_file(&self.path)?;
        }
        Ok(())
    }
}

/// How long a test runs its workload or injects faults: `CHECKED_SECONDS`, or `default` seconds.
fn run_duration(default: u64) -> Duration {
    Duration::from_secs(env_or("CHECKED_SECONDS", default))
}

mod nightly {
    use super::*;

    #[test]
    fn without_a_fault_no_invariant_is_violated() {
        let run = CheckedRun::start("without_a_fault", 0);
        thread::sleep(run_duration(5));
        run.finish().expect("a history that can be read");
    }

    #[test]
    fn nodes_are_killed_in_turn_and_no_invariant_is_violated() {
        let run = CheckedRun::start("nodes_are_killed", 2);
        let started_at = Instant::now();
        for (round, victim) in (0..3).cycle().enumerate() {
            thread::sleep(Duration::from_millis(2_500));
            run.kill(victim);
            run.wait_for_restart(&[victim]);
            // Kill at least two nodes, however long a restart takes.
            if round > 0 && started_at.elapsed() > run_duration(8) {
                break;
            }
        }
        run.finish().expect("a history that can be read");
    }

    /// One node is frozen for longer than an election takes, and another is killed meanwhile. The
    /// third freeze also outlasts the node lease.
    #[test]
    fn a_node_is_frozen_while_another_is_killed_and_no_invariant_is_violated() {
        let run = CheckedRun::start("a_node_is_frozen", 2);
        let started_at = Instant::now();
        let freezes_ms = [2_000, 5_000, 12_000];
        for (round, (frozen, freeze_ms)) in (0..3).zip(freezes_ms).cycle().enumerate() {
            let victim = (frozen + 1) % 3;
            thread::sleep(Duration::from_millis(2_000));
            run.set_frozen(frozen, true);
            thread::sleep(Duration::from_millis(freeze_ms / 2));
            run.kill(victim);
            thread::sleep(Duration::from_millis(freeze_ms / 2));
            run.set_frozen(frozen, false);
            run.wait_for_restart(&[victim]);
            // Run each freeze at least once, however long the earlier ones take.
            if round + 1 >= freezes_ms.len() && started_at.elapsed() > run_duration(8) {
                break;
            }
        }
        run.finish().expect("a history that can be read");
    }
}

#[test]
fn two_nodes_and_then_all_are_killed_and_no_invariant_is_violated() {
    let run = CheckedRun::start("two_nodes_and_then_all", 2);
    let started_at = Instant::now();
    for round in 0_u16.. {
        thread::sleep(Duration::from_millis(2_500));
        let victims: Vec<u16> = match round % 2 {
            0 => vec![round % 3, (round + 1) % 3],
            _ => vec![0, 1, 2],
        };
        for victim in &victims {
            run.kill(*victim);
        }
        run.wait_for_restart(&victims);
        if started_at.elapsed() > run_duration(10) && round % 2 == 1 {
            break;
        }
    }
    run.finish().expect("a history that can be read");
}
