//! The result of one seed.
//!
//! A run *passes* if it finds no violation and meets the minimum numbers of acknowledged operations
//! and faults. A run without a violation that misses those minimums is *inconclusive*.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};
use trellis_checker::Verdict;

/// The result of one run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    pub seed: u64,
    /// The violations that the simulation found itself, in addition to the checker's findings.
    #[serde(rename = "wrong")]
    pub violations: Vec<String>,
    /// The checker's verdict, or `None` if the run was aborted.
    pub verdict: Option<Verdict>,
    /// The duration of the run in simulated time.
    pub simulated_ms: u64,
    /// The number of hosts, including an extra node and duplicates.
    pub nodes: usize,
    /// How often each fault took effect, by its number in the fault report.
    pub faults: BTreeMap<u32, u64>,
    /// The number of webhook requests that a node started together with its previous request to the
    /// same receiver.
    pub batched_webhooks: u64,
    /// How often the proxy moved a session to another node.
    pub moved_sessions: u64,
    /// How many of the proxy's sessions started on a spare connection.
    pub reused_connections: u64,
    /// How many commands the proxy answered without waiting for a node.
    pub early_replies: u64,
    /// How often each transition between election states occurred.
    pub transitions: BTreeMap<String, u64>,
}

impl Outcome {
    /// Returns whether the run found no violation and did enough work to be conclusive.
    pub fn passed(&self) -> bool {
        self.violations.is_empty() && self.verdict.as_ref().is_some_and(Verdict::passed)
    }

    /// Returns whether the run found no violation but did too little work to pass.
    pub fn is_inconclusive(&self) -> bool {
        let has_findings = |verdict: &Verdict| !verdict.findings.is_empty();
        self.violations.is_empty()
            && !self.verdict.as_ref().is_some_and(has_findings)
            && !self.passed()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for violation in &self.violations {
            writeln!(f, "VIOLATION {violation}")?;
        }
        match &self.verdict {
            Some(verdict) => write!(f, "{verdict}"),
            None => writeln!(f, "the history was not completed"),
        }
    }
}
