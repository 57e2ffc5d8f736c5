//! The result of checking a history: its findings, and how much of it was examined.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{Invariant, Run, display, history::Nanos};

/// A violation of an invariant, with its evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub invariant: Invariant,
    /// When the violation became visible, on the recorder's clock.
    pub at: Nanos,
    /// A description of the violation.
    #[serde(rename = "words")]
    pub description: String,
    /// An excerpt of the history that shows the violation, as formatted lines. It may be empty.
    #[serde(rename = "slice")]
    pub excerpt: Vec<String>,
}

/// How much of a history the checker examined, and by which method.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The number of beanstalkd requests.
    pub operations: u64,
    /// The number of operations with a known outcome other than a refusal.
    pub acknowledged: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    /// The number of injected faults that verifiably took effect.
    pub faults: u64,
    /// The number of final states that nodes reported.
    pub finals: u64,
    /// The number of jobs whose linearizability search finished.
    pub jobs_searched: u64,
    /// The number of jobs whose search ran out of budget.
    pub jobs_unfinished: u64,
    /// The tubes whose linearizability search finished, each with its number of steps.
    pub tubes_searched: BTreeMap<String, u64>,
    /// The tubes whose search ran out of budget, each with its number of steps. Only the per-job
    /// searches and the necessary conditions cover them.
    pub tubes_unfinished: BTreeMap<String, u64>,
    /// Statistics of the necessary conditions by label, such as the number of bodies compared.
    pub conditions: BTreeMap<String, u64>,
    /// Statistics of the managed workload and its checks, by label.
    #[serde(default)]
    pub managed: BTreeMap<String, u64>,
    /// For each exemption, the number of operations for which it skipped or relaxed a check, and
    /// the number of all operations. A label that begins with "of" names another total.
    #[serde(default)]
    pub excused: BTreeMap<String, (u64, u64)>,
    #[serde(default)]
    pub availability: Availability,
}

/// The cluster's availability during a [schedule](crate::workload::schedule). The total times are
/// summed over the groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Availability {
    /// The total length of the schedule, or 0 if the run had none.
    pub scheduled_ms: u64,
    /// The total time for which availability was checked. It covers the periods that had a healthy
    /// majority and lasted longer than the permitted pause in writes.
    pub judged_ms: u64,
    /// The longest time in which a healthy majority acknowledged no write, except in an overload.
    pub longest_pause_ms: u64,
}

impl Availability {
    pub fn add(&mut self, other: Self) {
        self.scheduled_ms += other.scheduled_ms;
        self.judged_ms += other.judged_ms;
        self.longest_pause_ms = self.longest_pause_ms.max(other.longest_pause_ms);
    }
}

impl fmt::Display for Availability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "overlapping faults: {}% of {} s judged, longest pause {} ms",
            self.judged_ms * 100 / self.scheduled_ms.max(1),
            self.scheduled_ms / 1_000,
            self.longest_pause_ms
        )
    }
}

impl Coverage {
    /// Counts `count` of the beanstalkd operations for the exemption `label`.
    pub(crate) fn excuse(&mut self, label: &str, count: impl Into<u64>) {
        let share = self.excused.entry(label.to_owned()).or_default();
        *share = (share.0 + count.into(), self.operations);
    }

    /// Counts one of the things that `label` names, and whether its exemption excuses it.
    pub(crate) fn excuse_one(&mut self, label: &str, is_excused: bool) {
        let share = self.excused.entry(label.to_owned()).or_default();
        *share = (share.0 + u64::from(is_excused), share.1 + 1);
    }

    /// Lists the share of the operations that each exemption has excused.
    pub fn excused_shares(&self) -> String {
        let share = |(label, &(count, total)): (&String, &(u64, u64))| {
            let percent = count as f64 * 100.0 / total.max(1) as f64;
            format!("{percent:.2}% {label}")
        };
        let shares: Vec<_> = self.excused.iter().map(share).collect();
        format!("excused: {}", shares.join(", "))
    }

    /// Adds `number` to the entry `label` of [`Self::managed`].
    pub(crate) fn add_managed(&mut self, label: &str, number: usize) {
        *self.managed.entry(label.to_owned()).or_default() += number as u64;
    }
}

/// The result of checking a history: passed, failed (it has findings) or inconclusive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The requirements that the run did not meet, such as a minimum number of faults. Without
    /// findings, they make it inconclusive.
    #[serde(rename = "rejected")]
    pub unmet_requirements: Vec<String>,
    /// The earliest violations, in order of time.
    pub findings: Vec<Finding>,
    /// The number of further findings that were omitted.
    #[serde(rename = "more")]
    pub omitted_findings: u64,
    pub coverage: Coverage,
}

impl Verdict {
    /// Whether the run met its requirements and violated no invariant.
    pub fn passed(&self) -> bool {
        self.unmet_requirements.is_empty() && self.findings.is_empty()
    }

    /// Returns the invariant of the earliest finding.
    pub fn first_violated(&self) -> Option<Invariant> {
        self.findings.first().map(|finding| finding.invariant)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for reason in &self.unmet_requirements {
            writeln!(f, "INCONCLUSIVE: {reason}")?;
        }
        for finding in &self.findings {
            writeln!(
                f,
                "VIOLATION {}: {}\n  {}",
                finding.invariant,
                finding.invariant.description(),
                finding.description
            )?;
            for line in &finding.excerpt {
                writeln!(f, "    {line}")?;
            }
        }
        if self.omitted_findings > 0 {
            writeln!(f, "… and {} more", self.omitted_findings)?;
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
        writeln!(f, "{}", coverage.excused_shares())?;
        if coverage.availability.scheduled_ms > 0 {
            writeln!(f, "{}", coverage.availability)?;
        }
        let verdict = if self.passed() {
            "PASSED"
        } else if self.findings.is_empty() {
            "INCONCLUSIVE"
        } else {
            "FAILED"
        };
        writeln!(f, "{verdict}")
    }
}

impl Finding {
    /// Creates a finding whose description starts with the formatted time.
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
            description: format!("at {}: {description}", display::format_time(run, at)),
            excerpt,
        }
    }
}
