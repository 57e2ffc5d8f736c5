//! Scenarios, which list the faults of a run: the predefined ones, those parsed from `--scenario`,
//! and random ones.

use std::fmt;

use anyhow::{Result, bail};
use rand::{RngExt, rngs::StdRng};

use crate::{
    cluster::Setup,
    nemesis::{NEMESIS_KINDS, NemesisKind, Plan},
};

/// One step of a scenario: a single fault, or a second fault nested within the first.
#[derive(Clone, Copy)]
pub struct Step {
    /// The fault that is injected first and healed last.
    pub outer: NemesisKind,
    /// A fault that is injected and healed while the outer one is active.
    pub inner: Option<NemesisKind>,
}

impl Step {
    /// Returns whether either fault is meant to stop or slow the service, so that no minimum rate
    /// applies.
    pub fn is_outage(&self) -> bool {
        let disrupts = |kind: NemesisKind| kind.outage || kind.slow;
        disrupts(self.outer) || self.inner.is_some_and(disrupts)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.outer.name)?;
        self.inner
            .map_or(Ok(()), |inner| write!(formatter, "+{}", inner.name))
    }
}

impl From<NemesisKind> for Step {
    fn from(outer: NemesisKind) -> Self {
        Self { outer, inner: None }
    }
}

/// A sequence of steps that run on one cluster, with a fault-free pause after each.
#[derive(Clone)]
pub struct Scenario {
    /// The name that `--scenario` accepts.
    pub name: String,
    pub steps: Vec<Step>,
    /// If set, the scenario injects the faults of this plan instead of running its list of steps.
    pub plan: Option<Plan>,
    /// Whether some clients connect through HAProxy.
    pub load_balanced: bool,
    /// Whether to use two groups even if no nemesis requires them.
    pub sharded: bool,
}

impl From<Plan> for Scenario {
    fn from(plan: Plan) -> Self {
        Self {
            name: plan.name().to_owned(),
            steps: Vec::new(),
            plan: Some(plan),
            load_balanced: false,
            sharded: false,
        }
    }
}

/// The prefix of a scenario name that selects two groups.
const GROUPS_PREFIX: &str = "groups:";

/// The names and steps of the scenarios that together use every nemesis. A trailing `*` in a name
/// adds HAProxy.
const FIXED_SCENARIOS: &[(&str, &str)] = &[
    (
        "kills",
        "kill-leader kill-both kill-leaders kill-two kill-all kill-follower",
    ),
    (
        "freezes",
        "freeze-leader freeze-follower freeze-leader-long",
    ),
    (
        "partitions",
        "silence-leader silence-follower deaf-leader mute-follower bridge peers-of-leader",
    ),
    ("clients*", "clients-of-node half-open kill-leader"),
    ("slow", "loss delay cut narrow-install"),
    ("snapshots", "install freeze-install kill-saving"),
    (
        "clocks",
        "clock-leader clock-failover clock-strobe clock-pause",
    ),
    ("room", "disk-low disk-full"),
    (
        "disks",
        "disk-slow sync-fails sync-hangs power-cut power-cut-all",
    ),
    ("flips", "flip-log flip-state flip-snapshot"),
    ("folders", "torn-tail stale-disk folder-deleted"),
    ("recovery", "recover kill-leader"),
    ("members", "member-add member-remove member-returns"),
    ("restarts*", "terminate-leader drain rolling-restart moved"),
    ("addresses", "exchanged"),
    (
        "slow-leader",
        "narrow-leader lossy-leader mtu-leader pausing-leader dead-leader",
    ),
    (
        "slow-follower",
        "narrow-follower lossy-follower mtu-follower pausing-follower",
    ),
    ("slow-syncs", "syncs-leader syncs-follower syncs-all"),
    (
        "groups",
        "kill-majority cut-groups kill-host freeze-apart place-tube rolling-restart",
    ),
];

/// Scenarios with one step, for the integration tests. The fixed scenarios take too long for those.
const SHORT_SCENARIOS: &[(&str, &str)] = &[
    ("short-kill", "kill-leader+bridge"),
    ("short-freeze", "freeze-leader+kill-follower"),
    ("short-silence*", "silence-leader"),
    ("short-groups", "kill-host+place-tube"),
];

impl Scenario {
    /// Returns the predefined scenarios that together use every nemesis.
    pub fn fixed() -> Vec<Self> {
        FIXED_SCENARIOS
            .iter()
            .filter_map(Self::from_table_row)
            .collect()
    }

    /// Returns the one-step scenarios of the integration tests.
    pub fn short() -> Vec<Self> {
        SHORT_SCENARIOS
            .iter()
            .filter_map(Self::from_table_row)
            .collect()
    }

