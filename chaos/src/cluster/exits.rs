//! Tells the exits that a run has caused from those that it has not.
//!
//! Every process must keep running until the run sends it a signal that ends it, or injects a fault
//! that must end it in a certain way.

use std::{
    ops::{Deref, DerefMut},
    sync::mpsc::Sender,
    time::Duration,
};

use rustix::process::Signal;

use super::{
    Cluster,
    exit_kinds::{Exit, Rejection},
    node_name,
};

/// How much of its log the description of an exit includes.
const LOG_LINES: usize = 20;

impl Cluster {
    /// Allows the node's current process to exit with `code`, as the reaction to a fault.
    pub(crate) fn allow_exit(&mut self, node: usize, code: i32) {
        self.allow(node, Exit::Code(code));
    }

    /// Allows the node's current process to exit because its peers reject it for this reason.
    pub(crate) fn allow_rejection(&mut self, node: usize, rejection: Rejection) {
        self.allow(node, Exit::Rejected(rejection));
    }

    /// Allows the exits that `signal` causes. Call this before sending it.
    pub(super) fn allow_exit_by(&mut self, node: usize, signal: Signal) {
        // The signal does not excuse an earlier exit.
        self.check_exit(node);
        // Until the node has installed its handlers, SIGTERM ends it as SIGKILL does.
        self.allow(node, Exit::Signal(signal));
        if signal == Signal::TERM {
            self.allow(node, Exit::Code(0));
        }
    }

    fn allow(&mut self, node: usize, exit: Exit) {
        if let Some(allowed) = self.allowed_exits.get_mut(&node) {
            allowed.push(exit);
        }
    }

    /// Describes each exit so far that the run has not caused, with its status and last log lines.
    pub fn unexpected_exits(&mut self) -> &[String] {
        for node in 0..self.nodes.len() {
            self.check_exit(node);
        }
        &self.unexpected_exits
    }

    /// Judges the exit of the node's process, unless it still runs or has been judged.
    pub(super) fn check_exit(&mut self, node: usize) {
        let process = &mut self.nodes[node];
        if process.is_alive() {
            return;
        }
        let Some(allowed) = self.allowed_exits.remove(&node) else {
            return;
        };
        let log_tail = process.log_tail(LOG_LINES);
        if let Ok(status) = process.wait_for_exit(Duration::ZERO)
            && !allowed.iter().any(|exit| exit.matches(status, &log_tail))
        {
            self.unexpected_exits.push(format!(
                "{} exited unasked ({status}); its log ends with:\n{log_tail}",
                node_name(node)
            ));
        }
    }
}

/// A cluster that reports its unexpected exits when it is dropped, so that a script which fails
/// early reports them too.
pub(crate) struct WatchedCluster {
    pub(crate) cluster: Cluster,
    pub(crate) exits: Sender<String>,
}

impl Deref for WatchedCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for WatchedCluster {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Drop for WatchedCluster {
    fn drop(&mut self) {
        for exit in self.cluster.unexpected_exits() {
            // The receiver outlives the script.
            let _ = self.exits.send(exit.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, net::Ipv4Addr, path::Path};

    use tempfile::TempDir;
    use trellis_testkit::process::{LaunchConfig, NodeProcess};

    use super::*;
    use crate::cluster::exit_kinds::{
        EXIT_DAMAGED, EXIT_DISK_FAILED, EXIT_INCOMPATIBLE, EXIT_REBUILDING,
    };

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Returns a cluster whose only node is a shell script.
    fn started(script: &str) -> Cluster {
        let mut cluster = Cluster::new(TempDir::new().unwrap(), 1, 1);
        let path = cluster.work_dir().join("script");
        fs::write(&path, script).unwrap();
        let data_dir = cluster.work_dir().join("data");
        let launch = LaunchConfig {
            wrapper: vec!["sh".to_owned()],
            ..LaunchConfig::at(
                Ipv4Addr::LOCALHOST,
                1,
                Path::new(&path),
                node_name(0),
                data_dir,
            )
        };
        cluster.nodes.push(NodeProcess::new(launch));
        cluster.start(0).unwrap();
        cluster
    }

    #[test]
    fn neither_a_later_signal_nor_a_restart_hides_an_exit() {
        let mut cluster = started("echo last words >&2; exit 0");
        cluster.wait_for_exit(0, TIMEOUT).unwrap();
        cluster.signal(0, Signal::TERM);
        cluster.start(0).unwrap();
        let report = &cluster.unexpected_exits()[0];
        assert!(report.contains("exit status: 0"), "{report}");
        assert!(report.ends_with("last words"), "{report}");
    }

    #[test]
    fn a_fault_excuses_only_its_own_exit_code_and_only_once() {
        for (code, expected) in [(EXIT_DISK_FAILED, 0), (70, 1)] {
            let mut cluster = started(&format!("exit {code}"));
            cluster.allow_exit(0, EXIT_DISK_FAILED);
            cluster.wait_for_exit(0, TIMEOUT).unwrap();
            assert_eq!(cluster.unexpected_exits().len(), expected, "{code}");
            cluster.start(0).unwrap();
            cluster.wait_for_exit(0, TIMEOUT).unwrap();
            assert_eq!(cluster.unexpected_exits().len(), expected + 1, "{code}");
        }
    }

    #[test]
    fn a_removal_does_not_excuse_another_guard() {
        for (reason, expected) in [(Rejection::Removed, 0), (Rejection::Stale, 1)] {
            let phrase = reason.phrase();
            let mut cluster = started(&format!("echo {phrase} >&2; exit {EXIT_INCOMPATIBLE}"));
            cluster.allow_rejection(0, Rejection::Removed);
            cluster.wait_for_exit(0, TIMEOUT).unwrap();
            assert_eq!(cluster.unexpected_exits().len(), expected, "{reason:?}");
        }
    }

    #[test]
    fn damage_excuses_only_its_detection_and_only_until_the_rebuild() {
        for (code, is_rebuilt, expected) in [
            (EXIT_DAMAGED, false, 0),
            (EXIT_DAMAGED, true, 1),
            (EXIT_DISK_FAILED, false, 1),
            (EXIT_REBUILDING, false, 1),
        ] {
            let mut cluster = started(&format!("exit {code}"));
            cluster.allow_exit(0, code);
            cluster.wait_for_exit(0, TIMEOUT).unwrap();
            cluster.mark_damaged(0);
            if is_rebuilt {
                cluster.mark_rebuilt(0);
            }
            cluster.start(0).unwrap();
            cluster.wait_for_exit(0, TIMEOUT).unwrap();
            assert_eq!(cluster.unexpected_exits().len(), expected, "{code}");
        }
    }

    #[test]
    fn a_watched_cluster_reports_its_exits_when_it_is_dropped() {
        let (exits, reported) = std::sync::mpsc::channel();
        let mut cluster = WatchedCluster {
            cluster: started("exit 70"),
            exits,
        };
        cluster.wait_for_exit(0, TIMEOUT).unwrap();
        drop(cluster);
        assert!(reported.try_recv().unwrap().contains("exited unasked"));
    }

    #[test]
    fn only_the_signals_of_the_run_are_expected() {
        let mut cluster = started("exec sleep 600");
        cluster.kill(0).unwrap();
        assert_eq!(cluster.unexpected_exits(), [] as [String; 0]);
        cluster.start(0).unwrap();
        cluster.node(0).kill().unwrap();
        assert!(cluster.unexpected_exits()[0].contains("SIGKILL"));
    }
}
