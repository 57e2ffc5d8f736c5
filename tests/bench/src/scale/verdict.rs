//! The result of a scale experiment, as a row of the report.

use serde::Serialize;

/// A measured value and, optionally, its target.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Verdict {
    /// A description of what was measured.
    pub(crate) what: String,
    /// The measured value, formatted with its unit.
    pub(crate) figure: String,
    /// The target as text, or empty if there is none.
    pub(crate) bar: String,
    /// Whether the target was met, or `None` if there is no target.
    pub(crate) holds: Option<bool>,
}

impl Verdict {
    pub(crate) fn without_target(what: impl Into<String>, figure: impl Into<String>) -> Self {
        Self {
            what: what.into(),
            figure: figure.into(),
            bar: String::new(),
            holds: None,
        }
    }

    /// Creates a verdict for a value that has a target. `holds` says whether it was met.
    pub(crate) fn new(
        what: impl Into<String>,
        figure: impl Into<String>,
        target: impl Into<String>,
        holds: bool,
    ) -> Self {
        Self {
            what: what.into(),
            figure: figure.into(),
            bar: target.into(),
            holds: Some(holds),
        }
    }

    pub(crate) fn row(&self) -> Vec<String> {
        let status = match self.holds {
            Some(true) => "holds",
            Some(false) => "FALLS SHORT",
            None => "",
        };
        vec![
            self.what.clone(),
            self.figure.clone(),
            self.bar.clone(),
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
