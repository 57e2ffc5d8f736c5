//! What a disk scenario observed, and the expectations that it found unmet.

use serde_json::{Map, Value};

use super::workload::CheckedHistory;
use crate::result::FaultRecord;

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

    /// Records `failure` unless `condition` is true.
    pub(super) fn require(mut self, condition: bool, failure: impl Into<String>) -> Self {
        if !condition {
            self.failures.push(failure.into());
        }
        self
    }
}
