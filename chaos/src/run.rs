//! Runs one scenario and determines its verdict.
//!
//! A run launches a cluster, starts the workload, and executes the steps in order. Each step
//! injects its faults, heals them, and waits until all nodes are ready. The run then drains the
//! remaining jobs, compares the nodes' digests, and passes the history to the checker.
//!
//! The first step that returns an error ends the sequence. An error from a nemesis makes the run
//! inconclusive, whereas a cluster that does not become ready after a step fails it. So does a node
//! that exits unasked. A violation takes precedence over an inconclusive result.

use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Error, Result, anyhow};
use rand::{SeedableRng as _, rngs::StdRng};
use trellis_checker::{
    Invariant, Run, Verdict, check,
    history::{
        self, FaultStage, Header, Nanos, Progress, Requirements, SECOND, managed::ManagedLoad,
    },
    workload::Profile,
};
use trellis_testkit::{poll_until, recording::Recording};

use crate::{
    cluster::{Cluster, Programs, READY_TIMEOUT, node_name},
    figures::{Figures, LASTING_TIME},
    nemesis::{Nemesis, NemesisKind, PACED_WRITERS, Plan},
    result::{AckTimes, FaultRecord, RunResult, RunVerdict, Suite},
    scenario::{Scenario, Step},
};

/// How long the workload runs before the first step.
const WARM_UP: Duration = Duration::from_secs(3);

/// How long the workload runs without faults after each step, so that any lasting damage can show.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// How long a node that has been slow several times stays unready after it has recovered.
const RELAPSE_TIME: Duration = Duration::from_secs(120);

/// How long the paced writers run before a lasting fault. They allow twice as long for injecting
/// it.
const PACED_LEAD_TIME: Duration = Duration::from_secs(2);

/// How long a write may take while a healthy majority serves. It allows for a machine that the
/// workload saturates, and is half of the delay of a slow sync.
const WRITE_LATENCY_MS: u64 = 150;

/// How long a node needs to recover after a fault of a schedule ends. This covers starting its
/// process or waiting for TCP's next retransmission, and receiving the entries that it missed.
const RECOVERY_MS: u64 = 1_000;

/// How long the clients may take to consume the remaining jobs at the end. Each lasting fault
/// leaves 5,400.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(240);

/// The settings that apply to all scenarios of one invocation.
#[derive(Clone, Debug)]
pub struct Settings {
    pub programs: Programs,
    /// The name of the workload profile.
    pub profile: String,
    /// The minimum number of acknowledged operations per second, averaged over the time without
    /// outages.
    pub rate_min: f64,
    /// The minimum number of replies that the clients must get during the warm-up and after each
    /// step. Unlike `rate_min`, this makes the run take longer on a slow machine instead of
    /// failing.
    pub replies_min: u64,
    /// Whether to check the time bounds of I22 and I23, which need an optimized server.
    pub checks_progress: bool,
    /// The Git commit of the source, which is stored in the results.
    pub commit: String,
    /// The directory in which the history and logs of a run are saved if it does not pass.
    pub keep_dir: PathBuf,
    /// Whether to save them for runs that pass too.
    pub keep_all: bool,
}

