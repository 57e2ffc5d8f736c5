//! The command `trellis queues stats --range`.

use std::collections::BTreeMap;

use trellis_api::{
    Operation as _,
    routes::ShowHistory,
    stats::{Range, Series, SeriesQuery},
};
use trellis_types::{QueuePattern, TubeName};

use super::patterns::{all_queues, print_listed};
use crate::{
    args::CommonArgs,
    client::{Client, queue_name},
    exit::Failure,
    output::table::align_columns,
};

/// The number of numeric columns. The last column holds a maximum, and the others hold sums.
const COUNTS: usize = 9;
/// The columns that a plain tube counts: sent, done and most ready.
const PLAIN_COLUMNS: [usize; 3] = [1, 3, 9];

pub(super) fn show(queue: &str, range: Range, common: &CommonArgs) -> Result<(), Failure> {
    let client = common.connect()?;
    let plain_by_name = list_matches(&client, queue)?;
    let read = |queue: &TubeName| {
        client.call(
            &ShowHistory::request(queue.clone(), ()).with_query(SeriesQuery { range: Some(range) }),
        )
    };
    let format = |queue: &TubeName, series| {
        let is_plain = plain_by_name[queue];
        let note = "a plain tube counts only sent, done and ready; see `trellis tubes convert`\n";
        Some(format_series(series, is_plain) + if is_plain { note } else { "" })
    };
    print_listed(
        &client,
        queue,
        plain_by_name.keys().cloned().collect(),
        common,
        read,
        format,
        "no matching queues",
    )
}

/// Returns the names that match `pattern`, each with whether it is a plain tube.
fn list_matches(client: &Client, pattern: &str) -> Result<BTreeMap<TubeName, bool>, Failure> {
    let QueuePattern::Prefix(prefix) = QueuePattern::new(pattern) else {
        let is_plain = client.queue(pattern)?.is_some_and(|queue| !queue.managed);
        return Ok(BTreeMap::from([(queue_name(pattern)?, is_plain)]));
    };
    all_queues(client, prefix)?
        .iter()
        .map(|queue| Ok((queue_name(&queue.name)?, !queue.managed)))
        .collect()
}

/// Formats the series as a table. Steps without events are omitted, because a week has 168 steps.
fn format_series(series: Series, is_plain: bool) -> String {
    let step = if series.step_s < 3_600 {
        "minute"
    } else {
        "hour"
    };
    let header = [
        step,
        "sent",
        "delivered",
        "done",
        "failed jobs",
        "failed attempts",
        "postponed",
        "died",
        "expired",
        "most ready",
    ];
    let (mut rows, mut totals) = (vec![header.map(str::to_owned)], [0; COUNTS]);
    let row = |first: &str, counts: [u64; COUNTS]| -> [String; COUNTS + 1] {
        std::array::from_fn(|column| match column {
            0 => first.to_owned(),
            _ if is_plain && !PLAIN_COLUMNS.contains(&column) => "-".to_owned(),
            _ => counts[column - 1].to_string(),
        })
    };
    for step in &series.steps {
        let events = step.counts;
        let counts = [
            events.sent,
            events.delivered,
            if is_plain {
                events.done
            } else {
                events
                    .succeeded()
                    .saturating_sub(step.done_in_plain_tubes.unwrap_or(0))
            },
            events.given_up,
            events.failed_attempts(),
            events.postponed,
            events.died,
            events.expired,
            step.ready,
        ];
        if counts != [0; COUNTS] {
            rows.push(row(&step.at, counts));
            totals = std::array::from_fn(|column| match column {
                _ if column == COUNTS - 1 => totals[column].max(step.ready),
                _ => totals[column] + counts[column],
            });
        }
    }
    rows.push(row("total", totals));
    let mut text = align_columns(&rows);
    let unknown: u64 = series
        .steps
        .iter()
        .filter_map(|step| step.done_in_plain_tubes)
        .sum();
    if !is_plain && unknown > 0 {
        text += &format!("done before the tube was converted, with unknown results: {unknown}\n");
    }
    text
}
