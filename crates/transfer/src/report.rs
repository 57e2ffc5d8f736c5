//! The results of an import or a dry run, as text and as JSON.

use std::time::Duration;

use serde_json::{Map, Value, json};
use trellis_cli::{
    exit::Failure,
    output::{format_milliseconds, notice, print},
};
use trellis_types::{TubeName, shell_word};

use crate::{
    progress_file::PossibleDuplicates, server_error::ServerError, source::server::JobCounts,
};

/// The queue settings that an import applies last, because they could reject or replace imported
/// messages.
pub(crate) const LIMIT_SETTINGS: [&str; 5] = [
    "closed",
    "max_messages",
    "max_bytes",
    "ops_per_day",
    "from_body",
];

/// The most tubes that a dry run lists in its text output.
const LISTED_TUBES_MAX: usize = 50;

/// The result of an import.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// Whether the source is a file, which keeps its jobs.
    pub is_copy: bool,
    pub moved: u64,
    pub duplicates: PossibleDuplicates,
    /// The jobs that were not moved, or `None` if the source could not be queried.
    pub remaining: Option<JobCounts>,
    /// Whether `remaining` may omit tubes, because of `--tube` or the import's permissions.
    pub omits_tubes: bool,
    /// Descriptions of the parts of the source that could not be read.
    pub damages: Vec<String>,
    /// Descriptions of how the result differs from the source.
    pub losses: Vec<String>,
    /// The queues that were created.
    pub created: Vec<String>,
    /// The created queues that the import paused.
    pub paused: Vec<String>,
    /// The queues that may lack some of their settings.
    pub unfinished: Vec<String>,
}

impl Report {
    pub(crate) fn json(&self, elapsed: Duration, error: Option<&str>) -> Value {
        let duplicates = self
            .duplicates
            .iter()
            .map(|(source_id, (tube, target_id))| json!({ "job": source_id, "tube": tube.as_str(), "new_job": target_id }));
        json!({
            "moved": self.moved,
            "doubled": duplicates.collect::<Vec<_>>(),
            "left": self.remaining.map(JobCounts::json),
            "damaged": self.damages,
            "lost": self.losses,
            "created": self.created,
            "paused": self.paused,
            "unfinished": self.unfinished,
            "seconds": elapsed.as_secs_f64(),
            "error": error,
        })
    }

    pub(crate) fn text(&self, elapsed: Duration) -> String {
        let mut text = format!(
            "{} {} in {}\n",
            job_count_text(self.moved),
            if self.is_copy { "copied" } else { "moved" },
            format_milliseconds(elapsed.as_millis() as u64)
        );
        match self.remaining {
            Some(remaining) if remaining.total() > 0 => {
                text += &format!(
                    "{} left: {}\n",
                    job_count_text(remaining.total()),
                    remaining.text()
                );
            }
            Some(_) if self.is_copy => {}
            Some(_) if self.omits_tubes => {
                text += "no jobs left in the imported tubes; other tubes were not checked\n";
            }
            Some(_) => text += "no jobs left\n",
            None => {
                text += "the number of remaining jobs is unknown: the source does not respond\n"
            }
        }
        for queue in &self.created {
            text += &format!("created queue {queue}\n");
        }
        for queue in &self.paused {
            text += &format!(
                "{queue} is paused: `trellis queues resume {word}` starts deliveries\n",
                word = shell_word(queue)
            );
        }
        for queue in &self.unfinished {
            text += &format!(
                "{queue} is incomplete: {} are restored last\n",
                LIMIT_SETTINGS.join(", ")
            );
        }
        if !self.duplicates.is_empty() {
            text += &format!(
                "{} may be duplicated or processed twice: they were being moved when a connection or an import was \
                 interrupted, or when a worker reserved them\n",
                job_count_text(self.duplicates.len() as u64)
            );
        }
        for (source_id, (tube, target_id)) in &self.duplicates {
            text += &format!("  {source_id} of {tube}");
            match target_id {
                Some(target_id) => text += &format!(", new ID {target_id}\n"),
                None => text += "\n",
            }
        }
        text
    }
}