/// Runs a scenario on a new cluster and returns its result. `log` receives progress messages.
///
/// # Errors
///
/// Fails if the cluster or the workload cannot be started, or the history cannot be read or saved.
/// Errors during the steps are reported in the result instead.
pub fn run_scenario(
    scenario: &Scenario,
    seed: u64,
    settings: &Settings,
    log: &mut dyn FnMut(&str),
) -> Result<RunResult> {
    let started_at = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let mut cluster = Cluster::launch(&settings.programs, scenario.setup())?;
    let version = cluster.status(0)?["version"]
        .as_str()
        .unwrap_or("?")
        .to_owned();
    let history = cluster.work_dir().join("history.jsonl");
    cluster.set_workload(start_workload(
        &cluster, scenario, seed, settings, &history,
    )?);
    let mut run = ScenarioRun {
        cluster,
        random: StdRng::seed_from_u64(seed),
        faults: Vec::new(),
        lasting: Vec::new(),
        outages: Vec::new(),
        replies_min: settings.replies_min,
        log,
    };
    let start = Instant::now();
    let mut failures = Failures::default();
    let outcome = run.run_without_faults(WARM_UP).and_then(|()| {
        scenario
            .steps
            .iter()
            .try_for_each(|step| run.run_step(step))?;
        scenario
            .plan
            .map_or(Ok(()), |plan| run.run_plan(plan, seed))
    });
    if let Err(error) = outcome {
        failures.add(error);
    }
    let duration = start.elapsed();
    run.finish(&mut failures);
    // An exit comes first among the reasons, because it explains the others.
    let exits = run.cluster.unexpected_exits().iter().cloned();
    failures.violations.splice(..0, exits);
    let records = history::read_file(&history)?;
    let mut measurements = serde_json::Map::new();
    if !run.lasting.is_empty() {
        let recorded = Run::from_records(records.clone())?;
        for (name, from, to) in run.lasting {
            let figures = Figures::measure(&recorded, from, to);
            measurements.insert(name.to_owned(), serde_json::to_value(figures)?);
        }
    }
    let verdict = check(records)?;
    for (label, count) in &verdict.coverage.conditions {
        if label.starts_with("fault periods") {
            (run.log)(&format!("  {count} {label}"));
        }
    }
    (run.log)(&format!("  {}", verdict.coverage.excused_shares()));
    if scenario.plan.is_some() {
        (run.log)(&format!("  {}", verdict.coverage.availability));
    }
    let ack_times = AckTimes::from_history(&history)?;
    let outage_time = run.outages.iter().map(|outage| outage.end - outage.start);
    let mut result = RunResult {
        balanced: scenario.load_balanced,
        groups: scenario.setup().sharded,
        managed: verdict.coverage.managed.clone(),
        version: format!("{version} ({})", settings.commit),
        started_at,
        seconds: duration.as_secs_f64(),
        outage_seconds: Duration::from_nanos(outage_time.sum()).as_secs_f64(),
        outage_acknowledged: ack_times.count_during(&run.outages),
        acknowledged: verdict.coverage.acknowledged,
        unknown: verdict.coverage.unknown,
        invariants: checked_invariants(scenario),
        faults: run.faults,
        measurements,
        ..RunResult::new(Suite::Chaos, &scenario.name, seed)
    };
    ack_times.set_gaps(&mut result.faults);
    set_verdict(&mut result, &verdict, failures, settings.rate_min);
    if result.verdict != RunVerdict::Passed || settings.keep_all {
        // A name that lists many steps can be too long for a directory name.
        let name: String = scenario.name.chars().take(100).collect();
        let kept_dir = settings
            .keep_dir
            .join(format!("{name}-{seed}-{started_at}"));
        run.cluster.copy_logs(&kept_dir)?;
        fs::copy(&history, kept_dir.join("history.jsonl"))?;
        result.kept = Some(kept_dir);
    }
    Ok(result)
}

/// Returns the names of the invariants that the checker verifies for this scenario.
fn checked_invariants(scenario: &Scenario) -> Vec<String> {
    let sharded = Invariant::SHARDED.iter();
    let sharded = sharded.filter(|_| scenario.setup().sharded);
    let all = Invariant::CORE
        .iter()
        .chain(&Invariant::PROGRESS)
        .chain(&Invariant::MANAGED)
        .chain(sharded);
    all.map(ToString::to_string).collect()
}

/// The problems that the runner itself observed, as opposed to the checker's findings.
#[derive(Debug, Default)]
struct Failures {
    /// Errors that fail the run, such as a cluster that does not recover or digests that differ.
    violations: Vec<String>,
    /// Errors that make the run inconclusive, such as a nemesis that had no effect.
    inconclusive: Vec<String>,
}

impl Failures {
    fn add(&mut self, step_error: StepError) {
        match step_error {
            StepError::Nemesis(error) => self.inconclusive.push(format!("{error:#}")),
            StepError::Cluster(error) => self.violations.push(format!("{error:#}")),
        }
    }
}

/// The error that ended a step, classified by whether it is attributed to the nemesis or to the
/// cluster.
enum StepError {
    Nemesis(Error),
    Cluster(Error),
}

/// The state of a scenario while it runs.
struct ScenarioRun<'a> {
    cluster: Cluster,
    random: StdRng,
    faults: Vec<FaultRecord>,
    /// The name, start and end of each lasting fault.
    lasting: Vec<(&'static str, Nanos, Nanos)>,
    /// The periods for which no minimum rate is required, on the history's clock.
    outages: Vec<Range<Nanos>>,
    replies_min: u64,
    log: &'a mut dyn FnMut(&str),
}

