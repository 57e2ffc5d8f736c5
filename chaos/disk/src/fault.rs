//! What is to go wrong: rules, and what they say of one operation.

use std::{fmt, str::FromStr, time::Duration};

use fuser::Errno;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::Serialize;

/// Longest that anything is made to wait.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// What a process asks of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Bytes of a file.
    Read,
    /// The same, the other way.
    Write,
    /// fsync and fdatasync, of files and folders.
    Sync,
    /// A new file, folder or name; also a rename.
    Create,
    /// Opening what is there.
    Open,
}

/// What is done to an operation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Effect {
    /// It fails and does nothing.
    Fail(Errno),
    /// It takes so long, and then does what it should.
    Delay(Duration),
    /// It takes so many times as long as it did.
    Slow(u32),
    /// A sync that says yes and makes nothing durable.
    Lie,
    /// A write that says yes and does nothing: what was there before stays.
    Lose,
    /// A write that lands one page further on.
    Misdirect,
    /// A write of which half is done, and says so.
    Short,
}

/// A rule: which operations, and what becomes of them.
///
/// In words: `OPERATION EFFECT [path=PATTERN] [after=N] [times=N] [chance=PERMILLE] [seed=N]`.
#[derive(Debug)]
pub struct Rule {
    operation: Option<Operation>,
    effect: Effect,
    /// `*` stands for any run of characters.
    path: String,
    /// So many that match are left alone first.
    skip_count: u64,
    /// And so many are not, if it ends at all.
    hits_max: Option<u64>,
    /// Out of a thousand.
    permille: u32,
    random: StdRng,
    match_count: u64,
    hits: u64,
}

/// What the rules say of one operation.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Effects {
    /// It fails.
    pub error: Option<Errno>,
    /// It waits; for as long as this rule is there.
    pub delay: Option<(Duration, u64)>,
    /// Its own time counts so many times.
    pub slow_factor: Option<u32>,
    /// [`Effect::Lie`].
    pub ignore_sync: bool,
    /// [`Effect::Lose`].
    pub lose_write: bool,
    /// [`Effect::Misdirect`].
    pub misdirect_write: bool,
    /// [`Effect::Short`].
    pub short_write: bool,
}

/// How often a rule did something.
#[derive(Clone, Debug, Serialize)]
pub struct RuleHits {
    /// Its number.
    pub rule: u64,
    /// In words.
    pub what: String,
    /// How often.
    pub hits: u64,
}

/// The rules in force.
#[derive(Debug, Default)]
pub struct Rules {
    rules: Vec<(u64, Rule)>,
    last_number: u64,
}

impl Rules {
    /// Puts a rule in force and returns its number.
    pub fn add(&mut self, rule: Rule) -> u64 {
        self.last_number += 1;
        self.rules.push((self.last_number, rule));
        self.last_number
    }

    /// Ends a rule, or all; how many that were.
    pub fn remove(&mut self, number: Option<u64>) -> usize {
        let count_before = self.rules.len();
        self.rules
            .retain(|(rule, _)| number.is_some_and(|number| number != *rule));
        count_before - self.rules.len()
    }

    /// Whether a rule is in force.
    pub fn contains(&self, number: u64) -> bool {
        self.rules.iter().any(|(rule, _)| *rule == number)
    }

    /// Whether there is any: without one, nobody needs to know a path.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// What becomes of an operation. Of several rules that concern it all count.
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

    /// How often each did something.
    pub fn hits(&self) -> Vec<RuleHits> {
        let hits = self.rules.iter().map(|(number, rule)| RuleHits {
            rule: *number,
            what: rule.to_string(),
            hits: rule.hits,
        });
        hits.collect()
    }
}

impl Rule {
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

/// Errors that a disk has.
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
                    "operation {other:?}; allowed are read, write, sync, create, open, any"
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
            return Err(format!("{effect:?} is nothing that {operation:?} can do"));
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
                        "{word:?}; allowed are path=, after=, times=, chance=, seed="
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
                format!("error {error_name:?}; allowed are EIO, ENOSPC, EROFS, EDQUOT")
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
                "effect {other:?}; allowed are fail ERROR, delay MS, hang SECONDS, slow FACTOR, lie, lose, misdirect, short"
            ));
        }
    })
}

fn parse_number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("{text:?} is no number"))
}

/// `*` stands for any run of characters, anything else for itself.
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
            ("write delay soon", "\"soon\" is no number"),
            ("write lose where=x", "\"where=x\""),
        ] {
            let error = spec.parse::<Rule>().expect_err(spec);
            assert!(error.contains(expected), "{error}");
        }
    }
}