impl JobCounts {
    pub(crate) fn json(self) -> Value {
        json!({
            "ready": self.ready,
            "delayed": self.delayed,
            "buried": self.buried,
            "reserved": self.reserved,
        })
    }

    /// Lists the counts that are not zero.
    pub(crate) fn text(self) -> String {
        let named = [
            (self.ready, "ready"),
            (self.delayed, "delayed"),
            (self.buried, "buried"),
            (self.reserved, "reserved by workers"),
        ];
        let nonzero = named.iter().filter(|(count, _)| *count > 0);
        let texts: Vec<_> = nonzero
            .map(|(count, name)| format!("{} {name}", with_commas(*count)))
            .collect();
        texts.join(", ")
    }
}

/// What a dry run has found out about the target.
#[derive(Clone, Copy)]
pub(crate) enum Verdict<'a> {
    /// Every check has passed.
    Accepted,
    /// The real run would fail with this error.
    Refused(&'a Failure),
    /// The target is unreachable.
    Unchecked(&'a ServerError),
}

impl<'a> Verdict<'a> {
    pub(crate) fn of(checks: &'a Result<(), Failure>) -> Self {
        checks.as_ref().err().map_or(Self::Accepted, Self::Refused)
    }
}

/// Prints what an import would move. The jobs are listed whatever the verdict, because a dry run
/// also serves to inspect a source.
pub(crate) fn print_dry_run(
    mut tubes: Vec<(TubeName, JobCounts)>,
    damages: &[String],
    losses: &[String],
    verdict: Verdict<'_>,
    as_json: bool,
) {
    let mut losses = losses.to_vec();
    let mut unchecked = None;
    let conclusion = match verdict {
        Verdict::Accepted => "would be imported",
        Verdict::Refused(failure) => {
            losses.push(refusal_text(failure));
            "found, but the import would be refused"
        }
        Verdict::Unchecked(error) => {
            let text = format!(
                "the target was not checked for its size limit, permissions, queues or support for buried \
                 jobs: {error}"
            );
            notice(&text);
            unchecked = Some(text);
            "would be imported, unless the target refuses"
        }
    };
    tubes.retain(|(_, counts)| counts.total() > 0);
    let mut total = JobCounts::default();
    for (_, counts) in &tubes {
        total += *counts;
    }
    if as_json {
        let by_name = tubes
            .iter()
            .map(|(name, counts)| (name.to_string(), counts.json()));
        let summary = json!({
            "would_move": total.total(),
            "jobs": total.json(),
            "tubes": by_name.collect::<Map<_, _>>(),
            "damaged": damages,
            "lost": losses,
            "unchecked": unchecked,
        });
        print(&format!("{summary:#}\n"));
        return;
    }
    tubes.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.total()));
    let mut text = String::new();
    for (name, counts) in tubes.iter().take(LISTED_TUBES_MAX) {
        text += &format!("{name}: {}\n", counts.text());
    }
    if tubes.len() > LISTED_TUBES_MAX {
        let more = (tubes.len() - LISTED_TUBES_MAX) as u64;
        text += &format!("and {} more tubes\n", with_commas(more));
    }
    print(&format!(
        "{text}{} {conclusion}\n",
        job_count_text(total.total())
    ));
}

/// Words the failure of a check as a dry run reports it.
pub(crate) fn refusal_text(failure: &Failure) -> String {
    format!("the import would be refused: {}", failure.message)
}

/// Formats a number of jobs, as in `1 job` or `12,000 jobs`.
pub(crate) fn job_count_text(count: u64) -> String {
    format!(
        "{} {}",
        with_commas(count),
        if count == 1 { "job" } else { "jobs" }
    )
}

/// Formats a number with thousands separators, as in `12,000`.
pub(crate) fn with_commas(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() * 4 / 3 + 1);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_readable() {
        let shown = [0, 999, 1_000, 1_234_567].map(with_commas);
        assert_eq!(shown, ["0", "999", "1,000", "1,234,567"]);
    }
}