impl ScenarioRun<'_> {
    /// Injects the step's faults, lets them last, heals them, and waits until all nodes are ready.
    fn run_step(&mut self, step: &Step) -> Result<(), StepError> {
        let start = self.now();
        let replies_before = self.reply_count();
        let is_lasting = step.outer.lasting && step.inner.is_none();
        if is_lasting && let Some(workload) = self.cluster.workload_mut() {
            workload.start_paced_writers(PACED_WRITERS, LASTING_TIME + 3 * PACED_LEAD_TIME);
            thread::sleep(PACED_LEAD_TIME);
        }
        let mut outer = (step.outer.create)();
        self.cluster.clear_affected();
        let group = self.cluster.select_random_group(&mut self.random);
        let fault_index = self.inject_fault(step.outer, outer.as_mut(), step.inner)?;
        let mut inner = None;
        let mut is_outage = step.is_outage();
        if let Some(kind) = step.inner {
            let mut nemesis = (kind.create)();
            self.cluster.select_random_group(&mut self.random);
            let fault_index = self.inject_fault(kind, nemesis.as_mut(), Some(step.outer))?;
            // Two faults that each leave a majority may not leave one together. Their nodes are
            // known only now.
            is_outage |= !self.cluster.has_unaffected_majority();
            thread::sleep(nemesis.duration());
            let healed = nemesis.heal(&mut self.cluster, &mut self.random);
            healed
                .with_context(|| format!("cannot heal {}", kind.name))
                .map_err(StepError::Nemesis)?;
            inner = Some((kind, fault_index));
        } else if is_lasting {
            thread::sleep(LASTING_TIME);
            // The checker requires a slow node to be unready until its fault ends, so the history
            // must not include the recovery.
            let (fault, now) = (&self.faults[fault_index], self.now());
            self.record_fault(step.outer, fault, now, FaultStage::End);
            self.lasting.push((step.outer.name, fault.from, now));
        } else {
            thread::sleep(outer.duration());
        }
        self.cluster.select_group(group);
        let healed = outer.heal(&mut self.cluster, &mut self.random);
        healed
            .with_context(|| format!("cannot heal {}", step.outer.name))
            .map_err(StepError::Nemesis)?;
        let ready_after = self
            .cluster
            .wait_until_ready(READY_TIMEOUT + RELAPSE_TIME * u32::from(is_lasting))
            .map_err(StepError::Cluster)?;
        let now = self.now();
        for (kind, index) in [Some((step.outer, fault_index)), inner]
            .into_iter()
            .flatten()
        {
            self.faults[index].to = now;
            if !is_lasting {
                self.record_fault(kind, &self.faults[index], now, FaultStage::End);
            }
        }
        let replies = self.reply_count() - replies_before;
        if is_outage {
            self.outages.push(start..now);
        }
        let rate = replies as f64 / Duration::from_nanos(now - start).as_secs_f64();
        let note = if is_outage {
            ", no minimum applies"
        } else {
            ""
        };
        (self.log)(&format!(
            "    all ready {:.1} s after healing; {rate:.0} replies per second during the step{note}",
            ready_after.as_secs_f64()
        ));
        self.run_without_faults(SETTLE_TIME)
    }

    /// Injects the faults of `plan`, and waits until all nodes are ready. The clients' minimum
    /// throughput is not enforced during this time.
    fn run_plan(&mut self, plan: Plan, seed: u64) -> Result<(), StepError> {
        let start = self.now();
        let faults = plan
            .run(&mut self.cluster, seed, self.log)
            .map_err(StepError::Nemesis)?;
        if let Some(last) = faults.last().filter(|_| plan.is_sequence()) {
            self.lasting.push((plan.name(), last.from, last.to));
        }
        self.faults.extend(faults);
        self.outages.push(start..self.now());
        self.cluster
            .wait_until_ready(READY_TIMEOUT + RELAPSE_TIME)
            .map_err(StepError::Cluster)?;
        self.run_without_faults(SETTLE_TIME)
    }

    /// Lets the workload run for `time`, and then until it has had [`Settings::replies_min`]
    /// replies.
    fn run_without_faults(&self, time: Duration) -> Result<(), StepError> {
        let before = self.reply_count();
        thread::sleep(time);
        poll_until(READY_TIMEOUT, Duration::from_millis(50), || {
            match self.reply_count() - before {
                replies if replies >= self.replies_min => Ok(()),
                replies => Err(anyhow!(
                    "the clients had only {replies} replies without a fault"
                )),
            }
        })
        .map_err(StepError::Cluster)
    }

    fn inject_fault(
        &mut self,
        kind: NemesisKind,
        nemesis: &mut dyn Nemesis,
        paired_with: Option<NemesisKind>,
    ) -> Result<usize, StepError> {
        // Take the start time before injecting, so that the recorded fault covers all of its
        // effects.
        let from = self.now();
        let injected = nemesis
            .inject(&mut self.cluster, &mut self.random)
            .with_context(|| format!("cannot inject {}", kind.name))
            .map_err(StepError::Nemesis)?;
        self.cluster.mark_affected(&injected.nodes);
        (self.log)(&format!("  {}: {}", kind.name, injected.observation));
        let fault = FaultRecord {
            fault: kind.fault_number,
            kind: kind.name.to_owned(),
            paired_with: paired_with.map(|kind| kind.name.to_owned()),
            observation: injected.observation,
            nodes: injected.nodes.into_iter().map(node_name).collect(),
            from,
            to: Nanos::MAX,
            gap_ms: 0,
        };
        self.record_fault(kind, &fault, from, FaultStage::Begin);
        self.faults.push(fault);
        Ok(self.faults.len() - 1)
    }

    fn record_fault(&self, kind: NemesisKind, fault: &FaultRecord, time: Nanos, stage: FaultStage) {
        // A harmless nemesis is left out of the history, because the checker relaxes some checks
        // during recorded faults.
        if !kind.harmless {
            self.cluster.record_fault(fault, time, stage);
        }
    }

    fn now(&self) -> Nanos {
        self.cluster.workload().map_or(SECOND, Recording::now)
    }

    fn reply_count(&self) -> u64 {
        self.cluster.workload().map_or(0, Recording::reply_count)
    }

    /// Stops the workload and completes the history. If nothing has failed so far, it also drains
    /// the cluster and compares the nodes.
    fn finish(&mut self, failures: &mut Failures) {
        let has_no_failures = failures.violations.is_empty() && failures.inconclusive.is_empty();
        if let Some(workload) = self.cluster.workload_mut() {
            workload.stop();
        }
        if has_no_failures && let Err(error) = self.drain_and_compare() {
            failures.violations.push(format!("{error:#}"));
        }
        if let Some(workload) = self.cluster.workload()
            && let Err(error) = workload.finish()
        {
            failures
                .inconclusive
                .push(format!("cannot finish the history: {error}"));
        }
    }

    /// Drains the remaining jobs, waits until the members' digests are equal, and records their
    /// final states.
    fn drain_and_compare(&mut self) -> Result<()> {
        self.cluster.wait_until_ready(READY_TIMEOUT)?;
        let workload = self.cluster.workload().context("no workload is attached")?;
        let drained = workload.drain(DRAIN_TIMEOUT);
        (self.log)(&format!("  drained: {drained}"));
        // A node with a damaged data directory may have detected the damage only while draining.
        self.cluster.wait_until_ready(READY_TIMEOUT)?;
        let digest = self
            .cluster
            .wait_for_equal_digests(READY_TIMEOUT)
            .context("I11")?;
        (self.log)(&format!("  all nodes have the digest {digest}"));
        let non_members: Vec<_> = self
            .cluster
            .non_members()
            .into_iter()
            .map(node_name)
            .collect();
        let non_member_names: Vec<_> = non_members.iter().map(String::as_str).collect();
        let workload = self.cluster.workload().context("no workload is attached")?;
        workload
            .record_final_states(&non_member_names, READY_TIMEOUT)
            .map_err(Error::msg)
    }
}

