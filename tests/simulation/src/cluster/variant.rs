//! The options of a run that are computed directly from its seed. The
//! [lasting fault](super::lasting) is selected separately.

use trellis_queue::SERVING_LEVEL;

use super::shards;

/// A kind of run that the command line can select for every seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunKind {
    /// A schedule of overlapping faults.
    Schedule,
    /// Clock faults.
    Clocks,
    /// Two shards, of which one fails. No seed selects this by itself.
    Shards,
}

impl RunKind {
    /// Returns the command-line flag that selects this kind.
    pub fn flag(self) -> &'static str {
        match self {
            Self::Schedule => "--schedule",
            Self::Clocks => "--clocks",
            Self::Shards => "--shards",
        }
    }
}

/// The options of one run. They depend on the remainders of the seed by different divisors, so that
/// a range of seeds covers most combinations.
#[derive(Clone, Copy, Debug)]
pub(super) struct Variant {
    pub(super) nodes: usize,
    /// The name of the workload profile for the clients of ordinary beanstalkd tubes.
    pub(super) profile: &'static str,
    /// If set, the cluster [starts on data](super::old_data) of this feature level.
    pub(super) earlier_level: Option<u32>,
    /// Whether the run also uses managed queues. If it does not, the beanstalkd clients may send
    /// commands with guessed job IDs, because these cannot hit a managed queue's message.
    pub(super) has_managed_load: bool,
    /// Whether the clients of managed queues keep running after the cluster has recovered from all
    /// faults.
    pub(super) has_healthy_phase: bool,
    /// Whether the run begins with [a deposed leader](super::deposed_leader).
    pub(super) has_deposed_leader: bool,
    /// Whether [the leader's state is damaged](super::damage) under load, before the other faults.
    pub(super) has_damaged_leader: bool,
    /// Whether only one node at a time has a fault. The checker is then stricter, because it can
    /// attribute fewer anomalies to faults.
    pub(super) has_single_faults: bool,
    /// Whether the run uses a [schedule of overlapping faults](super::schedule) instead of the
    /// usual long-lasting fault followed by random faults.
    pub(super) has_schedule: bool,
    /// Whether the run has [clock faults](super::clocks) and their own workload. Of the other
    /// options, only the number of nodes and the feature level then apply.
    pub(super) has_clock_faults: bool,
    pub(super) duplicates_messages: bool,
    /// Whether puts must often wait for the body pool. It implies the profile `bodies`.
    pub(super) has_tiny_body_pool: bool,
}

impl Variant {
    /// Like [`Self::of`], but with the faults of `forced` instead of those that the seed selects.
    pub(super) fn forced(seed: u64, forced: Option<RunKind>) -> Self {
        let variant = Self::of(seed);
        let Some(kind) = forced else {
            return variant;
        };
        let variant = Self {
            has_schedule: kind == RunKind::Schedule,
            has_clock_faults: kind == RunKind::Clocks,
            ..variant
        };
        match kind {
            RunKind::Schedule | RunKind::Clocks => variant,
            RunKind::Shards => Self {
                nodes: shards::NODES,
                earlier_level: None,
                has_deposed_leader: false,
                has_damaged_leader: false,
                has_tiny_body_pool: false,
                ..variant
            },
        }
    }

    pub(super) fn of(seed: u64) -> Self {
        let has_single_faults = seed % 6 == 1;
        let has_deposed_leader = seed % 12 == 3;
        let has_clock_faults = seed % 12 == 9;
        let has_schedule = seed % 6 == 5;
        let is_every_third_of_its_kind = seed / 6 % 3 == 2;
        let has_five_nodes = seed.is_multiple_of(6)
            || ((has_single_faults || has_deposed_leader || has_clock_faults || has_schedule)
                && is_every_third_of_its_kind);
        let earlier_levels = 1..SERVING_LEVEL;
        let turn = seed / 5 % earlier_levels.len() as u64;
        Self {
            nodes: if has_five_nodes { 5 } else { 3 },
            profile: match seed % 8 {
                0 => "timers",
                1 => "busy",
                2 => "bodies",
                _ => "mixed",
            },
            earlier_level: (seed % 5 == 4).then_some(earlier_levels.start + turn as u32),
            has_managed_load: seed % 11 != 10,
            has_healthy_phase: seed % 4 == 3,
            has_deposed_leader,
            has_damaged_leader: seed % 24 == 13,
            has_single_faults,
            has_schedule,
            has_clock_faults,
            duplicates_messages: seed.is_multiple_of(2),
            has_tiny_body_pool: seed % 16 == 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_seeds_run_each_variant_with_three_and_with_five_nodes() {
        let variants: Vec<_> = (1..=50).map(Variant::of).collect();
        let kinds: [fn(&Variant) -> bool; 8] = [
            |variant| variant.has_clock_faults,
            |variant| variant.has_schedule,
            |variant| variant.has_single_faults,
            |variant| variant.has_deposed_leader,
            |variant| variant.has_damaged_leader,
            |variant| variant.has_healthy_phase,
            |variant| variant.duplicates_messages,
            |variant| variant.earlier_level.is_some(),
        ];
        for (index, is_of_kind) in kinds.into_iter().enumerate() {
            for nodes in [3, 5] {
                let matches = |variant: &Variant| is_of_kind(variant) && variant.nodes == nodes;
                assert!(variants.iter().any(matches), "kind {index}, {nodes} nodes");
            }
        }
        for level in 1..SERVING_LEVEL {
            let starts_there = |variant: &Variant| variant.earlier_level == Some(level);
            assert!(variants.iter().any(starts_there), "level {level}");
        }
    }
}
