//! Running totals of the memory and disk space that the tubes of each *pattern* hold. A pattern is
//! a name or a prefix as in a permission, such as `mail` or `shop-*`.

use std::{collections::BTreeSet, ops::Add};

use rustc_hash::FxHashMap;
use trellis_cluster::JOB_OVERHEAD_BYTES;
use trellis_queue::{TubeId, TubeUsage};
use trellis_types::{QueuePattern, TubeName};

/// Bytes of memory and of disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Space {
    pub(super) memory: u64,
    pub(super) disk: u64,
}

impl Add for Space {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            memory: self.memory + other.memory,
            disk: self.disk + other.disk,
        }
    }
}

impl Space {
    pub(super) fn saturating_sub(self, other: Self) -> Self {
        Self {
            memory: self.memory.saturating_sub(other.memory),
            disk: self.disk.saturating_sub(other.disk),
        }
    }
}

#[derive(Default)]
pub(super) struct PatternUsage {
    names: FxHashMap<String, Total>,
    prefixes: FxHashMap<String, Total>,
    prefix_lengths: BTreeSet<usize>,
    /// The latest record of each tube that has jobs.
    tubes: FxHashMap<TubeId, Record>,
    /// Increases with each new pattern. A total includes only the records from its own generation
    /// on, so a new pattern does not disturb the other totals.
    generation: u64,
    /// Whether a total may lack tubes until all of them are recorded again.
    pub(super) needs_count: bool,
}

struct Total {
    space: Space,
    generation: u64,
}

struct Record {
    name: TubeName,
    space: Space,
    generation: u64,
}

impl PatternUsage {
    pub(super) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.prefixes.is_empty()
    }

    /// Starts a total for `pattern`, unless it has one.
    pub(super) fn track(&mut self, pattern: &str) {
        let (totals, key) = match QueuePattern::new(pattern) {
            QueuePattern::Prefix(prefix) => {
                self.prefix_lengths.insert(prefix.len());
                (&mut self.prefixes, prefix)
            }
            QueuePattern::Exact(name) => (&mut self.names, name),
        };
        totals.entry(key.to_owned()).or_insert_with(|| {
            self.generation += 1;
            self.needs_count = true;
            Total {
                space: Space::default(),
                generation: self.generation,
            }
        });
    }

    /// Keeps totals for exactly these patterns.
    pub(super) fn track_only(&mut self, patterns: &BTreeSet<&str>) {
        self.names
            .retain(|name, _| patterns.contains(name.as_str()));
        self.prefixes.retain(|prefix, _| {
            patterns.contains(QueuePattern::Prefix(prefix).to_string().as_str())
        });
        self.prefix_lengths.clear();
        for pattern in patterns {
            self.track(pattern);
        }
        if self.is_empty() {
            self.forget_tubes();
        }
    }

    pub(super) fn forget_tubes(&mut self) {
        self.tubes = FxHashMap::default();
        self.needs_count = true;
        for total in self.names.values_mut().chain(self.prefixes.values_mut()) {
            total.space = Space::default();
        }
    }

    pub(super) fn total(&self, pattern: &str) -> Space {
        let total = match QueuePattern::new(pattern) {
            QueuePattern::Prefix(prefix) => self.prefixes.get(prefix),
            QueuePattern::Exact(name) => self.names.get(name),
        };
        total.map(|total| total.space).unwrap_or_default()
    }

    /// Replaces what the totals include for a tube. `None` stands for a removed tube.
    pub(super) fn record(&mut self, id: TubeId, usage: Option<TubeUsage<'_>>) {
        let Some(usage) = usage.filter(|usage| usage.jobs > 0) else {
            if let Some(old) = self.tubes.remove(&id) {
                self.update_totals(&old, Space::default());
            }
            return;
        };
        let space = Space {
            memory: usage.memory_bytes,
            disk: usage.body_bytes + usage.jobs * JOB_OVERHEAD_BYTES,
        };
        let generation = self.generation;
        let is_current = |old: &Record| old.space == space && old.generation == generation;
        if self.tubes.get(&id).is_some_and(is_current) {
            return;
        }
        let record = |space| Record {
            name: usage.name.clone(),
            space,
            generation,
        };
        let old = self.tubes.insert(id, record(space));
        self.update_totals(&old.unwrap_or_else(|| record(Space::default())), space);
    }

    fn update_totals(&mut self, old: &Record, new: Space) {
        let name = old.name.as_str();
        let update = |total: &mut Total| {
            if old.generation >= total.generation {
                total.space = total.space.saturating_sub(old.space);
            }
            total.space = total.space + new;
        };
        if let Some(total) = self.names.get_mut(name) {
            update(total);
        }
        for length in &self.prefix_lengths {
            if let Some(prefix) = name.get(..*length)
                && let Some(total) = self.prefixes.get_mut(prefix)
            {
                update(total);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_stay_exact_when_patterns_and_tubes_come_and_go() {
        let record = |usage: &mut PatternUsage, id, name: &str, jobs| {
            let name = TubeName::parse(name.as_bytes()).expect("a name");
            let tube = TubeUsage {
                name: &name,
                jobs,
                memory_bytes: jobs,
                body_bytes: 0,
            };
            usage.record(TubeId(id), Some(tube));
        };
        let totals =
            |usage: &PatternUsage| ["a*", "ab*", "a"].map(|pattern| usage.total(pattern).memory);
        let mut usage = PatternUsage::default();
        usage.track("a*");
        for (id, name, jobs) in [(1, "a", 1), (2, "ab", 10), (3, "abc", 100), (4, "b", 1_000)] {
            record(&mut usage, id, name, jobs);
        }
        usage.track_only(&["a*", "ab*", "a"].into());
        assert_eq!(totals(&usage), [111, 0, 0]);
        record(&mut usage, 1, "a", 1);
        record(&mut usage, 3, "abc", 200);
        usage.record(TubeId(2), None);
        assert_eq!(totals(&usage), [201, 200, 1]);
        record(&mut usage, 3, "abc", 0);
        assert_eq!(totals(&usage), [1, 0, 1]);
    }
}