    /// Returns the predefined scenario called `name`, or else parses `name` as a list of steps.
    ///
    /// Steps are separated by commas, and each is a nemesis or two joined by `+`. A `*` after the
    /// list adds HAProxy. The prefix `groups:` selects two groups, and also works for predefined
    /// scenarios. [`Self::random`] names its scenarios in this format.
    ///
    /// # Errors
    ///
    /// Fails if the name is unknown, with a message that lists the valid names, or if the steps
    /// need both small volumes and faulty disks.
    pub fn named(name: &str) -> Result<Self> {
        let predefined = Self::fixed()
            .into_iter()
            .chain(Self::short())
            .chain(Plan::ALL.map(Self::from));
        if let Some(scenario) = predefined
            .into_iter()
            .find(|scenario| scenario.name == name)
        {
            return Ok(scenario);
        }
        if let Some(base_name) = name.strip_prefix(GROUPS_PREFIX) {
            return Ok(Self {
                name: name.to_owned(),
                sharded: true,
                ..Self::named(base_name)?
            });
        }
        let steps_spec = name.trim_end_matches('*');
        let Some(steps) = steps_spec.split(',').map(parse_step).collect() else {
            let scenarios: Vec<_> = Self::fixed()
                .into_iter()
                .chain(Plan::ALL.map(Self::from))
                .map(|fixed| fixed.name)
                .collect();
            let kinds: Vec<_> = NEMESIS_KINDS.iter().map(|kind| kind.name).collect();
            bail!(
                "unknown scenario {name:?}; expected one of {}, or one of the nemeses {} (or a pair, A+B, or several steps, A+B,C+D; \
                 a trailing * adds HAProxy, and the prefix {GROUPS_PREFIX} selects two groups)",
                scenarios.join(", "),
                kinds.join(", ")
            )
        };
        let scenario = Self {
            name: name.to_owned(),
            steps,
            plan: None,
            load_balanced: name.ends_with('*'),
            sharded: false,
        };
        let setup = scenario.setup();
        if setup.small_volumes && setup.faulty_disks {
            bail!("invalid scenario {name:?}: it needs both small volumes and faulty disks");
        }
        Ok(scenario)
    }

    /// Returns the steps and options in the format that [`Self::named`] parses.
    fn to_spec(&self) -> String {
        let steps: Vec<_> = self.steps.iter().map(Step::to_string).collect();
        let prefix = if self.sharded { GROUPS_PREFIX } else { "" };
        let suffix = if self.load_balanced { "*" } else { "" };
        format!("{prefix}{}{suffix}", steps.join(","))
    }

    /// Generates a scenario of `step_count` random pairs of faults. Its name lists the steps, so
    /// that it can be repeated by name.
    pub fn random(step_count: usize, random: &mut StdRng) -> Self {
        let nestable: Vec<NemesisKind> = NEMESIS_KINDS
            .iter()
            .copied()
            .filter(|kind| kind.nestable)
            .collect();
        let mut scenario = Self {
            name: String::new(),
            steps: Vec::new(),
            plan: None,
            load_balanced: random.random_bool(0.3),
            sharded: random.random_bool(0.2),
        };
        while scenario.steps.len() < step_count {
            let outer = NEMESIS_KINDS[random.random_range(0..NEMESIS_KINDS.len())];
            let inner = nestable[random.random_range(0..nestable.len())];
            // The outer fault must last, or it would be over before the inner one begins.
            let has_duration = !(outer.create)().duration().is_zero();
            // A data directory cannot be on both a small volume and a faulty disk.
            let setup = scenario.setup().union(outer.setup);
            let storage_is_compatible = !(setup.small_volumes && setup.faulty_disks);
            let kill_is_allowed = !(outer.unkillable && inner.kills);
            // After all nodes were down, cluster time is set from the wall clocks (design 4).
            // Nothing is guaranteed if those are wrong, so clock faults are not paired with kills.
            let clocks_are_safe = !(outer.setup.fake_clocks && inner.kills);
            if has_duration
                && storage_is_compatible
                && kill_is_allowed
                && clocks_are_safe
                && !outer.outage
                && !outer.lasting
                && outer.name != inner.name
            {
                scenario.steps.push(Step {
                    outer,
                    inner: Some(inner),
                });
            }
        }
        scenario.name = scenario.to_spec();
        scenario
    }

    /// Returns the environment that the scenario and its nemeses need.
    pub fn setup(&self) -> Setup {
        let kinds = self
            .steps
            .iter()
            .flat_map(|step| [Some(step.outer), step.inner])
            .flatten();
        let base = Setup {
            load_balanced: self.load_balanced,
            sharded: self.sharded,
            faulty_disks: self.plan == Some(Plan::Churn)
                || (self.plan == Some(Plan::Random) && !self.sharded),
            five_nodes: self.plan == Some(Plan::Churn),
            ..Setup::default()
        };
        kinds.fold(base, |setup, kind| setup.union(kind.setup))
    }

