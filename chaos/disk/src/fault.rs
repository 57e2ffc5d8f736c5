//! Fault rules, which select file system operations and specify how they fail.

use std::{fmt, str::FromStr, time::Duration};

use fuser::Errno;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::Serialize;

/// The upper limit on the duration of a `delay` or `hang` rule.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// A class of file system operations that a rule can match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reading from a file.
    Read,
    /// Writing to a file or setting its size.
    Write,
    /// `fsync` or `fdatasync` of a file or directory.
    Sync,
    /// Creating a file, directory or hard link, or renaming one.
    Create,
    /// Opening an existing file.
    Open,
}

/// What a rule does to a matching operation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Effect {
    /// The operation returns this error and changes nothing.
    Fail(Errno),
    /// A read, write, sync or creation waits this long and then proceeds normally. Opening a file
    /// and setting its size are not delayed.
    Delay(Duration),
    /// A write or sync takes this many times as long as usual.
    Slow(u32),
    /// A sync reports success but makes nothing durable.
    Lie,
    /// A write reports success but leaves the old contents in place.
    Lose,
    /// A write lands 4,096 bytes after its requested offset.
    Misdirect,
    /// A write stores only the first half of its data and returns that length.
    Short,
}

/// Selects operations and applies an [`Effect`] to them.
///
/// The text form is `OPERATION EFFECT [path=PATTERN] [after=N] [times=N] [chance=PERMILLE]
/// [seed=N]`.
#[derive(Debug)]
pub struct Rule {
    /// `None` matches all operations.
    operation: Option<Operation>,
    effect: Effect,
    /// A pattern for the path relative to the mount point. `*` matches any sequence of characters.
    path: String,
    /// The number of matching operations to let pass before the rule takes effect.
    skip_count: u64,
    /// The maximum number of operations to affect. `None` means no limit.
    hits_max: Option<u64>,
    /// The probability that a matching operation is affected, in thousandths.
    permille: u32,
    random: StdRng,
    match_count: u64,
    hits: u64,
}

/// The combined effects of all rules that one operation triggered.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Effects {
    /// The error that the operation returns.
    pub error: Option<Errno>,
    /// How long the operation waits, and the number of the rule. Removing that rule ends the wait.
    pub delay: Option<(Duration, u64)>,
    /// The factor by which the operation's duration is multiplied.
    pub slow_factor: Option<u32>,
    /// Set by [`Effect::Lie`].
    pub ignore_sync: bool,
    /// Set by [`Effect::Lose`].
    pub lose_write: bool,
    /// Set by [`Effect::Misdirect`].
    pub misdirect_write: bool,
    /// Set by [`Effect::Short`].
    pub short_write: bool,
}

/// How often one rule has triggered, as reported by the command `counters`.
#[derive(Clone, Debug, Serialize)]
pub struct RuleHits {
    /// The rule's number.
    pub rule: u64,
    /// The rule's operation, effect and path pattern, as text.
    #[serde(rename = "what")]
    pub description: String,
    /// The number of operations that the rule has affected.
    pub hits: u64,
}

/// The active rules, each with the number that identifies it in commands.
#[derive(Debug, Default)]
pub struct Rules {
    rules: Vec<(u64, Rule)>,
    last_number: u64,
}

impl Rules {
    /// Activates a rule and returns its number.
    pub fn add(&mut self, rule: Rule) -> u64 {
        self.last_number += 1;
        self.rules.push((self.last_number, rule));
        self.last_number
    }

    /// Removes the rule with this number, or all rules if it is `None`. Returns how many were
    /// removed.
    pub fn remove(&mut self, number: Option<u64>) -> usize {
        let count_before = self.rules.len();
        self.rules
            .retain(|(rule, _)| number.is_some_and(|number| number != *rule));
        count_before - self.rules.len()
    }

    /// Returns whether the rule with this number is still active.
    pub fn contains(&self, number: u64) -> bool {
        self.rules.iter().any(|(rule, _)| *rule == number)
    }

    /// Returns whether there are no rules, in which case the caller can skip computing the path.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Counts the operation against every rule, and combines the effects of those that trigger.
    pub fn evaluate(&mut self, operation: Operation, path: &str) -> Effects {
        let mut effects = Effects::default();
        for (number, rule) in &mut self.rules {
            if !rule.triggers(operation, path) {
                continue;
            }
            match rule.effect {
                Effect::Fail(errno) => effects.error = Some(errno),
                Effect::Delay(duration) => effects.delay = Some((duration, *number)),
                Effect::Slow(factor) => effects.slow_factor = Some(factor),
                Effect::Lie => effects.ignore_sync = true,
                Effect::Lose => effects.lose_write = true,
                Effect::Misdirect => effects.misdirect_write = true,
                Effect::Short => effects.short_write = true,
            }
        }
        effects
    }

