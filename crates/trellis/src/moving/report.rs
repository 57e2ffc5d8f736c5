use std::time::Duration;

use serde_json::{Map, Value, json};
use trellis_cli::output::print;
use trellis_types::TubeName;

use super::{notes::Doubled, restore::LIMITS, source::Counts};

/// Tubes that a dry run lists.
const LISTED_MAX: usize = 50;

/// What came of it: for people and for programs.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub moved: u64,
    pub doubled: Doubled,
    /// What is left where the jobs came from; `None` if nobody could be asked.
    pub left: Option<Counts>,
    /// What could not be read.
    pub damages: Vec<String>,
    /// How the result differs from the source.
    pub lost: Vec<String>,
    /// Queues that were created.
    pub created: Vec<String>,
    /// Those of them that are paused.
    pub paused: Vec<String>,
    /// Queues that may lack some of their settings.
    pub unfinished: Vec<String>,
}

impl Report {
    pub(super) fn json(&self, took: Duration, why: Option<&str>) -> Value {
        let doubled = self
            .doubled
            .iter()
            .map(|(old, (tube, new))| json!({ "job": old, "tube": tube.as_str(), "new_job": new }));
        json!({
            "moved": self.moved,
            "doubled": doubled.collect::<Vec<_>>(),
            "left": self.left.map(Counts::json),
            "damaged": self.damages,
            "lost": self.lost,
            "created": self.created,
            "paused": self.paused,
            "unfinished": self.unfinished,
            "seconds": took.as_secs_f64(),
            "error": why,
        })
    }

    pub(super) fn text(&self, took: Duration) -> String {
        let mut text = format!("{} moved in {}\n", jobs(self.moved), seconds(took));
        match self.left {
            Some(left) if left.all() > 0 => {
                text += &format!("{} left: {}\n", jobs(left.all()), left.text());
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
            text +=
                &format!("{queue} is paused: `trellis queues resume {queue}` starts deliveries\n");
        }
        for queue in &self.unfinished {
            text += &format!(
                "{queue} is incomplete: {} are restored last\n",
                LIMITS.join(", ")
            );
        }
        if !self.doubled.is_empty() {
            text += &format!(
                "{} may be duplicated or processed twice: they were being moved when a connection or an import was \
                 interrupted, or when a worker reserved them\n",
                jobs(self.doubled.len() as u64)
            );
        }
        for (old, (tube, new)) in &self.doubled {
            text += &format!("  {old} of {tube}");
            match new {
                Some(new) => text += &format!(", new ID {new}\n"),
                None => text += "\n",
            }
        }
        text
    }
}

impl Counts {
    pub(super) fn json(self) -> Value {
        json!({
            "ready": self.ready,
            "delayed": self.delayed,
            "buried": self.buried,
            "reserved": self.reserved,
        })
    }

    /// Those that are not 0.
    pub(super) fn text(self) -> String {
        let named = [
            (self.ready, "ready"),
            (self.delayed, "delayed"),
            (self.buried, "buried"),
            (self.reserved, "reserved by workers"),
        ];
        let some = named.iter().filter(|(count, _)| *count > 0);
        let texts: Vec<_> = some
            .map(|(count, name)| format!("{} {name}", grouped(*count)))
            .collect();
        texts.join(", ")
    }
}

/// Prints what a dry run has found.
pub(super) fn would_move(
    mut tubes: Vec<(TubeName, Counts)>,
    damages: &[String],
    lost: &[String],
    as_json: bool,
) {
    tubes.retain(|(_, counts)| counts.all() > 0);
    let mut all = Counts::default();
    for (_, counts) in &tubes {
        all += *counts;
    }
    if as_json {
        let by_name = tubes
            .iter()
            .map(|(name, counts)| (name.to_string(), counts.json()));
        let found = json!({
            "would_move": all.all(),
            "jobs": all.json(),
            "tubes": by_name.collect::<Map<_, _>>(),
            "damaged": damages,
            "lost": lost,
        });
        print(&format!("{found:#}\n"));
        return;
    }
    tubes.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.all()));
    let mut text = String::new();
    for (name, counts) in tubes.iter().take(LISTED_MAX) {
        text += &format!("{name}: {}\n", counts.text());
    }
    if tubes.len() > LISTED_MAX {
        let more = (tubes.len() - LISTED_MAX) as u64;
        text += &format!("and {} more tubes\n", grouped(more));
    }
    print(&format!("{text}{} would be moved\n", jobs(all.all())));
}

/// `1 job`, `12,000 jobs`
pub(super) fn jobs(count: u64) -> String {
    format!(
        "{} {}",
        grouped(count),
        if count == 1 { "job" } else { "jobs" }
    )
}

/// `12,000`
pub(super) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() * 4 / 3 + 1);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// `0.2 s`, `17 s`, `3 min`, `2 h`
pub(super) fn seconds(time: Duration) -> String {
    match time.as_secs() {
        0..=9 => format!("{:.1} s", time.as_secs_f64()),
        short @ 10..=119 => format!("{short} s"),
        long @ 120..=7_199 => format!("{} min", long / 60),
        longer => format!("{} h", longer / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_readable() {
        let shown = [0, 999, 1_000, 1_234_567].map(grouped);
        assert_eq!(shown, ["0", "999", "1,000", "1,234,567"]);
        let times = [1, 17, 180, 7_200].map(|s| seconds(Duration::from_secs(s)));
        assert_eq!(times, ["1.0 s", "17 s", "3 min", "2 h"]);
    }
}
