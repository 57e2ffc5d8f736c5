//! Runs the linearizability search on each job and each tube, and turns a failed search into a
//! finding.
//!
//! To name the violated invariant, the search is repeated with one [`Rule`] of the model disabled
//! at a time. The first rule whose removal allows an order is the violated one. The history is then
//! shrunk to a short excerpt that still fails.

use std::collections::BTreeSet;

use trellis_types::{GroupId, JobId, TubeName};

use crate::{
    Coverage, Finding, Run, display,
    history::Nanos,
    model::{JobParams, ModelContext, ModelOp, Rule, Rules, Tube, UnseenReserves},
    partition::{Partition, TubeHistory},
    search::{DeadEnd, SearchResult, Step, search},
};

/// The base budget of the search for one job, in attempts to place a step.
const JOB_BUDGET: u64 = 300_000;

/// The base budget of the search for one tube. Every search, including that for a job, also gets
/// [`TUBE_BUDGET_PER_STEP`] for each step.
const TUBE_BUDGET: u64 = 1_000_000;
const TUBE_BUDGET_PER_STEP: u64 = 60;

/// The base budget of each quick search of a tube. These run before the full search, and may miss
/// an order.
const QUICK_BUDGET: u64 = 100_000;

/// The per-job search stops after this many findings, because further ones usually have the same
/// cause.
const JOB_FINDINGS_MAX: usize = 30;

/// The maximum number of jobs to which a failed tube is reduced for its excerpt.
const EXCERPT_JOBS_MAX: usize = 5;

/// The results of the per-job searches.
#[derive(Debug, Default)]
pub(crate) struct JobResults {
    /// One finding for each job that is not linearizable, up to [`JOB_FINDINGS_MAX`].
    pub(crate) findings: Vec<Finding>,
    /// The tubes of the jobs in `findings`.
    pub(crate) failed_tubes: BTreeSet<TubeName>,
    /// The operations with an unknown outcome that are part of the order found for some job. The
    /// tube search uses them as hints.
    effective_ops: BTreeSet<usize>,
}

/// Checks that the operations on each job are linearizable.
pub(crate) fn check_jobs(run: &Run, partition: &Partition, coverage: &mut Coverage) -> JobResults {
    let mut job_results = JobResults::default();
    for job in 0..partition.jobs.len() {
        if job_results.findings.len() >= JOB_FINDINGS_MAX {
            break;
        }
        let steps = partition.job_steps(run, job);
        let scope = SearchScope::for_job(run, partition, job);
        match scope.search(&steps, Rules::ALL) {
            SearchResult::Order(order) => {
                coverage.jobs_searched += 1;
                let unknown_steps = order.iter().filter(|step| steps[**step].to == Nanos::MAX);
                job_results
                    .effective_ops
                    .extend(unknown_steps.filter_map(|step| steps[*step].op));
            }
            SearchResult::OutOfBudget => coverage.jobs_unfinished += 1,
            SearchResult::NoOrder(dead_end) => {
                coverage.jobs_searched += 1;
                let finding = scope.explain(run, partition, steps, &dead_end, &Rule::JOB_RULES);
                job_results.findings.push(finding);
                job_results
                    .failed_tubes
                    .insert(partition.jobs[job].tube.clone());
            }
        }
    }
    job_results
}

/// Checks that the operations on each tube as a whole are linearizable.
pub(crate) fn check_tubes(
    run: &Run,
    partition: &Partition,
    job_results: &JobResults,
    coverage: &mut Coverage,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, tube) in &partition.tubes {
        let mut steps = partition.tube_steps(run, tube, &tube.jobs);
        let scope = SearchScope::for_tube(run, partition, tube, tube.jobs.clone());
        let count = steps.len() as u64;
        let took_effect = |step: &Step| {
            step.op
                .is_some_and(|op| job_results.effective_ops.contains(&op))
        };
        for step in &mut steps {
            step.try_first =
                step.to == Nanos::MAX && step.model_op.has_lasting_effect() && took_effect(step);
        }
        // Start with quick searches. The first two include only those optional steps that the
        // per-job orders used.
        let likely = steps
            .iter()
            .filter(|step| step.to != Nanos::MAX || took_effect(step));
        let likely_steps: Vec<Step> = likely.cloned().collect();
        // Prepare one more search, which applies operations with an unknown outcome as early as
        // possible. For example, an unanswered `release` may be needed to explain the order of
        // later deliveries, but can only be applied before its reservation expires.
        let mut early_steps = steps.clone();
        for step in &mut early_steps {
            step.try_first = step.to == Nanos::MAX && step.model_op.has_lasting_effect();
        }
        let quick_budget = TUBE_BUDGET_PER_STEP
            .saturating_mul(count)
            .saturating_add(QUICK_BUDGET);
        let found = [
            (&likely_steps, true),
            (&likely_steps, false),
            (&steps, true),
            (&early_steps, true),
        ]
        .into_iter()
        .any(|(steps, backjump)| {
            matches!(
                scope.search_within(steps, Rules::ALL, quick_budget, backjump),
                SearchResult::Order(_)
            )
        });
        if found {
            coverage.tubes_searched.insert(name.to_string(), count);
            continue;
        }
        match scope.search(&steps, Rules::ALL) {
            SearchResult::Order(_) => {
                coverage.tubes_searched.insert(name.to_string(), count);
            }
            SearchResult::OutOfBudget => {
                coverage.tubes_unfinished.insert(name.to_string(), count);
            }
            SearchResult::NoOrder(dead_end) => {
                coverage.tubes_searched.insert(name.to_string(), count);
                findings.push(explain_tube(run, partition, tube, &steps, &dead_end));
            }
        }
    }
    findings
}

