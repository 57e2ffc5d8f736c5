//! Runs a [schedule](trellis_checker::workload::schedule) of overlapping faults in each group.

use std::{
    collections::VecDeque,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use trellis_checker::{
    history::FaultStage,
    workload::schedule::{Fault, SCHEDULE, Schedule, Step},
};

use super::{PACED_WRITERS, churn, schedule_steps::GroupFaults};
use crate::{cluster::Cluster, figures::LASTING_TIME, result::FaultRecord};

/// The time after which a random schedule stops starting new faults.
const RANDOM_TIME: Duration = Duration::from_secs(150);

/// How long the first of two consecutive faults lasts, on a follower and on the leader. The times
/// are just long enough for the cluster to mark the follower as slow, or to replace the leader.
const FOLLOWER_FAULT_TIME: Duration = Duration::from_secs(10);
const LEADER_FAULT_TIME: Duration = Duration::from_secs(5);

/// In a sequence of two faults, the fault-free time before each fault.
const SEQUENCE_GAP: Duration = Duration::from_secs(1);

const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The faults to run: a random schedule, random rounds, or a fixed *sequence* of two faults. For a
/// sequence, the run also measures write pauses and latency during the second fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plan {
    Random,
    Churn,
    FollowerThenLeader,
    LeaderThenSuccessor,
}

impl Plan {
    pub const ALL: [Self; 4] = [
        Self::Random,
        Self::Churn,
        Self::FollowerThenLeader,
        Self::LeaderThenSuccessor,
    ];

    /// The name that `--scenario` accepts.
    pub fn name(self) -> &'static str {
        match self {
            Self::Random => "overlap",
            Self::Churn => "churn",
            Self::FollowerThenLeader => "follower-then-leader",
            Self::LeaderThenSuccessor => "leader-then-successor",
        }
    }

    pub fn description(self) -> &'static str {
        match self {
            Self::Random => "a random schedule of overlapping faults and operations",
            Self::Churn => "random faults of one or two of five nodes, in close succession",
            Self::FollowerThenLeader => {
                "a slow follower recovers, and then the link of the leader drops large packets"
            }
            Self::LeaderThenSuccessor => {
                "a slow leader is replaced, and then the link of its successor drops large packets"
            }
        }
    }

    pub fn is_sequence(self) -> bool {
        match self {
            Self::Random | Self::Churn => false,
            Self::FollowerThenLeader | Self::LeaderThenSuccessor => true,
        }
    }

    /// Injects this plan's faults into every Raft group, or only into the first for
    /// [`Self::Churn`]. Returns their records, ordered by group and then by end time.
    pub(crate) fn run(
        self,
        cluster: &mut Cluster,
        seed: u64,
        log: &mut dyn FnMut(&str),
    ) -> Result<Vec<FaultRecord>> {
        let mut groups = Vec::new();
        for group in 0..cluster.group_count() {
            cluster.select_group(group);
            let group_seed = seed.wrapping_add((group as u64) << 32);
            let source = match self {
                Self::Random => {
                    Source::Random(Box::new(Schedule::new(group_seed, cluster.members().len())))
                }
                Self::Churn => {
                    record_schedule(cluster, FaultStage::Begin);
                    let records = churn::run(cluster, seed, log);
                    record_schedule(cluster, FaultStage::End);
                    return records;
                }
                Self::FollowerThenLeader => Source::FirstFault { on_leader: false },
                Self::LeaderThenSuccessor => Source::FirstFault { on_leader: true },
            };
            let faults = GroupFaults::new();
            // Only a random schedule adds a writer on each node. The other plans measure write
            // latency, and the additional puts would distort their results.
            if self == Self::Random {
                faults.start_pinned_writers(cluster, group)?;
            }
            groups.push(GroupRun {
                source,
                faults,
                steps: VecDeque::new(),
                resumes_at: Instant::now() + SEQUENCE_GAP,
            });
        }
        if self.is_sequence() {
            let workload = cluster.workload_mut().context("no workload is attached")?;
            workload.start_paced_writers(
                PACED_WRITERS,
                FOLLOWER_FAULT_TIME + 5 * SEQUENCE_GAP + LASTING_TIME,
            );
        }
        record_schedule(cluster, FaultStage::Begin);
        let start = Instant::now();
        while !groups.iter().all(GroupRun::is_finished) {
            for (group, run) in groups.iter_mut().enumerate() {
                cluster.select_group(group);
                run.advance(cluster, start, &mut |step| {
                    log(&format!(
                        "  {:.1} s, group {group}: {step:?}",
                        start.elapsed().as_secs_f64()
                    ));
                })?;
            }
            thread::sleep(CHECK_INTERVAL);
        }
        record_schedule(cluster, FaultStage::End);
        let mut records = Vec::new();
        for (group, run) in groups.into_iter().enumerate() {
            cluster.select_group(group);
            records.extend(run.faults.finish(cluster, log)?);
        }
        Ok(records)
    }
}

