//! The command `trellis queues names`.

use std::{cmp::Reverse, iter::once};

use trellis_api::{Operation as _, names::JobNames, routes::ListNames};

use super::patterns::{Scope, print_each};
use crate::{
    args::CommonArgs,
    exit::Failure,
    output::{excerpt, format_duration, format_milliseconds, one_line, table::align_columns},
};

pub(super) fn list(pattern: &str, common: &CommonArgs) -> Result<(), Failure> {
    let client = common.connect()?;
    print_each(
        &client,
        pattern,
        Scope::LiveOrFinished,
        common,
        |queue| client.call(&ListNames::request(queue.clone(), ())),
        |_, found| (!found.names.is_empty()).then(|| format_names(&found)),
        "no jobs",
    )
}

fn format_names(found: &JobNames) -> String {
    let header = [
        "name",
        "ready",
        "delayed",
        "in flight",
        "dead",
        "failed jobs",
        "done",
        "failed attempts",
        "postponed",
        "run p50",
        "run p95",
        "last error",
    ];
    // The server lists failing names first. That order remains among names with equal backlogs.
    let mut names: Vec<_> = found.names.iter().collect();
    names.sort_by_key(|job| Reverse((job.ready, job.delayed + job.in_flight)));
    let rows = names.into_iter().map(|job| {
        let none = || "-".to_owned();
        let count = |count: u64| found.history_s.map_or_else(none, |_| count.to_string());
        let time = |ms: Option<u64>| ms.map_or_else(none, format_milliseconds);
        [
            one_line(&job.name),
            job.ready.to_string(),
            job.delayed.to_string(),
            job.in_flight.to_string(),
            job.dead.to_string(),
            count(job.failed_jobs),
            count(job.done),
            count(job.failed.saturating_sub(job.postponed + job.rejected)),
            count(job.postponed),
            time(job.run_p50_ms),
            time(job.run_p95_ms),
            (job.last_error.as_ref()).map_or_else(none, |last| excerpt(&last.error)),
        ]
    });
    let mut text = align_columns(
        &once(header.map(str::to_owned))
            .chain(rows)
            .collect::<Vec<_>>(),
    );
    if found.other_names > 0 {
        text += &format!("and {} more names\n", found.other_names);
    }
    text += &match found.history_s {
        Some(seconds) => format!(
            "failed jobs are the unresolved ones; the later columns cover the last {}\n",
            format_duration(seconds)
        ),
        None => {
            "outcomes and run times need history: see `trellis tubes convert`, or for a managed queue --history of \
                 `trellis queues set`\n"
                .to_owned()
        }
    };
    if found.at_least {
        text += "the counts are lower bounds, because the scan stopped at its limit\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use trellis_api::names::JobName;

    use super::*;

    #[test]
    fn the_longest_backlog_comes_first() {
        let names = [("Failing", 0), ("Idle", 0), ("Flood", 2_700)].map(|(name, ready)| JobName {
            name: name.to_owned(),
            ready,
            ..JobName::default()
        });
        let text = format_names(&JobNames {
            names: names.into(),
            other_names: 0,
            at_least: false,
            history_s: None,
        });
        let first_column: Vec<_> = text
            .lines()
            .filter_map(|line| line.split_whitespace().next())
            .collect();
        assert_eq!(first_column[1..4], ["Flood", "Failing", "Idle"]);
    }
}
