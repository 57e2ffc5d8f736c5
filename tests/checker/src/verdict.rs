use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    HistoryError, Invariant, Run,
    checks::{self, linearizability},
    display,
    history::{Nanos, Record},
    partition::Partition,
};

/// Findings that are told; a broken queue breaks everything.
const FINDINGS_MAX: usize = 20;

/// A broken invariant and what shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// What was promised.
    pub invariant: Invariant,
    /// When it shows, on the run's clock.
    pub at: Nanos,
    /// What happened instead.
    pub words: String,
    /// The smallest part of the history that was found to show it.
    pub slice: Vec<String>,
}

/// What was looked at, and how closely.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// Questions.
    pub operations: u64,
    /// Answered, and not with a refusal.
    pub acknowledged: u64,
    /// Without an answer that tells what happened.
    pub unknown: u64,
    /// Faults that were seen to take effect.
    pub faults: u64,
    /// Nodes whose final state is known.
    pub finals: u64,
    /// Jobs whose whole life was searched exhaustively.
    pub jobs_searched: u64,
    /// Jobs whose search ran out of its budget.
    pub jobs_unfinished: u64,
    /// Tubes, with their operations, whose order was searched exhaustively.
    pub tubes_searched: BTreeMap<String, u64>,
    /// Tubes, with their operations, whose search ran out of its budget: for these only the
    /// necessary conditions are known to hold.
    pub tubes_unfinished: BTreeMap<String, u64>,
    /// What each necessary condition was held against, in numbers.
    pub conditions: BTreeMap<String, u64>,
    /// What the managed workload did and what was checked of it, in numbers.
    #[serde(default)]
    pub managed: BTreeMap<String, u64>,
}

/// What the checker says of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// Why the run proves nothing, if it does not.
    pub rejected: Vec<String>,
    /// What was broken, the first first.
    pub findings: Vec<Finding>,
    /// Findings beyond those that are told.
    pub more: u64,
    /// What was looked at.
    pub coverage: Coverage,
}

impl Verdict {
    /// Whether the run proves something, and nothing was broken in it.
    pub fn passed(&self) -> bool {
        self.rejected.is_empty() && self.findings.is_empty()
    }

    /// The first broken invariant.
    pub fn first_violated(&self) -> Option<Invariant> {
        self.findings.first().map(|finding| finding.invariant)
    }
}

/// Decides a history.
///
/// # Errors
///
/// [`BadHistory`] if the records make no history.
pub fn check(records: impl IntoIterator<Item = Record>) -> Result<Verdict, HistoryError> {
    let run = Run::from_records(records)?;
    Ok(check_run(&run))
}

fn check_run(run: &Run) -> Verdict {
    let partition = Partition::new(run);
    let mut coverage = Coverage {
        operations: run.ops.len() as u64,
        acknowledged: run.acknowledged_count(),
        unknown: run.ops.iter().filter(|op| op.reply().is_none()).count() as u64,
        faults: run.faults_in_effect,
        finals: run.final_states.len() as u64,
        ..Coverage::default()
    };
    // Jobs first: of findings of one moment theirs says most.
    let mut job_results = linearizability::check_jobs(run, &partition, &mut coverage);
    let mut findings = std::mem::take(&mut job_results.findings);
    findings.extend(checks::check_conditions(
        run,
        &partition,
        &job_results.failed_tubes,
        &mut coverage,
    ));
    // A tube with a broken job has no order for that reason alone.
    let passed = findings.is_empty();
    if passed {
        findings.extend(linearizability::check_tubes(
            run,
            &partition,
            &job_results,
            &mut coverage,
        ));
    }
    findings.sort_by_key(|finding| finding.at);
    let more = findings.len().saturating_sub(FINDINGS_MAX) as u64;
    findings.truncate(FINDINGS_MAX);
    Verdict {
        rejected: inconclusive_reasons(run, &coverage),
        findings,
        more,
        coverage,
    }
}

/// A run that did nothing proves nothing.
fn inconclusive_reasons(run: &Run, coverage: &Coverage) -> Vec<String> {
    let requirements = run.header.demands;
    let mut reasons = Vec::new();
    let mut require = |label: &str, actual: u64, minimum: u64| {
        if actual < minimum {
            reasons.push(format!("{actual} {label}; at least {minimum} are demanded"));
        }
    };
    require(
        "operations were acknowledged",
        coverage.acknowledged,
        requirements.acknowledged,
    );
    require("faults took effect", coverage.faults, requirements.faults);
    require(
        "nodes told their final state",
        coverage.finals,
        requirements.finals,
    );
    if run.header.managed.is_some() {
        let actual = |label| coverage.managed.get(label).copied().unwrap_or(0);
        require(
            "managed messages were acknowledged",
            actual("messages acknowledged"),
            1,
        );
        require(
            "scenarios have a well-formed history",
            actual("queues"),
            run.scenarios.len() as u64,
        );
    }
    reasons
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for reason in &self.rejected {
            writeln!(f, "REJECTED: {reason}")?;
        }
        for finding in &self.findings {
            writeln!(
                f,
                "BROKEN {}: {}\n  {}",
                finding.invariant,
                finding.invariant.description(),
                finding.words
            )?;
            for line in &finding.slice {
                writeln!(f, "    {line}")?;
            }
        }
        if self.more > 0 {
            writeln!(f, "… and {} more", self.more)?;
        }
        let coverage = &self.coverage;
        writeln!(
            f,
            "{} operations: {} acknowledged, {} unknown; {} faults in effect; {} final states",
            coverage.operations,
            coverage.acknowledged,
            coverage.unknown,
            coverage.faults,
            coverage.finals
        )?;
        writeln!(
            f,
            "searched exhaustively: {} jobs, {} tubes ({} operations)",
            coverage.jobs_searched,
            coverage.tubes_searched.len(),
            coverage.tubes_searched.values().sum::<u64>()
        )?;
        if coverage.jobs_unfinished > 0 || !coverage.tubes_unfinished.is_empty() {
            let tubes: Vec<_> = coverage
                .tubes_unfinished
                .keys()
                .map(String::as_str)
                .collect();
            writeln!(
                f,
                "only necessary conditions: {} jobs, tubes {}",
                coverage.jobs_unfinished,
                tubes.join(", ")
            )?;
        }
        let conditions: Vec<_> = coverage
            .conditions
            .iter()
            .map(|(label, count)| format!("{count} {label}"))
            .collect();
        writeln!(f, "necessary conditions: {}", conditions.join(", "))?;
        if !coverage.managed.is_empty() {
            let counts: Vec<_> = coverage
                .managed
                .iter()
                .map(|(label, count)| format!("{count} {label}"))
                .collect();
            writeln!(f, "managed queues: {}", counts.join(", "))?;
        }
        let verdict = if self.passed() {
            "SOUND"
        } else if self.findings.is_empty() {
            "REJECTED"
        } else {
            "BROKEN"
        };
        writeln!(f, "{verdict}")
    }
}

impl Finding {
    /// With the moment put before the words.
    pub(crate) fn new(
        run: &Run,
        invariant: Invariant,
        at: Nanos,
        description: impl fmt::Display,
        excerpt: Vec<String>,
    ) -> Self {
        Self {
            invariant,
            at,
            words: format!("at {}: {description}", display::format_time(run, at)),
            slice: excerpt,
        }
    }
}