/// The jobs that one search covers: a single job, a tube, or some of a tube's jobs.
struct SearchScope<'a> {
    run: &'a Run,
    jobs: Vec<usize>,
    params: Vec<JobParams>,
    unseen_reserves: &'a UnseenReserves,
    unseen_puts: &'a [Nanos],
    is_single_job: bool,
    /// The number of jobs in the whole tube, or 1 in a single-job search.
    tube_job_count: usize,
    budget: u64,
}

impl<'a> SearchScope<'a> {
    fn for_job(run: &'a Run, partition: &'a Partition, job: usize) -> Self {
        let job_history = &partition.jobs[job];
        Self {
            run,
            jobs: vec![job],
            params: vec![job_history.params.clone()],
            unseen_reserves: &partition.tubes[&job_history.tube].unseen_reserves,
            unseen_puts: &[],
            is_single_job: true,
            tube_job_count: 1,
            budget: JOB_BUDGET,
        }
    }

    fn for_tube(
        run: &'a Run,
        partition: &'a Partition,
        tube: &'a TubeHistory,
        jobs: Vec<usize>,
    ) -> Self {
        Self {
            run,
            params: jobs
                .iter()
                .map(|job| partition.jobs[*job].params.clone())
                .collect(),
            jobs,
            unseen_reserves: &tube.unseen_reserves,
            unseen_puts: &tube.unseen_puts,
            is_single_job: false,
            tube_job_count: tube.jobs.len(),
            budget: TUBE_BUDGET,
        }
    }

    /// Returns the groups of the scope's jobs, or all groups if it has no jobs.
    fn groups(&self) -> Vec<GroupId> {
        let jobs = self.params.iter().map(|job| JobId(job.id).group());
        let jobs: BTreeSet<_> = jobs.collect();
        if jobs.is_empty() {
            self.run.groups.all().into()
        } else {
            jobs.into_iter().collect()
        }
    }

    fn search(&self, steps: &[Step], rules: Rules) -> SearchResult {
        let steps_budget = TUBE_BUDGET_PER_STEP.saturating_mul(steps.len() as u64);
        self.search_within(
            steps,
            rules,
            self.budget.saturating_add(steps_budget),
            false,
        )
    }

    fn search_within(
        &self,
        steps: &[Step],
        rules: Rules,
        budget: u64,
        backjump: bool,
    ) -> SearchResult {
        // The per-job searches have already checked the `stats-job` counters.
        let rules = if self.is_single_job {
            rules
        } else {
            rules.without(Rule::JobCounters)
        };
        let context = ModelContext::new(rules, self.run, self.groups(), self.is_single_job);
        let mut tube = Tube::new(
            context,
            &self.params,
            self.unseen_reserves,
            self.unseen_puts,
            self.is_single_job,
            self.tube_job_count,
        );
        search(&mut tube, self.params.len(), steps, budget, backjump)
    }

    fn has_no_order(&self, steps: &[Step], rules: Rules) -> bool {
        matches!(self.search(steps, rules), SearchResult::NoOrder(_))
    }

    /// Whether the search fails at a step that has ended by `time`. In a history that was cut at
    /// that time, a step that ends later may fail only because its cause was cut off.
    fn fails_by(&self, steps: &[Step], time: Nanos) -> bool {
        let result = self.search(steps, Rules::ALL);
        matches!(result, SearchResult::NoOrder(dead_end) if steps[dead_end.step].to <= time)
    }

    /// Returns the first of `rules` whose removal makes `steps` linearizable.
    fn violated_rule(&self, steps: &[Step], rules: &[Rule]) -> Option<Rule> {
        let has_order_without = |rule: &&Rule| {
            matches!(
                self.search(steps, Rules::ALL.without(**rule)),
                SearchResult::Order(_)
            )
        };
        rules.iter().find(has_order_without).copied()
    }

