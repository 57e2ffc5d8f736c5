//! Formatting of tables.

use super::text::format_duration;

/// Formats rows as left-aligned columns.
pub fn align_columns<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| {
        rows.iter()
            .map(|row| row[column].chars().count())
            .max()
            .unwrap_or(0)
    };
    let widths: [usize; N] = std::array::from_fn(width);
    let lines = rows.iter().map(|row| {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:<width$}"));
        let cells: Vec<String> = cells.collect();
        format!("{}\n", cells.join("  ").trim_end())
    });
    lines.collect()
}

/// A queue or tube, from the API or the admin port.
pub(crate) struct QueueRow<'a> {
    pub name: &'a str,
    /// The numbers of ready, in-flight, delayed and buried messages, and of waiting workers.
    pub counts: [u64; 5],
    pub oldest_age_s: Option<u64>,
    /// Text at the end of the row.
    pub note: String,
}

/// Formats a table of queues or tubes. `heading` is the title of the name column.
pub(crate) fn queue_table(heading: &str, rows: &[QueueRow<'_>]) -> String {
    // The width is capped, because a name may have 200 bytes and must not widen every row.
    let width = rows.iter().map(|row| row.name.len()).max();
    let width = width.unwrap_or_default().clamp(4, 40);
    let mut text = format!(
        "{heading:width$} {:>9} {:>9} {:>9} {:>9} {:>8} {:>8}\n",
        "ready", "in flight", "delayed", "buried", "waiting", "oldest"
    );
    for row in rows {
        let [ready, in_flight, delayed, buried, waiting] = row.counts;
        let oldest = row
            .oldest_age_s
            .map_or_else(|| "-".to_owned(), format_duration);
        let gap = if row.note.is_empty() { "" } else { "  " };
        text += &format!(
            "{:width$} {ready:>9} {in_flight:>9} {delayed:>9} {buried:>9} {waiting:>8} {oldest:>8}{gap}{}\n",
            row.name, row.note
        );
    }
    text
}
