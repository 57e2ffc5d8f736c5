//! Counts the events that the programs print.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The counts by application.
#[derive(Default)]
pub(super) struct Report(pub(super) BTreeMap<String, Counts>);

#[derive(Default)]
pub(super) struct Counts {
    /// The keys of the jobs whose put has started.
    pub(super) sent: BTreeSet<String>,
    /// The keys of the acknowledged jobs.
    pub(super) puts: BTreeSet<String>,
    /// How often each job was started.
    pub(super) runs: BTreeMap<String, usize>,
    pub(super) failed: BTreeSet<String>,
    pub(super) failed_puts: BTreeSet<String>,
    exits: usize,
}

impl Report {
    /// Returns whether no job was lost, repeated or failed, no worker has exited, and no put has
    /// failed.
    pub(super) fn is_flawless(&self) -> bool {
        self.0
            .values()
            .all(|counts| counts.row()[1..].iter().all(|count| *count == 0))
    }
}

impl Counts {
    pub(super) fn parse<'a>(lines: impl Iterator<Item = &'a str>) -> Self {
        let mut counts = Self::default();
        for line in lines {
            let (event, key) = line.split_once(' ').unwrap_or((line, ""));
            match event {
                "sending" => drop(counts.sent.insert(key.to_owned())),
                "put" => drop(counts.puts.insert(key.to_owned())),
                "run" => *counts.runs.entry(key.to_owned()).or_default() += 1,
                "failed" => drop(counts.failed.insert(key.to_owned())),
                "put-failed" => drop(counts.failed_puts.insert(key.to_owned())),
                "exit" => counts.exits += 1,
                // PHP prints its exceptions to standard output.
                _ => {}
            }
        }
        counts
    }

    /// Returns whether the job may have been stored when the `earlier` counts were taken. A put can
    /// commit although its node fails before the reply.
    pub(super) fn may_have_existed(&self, key: &str, earlier: &Self) -> bool {
        let lost_its_reply = earlier.sent.contains(key) && self.failed_puts.contains(key);
        earlier.puts.contains(key) || lost_its_reply
    }

    /// The acknowledged jobs that neither ran nor failed.
    pub(super) fn lost(&self) -> Vec<&str> {
        let is_lost = |key: &&String| !self.runs.contains_key(*key) && !self.failed.contains(*key);
        self.puts
            .iter()
            .filter(is_lost)
            .map(String::as_str)
            .collect()
    }

    pub(super) fn repeated(&self) -> Vec<&str> {
        let repeated = self.runs.iter().filter(|(_, runs)| **runs > 1);
        repeated.map(|(key, _)| key.as_str()).collect()
    }

    fn row(&self) -> [usize; COLUMNS.len()] {
        let never_run = self
            .failed
            .iter()
            .filter(|key| !self.runs.contains_key(*key));
        [
            self.puts.len(),
            self.lost().len(),
            self.repeated().len(),
            self.failed.len(),
            never_run.count(),
            self.exits,
            self.failed_puts.len(),
        ]
    }
}

const COLUMNS: [&str; 7] = [
    "jobs",
    "lost",
    "run twice",
    "failed",
    "failed unrun",
    "worker exits",
    "failed puts",
];

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total: [usize; COLUMNS.len()] = std::array::from_fn(|column| {
            self.0
                .values()
                .map(|application| application.row()[column])
                .sum()
        });
        writeln!(
            f,
            "{:18}{}",
            "",
            COLUMNS.map(|name| format!("{name:>14}")).concat()
        )?;
        let rows = self
            .0
            .iter()
            .map(|(name, counts)| (name.as_str(), counts.row()));
        for (name, row) in rows.chain([("total", total)]) {
            writeln!(
                f,
                "{name:18}{}",
                row.map(|count| format!("{count:>14}")).concat()
            )?;
        }
        Ok(())
    }
}

#[test]
fn a_put_that_is_sent_or_acknowledged_later_is_not_in_transit() {
    let before = "sending early\nput early\nsending unanswered\nsending slow\n";
    let after = "put-failed unanswered\nput slow\nsending late\nput-failed late\n";
    let earlier = Counts::parse(before.lines());
    let counts = Counts::parse(before.lines().chain(after.lines()));
    assert!(counts.may_have_existed("early", &earlier));
    assert!(counts.may_have_existed("unanswered", &earlier));
    assert!(!counts.may_have_existed("slow", &earlier));
    assert!(!counts.may_have_existed("late", &earlier));
}
