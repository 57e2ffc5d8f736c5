//! Executes the steps of a schedule in one group. No step waits for the cluster to react, so that
//! the next step can follow at any time.

use std::{
    collections::BTreeMap,
    fs,
    thread::{self, JoinHandle},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use rustix::process::Signal;
use tokio::sync::watch;
use trellis_checker::{
    history::{FaultStage, Nanos, NodeEvent},
    workload::{
        Profile,
        schedule::{Fault, Load, OVERLOAD, Operation, Step},
    },
};
use trellis_testkit::recording::{PINNED_BYTES_PER_SECOND, Recording};

use super::{
    impairment::{Impairment, Packets},
    members::remove_member,
};
use crate::{
    cluster::{Cluster, Rejection, node_name},
    result::FaultRecord,
};

/// The fault ID under which the removal of a member with connected clients appears in the fault
/// report.
const REMOVAL: u32 = 68;

struct ActiveFault {
    fault: Fault,
    record: FaultRecord,
    impairment: Option<Impairment>,
    has_exited: bool,
}

/// The faults injected into one Raft group. Callers must select that group on the [`Cluster`]
/// before they call a method. The maps are keyed by a node's index in the whole cluster.
pub(super) struct GroupFaults {
    active: BTreeMap<usize, ActiveFault>,
    /// The current bandwidth limits of the nodes' links, in bytes per second. A link can have only
    /// one limit, so the limit is computed from both the node's fault and the load.
    link_limits: BTreeMap<usize, (u32, Impairment)>,
    load: watch::Sender<Load>,
    overload: Option<FaultRecord>,
    extra_node: Option<usize>,
    removal: Option<FaultRecord>,
    /// The threads that run operator commands. Each returns a description of its command's result.
    commands: Vec<JoinHandle<String>>,
    ended: Vec<FaultRecord>,
}

impl GroupFaults {
    pub(super) fn new() -> Self {
        Self {
            active: BTreeMap::new(),
            link_limits: BTreeMap::new(),
            load: watch::Sender::new(Load::Paced),
            overload: None,
            extra_node: None,
            removal: None,
            commands: Vec::new(),
            ended: Vec::new(),
        }
    }

    /// Starts a writer on each member.
    pub(super) fn start_pinned_writers(&self, cluster: &mut Cluster, group: usize) -> Result<()> {
        // Group `n` owns `pinned_tubes()[n]`, because the workload's tubes are assigned to the two
        // groups alternately, and the pinned tubes start at an even index in `all_tubes()`.
        let tube = &Profile::pinned_tubes()[group];
        for node in cluster.members().to_vec() {
            let workload = cluster.workload_mut().context("no workload is attached")?;
            workload.start_pinned_writer(node, tube.clone(), self.load.subscribe());
        }
        Ok(())
    }

    /// Returns the leader's position among the members. It does not ask faulty nodes, which may
    /// take long to respond.
    pub(super) fn healthy_leader(&self, cluster: &Cluster) -> Option<usize> {
        let leads = |node| {
            cluster
                .status(node)
                .is_ok_and(|status| status["leads"] == true)
        };
        cluster
            .members()
            .iter()
            .position(|node| !self.active.contains_key(node) && leads(*node))
    }

    pub(super) fn execute(&mut self, cluster: &mut Cluster, step: Step) -> Result<()> {
        match step {
            Step::Begin(member, fault) => self.begin(cluster, cluster.members()[member], fault),
            Step::End(member, _) => self.end(cluster, cluster.members()[member]),
            Step::Operate(operation) => self.operate(cluster, operation),
            Step::SetLoad(load) => self.set_load(cluster, load),
            Step::Wait(_) => Ok(()),
        }
    }

    /// Records in the history the exit of each node that has finished shutting down for a restart.
    pub(super) fn record_exits(&mut self, cluster: &mut Cluster) {
        for (node, active) in &mut self.active {
            if active.fault == Fault::Restart && !active.has_exited && cluster.has_exited(*node) {
                active.has_exited = true;
                cluster.record_event(*node, NodeEvent::Killed);
            }
        }
    }

    /// Removes the node that the schedule added, if any, and returns the faults that took effect.
    pub(super) fn finish(
        mut self,
        cluster: &mut Cluster,
        log: &mut dyn FnMut(&str),
    ) -> Result<Vec<FaultRecord>> {
        for command in std::mem::take(&mut self.commands) {
            log(&command
                .join()
                .map_err(|_| anyhow!("a command's thread panicked"))?);
        }
        if let Some(node) = self.extra_node {
            let removal = self
                .removal
                .take()
                .unwrap_or_else(|| record_start(cluster, REMOVAL, "RemoveNode", &[node]));
            // Mark the added node as a member first. It may be the leader, and `remove_member`
            // looks for the leader only among members.
            cluster.set_member(node, true);
            remove_member(cluster, node, true)?;
            // A removed node exits by itself.
            if cluster.has_exited(node) {
                cluster.record_event(node, NodeEvent::Killed);
            } else {
                cluster.kill(node)?;
            }
            self.record_end(cluster, removal, true);
        }
        Ok(self.ended)
    }

    fn begin(&mut self, cluster: &mut Cluster, node: usize, fault: Fault) -> Result<()> {
        // If the node has no fault-injecting file system, pause its process instead of slowing its
        // disk. Runs with two groups omit these file systems, which would overload a small machine.
        let fault = match fault {
            Fault::SlowDisk if cluster.disk(node).is_err() => Fault::Pauses,
            other => other,
        };
        let record = record_start(cluster, fault.number(), &format!("{fault:?}"), &[node]);
        let mut impairment = None;
        match fault {
            Fault::LossyLink => {
                impairment = Some(Impairment::drop_packets(cluster, node, Packets::Quarter)?)
            }
            Fault::LargePacketsLost => {
                impairment = Some(Impairment::drop_packets(cluster, node, Packets::Large)?)
            }
            Fault::Partition => {
                impairment = Some(Impairment::drop_packets(cluster, node, Packets::All)?)
            }
            Fault::Pauses | Fault::ShortPauses => {
                impairment = Some(Impairment::keep_pausing(cluster, node, fault.pause_ms())?)
            }
            Fault::SlowDisk => impairment = Some(Impairment::delay_syncs(cluster, node, 300)?),
            Fault::Crash => cluster.kill(node)?,
            Fault::Freeze => cluster.freeze(node)?,
            Fault::Restart => cluster.signal(node, Signal::TERM),
            Fault::Replacement => {
                cluster.kill(node)?;
                fs::remove_dir_all(cluster.data_dir(node))?;
                cluster.start(node)?;
            }
            Fault::NarrowLink | Fault::CatchUp => {}
        }
        self.active.insert(
            node,
            ActiveFault {
                fault,
                record,
                impairment,
                has_exited: false,
            },
        );
        self.update_link_limits(cluster)
    }

    fn end(&mut self, cluster: &mut Cluster, node: usize) -> Result<()> {
        let mut active = self.active.remove(&node).context("the node has no fault")?;
        let impairment = match active.fault {
            Fault::NarrowLink | Fault::CatchUp => {
                self.link_limits.remove(&node).map(|(_, limit)| limit)
            }
            _ => active.impairment,
        };
        // A fault can be too short, or its load too light, to have an effect.
        let mut took_effect = true;
        if let Some(impairment) = impairment {
            let (count, label) = impairment.effects(cluster)?;
            (took_effect, active.record.observation) = (count > 0, format!("{count} {label}"));
            impairment.repair(cluster)?;
        }
        match active.fault {
            Fault::Crash => cluster.start(node)?,
            Fault::Freeze => cluster.thaw(node)?,
            Fault::Restart => {
                if !cluster.has_exited(node) {
                    cluster.kill(node)?;
                } else if !active.has_exited {
                    cluster.record_event(node, NodeEvent::Killed);
                }
                cluster.start(node)?;
            }
            Fault::Replacement => ensure!(
                cluster.is_ready(node),
                "the replacement is not ready in time"
            ),
            _ => {}
        }
        self.update_link_limits(cluster)?;
        self.record_end(cluster, active.record, took_effect);
        Ok(())
    }

    fn operate(&mut self, cluster: &mut Cluster, operation: Operation) -> Result<()> {
        let mut members = cluster.members().iter().copied();
        let via = members
            .find(|node| !self.active.contains_key(node))
            .context("no node is healthy")?;
        let spare = cluster.free_host().context("no host is free")?;
        let label = format!("{operation:?}");
        if operation == Operation::RemoveNode {
            cluster.allow_rejection(spare, Rejection::Removed);
            self.removal = Some(record_start(cluster, REMOVAL, &label, &[spare]));
        } else {
            // A fault record must name a host to identify its group. Use the spare host, because
            // the checker would count a named member as unhealthy.
            let record = record_start(cluster, operation.number(), &label, &[spare]);
            self.record_end(cluster, record, true);
        }
        let arguments: &[&str] = match operation {
            Operation::TransferLeader => &["member", "transfer-leader"],
            Operation::Snapshot => &["snapshot"],
            Operation::RemoveNode => &["member", "remove", "--force", &node_name(spare)],
            Operation::AddNode => {
                self.extra_node = Some(spare);
                cluster.configure_to_join(spare);
                cluster.start(spare)?;
                let invitation = cluster.invitation(spare);
                self.commands
                    .push(thread::spawn(move || match invitation.send() {
                        Ok(()) => format!("  {label} succeeded"),
                        Err(error) => format!("  {label}: {error:#}"),
                    }));
                return Ok(());
            }
        };
        let mut command = cluster.admin_command(via, arguments);
        // A failure of the command is only logged, because a later fault may interrupt it.
        self.commands
            .push(thread::spawn(move || match command.output() {
                Ok(output) if output.status.success() => format!("  {label} succeeded"),
                Ok(output) => format!(
                    "  {label}: {}",
                    String::from_utf8_lossy(&output.stderr).trim()
                ),
                Err(error) => format!("  {label}: {error}"),
            }));
        Ok(())
    }

    fn set_load(&mut self, cluster: &Cluster, load: Load) -> Result<()> {
        self.load.send_replace(load);
        if load == Load::Overload {
            self.overload = Some(record_start(
                cluster,
                OVERLOAD,
                "Overload",
                cluster.members(),
            ));
            return self.update_link_limits(cluster);
        }
        self.update_link_limits(cluster)?;
        match self.overload.take() {
            Some(overload) => self.record_end(cluster, overload, true),
            // This load change neither starts nor ends an overload. Record it anyway, because a
            // faulty link may only start to cause delays when the jobs become larger.
            None => self.record_end(
                cluster,
                record_start(cluster, OVERLOAD, &format!("{load:?}"), &[]),
                false,
            ),
        }
        Ok(())
    }

    fn update_link_limits(&mut self, cluster: &Cluster) -> Result<()> {
        let offered = PINNED_BYTES_PER_SECOND * cluster.members().len() as u32;
        for node in cluster.members() {
            let wanted = match self.active.get(node).map(|active| active.fault) {
                Some(Fault::NarrowLink) => Some(offered / 2),
                // `offered` is the writers' total bytes per second. Twice that is too little for
                // the leader, which must send it to each follower along with the other clients'
                // jobs.
                _ if *self.load.borrow() == Load::Overload => Some(offered * 2),
                Some(Fault::CatchUp) => Some(offered * 5),
                _ => None,
            };
            if wanted == self.link_limits.get(node).map(|(rate, _)| *rate) {
                continue;
            }
            if let Some((_, limit)) = self.link_limits.remove(node) {
                limit.repair(cluster)?;
            }
            if let Some(rate) = wanted {
                self.link_limits
                    .insert(*node, (rate, Impairment::limit_link(cluster, *node, rate)?));
            }
        }
        Ok(())
    }

    pub(super) fn record_end(
        &mut self,
        cluster: &Cluster,
        mut record: FaultRecord,
        took_effect: bool,
    ) {
        record.to = now(cluster);
        cluster.record_fault(&record, record.to, FaultStage::End);
        self.ended.extend(took_effect.then_some(record));
    }
}

fn now(cluster: &Cluster) -> Nanos {
    cluster.workload().map_or(0, Recording::now)
}

pub(super) fn record_start(
    cluster: &Cluster,
    number: u32,
    kind: &str,
    nodes: &[usize],
) -> FaultRecord {
    let record = FaultRecord {
        fault: number,
        kind: kind.to_owned(),
        paired_with: None,
        observation: "executed".to_owned(),
        nodes: nodes.iter().copied().map(node_name).collect(),
        from: now(cluster),
        to: Nanos::MAX,
        gap_ms: 0,
    };
    cluster.record_fault(&record, record.from, FaultStage::Begin);
    record
}