    /// Builds the finding for a failed search. It names the violated rule, and omits the steps that
    /// are not needed to show the violation.
    fn explain(
        &self,
        run: &Run,
        partition: &Partition,
        steps: Vec<Step>,
        dead_end: &DeadEnd,
        rules: &[Rule],
    ) -> Finding {
        let time = steps[dead_end.step].to;
        // Diagnose the full history first, because later steps distinguish a lost job from a stale
        // read. If later violations hide the cause, use only the steps up to the dead end.
        let mut minimal = steps.clone();
        minimal.retain(|step| step.from <= time);
        let violated_rule = self
            .violated_rule(&steps, rules)
            .or_else(|| self.violated_rule(&minimal, rules));
        // Try to remove each step that changes no state. Removing such a step cannot make a valid
        // history invalid.
        let mut kept = 0;
        while kept < minimal.len() {
            let is_removable =
                minimal[kept].model_op.is_read() || minimal[kept].model_op.is_not_found();
            let removed = is_removable.then(|| minimal.remove(kept));
            let still_fails = removed.is_some()
                && self.has_no_order(&minimal, Rules::ALL)
                && violated_rule
                    .is_none_or(|rule| !self.has_no_order(&minimal, Rules::ALL.without(rule)));
            if still_fails {
                continue;
            }
            if let Some(step) = removed {
                minimal.insert(kept, step);
            }
            kept += 1;
        }
        let name = match self.jobs.as_slice() {
            [job] => partition.describe_job(run, *job),
            jobs => {
                let tube = jobs
                    .first()
                    .map(|job| partition.jobs[*job].tube.to_string());
                format!("tube {}", tube.unwrap_or_default())
            }
        };
        let (invariant, violation) = violated_rule.map_or(
            (
                crate::Invariant::I17,
                "no order of its operations explains the replies",
            ),
            |rule| (rule.invariant(), rule.violation_text()),
        );
        let mut lines = display::format_ops(run, minimal.iter().filter_map(|step| step.op));
        for step in minimal.iter().filter(|step| step.op.is_none()) {
            lines.push(format!(
                "{} at the end: {}",
                display::format_time(run, step.from),
                describe_final_state(step)
            ));
        }
        Finding::new(run, invariant, time, format!("{name}: {violation}"), lines)
    }
}

fn describe_final_state(step: &Step) -> String {
    match &step.model_op {
        ModelOp::StatsJob {
            stats: Some(stats), ..
        } => crate::history::Reply::JobStats(stats.clone()).to_string(),
        _ => "it does not exist".to_owned(),
    }
}

/// Builds the finding for a tube that is not linearizable, from a few of its jobs if they fail by
/// themselves.
fn explain_tube(
    run: &Run,
    partition: &Partition,
    tube: &TubeHistory,
    steps: &[Step],
    dead_end: &DeadEnd,
) -> Finding {
    let failed_step = &steps[dead_end.step];
    let mut jobs: Vec<usize> = dead_end
        .suspects
        .iter()
        .copied()
        .chain(failed_step.model_op.job())
        .collect();
    jobs.sort_unstable();
    jobs.dedup();
    let mut jobs: Vec<usize> = jobs
        .into_iter()
        .map(|job_index| tube.jobs[job_index])
        .collect();
    let sub_scope = |jobs: &[usize]| {
        let sub_scope = SearchScope::for_tube(run, partition, tube, jobs.to_vec());
        let mut steps = partition.tube_steps(run, tube, jobs);
        steps.retain(|step| step.from <= failed_step.to);
        // Of the steps that name no job, keep only pauses, kicks and the step that failed.
        steps.retain(|step| {
            step.model_op.job().is_some()
                || matches!(step.model_op, ModelOp::Pause { .. } | ModelOp::Kick { .. })
                || step.op == failed_step.op
        });
        (sub_scope, steps)
    };
    // Limit the jobs, because the possible outcomes of a kick grow exponentially with their number.
    jobs.truncate(EXCERPT_JOBS_MAX);
    let (reduced, reduced_steps) = sub_scope(&jobs);
    // A `stats-tube` reply cannot be judged without all jobs of the tube.
    let is_stats_tube = matches!(failed_step.model_op, ModelOp::StatsTube { .. });
    if is_stats_tube || !reduced.fails_by(&reduced_steps, failed_step.to) {
        let whole_tube = SearchScope::for_tube(run, partition, tube, tube.jobs.clone());
        let mut finding =
            whole_tube.explain(run, partition, steps.to_vec(), dead_end, &Rule::TUBE_RULES);
        let tail = finding.excerpt.len().saturating_sub(40);
        finding.excerpt.drain(..tail);
        return finding;
    }
    let mut index = 0;
    while index < jobs.len() {
        let mut fewer = jobs.clone();
        fewer.remove(index);
        let (sub_scope, steps) = sub_scope(&fewer);
        if sub_scope.fails_by(&steps, failed_step.to) {
            jobs = fewer;
        } else {
            index += 1;
        }
    }
    let (reduced, reduced_steps) = sub_scope(&jobs);
    match reduced.search(&reduced_steps, Rules::ALL) {
        SearchResult::NoOrder(dead_end) => {
            reduced.explain(run, partition, reduced_steps, &dead_end, &Rule::TUBE_RULES)
        }
        _ => reduced.explain(
            run,
            partition,
            reduced_steps,
            &DeadEnd::default(),
            &Rule::TUBE_RULES,
        ),
    }
}