fn record_schedule(cluster: &Cluster, stage: FaultStage) {
    if let Some(workload) = cluster.workload() {
        workload.record_nemesis_at(workload.now(), SCHEDULE, "schedule", &[], stage, false);
    }
}

/// Determines which faults are injected next into a Raft group.
enum Source {
    Random(Box<Schedule>),
    FirstFault { on_leader: bool },
    SecondFault,
    Exhausted,
}

struct GroupRun {
    source: Source,
    faults: GroupFaults,
    steps: VecDeque<Step>,
    resumes_at: Instant,
}

impl GroupRun {
    fn is_finished(&self) -> bool {
        matches!(self.source, Source::Exhausted)
            && self.steps.is_empty()
            && Instant::now() >= self.resumes_at
    }

    /// Executes the steps that are due.
    fn advance(
        &mut self,
        cluster: &mut Cluster,
        start: Instant,
        log: &mut dyn FnMut(Step),
    ) -> Result<()> {
        self.faults.record_exits(cluster);
        while Instant::now() >= self.resumes_at && !self.is_finished() {
            match self.steps.pop_front() {
                None => self.steps = self.next_steps(cluster, start)?.into(),
                Some(Step::Wait(time)) => self.resumes_at = Instant::now() + time,
                Some(step) => {
                    log(step);
                    self.faults
                        .execute(cluster, step)
                        .with_context(|| format!("{step:?}"))?;
                }
            }
        }
        Ok(())
    }

    fn next_steps(&mut self, cluster: &mut Cluster, start: Instant) -> Result<Vec<Step>> {
        let leader = self.faults.healthy_leader(cluster);
        let lasting = |node, fault, time| {
            vec![
                Step::Begin(node, fault),
                Step::Wait(time),
                Step::End(node, fault),
                Step::Wait(SEQUENCE_GAP),
            ]
        };
        Ok(
            match std::mem::replace(&mut self.source, Source::Exhausted) {
                Source::Random(mut schedule) if start.elapsed() < RANDOM_TIME => {
                    let steps = schedule.next_steps(leader);
                    self.source = Source::Random(schedule);
                    steps
                }
                Source::Random(schedule) => schedule.final_steps(),
                Source::FirstFault { on_leader } => {
                    self.source = Source::SecondFault;
                    let leader = leader.context("no node leads")?;
                    if on_leader {
                        lasting(leader, Fault::ShortPauses, LEADER_FAULT_TIME)
                    } else {
                        lasting(
                            (leader + 1) % cluster.members().len(),
                            Fault::Pauses,
                            FOLLOWER_FAULT_TIME,
                        )
                    }
                }
                Source::SecondFault => lasting(
                    leader.context("no node leads")?,
                    Fault::LargePacketsLost,
                    LASTING_TIME,
                ),
                Source::Exhausted => Vec::new(),
            },
        )
    }
}
