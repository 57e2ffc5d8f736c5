//! Starts, signals and kills the nodes' processes, and reads their logs.

use std::{fs, process::ExitStatus, time::Duration};

use anyhow::{Context as _, Result, bail};
use rustix::process::Signal;
use serde_json::Value;
use trellis_checker::history::NodeEvent;
use trellis_testkit::process::NodeProcess;

use super::{Cluster, Exit, exit_kinds::EXIT_DAMAGED, wait_until};

impl Cluster {
    /// Kills the node with SIGKILL, waits until its process has exited, and records that in the
    /// history.
    pub fn kill(&mut self, node: usize) -> Result<()> {
        self.allow_exit_by(node, Signal::KILL);
        self.nodes[node].kill()?;
        self.frozen.retain(|frozen| *frozen != node);
        self.record_event(node, NodeEvent::Killed);
        Ok(())
    }

    /// Starts a stopped node and records that in the history. It does not wait for the node to
    /// become ready.
    pub fn start(&mut self, node: usize) -> Result<()> {
        self.check_exit(node);
        self.nodes[node].start()?;
        let allowed = self.allowed_exits.entry(node).or_default();
        if self.damaged.get(&node) == Some(&true) {
            allowed.push(Exit::Code(EXIT_DAMAGED));
        }
        self.record_event(node, NodeEvent::Started);
        Ok(())
    }

    /// Sends SIGSTOP to the node, and waits until `/proc` shows that its process has stopped.
    pub fn freeze(&mut self, node: usize) -> Result<()> {
        self.nodes[node].signal(Signal::STOP)?;
        self.frozen.push(node);
        let pid = self.nodes[node]
            .pid()
            .context("the node is not running")?
            .as_raw_nonzero();
        wait_until(Duration::from_secs(5), "the process is stopped", || {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
            let state = stat.rsplit_once(')').map(|parts| parts.1.trim_start());
            match state {
                Some(state) if state.starts_with('T') => Ok(()),
                other => bail!("its state is {other:?}"),
            }
        })
    }

    /// Resumes a frozen node with SIGCONT.
    pub fn thaw(&mut self, node: usize) -> Result<()> {
        self.frozen.retain(|frozen| *frozen != node);
        Ok(self.nodes[node].signal(Signal::CONT)?)
    }

    /// Returns the node's log output since its latest start.
    pub(crate) fn log(&self, node: usize) -> String {
        self.nodes[node].log()
    }

    /// Returns the end of each node's log, for error messages.
    pub(crate) fn log_tails(&self) -> String {
        let log_tail =
            |node: &NodeProcess| format!("-- {}\n{}\n", node.launch.name, node.log_tail(12));
        self.nodes.iter().map(log_tail).collect()
    }

    pub(crate) fn has_exited(&mut self, node: usize) -> bool {
        !self.nodes[node].is_alive()
    }

    /// Runs an offline command on a node's data directory, and returns its output.
    pub(crate) fn run_offline(&self, node: usize, args: &[&str]) -> Result<String> {
        let launch = &self.nodes[node].launch;
        let mut command = launch.command();
        let output = command
            .args(args)
            .arg("--data-dir")
            .arg(&launch.data_dir)
            .output()?;
        if !output.status.success() {
            bail!("{args:?}: {output:?}");
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Sends a signal to the node's process, which may then end because of it.
    pub(crate) fn signal(&mut self, node: usize, signal: Signal) {
        self.allow_exit_by(node, signal);
        // The process may already have exited.
        let _ = self.nodes[node].signal(signal);
    }

    /// Waits for the node's process to exit. The error for a timeout includes the end of each
    /// node's log.
    pub(crate) fn wait_for_exit(&mut self, node: usize, timeout: Duration) -> Result<ExitStatus> {
        let status = self.nodes[node].wait_for_exit(timeout);
        status.with_context(|| self.log_tails())
    }

    /// Kills the nodes and then cuts the power of their disks. `options` are passed to the command
    /// `cut`, with a different seed for each disk.
    ///
    /// Returns what each disk lost. The nodes stay stopped, and their fault rules are removed.
    pub(crate) fn cut_power(
        &mut self,
        nodes: &[usize],
        options: &str,
        seed: u64,
    ) -> Result<Vec<Value>> {
        for node in nodes {
            self.signal(*node, Signal::KILL);
        }
        let mut losses = Vec::new();
        for node in nodes {
            let seed = seed.wrapping_add(*node as u64);
            losses.push(
                self.disks[*node].send(&format!("cut {options} seed={seed}"))?["lost"].clone(),
            );
        }
        for node in nodes {
            self.disks[*node].send("off all")?;
            self.wait_for_exit(*node, Duration::from_secs(10))?;
        }
        Ok(losses)
    }
}
