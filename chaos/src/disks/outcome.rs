//! What a disk scenario observed, and the expectations that it found unmet.

use std::fmt;

use serde_json::{Map, Value};

use super::workload::CheckedHistory;
use crate::result::FaultRecord;

/// Marks an error as misbehavior of the server, which fails the run. Any other error makes the run
/// inconclusive.
#[derive(Debug)]
pub(super) struct Violation(pub(super) String);

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// What a scenario returns.
#[derive(Default)]
pub(super) struct Outcome {
    /// The checker's result, if the scenario recorded a workload.
    pub(super) checked_history: Option<CheckedHistory>,
    /// The injected faults, for a scenario that has no history from which to read them.
    pub(super) faults: Vec<FaultRecord>,
    /// Measurements and other details to store in the result.
    pub(super) measurements: Map<String, Value>,
    /// A message for each expectation that was not met.
    pub(super) failures: Vec<String>,
    /// Whether one of the failures is misbehavior of the server.
    pub(super) has_violation: bool,
}

impl Outcome {
    pub(super) fn from_history(checked_history: CheckedHistory) -> Self {
        Self {
            checked_history: Some(checked_history),
            ..Self::default()
        }
    }

    pub(super) fn measurement(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.measurements.insert(name.to_owned(), value.into());
        self
    }

    /// Records an error, which fails the run if it is a [`Violation`].
    pub(super) fn record_error(&mut self, error: &anyhow::Error) {
        self.has_violation |= error.is::<Violation>();
        self.failures.push(format!("{error:#}"));
    }

    /// Fails the run unless `condition`, which a correct server meets on any machine, is true.
    pub(super) fn verify(mut self, condition: bool, failure: impl Into<String>) -> Self {
        self.has_violation |= !condition;
        self.require(condition, failure)
    }

    /// Makes the run inconclusive unless `condition` is true. This is for the effect of a fault,
    /// and for time limits that a busy machine can miss.
    pub(super) fn require(mut self, condition: bool, failure: impl Into<String>) -> Self {
        if !condition {
            self.failures.push(failure.into());
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_misbehavior_of_the_server_is_a_violation() {
        assert!(Outcome::default().verify(false, "exit code").has_violation);
        let mut outcome = Outcome::default()
            .verify(true, "exit code")
            .require(false, "no effect");
        outcome.record_error(&anyhow::anyhow!("cannot mount"));
        assert!(!outcome.has_violation);
        let lost = anyhow::anyhow!(Violation("a job is lost".to_owned()));
        outcome.record_error(&lost.context("write 3"));
        assert!(outcome.has_violation);
        assert_eq!(
            outcome.failures,
            ["no effect", "cannot mount", "write 3: a job is lost"]
        );
    }
}
