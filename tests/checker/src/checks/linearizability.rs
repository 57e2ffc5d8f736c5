//! Orders: of each job's operations, and of each tube's.

use std::collections::BTreeSet;

use trellis_types::{GroupId, JobId, TubeName};

use crate::{
    Coverage, Finding, Run, display,
    history::Nanos,
    model::{JobParams, ModelContext, ModelOp, Rule, Rules, Tube},
    partition::{Partition, TubeHistory},
    search::{DeadEnd, SearchResult, Step, search},
};

/// Configurations that one job's search may look at.
const JOB_BUDGET: u64 = 300_000;

/// Configurations that one tube's search may look at: so many, and so many for each operation.
const TUBE_BUDGET: u64 = 1_000_000;
const TUBE_BUDGET_PER_STEP: u64 = 60;

/// The same for a look that may miss an order.
const QUICK_BUDGET: u64 = 100_000;

/// Jobs that are told of; the others of a broken run look the same.
const JOB_FINDINGS_MAX: usize = 30;

/// Jobs of a tube that are told of together.
const EXCERPT_JOBS_MAX: usize = 5;

/// What the lives of the jobs, each by itself, say.
#[derive(Debug, Default)]
pub(crate) struct JobResults {
    /// Those that have no order.
    pub(crate) findings: Vec<Finding>,
    /// The tubes of these.
    pub(crate) failed_tubes: BTreeSet<TubeName>,
    /// Operations without an answer that the others' orders contain.
    effective_ops: BTreeSet<usize>,
}

/// Searches the life of each job.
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

/// Searches each tube as a whole.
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
        // First as the jobs' own orders suggest, without what else may have happened.
        let likely = steps
            .iter()
            .filter(|step| step.to != Nanos::MAX || took_effect(step));
        let likely_steps: Vec<Step> = likely.cloned().collect();
        let quick_budget = TUBE_BUDGET_PER_STEP
            .saturating_mul(count)
            .saturating_add(QUICK_BUDGET);
        let found = [
            (&likely_steps, true),
            (&likely_steps, false),
            (&steps, true),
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

/// A part of the history that can be searched by itself.
struct SearchScope<'a> {
    run: &'a Run,
    partition: &'a Partition,
    jobs: Vec<usize>,
    params: Vec<JobParams>,
    unseen_reserves: &'a [Nanos],
    unseen_puts: &'a [Nanos],
    is_single_job: bool,
    tube_job_count: usize,
    budget: u64,
}

impl<'a> SearchScope<'a> {
    fn for_job(run: &'a Run, partition: &'a Partition, job: usize) -> Self {
        let job_history = &partition.jobs[job];
        Self {
            run,
            partition,
            jobs: vec![job],
            params: vec![job_history.params.clone()],
            unseen_reserves: partition
                .tubes
                .get(&job_history.tube)
                .map_or(&[], |tube| &tube.unseen_reserves),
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
            partition,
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

    /// The groups in which its jobs were.
    fn groups(&self) -> Vec<GroupId> {
        let jobs = self.params.iter().map(|job| JobId(job.id).group());
        let jobs: BTreeSet<_> = jobs.collect();
        match jobs.is_empty() {
            true => self.run.groups.all().into(),
            false => jobs.into_iter().collect(),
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
        // What a job counts was looked at in its own life.
        let rules = if self.is_single_job {
            rules
        } else {
            rules.without(Rule::JobCounters)
        };
        let context = ModelContext::new(
            rules,
            self.run,
            self.run.stalls_of(&self.groups()),
            &self.partition.alive_until,
            self.is_single_job,
        );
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

    /// The rule whose dropping gives an order.
    fn violated_rule(&self, steps: &[Step], rules: &[Rule]) -> Option<Rule> {
        let has_order_without = |rule: &&Rule| {
            matches!(
                self.search(steps, Rules::ALL.without(**rule)),
                SearchResult::Order(_)
            )
        };
        rules.iter().find(has_order_without).copied()
    }

    /// Names what was broken, with as little of the history as shows it.
    fn explain(
        &self,
        run: &Run,
        partition: &Partition,
        steps: Vec<Step>,
        dead_end: &DeadEnd,
        rules: &[Rule],
    ) -> Finding {
        let time = steps[dead_end.step].to;
        // What came later tells a lost job from an old look; but a queue that breaks one promise
        // often breaks another later.
        let mut minimal = steps.clone();
        minimal.retain(|step| step.from <= time);
        let violated_rule = self
            .violated_rule(&steps, rules)
            .or_else(|| self.violated_rule(&minimal, rules));
        // What only looks can be left out without making a sound history unsound.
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
                "no order of its operations explains the answers",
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

/// A tube has no order: with which of its jobs alone has it none?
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
        // Of what concerns the tube as a whole: pauses, and what could not be placed.
        steps.retain(|step| {
            step.model_op.job().is_some()
                || matches!(step.model_op, ModelOp::Pause { .. } | ModelOp::Kick { .. })
                || step.op == failed_step.op
        });
        (sub_scope, steps)
    };
    // More would have too many ways to be kicked.
    jobs.truncate(EXCERPT_JOBS_MAX);
    let (reduced, reduced_steps) = sub_scope(&jobs);
    // Without the other jobs a count is wrong anyhow.
    let is_stats_tube = matches!(failed_step.model_op, ModelOp::StatsTube { .. });
    if is_stats_tube || !reduced.has_no_order(&reduced_steps, Rules::ALL) {
        let whole_tube = SearchScope::for_tube(run, partition, tube, tube.jobs.clone());
        let mut finding =
            whole_tube.explain(run, partition, steps.to_vec(), dead_end, &Rule::TUBE_RULES);
        let tail = finding.slice.len().saturating_sub(40);
        finding.slice.drain(..tail);
        return finding;
    }
    let mut index = 0;
    while index < jobs.len() {
        let mut fewer = jobs.clone();
        fewer.remove(index);
        let (sub_scope, steps) = sub_scope(&fewer);
        if sub_scope.has_no_order(&steps, Rules::ALL) {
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
