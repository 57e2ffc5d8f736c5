//! Reads `tests/tiers.toml`, and assigns each test to exactly one tier.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use serde::Deserialize;

/// The names of all tiers. A test that no group names is in the first.
pub(super) const TIERS: [&str; 5] = ["main", "compat", "upgrade", "faults", "nightly"];

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Tiers {
    pub(super) requirements: BTreeMap<String, Requirement>,
    pub(super) groups: Vec<Group>,
}

/// A prerequisite of some tests, such as root access, that a machine or checkout may lack.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Requirement {
    /// Completes the sentence "These tests …".
    pub(super) reason: String,
    /// A shell command that succeeds if the requirement is met.
    pub(super) probe: String,
    /// A shell command that runs before the tests, so that it does not compete with them.
    pub(super) setup: Option<String>,
}

/// Tests with the same tier and requirements.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Group {
    pub(super) tier: String,
    #[serde(default)]
    pub(super) requires: Vec<String>,
    tests: Vec<String>,
}

/// A test as nextest names it.
#[derive(Debug)]
pub(super) struct Test {
    pub(super) binary: String,
    pub(super) name: String,
}

impl Tiers {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let tiers: Self = toml::from_str(text)?;
        for group in &tiers.groups {
            check_tier(&group.tier)?;
            for name in &group.requires {
                ensure!(
                    tiers.requirements.contains_key(name),
                    "unknown requirement '{name}'"
                );
            }
        }
        Ok(tiers)
    }

    /// Returns the index of each test's group, if it has one. Fails if a pattern is stale or
    /// overlaps another.
    pub(super) fn assign(&self, tests: &[Test]) -> Result<Vec<Option<usize>>> {
        let mut assigned = vec![None; tests.len()];
        for (index, group) in self.groups.iter().enumerate() {
            for pattern in &group.tests {
                let (binary, prefix) = split_pattern(pattern);
                let mut is_used = false;
                for (test, slot) in tests.iter().zip(&mut assigned) {
                    if test.binary == binary && test.name.starts_with(prefix) {
                        is_used = true;
                        if slot.replace(index).is_some() {
                            bail!("two patterns match {binary} {}", test.name);
                        }
                    }
                }
                ensure!(is_used, "'{pattern}' matches no test");
            }
        }
        Ok(assigned)
    }

    /// Returns the tier of a group, or the default tier for `None`.
    pub(super) fn tier_of(&self, group: Option<usize>) -> &str {
        group.map_or(TIERS[0], |index| &self.groups[index].tier)
    }

    /// Builds the nextest filterset for the groups that `runs` accepts. `None` stands for the tests
    /// that are in no group.
    pub(super) fn filter(&self, runs: impl Fn(Option<usize>) -> bool) -> String {
        let includes_rest = runs(None);
        let exceptions: String = (0..self.groups.len())
            .filter(|index| runs(Some(*index)) != includes_rest)
            .flat_map(|index| &self.groups[index].tests)
            .map(|pattern| {
                let (binary, prefix) = split_pattern(pattern);
                format!(" | (binary_id(={binary}) & test(#{prefix}*))")
            })
            .collect();
        let negation = if includes_rest { "not " } else { "" };
        format!("{negation}(none(){exceptions})")
    }
}

pub(super) fn check_tier(name: &str) -> Result<()> {
    ensure!(
        TIERS.contains(&name),
        "unknown tier '{name}'; the tiers are {}",
        TIERS.join(", ")
    );
    Ok(())
}

/// Splits a pattern into the ID of a test binary and a prefix of test names, which may be empty.
fn split_pattern(pattern: &str) -> (&str, &str) {
    pattern.split_once(' ').unwrap_or((pattern, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tiers(patterns: &str) -> Tiers {
        let text = format!("[requirements]\n[[groups]]\ntier = 'faults'\ntests = [{patterns}]");
        Tiers::parse(&text).expect("a valid file")
    }

    fn assign(patterns: &str) -> Result<Vec<Option<usize>>> {
        let tests = [("a", "disk::full"), ("a", "put"), ("b", "disk::full")];
        let tests = tests.map(|(binary, name)| Test {
            binary: binary.to_owned(),
            name: name.to_owned(),
        });
        tiers(patterns).assign(&tests)
    }

    #[test]
    fn a_pattern_selects_a_binary_or_a_prefix_in_it() {
        assert_eq!(assign("'a disk::'").unwrap(), [Some(0), None, None]);
        assert_eq!(assign("'a'").unwrap(), [Some(0), Some(0), None]);
    }

    #[test]
    fn stale_and_overlapping_patterns_are_refused() {
        let error = |patterns| assign(patterns).unwrap_err().to_string();
        assert_eq!(error("'a full'"), "'a full' matches no test");
        assert_eq!(error("'a', 'a put'"), "two patterns match a put");
    }

    #[test]
    fn the_filter_lists_what_differs_from_the_unnamed_tests() {
        let tiers = tiers("'a disk::'");
        let group = "(none() | (binary_id(=a) & test(#disk::*)))";
        assert_eq!(tiers.filter(|group| group.is_some()), group);
        assert_eq!(
            tiers.filter(|group| group.is_none()),
            format!("not {group}")
        );
        assert_eq!(tiers.filter(|_| true), "not (none())");
    }
}
