//! Reads `tests/tiers.toml`, and assigns each test to exactly one tier.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

/// The names of all tiers. A test that is in no group belongs to `main`.
pub(super) const TIERS: [&str; 6] = ["main", "long", "compat", "upgrade", "faults", "nightly"];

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
    #[serde(default)]
    tests: Vec<String>,
    /// Packages whose tests belong to this group, unless a pattern of another group matches them.
    #[serde(default)]
    packages: Vec<String>,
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
            for pattern in &group.tests {
                let (_, module) = split_pattern(pattern);
                ensure!(
                    module.is_empty() || is_module_path(module),
                    "'{pattern}' does not end in '::'; move its tests into a module, and name that"
                );
            }
        }
        Ok(tiers)
    }

    /// Adds a group for the last release in `table`, the text of `tests/releases.txt`, to the tier
    /// `upgrade`. It has the process tests in the modules named `release_COMMIT`.
    pub(super) fn add_previous_release(&mut self, table: &str) -> Result<()> {
        let row = table.lines().last().unwrap_or_default();
        let commit = row.split_whitespace().nth(1);
        let commit = commit.with_context(|| format!("'{row}' has no commit"))?;
        let name = format!("release-{commit}");
        let requirement = Requirement {
            reason: format!(
                "need commit {commit}; in a shallow clone, run `git fetch --unshallow`"
            ),
            probe: format!("git cat-file -e {commit}^{{commit}}"),
            setup: Some(format!("sh tests/scripts/old.sh {commit}")),
        };
        self.requirements.insert(name.clone(), requirement);
        self.groups.push(Group {
            tier: "upgrade".to_owned(),
            requires: vec![name],
            tests: vec![format!("trellis-tests::e2e *::release_{commit}::")],
            packages: Vec::new(),
        });
        Ok(())
    }

    /// Returns the packages that need not be built, because no tier that `is_selected` accepts has
    /// a test in them.
    pub(super) fn unused_packages(&self, is_selected: impl Fn(&str) -> bool) -> Vec<&str> {
        let (selected, others): (Vec<_>, Vec<_>) = self
            .groups
            .iter()
            .partition(|group| is_selected(&group.tier));
        let patterns = selected.iter().flat_map(|group| &group.tests);
        let used: Vec<_> = patterns.map(|it| package_of(split_pattern(it).0)).collect();
        let candidates = others.iter().flat_map(|group| &group.packages);
        candidates
            .map(String::as_str)
            .filter(|package| !used.contains(package))
            .collect()
    }

    /// Returns the index of each test's group, if it has one. `unlisted` names the packages whose
    /// tests are missing from `tests`. Fails if a pattern is stale, or if two match a test and
    /// neither is inside the other.
    pub(super) fn assign(&self, tests: &[Test], unlisted: &[&str]) -> Result<Vec<Option<usize>>> {
        let mut assigned = vec![None; tests.len()];
        for (index, pattern) in self.patterns() {
            let inner: Vec<_> = self.patterns_inside(pattern).collect();
            let mut is_used = unlisted.contains(&package_of(split_pattern(pattern).0));
            for (test, slot) in tests.iter().zip(&mut assigned) {
                if test.matches(pattern) && !inner.iter().any(|inner| test.matches(inner)) {
                    is_used = true;
                    if slot.replace(index).is_some() {
                        bail!("two patterns match {} {}", test.binary, test.name);
                    }
                }
            }
            ensure!(is_used, "'{pattern}' matches no test");
        }
        for (test, slot) in tests.iter().zip(&mut assigned) {
            let package = package_of(&test.binary);
            let has_package = |group: &Group| group.packages.iter().any(|it| it == package);
            *slot = slot.or_else(|| self.groups.iter().position(has_package));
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
        let (mut named, mut other_named) = (String::new(), String::new());
        let mut exceptional_packages = String::new();
        for (index, group) in self.groups.iter().enumerate() {
            let is_run = runs(Some(index));
            for pattern in &group.tests {
                let union = if is_run { &mut named } else { &mut other_named };
                *union += &format!(" | {}", filterset_of(pattern));
                for inner in self.patterns_inside(pattern) {
                    *union += &format!(" - {}", filterset_of(inner));
                }
            }
            for package in group.packages.iter().filter(|_| is_run != runs(None)) {
                exceptional_packages += &format!(" | package(={package})");
            }
        }
        let negation = if runs(None) { "not " } else { "" };
        let unnamed = format!("{negation}(none(){exceptional_packages})");
        format!("(none(){named}) | ({unnamed} & not (none(){other_named}))")
    }

    /// Returns all patterns, each with the index of its group.
    fn patterns(&self) -> impl Iterator<Item = (usize, &str)> {
        let groups = self.groups.iter().enumerate();
        groups.flat_map(|(index, group)| group.tests.iter().map(move |it| (index, it.as_str())))
    }

    /// Returns the patterns that name a module inside `outer`. They take precedence over it.
    fn patterns_inside(&self, outer: &str) -> impl Iterator<Item = &str> {
        let (outer_binary, outer_module) = split_pattern(outer);
        let patterns = self.patterns().map(|(_, pattern)| pattern);
        patterns.filter(move |pattern| {
            let (binary, module) = split_pattern(pattern);
            binary == outer_binary && module != outer_module && module.starts_with(outer_module)
        })
    }
}

