//! Formatting of tables.

use comfy_table::{Table, presets};
use trellis_api::{queues::QueueSummary, status::QueueStatus};

use super::text::{format_duration, one_line};

/// Formats rows as left-aligned columns.
pub fn align_columns<const N: usize>(rows: &[[String; N]]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let lines = table.lines().map(|line| line.trim_end().to_owned() + "\n");
    lines.collect()
}

/// Formats a status as its name and, if it has one, its explanation.
pub(crate) fn format_status(status: &QueueStatus) -> String {
    match status.detail.as_str() {
        "" => status_name(status),
        detail => format!("{}: {}", status_name(status), one_line(detail)),
    }
}

fn status_name(status: &QueueStatus) -> String {
    status.code.name().replace('_', " ")
}

/// The status, with its explanation if it needs attention.
fn status_cell(queue: &QueueSummary) -> String {
    match &queue.status {
        // The admin port gives no explanation.
        Some(status) if status.needs_attention && status.detail.is_empty() => {
            format!("{}: needs attention", status_name(status))
        }
        Some(status) if status.needs_attention => format_status(status),
        Some(status) => status_name(status),
        None if queue.pause_left_s > 0 => "paused".to_owned(),
        None => String::new(),
    }
}

/// Formats a number of workers. An unknown number is `?`, or `2+` if two workers were found.
pub(crate) fn format_worker_count(workers: Option<u64>, found: u64) -> String {
    match (workers, found) {
        (Some(count), _) => count.to_string(),
        (None, 0) => "?".to_owned(),
        (None, _) => format!("{found}+"),
    }
}

/// Formats a table of queues or tubes. `heading` is the title of the name column. Dead letters that
/// wait in a dead-letter queue are counted as dead, not as ready.
pub(crate) fn queue_table(heading: &str, queues: &[QueueSummary]) -> String {
    // Queue names are never truncated, because users copy them into other commands.
    let width = queues.iter().map(|queue| queue.name.len()).max();
    let width = width.unwrap_or_default().max(heading.len());
    let has_failed_jobs = queues.iter().any(|queue| queue.failed_jobs > 0);
    let failed_cell = |text: &str| {
        if has_failed_jobs {
            format!(" {text:>12}")
        } else {
            String::new()
        }
    };
    let mut text = format!(
        "{heading:width$} {:>9} {:>9} {:>9} {:>9} {:>8} {:>8}{}  status\n",
        "ready",
        "in flight",
        "delayed",
        "dead",
        "workers",
        "oldest",
        failed_cell("failed jobs")
    );
    for queue in queues {
        let QueueSummary {
            name,
            in_flight,
            delayed,
            ..
        } = queue;
        let ready = queue.ready.saturating_sub(queue.ready_dead_letters);
        let dead = queue.dead + queue.ready_dead_letters;
        let oldest = queue.oldest_age_s.filter(|_| ready > 0);
        let oldest = oldest.map_or_else(|| "-".to_owned(), format_duration);
        let workers = format_worker_count(queue.workers, queue.workers_found);
        // Failed jobs are counted in history, so their number is unknown without it.
        let is_counted = queue.keeps_history.unwrap_or(queue.managed);
        let failed_jobs = optional_cell(is_counted.then_some(queue.failed_jobs));
        let line = format!(
            "{name:width$} {ready:>9} {in_flight:>9} {delayed:>9} {dead:>9} {workers:>8} {oldest:>8}{}  {}",
            failed_cell(&failed_jobs),
            status_cell(queue)
        );
        text += line.trim_end();
        text.push('\n');
    }
    text
}

/// Formats a value for a table, or `-` if it is unknown.
pub fn optional_cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_count_is_not_shown_as_zero() {
        let rows = [(true, Some(0), 0), (true, None, 2), (false, None, 0)];
        let queues = rows.map(|(managed, workers, workers_found)| QueueSummary {
            name: "mail".to_owned(),
            managed,
            workers,
            workers_found,
            failed_jobs: u64::from(managed),
            ..QueueSummary::default()
        });
        let table = queue_table("tube", &queues);
        let ends: Vec<String> = table
            .lines()
            .skip(1)
            .map(|line| {
                line.split_whitespace()
                    .skip(5)
                    .collect::<Vec<_>>()
                    .join(" ")
            })
            .collect();
        assert_eq!(ends, ["0 - 1", "2+ - 1", "? - -"]);
    }

    #[test]
    fn columns_are_two_spaces_apart_on_the_screen() {
        let rows = [["name", "n", "note"], ["日本語", "10", ""], ["", "2", "x"]];
        assert_eq!(
            align_columns(&rows.map(|row| row.map(str::to_owned))),
            "name    n   note\n日本語  10\n        2   x\n"
        );
        assert_eq!(align_columns::<2>(&[]), "");
    }
}