    /// Returns the hit count of each active rule.
    pub fn hits(&self) -> Vec<RuleHits> {
        let hits = self.rules.iter().map(|(number, rule)| RuleHits {
            rule: *number,
            description: rule.to_string(),
            hits: rule.hits,
        });
        hits.collect()
    }
}

impl Rule {
    /// Updates the rule's counts for one operation, and returns whether the rule affects it.
    fn triggers(&mut self, operation: Operation, path: &str) -> bool {
        if self.operation.is_some_and(|expected| expected != operation)
            || !glob_matches(&self.path, path)
        {
            return false;
        }
        if self.hits_max.is_some_and(|hits_max| self.hits >= hits_max) {
            return false;
        }
        self.match_count += 1;
        if self.match_count <= self.skip_count
            || (self.permille < 1_000 && self.random.random_range(0..1_000) >= self.permille)
        {
            return false;
        }
        self.hits += 1;
        true
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.operation {
            None => write!(f, "any")?,
            Some(operation) => {
                write!(f, "{}", format!("{operation:?}").to_lowercase())?;
            }
        }
        match self.effect {
            Effect::Fail(errno) => write!(f, " fail {}", errno_name(errno))?,
            Effect::Delay(duration) => write!(f, " delay {}", duration.as_millis())?,
            Effect::Slow(factor) => write!(f, " slow {factor}")?,
            Effect::Lie => write!(f, " lie")?,
            Effect::Lose => write!(f, " lose")?,
            Effect::Misdirect => write!(f, " misdirect")?,
            Effect::Short => write!(f, " short")?,
        }
        write!(f, " path={}", self.path)
    }
}

/// The errors that a `fail` rule can inject.
const ERRNO_NAMES: [(&str, Errno); 4] = [
    ("EIO", Errno::EIO),
    ("ENOSPC", Errno::ENOSPC),
    ("EROFS", Errno::EROFS),
    ("EDQUOT", Errno::EDQUOT),
];

fn errno_name(errno: Errno) -> String {
    let entry = ERRNO_NAMES
        .iter()
        .find(|(_, candidate)| *candidate == errno);
    entry.map_or_else(|| errno.code().to_string(), |(name, _)| (*name).to_owned())
}

impl FromStr for Rule {
    type Err = String;

    fn from_str(words: &str) -> Result<Self, String> {
        let mut words = words.split_whitespace();
        let operation = match words.next().unwrap_or_default() {
            "read" => Some(Operation::Read),
            "write" => Some(Operation::Write),
            "sync" => Some(Operation::Sync),
            "create" => Some(Operation::Create),
            "open" => Some(Operation::Open),
            "any" => None,
            other => {
                return Err(format!(
                    "unknown operation {other:?}; expected one of read, write, sync, create, open, any"
                ));
            }
        };
        let effect = parse_effect(&mut words)?;
        let required_operation = match effect {
            Effect::Lie => Some(Operation::Sync),
            Effect::Lose | Effect::Misdirect | Effect::Short => Some(Operation::Write),
            _ => None,
        };
        if required_operation.is_some() && operation != required_operation {
            return Err(format!(
                "the effect {effect:?} does not apply to the operation {operation:?}"
            ));
        }
        let mut rule = Self {
            operation,
            effect,
            path: "*".to_owned(),
            skip_count: 0,
            hits_max: None,
            permille: 1_000,
            random: StdRng::seed_from_u64(1),
            match_count: 0,
            hits: 0,
        };
        for word in words {
            match word.split_once('=') {
                Some(("path", pattern)) => rule.path = pattern.to_owned(),
                Some(("after", n)) => rule.skip_count = parse_number(n)?,
                Some(("times", n)) => rule.hits_max = Some(parse_number(n)?),
                Some(("chance", n)) => rule.permille = parse_number(n)?,
                Some(("seed", n)) => rule.random = StdRng::seed_from_u64(parse_number(n)?),
                _ => {
                    return Err(format!(
                        "unknown option {word:?}; expected one of path=, after=, times=, chance=, seed="
                    ));
                }
            }
        }
        Ok(rule)
    }
}