/// Distributes the tubes over the groups, and starts the clients that record the history.
fn start_workload(
    cluster: &Cluster,
    scenario: &Scenario,
    seed: u64,
    settings: &Settings,
    history: &Path,
) -> Result<Recording> {
    let kinds = scenario
        .steps
        .iter()
        .flat_map(|step| [Some(step.outer), step.inner]);
    let faults = kinds.flatten().filter(|kind| !kind.harmless).count();
    let requirements = Requirements {
        acknowledged: 100,
        faults: faults as u64,
        finals: cluster.all_members().len() as u64,
    };
    let profile = Profile::named(&settings.profile)?;
    let (groups, probe_tubes) = cluster.distribute_tubes(&profile.all_tubes())?;
    let header = Header {
        commit: settings.commit.clone(),
        groups,
        probe_tubes,
        managed: (profile.clients > 0).then_some(ManagedLoad {
            concurrency: 8,
            all_faults_known: false,
        }),
        progress: settings.checks_progress.then(|| Progress {
            members: cluster.all_members().into_iter().map(node_name).collect(),
            latency_ms: WRITE_LATENCY_MS,
            recovery_ms: RECOVERY_MS,
        }),
        ..Header::for_processes("chaos", seed, &settings.profile, requirements)
    };
    let node_lease = Duration::from_millis(header.bounds.lease_ms);
    let mut recording =
        Recording::start_managed(history, header, cluster.addresses(), cluster.api_config())?;
    if profile.clients > 0 {
        recording.start_long_jobs(node_lease);
    }
    Ok(recording)
}

