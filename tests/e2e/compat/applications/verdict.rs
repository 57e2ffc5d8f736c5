//! Prints the table of clients and operations, and lists what violates its bounds.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{
    observations::{Pause, faults, longest_delay, producer_pauses, worker_pauses},
    programs::Programs,
};

/// The longest pause of any client, beside the sleep that its framework adds by itself.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Below this rate, a stop rarely meets a request in flight.
const SENDS_PER_SECOND_MIN: f64 = 60.0;

/// An operation that has been performed. It lasts until the next one starts.
pub(super) struct Column {
    pub(super) title: String,
    pub(super) start: Instant,
    pub(super) stops: Vec<Duration>,
    pub(super) stop_max: Duration,
}

#[derive(Default)]
pub(super) struct Verdict {
    /// What must not happen on any machine.
    pub(super) faults: Vec<String>,
    /// What must not happen on a machine that is fast enough.
    pub(super) delays: Vec<String>,
}

impl Verdict {
    /// Judges the operations in `columns`, after which the producers stopped at `end`.
    pub(super) fn of(programs: &Programs, columns: &[Column], end: Instant) -> Self {
        let mut verdict = Self::default();
        let start = columns[0].start;
        let titles: String = columns
            .iter()
            .map(|column| format!("{:>13}", column.title))
            .collect();
        println!("\n{:36}{titles}", "Longest pause in seconds");
        let mut sends = 0;
        for (application, lines) in programs.outputs() {
            let name = &application.name;
            let mut counts = BTreeMap::<_, usize>::new();
            for (at, fault) in faults(application, &lines) {
                let title = if at < start {
                    "Before the operations"
                } else {
                    &columns[column_at(columns, at)].title
                };
                *counts.entry((title, fault)).or_default() += 1;
            }
            for ((title, fault), count) in counts {
                verdict
                    .faults
                    .push(format!("{title}: {name}: {fault} ({count} times)"));
            }
            let pauses = worker_pauses(application, &lines);
            let bound = PAUSE_MAX + application.sleep;
            verdict.add_row(&format!("{name} worker"), &pauses, bound, columns);
            if !application.producers.is_empty() {
                let pauses = producer_pauses(application, &lines);
                verdict.add_row(&format!("{name} producers"), &pauses, PAUSE_MAX, columns);
            }
            let puts = lines.iter().filter(|line| line.event().0 == "put");
            sends += puts.filter(|line| line.at >= start).count();
        }
        for Column {
            title,
            stops,
            stop_max,
            ..
        } in columns
        {
            if !stops.is_empty() {
                println!("Stops of {title}: {stops:.1?}");
            }
            if stops.iter().any(|stop| stop > stop_max) {
                verdict
                    .delays
                    .push(format!("{title}: the stops took {stops:.1?}"));
            }
        }
        let rate = sends as f64 / (end - start).as_secs_f64();
        println!("{sends} sends in {:.0?}, {rate:.0} per second", end - start);
        if rate < SENDS_PER_SECOND_MIN {
            verdict
                .delays
                .push(format!("only {rate:.0} sends per second"));
        }
        verdict
    }

    fn add_row(&mut self, client: &str, pauses: &[Pause], bound: Duration, columns: &[Column]) {
        let mut longest = vec![Duration::ZERO; columns.len()];
        // The pauses that end before the first operation are those of the programs' start.
        let is_counted = |pause: &&Pause| pause.start + pause.length >= columns[0].start;
        for pause in pauses.iter().filter(is_counted) {
            let cell = &mut longest[column_at(columns, pause.start + pause.length / 2)];
            *cell = pause.length.max(*cell);
        }
        let mut row = format!("{client:36}");
        for (pause, Column { title, .. }) in longest.iter().zip(columns) {
            row += &format!("{:13.1}", pause.as_secs_f64());
            if *pause > bound {
                self.delays
                    .push(format!("{title}: {client} paused for {pause:.1?}"));
            }
        }
        println!("{row}");
    }
}

pub(super) fn print_longest_delays(programs: &Programs) {
    println!("\nLongest delay of a job in seconds");
    for (application, lines) in programs.outputs() {
        if let Some(delay) = longest_delay(&lines) {
            println!("{:36}{:13.1}", application.name, delay.as_secs_f64());
        }
    }
}

fn column_at(columns: &[Column], at: Instant) -> usize {
    let started = columns.partition_point(|column| column.start <= at);
    started.saturating_sub(1)
}