fn parse_effect<'a>(words: &mut impl Iterator<Item = &'a str>) -> Result<Effect, String> {
    let name = words.next().unwrap_or_default();
    let mut argument = || words.next().unwrap_or_default();
    let capped_delay = |duration: Duration| Effect::Delay(duration.min(WAIT_MAX));
    Ok(match name {
        "fail" => {
            let error_name = argument();
            let entry = ERRNO_NAMES.iter().find(|(name, _)| *name == error_name);
            let (_, errno) = entry.ok_or_else(|| {
                format!("unknown error {error_name:?}; expected one of EIO, ENOSPC, EROFS, EDQUOT")
            })?;
            Effect::Fail(*errno)
        }
        "delay" => capped_delay(Duration::from_millis(parse_number(argument())?)),
        "hang" => capped_delay(Duration::from_secs(parse_number(argument())?)),
        "slow" => Effect::Slow(parse_number(argument())?),
        "lie" => Effect::Lie,
        "lose" => Effect::Lose,
        "misdirect" => Effect::Misdirect,
        "short" => Effect::Short,
        other => {
            return Err(format!(
                "unknown effect {other:?}; expected one of fail ERROR, delay MS, hang SECONDS, slow FACTOR, lie, lose, misdirect, short"
            ));
        }
    })
}

fn parse_number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_| format!("{text:?} is not a number"))
}

/// Returns whether `text` matches `pattern`, in which `*` is the only wildcard.
fn glob_matches(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((prefix, rest)) => text.strip_prefix(prefix).is_some_and(|remainder| {
            (0..=remainder.len()).any(|offset| suffix_matches(rest, remainder, offset))
        }),
    }
}

fn suffix_matches(pattern: &str, text: &str, offset: usize) -> bool {
    text.get(offset..)
        .is_some_and(|rest| glob_matches(pattern, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_rules(words: &[&str]) -> Rules {
        let mut rules = Rules::default();
        for words in words {
            rules.add(words.parse().expect("the rule is valid"));
        }
        rules
    }

    #[test]
    fn a_star_matches_any_characters() {
        for (pattern, text, expected) in [
            ("*", "log/1.log", true),
            ("log/*", "log/1.log", true),
            ("log/*", "state/log/1", false),
            ("log/*.log", "log/MANIFEST-1", false),
            ("*.log", "log/1.log", true),
            ("FORMAT", "FORMAT", true),
            ("FORMAT", "FORMAT.new", false),
        ] {
            assert_eq!(glob_matches(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn after_and_times_select_a_single_operation() {
        let mut rules = parse_rules(&["sync fail EIO path=log/* after=1 times=1"]);
        let mut fails = |operation, path| rules.evaluate(operation, path).error.is_some();
        assert!(
            !fails(Operation::Write, "log/1.log"),
            "a write is not a sync"
        );
        assert!(
            !fails(Operation::Sync, "state/1.sst"),
            "the path does not match"
        );
        assert!(
            !fails(Operation::Sync, "log/1.log"),
            "the first match is skipped"
        );
        assert!(fails(Operation::Sync, "log/1.log"));
        assert!(
            !fails(Operation::Sync, "log/1.log"),
            "the rule triggers only once"
        );
        assert_eq!(rules.hits()[0].hits, 1);
    }

    #[test]
    fn the_same_seed_affects_the_same_operations() {
        let ignored_syncs = |seed: u64| {
            let mut rules = parse_rules(&[&format!("sync lie chance=300 seed={seed}")]);
            let results = (0..200).map(|_| rules.evaluate(Operation::Sync, "x").ignore_sync);
            results.collect::<Vec<_>>()
        };
        assert_eq!(ignored_syncs(7), ignored_syncs(7));
        assert_ne!(ignored_syncs(7), ignored_syncs(8));
        let count = ignored_syncs(7).iter().filter(|ignored| **ignored).count();
        assert!((20..120).contains(&count), "{count} of 200 at 300 ‰");
    }

    #[test]
    fn a_parse_error_names_the_invalid_word() {
        for (spec, expected) in [
            ("fsync fail EIO", "operation \"fsync\""),
            ("sync fail EPERM", "error \"EPERM\""),
            ("sync lose", "Lose"),
            ("write delay soon", "\"soon\" is not a number"),
            ("write lose where=x", "\"where=x\""),
        ] {
            let error = spec.parse::<Rule>().expect_err(spec);
            assert!(error.contains(expected), "{error}");
        }
    }
}