    fn from_table_row((name, steps): &(&str, &str)) -> Option<Self> {
        Some(Self {
            name: name.trim_end_matches('*').to_owned(),
            steps: steps.split(' ').map(parse_step).collect::<Option<_>>()?,
            plan: None,
            load_balanced: name.ends_with('*'),
            sharded: false,
        })
    }
}

fn parse_step(text: &str) -> Option<Step> {
    match text.split_once('+') {
        None => NemesisKind::named(text).map(Step::from),
        Some((outer, inner)) => Some(Step {
            outer: NemesisKind::named(outer)?,
            inner: Some(NemesisKind::named(inner)?),
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn the_fixed_scenarios_cover_every_nemesis() {
        let covered: BTreeSet<&str> = Scenario::fixed()
            .iter()
            .flat_map(|scenario| scenario.steps.iter().map(|step| step.outer.name))
            .collect();
        let all: BTreeSet<&str> = NEMESIS_KINDS.iter().map(|kind| kind.name).collect();
        assert_eq!(covered, all);
        assert_eq!(Scenario::fixed().len(), FIXED_SCENARIOS.len());
        assert_eq!(Scenario::short().len(), SHORT_SCENARIOS.len());
    }

    #[test]
    fn the_same_seed_generates_the_same_scenario() {
        let generate = |seed| {
            let mut random = StdRng::seed_from_u64(seed);
            Scenario::random(20, &mut random).name
        };
        assert_eq!(generate(4_711), generate(4_711));
        assert_ne!(generate(4_711), generate(4_712));
    }

    #[test]
    fn a_scenario_can_be_parsed_from_its_spec() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut balanced, mut groups) = (0, 0);
        for _ in 0..50 {
            let generated = Scenario::random(3, &mut random);
            let parsed = Scenario::named(&generated.name).unwrap();
            assert_eq!(parsed.name, generated.name);
            assert_eq!(parsed.to_spec(), generated.name);
            assert_eq!(
                parsed.load_balanced, generated.load_balanced,
                "{}",
                generated.name
            );
            assert_eq!(parsed.sharded, generated.sharded, "{}", generated.name);
            balanced += usize::from(parsed.load_balanced);
            groups += usize::from(parsed.sharded);
        }
        assert!((1..50).contains(&balanced), "{balanced} of 50 balanced");
        assert!((1..50).contains(&groups), "{groups} of 50 of two groups");

        for scenario in Scenario::fixed().into_iter().chain(Scenario::short()) {
            let parsed = Scenario::named(&scenario.to_spec()).unwrap();
            assert_eq!(parsed.to_spec(), scenario.to_spec(), "{}", scenario.name);
        }
    }

    #[test]
    fn any_scenario_can_run_with_two_groups() {
        for name in ["kills", "short-silence", "kill-leader+bridge,drain*"] {
            let unsharded = Scenario::named(name).unwrap();
            let sharded = Scenario::named(&format!("{GROUPS_PREFIX}{name}")).unwrap();
            assert!(
                sharded.setup().sharded && !unsharded.setup().sharded,
                "{name}"
            );
            assert_eq!(
                sharded.to_spec(),
                format!("{GROUPS_PREFIX}{}", unsharded.to_spec())
            );
        }
        assert!(Scenario::named("groups").unwrap().setup().sharded);
    }

    #[test]
    fn an_unknown_scenario_is_rejected_with_the_valid_names() {
        for name in [
            "pairs-1",
            "",
            "kill-leader,",
            "kill-leader+",
            "bridge+kill-leader+bridge",
        ] {
            let error = Scenario::named(name).err().expect(name).to_string();
            assert!(
                error.contains(&format!("{name:?}; expected one of kills,")),
                "{error}"
            );
        }
    }

    #[test]
    fn random_pairs_kill_no_node_during_a_sync_hang_or_clock_fault() {
        let killing_kinds: Vec<_> = NEMESIS_KINDS
            .iter()
            .filter(|kind| kind.nestable && kind.kills)
            .collect();
        assert_eq!(
            killing_kinds.len(),
            4,
            "the number of nestable nemeses that kill"
        );
        let mut clock_faults = 0;
        for seed in 0..100 {
            let mut random = StdRng::seed_from_u64(seed);
            for step in Scenario::random(20, &mut random).steps {
                let inner = step.inner.unwrap();
                let pair = format!("seed {seed}: {}+{}", step.outer.name, inner.name);
                assert!(!(step.outer.unkillable && inner.kills), "{pair}");
                assert!(!(step.outer.setup.fake_clocks && inner.kills), "{pair}");
                clock_faults += usize::from(step.outer.setup.fake_clocks);
            }
        }
        assert!(
            clock_faults > 0,
            "clock faults are still paired with other faults"
        );
    }
}
