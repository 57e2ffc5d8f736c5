//! The result of a scale experiment, as a row of the report.

use serde::Serialize;

/// A measured value and, optionally, its target.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Verdict {
    /// A description of what was measured.
    #[serde(rename = "what")]
    pub(crate) description: String,
    /// The measured value, formatted with its unit.
    #[serde(rename = "figure")]
    pub(crate) value: String,
    /// The target as text, or empty if there is none.
    #[serde(rename = "bar")]
    pub(crate) target: String,
    /// Whether the target was met, or `None` if there is no target.
    #[serde(rename = "holds")]
    pub(crate) is_met: Option<bool>,
    /// Why the operation or the experiment failed. Unlike a missed target, it fails the benchmark.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

impl Verdict {
    pub(crate) fn without_target(description: impl Into<String>, value: impl Into<String>) -> Self {
        Self {
            description: description.into(),
            value: value.into(),
            target: String::new(),
            is_met: None,
            error: None,
        }
    }

    /// Creates a verdict for a value that has a target. `is_met` says whether it was met.
    pub(crate) fn new(
        description: impl Into<String>,
        value: impl Into<String>,
        target: impl Into<String>,
        is_met: bool,
    ) -> Self {
        Self {
            description: description.into(),
            value: value.into(),
            target: target.into(),
            is_met: Some(is_met),
            error: None,
        }
    }

    pub(crate) fn row(&self) -> Vec<String> {
        let status = match (&self.error, self.is_met) {
            (Some(error), _) => &format!("FAILED: {error}"),
            (None, Some(true)) => "met",
            (None, Some(false)) => "MISSED",
            (None, None) => "",
        };
        vec![
            self.description.clone(),
            self.value.clone(),
            self.target.clone(),
            status.to_owned(),
        ]
    }
}

/// Formats a size in B, KiB or MiB, depending on its magnitude.
pub(crate) fn format_bytes(count: f64) -> String {
    if count.abs() < 10_240.0 {
        format!("{count:.0} B")
    } else if count.abs() < 10_485_760.0 {
        format!("{:.1} KiB", count / 1024.0)
    } else {
        format!("{:.0} MiB", count / 1_048_576.0)
    }
}