impl Test {
    fn matches(&self, pattern: &str) -> bool {
        let (binary, module) = split_pattern(pattern);
        self.binary == binary && has_prefix(&self.name, module)
    }
}

fn filterset_of(pattern: &str) -> String {
    let (binary, module) = split_pattern(pattern);
    format!("(binary_id(={binary}) & test(#{module}*))")
}

/// Whether `text` is the path of a module, followed by `::`.
pub(super) fn is_module_path(text: &str) -> bool {
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || matches!(char, '_' | ':');
    text.ends_with("::") && text.chars().all(is_allowed)
}

/// Returns the package of a test binary, whose ID is `PACKAGE` or `PACKAGE::NAME`.
fn package_of(binary: &str) -> &str {
    binary
        .split_once("::")
        .map_or(binary, |(package, _)| package)
}

pub(super) fn check_tier(name: &str) -> Result<()> {
    ensure!(
        TIERS.contains(&name),
        "unknown tier '{name}'; the tiers are {}",
        TIERS.join(", ")
    );
    Ok(())
}

/// Splits a pattern into the ID of a test binary and the path of a module, which may be empty.
fn split_pattern(pattern: &str) -> (&str, &str) {
    pattern.split_once(' ').unwrap_or((pattern, ""))
}

/// Matches like nextest's glob `PREFIX*`, in which a leading `*` stands for any text.
fn has_prefix(name: &str, prefix: &str) -> bool {
    match prefix.strip_prefix('*') {
        Some(part) => name.contains(part),
        None => name.starts_with(prefix),
    }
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
        tiers(patterns).assign(&tests, &[])
    }

    #[test]
    fn a_pattern_selects_a_binary_or_a_module_in_it() {
        assert_eq!(assign("'a disk::'").unwrap(), [Some(0), None, None]);
        assert_eq!(assign("'a'").unwrap(), [Some(0), Some(0), None]);
    }

    #[test]
    fn stale_and_overlapping_patterns_are_refused() {
        let error = |patterns| assign(patterns).unwrap_err().to_string();
        assert_eq!(error("'a full::'"), "'a full::' matches no test");
        assert_eq!(error("'b', 'b disk::'"), "'b' matches no test");
        assert_eq!(error("'a', 'a'"), "two patterns match a disk::full");
    }

    #[test]
    fn a_pattern_cannot_depend_on_the_wording_of_a_test() {
        let text = "requirements = {}\ngroups = [{ tier = 'long', tests = ['a disk::the_'] }]";
        let error = Tiers::parse(text).unwrap_err().to_string();
        assert!(
            error.starts_with("'a disk::the_' does not end in '::'"),
            "{error}"
        );
    }

    #[test]
    fn the_innermost_module_decides() {
        let text = "requirements = {}\ngroups = [
            { tier = 'nightly', tests = ['a disk::nightly::'] },
            { tier = 'faults', tests = ['a disk::'] },
        ]";
        let tiers = Tiers::parse(text).expect("a valid file");
        let tests = ["disk::full", "disk::nightly::full"].map(|name| Test {
            binary: "a".to_owned(),
            name: name.to_owned(),
        });
        assert_eq!(tiers.assign(&tests, &[]).unwrap(), [Some(1), Some(0)]);
        let disk = "(binary_id(=a) & test(#disk::*))";
        let nightly = "(binary_id(=a) & test(#disk::nightly::*))";
        assert_eq!(
            tiers.filter(|group| group == Some(1)),
            format!("(none() | {disk} - {nightly}) | ((none()) & not (none() | {nightly}))")
        );
    }

    #[test]
    fn the_tests_of_the_last_release_are_in_upgrade() {
        let mut tiers = tiers("");
        let table = "# version commit\n0.1.0  aaa  3  2\n0.2.0  bbb  4  3\n";
        tiers.add_previous_release(table).expect("a valid table");
        let names = ["a::b::release_bbb::runs", "a::put"];
        let tests = names.map(|name| Test {
            binary: "trellis-tests::e2e".to_owned(),
            name: name.to_owned(),
        });
        let groups = tiers.assign(&tests, &[]).expect("no stale pattern");
        let assigned: Vec<_> = groups.iter().map(|group| tiers.tier_of(*group)).collect();
        assert_eq!(assigned, ["upgrade", "main"]);
        let setup = tiers.requirements["release-bbb"].setup.as_deref();
        assert_eq!(setup, Some("sh tests/scripts/old.sh bbb"));
        assert!(tiers.assign(&tests[1..], &[]).is_err());
    }

    /// Returns tiers in which the packages `a` and `b` belong to `long`. Patterns move one test of
    /// `a` to `main`, and the disk tests of `b` to `faults`.
    fn tiers_by_package() -> Tiers {
        let text = "requirements = {}\ngroups = [
            { tier = 'long', packages = ['a', 'b'] },
            { tier = 'main', tests = ['a::e2e smoke::'] },
            { tier = 'faults', tests = ['b disk::'] },
        ]";
        Tiers::parse(text).expect("a valid file")
    }

    #[test]
    fn a_pattern_takes_precedence_over_a_package() {
        let tests = [("a::e2e", "smoke::put"), ("a::e2e", "kick"), ("c", "put")];
        let tests = tests.map(|(binary, name)| Test {
            binary: binary.to_owned(),
            name: name.to_owned(),
        });
        let tiers = tiers_by_package();
        assert_eq!(
            tiers.assign(&tests, &["b"]).unwrap(),
            [Some(1), Some(0), None]
        );
        assert!(tiers.assign(&tests, &[]).is_err());
    }

    #[test]
    fn a_package_is_built_only_if_a_selected_tier_has_tests_in_it() {
        let tiers = tiers_by_package();
        assert_eq!(tiers.unused_packages(|tier| tier == "main"), ["b"]);
        assert_eq!(tiers.unused_packages(|tier| tier == "faults"), ["a"]);
        assert!(tiers.unused_packages(|tier| tier == "long").is_empty());
    }

    #[test]
    fn the_filter_selects_named_tests_and_then_whole_packages() {
        let tiers = tiers_by_package();
        let put = " | (binary_id(=a::e2e) & test(#smoke::*))";
        let disk = " | (binary_id(=b) & test(#disk::*))";
        let packages = "(none() | package(=a) | package(=b))";
        assert_eq!(
            tiers.filter(|group| tiers.tier_of(group) == "main"),
            format!("(none(){put}) | (not {packages} & not (none(){disk}))")
        );
        assert_eq!(
            tiers.filter(|group| tiers.tier_of(group) == "long"),
            format!("(none()) | ({packages} & not (none(){put}{disk}))")
        );
    }
}
