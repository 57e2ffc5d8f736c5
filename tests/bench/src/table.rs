//! Formats results as text and Markdown tables.

use std::fmt::Write;

use crate::measurement::{Latency, RunResult, median_by};
use crate::plan::Mix;

/// Formats one run as a heading, a table with a row for each step, and a summary line.
pub(crate) fn format_run(result: &RunResult) -> String {
    let mut text = String::new();
    let loop_kind = match result.rate {
        Some(rate) => format!("open loop at {rate}/s, latency from when due"),
        None => "closed loop".to_owned(),
    };
    let _ = writeln!(
        text,
        "{}: {} connections × {} in flight, {}-byte bodies, {} tubes, {} s after {} s warm-up, {loop_kind}",
        result.targets.join(" "),
        result.connections,
        result.depth,
        result.body_bytes,
        result.tubes,
        result.seconds,
        result.warm_up_seconds,
    );
    let rows = result.latency.iter().map(|(step, latency)| {
        let mut row = vec![(*step).to_owned(), latency.count.to_string()];
        row.extend(latency_cells(latency));
        row
    });
    text += &format_table(
        &["step", "count", "mean", "p50", "p90", "p99", "p99.9", "max"],
        rows,
    );
    let _ = writeln!(
        text,
        "{:.0} operations/s, {} failed; {}",
        result.per_second,
        result.failed,
        format_cpu(result)
    );
    text
}

/// Formats the CPU usage of the load generator and the server, and the machine's load average.
pub(crate) fn format_cpu(result: &RunResult) -> String {
    let threads: Vec<_> = result
        .own_cpu_by_thread
        .iter()
        .map(|share| format!("{:.0} %", share * 100.0))
        .collect();
    let server = match result.server_cpu_cores {
        Some(cores) => format!(", server {cores:.2} cores"),
        None => String::new(),
    };
    format!(
        "benchmark's threads {} of a core{server}; load average {:.2}",
        threads.join(", "),
        result.load_average
    )
}

/// Returns the latency of the step that represents a whole operation of the run's mix.
pub(crate) fn main_latency(result: &RunResult) -> Option<&Latency> {
    let step = match result.mix {
        Mix::Put => "put",
        Mix::Cycle => "cycle",
        Mix::Delivery => "delivery",
    };
    result.latency.get(step)
}

fn latency_cells(latency: &Latency) -> [String; 6] {
    [
        latency.mean_us,
        latency.p50_us,
        latency.p90_us,
        latency.p99_us,
        latency.p999_us,
        latency.max_us,
    ]
    .map(format_micros)
}

/// Formats a duration in µs, ms or s, depending on its size.
pub(crate) fn format_micros(micros: f64) -> String {
    if micros < 1_000.0 {
        format!("{micros:.0} µs")
    } else if micros < 1_000_000.0 {
        format!("{:.2} ms", micros / 1e3)
    } else {
        format!("{:.2} s", micros / 1e6)
    }
}

/// Formats a Markdown table, padded so that its columns also line up in a terminal.
pub(crate) fn format_table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let rows: Vec<Vec<String>> = rows.collect();
    let width = |column: usize| {
        let cells = rows
            .iter()
            .filter_map(|row| row.get(column))
            .map(|cell| cell.chars().count());
        cells
            .chain([header[column].chars().count(), 3])
            .max()
            .unwrap_or(3)
    };
    let widths: Vec<usize> = (0..header.len()).map(width).collect();
    let format_row = |cells: &[String]| {
        let mut text = String::from("|");
        for (column, width) in widths.iter().enumerate() {
            let cell = cells.get(column).map_or("", String::as_str);
            // The first column is a name and is left-aligned. The others are right-aligned, like
            // numbers.
            let _ = if column == 0 {
                write!(text, " {cell:<width$} |")
            } else {
                write!(text, " {cell:>width$} |")
            };
        }
        text + "\n"
    };
    let header: Vec<String> = header.iter().map(|title| (*title).to_owned()).collect();
    let mut text = format_row(&header);
    text.push('|');
    for (column, width) in widths.iter().enumerate() {
        let dashes = "-".repeat(width - 1);
        let _ = if column == 0 {
            write!(text, " {dashes}- |")
        } else {
            write!(text, " {dashes}: |")
        };
    }
    text.push('\n');
    for row in &rows {
        text += &format_row(row);
    }
    text
}

/// Returns four table cells, each a median over `rounds`: operations per second, and the p50, p99
/// and p99.9 latency of a whole operation.
pub(crate) fn median_cells(rounds: &[RunResult]) -> Vec<String> {
    let latency = |metric: fn(&Latency) -> f64| {
        format_micros(median_by(rounds, |round| {
            main_latency(round).map_or(f64::NAN, metric)
        }))
    };
    vec![
        format!("{:.0}", median_by(rounds, |round| round.per_second)),
        latency(|round| round.p50_us),
        latency(|round| round.p99_us),
        latency(|round| round.p999_us),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up() {
        let rows = [
            vec!["put".to_owned(), "12 µs".to_owned()],
            vec!["delivery".to_owned(), "1.50 ms".to_owned()],
        ];
        let expected = "\
| step     |    mean |
| -------- | ------: |
| put      |   12 µs |
| delivery | 1.50 ms |
";
        assert_eq!(format_table(&["step", "mean"], rows.into_iter()), expected);
    }
}