/// Sets the result's verdict and reasons from the checker's verdict, the runner's own failures and
/// the rate.
fn set_verdict(result: &mut RunResult, verdict: &Verdict, failures: Failures, rate_min: f64) {
    let findings = verdict.findings.iter().map(|finding| {
        let slice = finding.excerpt.join("\n    ");
        format!(
            "{}: {}\n    {slice}",
            finding.invariant, finding.description
        )
    });
    let violations: Vec<_> = findings.chain(failures.violations).collect();
    let mut inconclusive = failures.inconclusive;
    // A run that a nemesis ended early also misses the checker's requirements. Report those only if
    // there is no earlier reason.
    if inconclusive.is_empty() {
        inconclusive.extend(verdict.unmet_requirements.iter().cloned());
        let actual_rate = result.rate();
        if actual_rate < rate_min {
            inconclusive.push(format!(
                "{actual_rate:.0} operations per second were acknowledged; the minimum is {rate_min:.0}"
            ));
        }
    }
    result.verdict = match (violations.is_empty(), inconclusive.is_empty()) {
        (false, _) => RunVerdict::Failed,
        (true, false) => RunVerdict::Inconclusive,
        (true, true) => RunVerdict::Passed,
    };
    result.reasons = violations.into_iter().chain(inconclusive).collect();
}

#[cfg(test)]
mod tests {
    use trellis_checker::Finding;

    use super::*;

    fn run_verdict(verdict: &Verdict, failures: Failures, acknowledged: u64) -> RunVerdict {
        let mut result = RunResult {
            seconds: 70.0,
            outage_seconds: 10.0,
            acknowledged,
            ..RunResult::new(Suite::Chaos, "kills", 1)
        };
        set_verdict(&mut result, verdict, failures, 500.0);
        assert_eq!(
            result.reasons.is_empty(),
            result.verdict == RunVerdict::Passed
        );
        result.verdict
    }

    fn checker_verdict(findings: Vec<Finding>) -> Verdict {
        Verdict {
            unmet_requirements: Vec::new(),
            findings,
            omitted_findings: 0,
            coverage: Default::default(),
        }
    }

    #[test]
    fn a_run_passes_only_with_no_violations_and_the_minimum_rate() {
        let clean = checker_verdict(Vec::new());
        let lost_job = Finding {
            invariant: Invariant::I1,
            at: 1,
            description: "lost".to_owned(),
            excerpt: Vec::new(),
        };
        assert_eq!(
            run_verdict(&clean, Failures::default(), 30_000),
            RunVerdict::Passed
        );
        assert_eq!(
            run_verdict(&clean, Failures::default(), 29_000),
            RunVerdict::Inconclusive,
            "the run needs 500 operations per second for 60 seconds"
        );
        assert_eq!(
            run_verdict(
                &checker_verdict(vec![lost_job]),
                Failures::default(),
                30_000
            ),
            RunVerdict::Failed
        );
    }

    #[test]
    fn a_nemesis_error_is_inconclusive_and_a_cluster_error_fails_the_run() {
        let clean = checker_verdict(Vec::new());
        let mut failures = Failures::default();
        failures.add(StepError::Nemesis(Error::msg("no packet was dropped")));
        assert_eq!(
            run_verdict(&clean, failures, 30_000),
            RunVerdict::Inconclusive
        );
        let mut failures = Failures::default();
        failures.add(StepError::Cluster(Error::msg("node-1 is not ready")));
        assert_eq!(run_verdict(&clean, failures, 30_000), RunVerdict::Failed);
    }
}
