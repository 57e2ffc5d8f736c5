//! Assertions that a script makes on the YAML replies to statistics and list commands.

use std::time::Duration;

use super::template::{Bindings, SyntaxError};

/// An assertion on the reply to a statistics command.
#[derive(Clone, Debug)]
pub enum Check {
    /// The key exists and its value matches.
    Equals {
        /// The YAML key.
        key: String,
        /// The pattern for its value.
        value: ExpectedValue,
    },
    /// The reply is `NOT_FOUND`, because the tube or job does not exist.
    NotFound,
    /// The reply has exactly these keys in this order, followed only by `trellis-*` keys.
    Keys(Vec<String>),
    /// Exactly these keys, in this order, have values in double quotes. `trellis-*` keys are
    /// ignored.
    Quoted(Vec<String>),
}

/// A pattern for one value of a statistics reply.
#[derive(Clone, Debug)]
pub enum ExpectedValue {
    /// Exactly this text.
    Word(String),
    /// A number within these inclusive bounds. The syntax is `LOW..HIGH`, or `LOW..`.
    Range(Bound, Bound),
    /// A variable's value plus an offset. An unbound variable captures the value instead, and `$_`
    /// matches anything.
    Variable(String, i64),
    /// This many lowercase hexadecimal digits. The syntax is `hex(16)`.
    Hex(usize),
    /// A number with exactly six decimal places. The syntax is `seconds`.
    Seconds,
}

/// One end of an [`ExpectedValue::Range`].
#[derive(Clone, Copy, Debug)]
pub enum Bound {
    /// A constant.
    Number(u64),
    /// Written as `elapsed` in a script: the time since the latest `from here` line, or since the
    /// script's start if there is none. It is rounded up to whole seconds.
    Elapsed,
    /// Written as `N-elapsed` in a script: N seconds minus [`Self::Elapsed`], which is the time
    /// left on a timer of N seconds.
    Remaining(u64),
}

/// An assertion on a list of tubes.
#[derive(Clone, Debug)]
pub enum ListCheck {
    /// `is`: the list has exactly these entries, in this order.
    Exactly(Vec<String>),
    /// `holds`: the list has exactly these entries, in any order.
    AnyOrder(Vec<String>),
    /// `has`: the list has at least these entries.
    Contains(Vec<String>),
    /// `lacks`: the list has none of these entries.
    Excludes(Vec<String>),
}

impl Check {
    pub(crate) fn parse_all(source: &str) -> Result<Vec<Self>, SyntaxError> {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        if source == "NOT_FOUND" {
            return Ok(vec![Self::NotFound]);
        }
        if let Some(keys) = source.strip_prefix("keys ") {
            return Ok(vec![Self::Keys(words(keys))]);
        }
        if let Some(keys) = source.strip_prefix("quoted ") {
            return Ok(vec![Self::Quoted(words(keys))]);
        }
        source
            .split_whitespace()
            .map(|word| {
                let (key, value) = word
                    .split_once('=')
                    .ok_or_else(|| SyntaxError(format!("invalid check {word:?}")))?;
                Ok(Self::Equals {
                    key: key.into(),
                    value: ExpectedValue::parse(value)?,
                })
            })
            .collect()
    }

    /// Checks the body of a reply, where `None` stands for `NOT_FOUND`. `elapsed` is the value of
    /// [`Bound::Elapsed`]. The error describes the mismatch.
    pub(crate) fn verify(
        &self,
        yaml: Option<&str>,
        elapsed: Duration,
        bindings: &mut Bindings,
    ) -> Result<(), String> {
        let yaml = match (self, yaml) {
            (Self::NotFound, None) => return Ok(()),
            (_, None) => return Err("the reply is NOT_FOUND".into()),
            (_, Some(yaml)) => yaml,
        };
        let lines: Vec<(&str, &str)> = parse_dictionary(yaml)?;
        let is_trellis_key = |key: &str| key.starts_with("trellis-");
        match self {
            Self::NotFound => Err("it exists".into()),
            Self::Equals { key, value } => {
                let found = lines.iter().find(|(name, _)| name == key);
                let (_, found) = found.ok_or_else(|| format!("no key {key}"))?;
                let found = found.trim_matches('"');
                value
                    .verify(found, elapsed, bindings)
                    .map_err(|expected| format!("{key} is {found}, not {expected}"))
            }
            Self::Keys(keys) => {
                let found: Vec<_> = lines.iter().map(|(key, _)| *key).collect();
                let standard_count = found.iter().filter(|key| !is_trellis_key(key)).count();
                let trellis_keys_last = found[standard_count..]
                    .iter()
                    .all(|key| is_trellis_key(key));
                if found[..standard_count].iter().eq(keys.iter()) && trellis_keys_last {
                    return Ok(());
                }
                Err(format!("the keys are {found:?}"))
            }
            Self::Quoted(keys) => {
                let quoted: Vec<_> = lines
                    .iter()
                    .filter(|(key, value)| {
                        !is_trellis_key(key) && value.starts_with('"') && value.ends_with('"')
                    })
                    .map(|(key, _)| *key)
                    .collect();
                if quoted.iter().eq(keys.iter()) {
                    return Ok(());
                }
                Err(format!("the quoted keys are {quoted:?}"))
            }
        }
    }
}

impl Bound {
    fn parse(source: &str) -> Option<Self> {
        if source == "elapsed" {
            return Some(Self::Elapsed);
        }
        match source.strip_suffix("-elapsed") {
            Some(seconds) => seconds.parse().ok().map(Self::Remaining),
            None => source.parse().ok().map(Self::Number),
        }
    }

    fn value(self, elapsed: Duration) -> u64 {
        let elapsed = elapsed.as_secs() + u64::from(elapsed.subsec_nanos() > 0);
        match self {
            Self::Number(number) => number,
            Self::Elapsed => elapsed,
            Self::Remaining(seconds) => seconds.saturating_sub(elapsed),
        }
    }
}

impl ExpectedValue {
    fn parse(source: &str) -> Result<Self, SyntaxError> {
        let invalid = || SyntaxError(format!("invalid value {source:?}"));
        if source == "seconds" {
            return Ok(Self::Seconds);
        }
        if let Some(digits) = source
            .strip_prefix("hex(")
            .and_then(|rest| rest.strip_suffix(')'))
        {
            return digits.parse().map(Self::Hex).map_err(|_| invalid());
        }
        if let Some((low, high)) = source.split_once("..") {
            let bound = |text: &str| Bound::parse(text).ok_or_else(invalid);
            let high = if high.is_empty() {
                Bound::Number(u64::MAX)
            } else {
                bound(high)?
            };
            return Ok(Self::Range(bound(low)?, high));
        }
        let Some(variable) = source.strip_prefix('$') else {
            return Ok(Self::Word(source.into()));
        };
        let sign = variable.find(['+', '-']).unwrap_or(variable.len());
        let (name, offset) = variable.split_at(sign);
        let offset = if offset.is_empty() {
            0
        } else {
            offset.parse().map_err(|_| invalid())?
        };
        Ok(Self::Variable(name.into(), offset))
    }

    /// Matches `found` against this pattern. The error describes the expected value.
    fn verify(
        &self,
        found: &str,
        elapsed: Duration,
        bindings: &mut Bindings,
    ) -> Result<(), String> {
        let require = |ok: bool, expected: String| if ok { Ok(()) } else { Err(expected) };
        match self {
            Self::Word(word) => require(found == word, word.clone()),
            Self::Range(low, high) => {
                let (low, high) = (low.value(elapsed), high.value(elapsed));
                let inside = found
                    .parse::<u64>()
                    .is_ok_and(|n| (low..=high).contains(&n));
                require(inside, format!("{low}..{high}"))
            }
            Self::Hex(digits) => {
                let hex = |c: char| matches!(c, '0'..='9' | 'a'..='f');
                require(
                    found.len() == *digits && found.chars().all(hex),
                    format!("{digits} hex digits"),
                )
            }
            Self::Seconds => {
                let all_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
                let (whole, decimals) = found.split_once('.').unwrap_or_default();
                let ok = !whole.is_empty() && decimals.len() == 6;
                require(
                    ok && all_digits(whole) && all_digits(decimals),
                    "seconds".into(),
                )
            }
            Self::Variable(name, _) if name == "_" => Ok(()),
            Self::Variable(name, offset) => {
                let Some(value) = bindings.get(name) else {
                    bindings.insert(name.clone(), found.into());
                    return Ok(());
                };
                if *offset == 0 {
                    return require(found == value, value.clone());
                }
                let expected = value.parse().unwrap_or(0i64) + offset;
                require(found == expected.to_string(), expected.to_string())
            }
        }
    }
}

impl ListCheck {
    pub(crate) fn parse(source: &str) -> Result<Self, SyntaxError> {
        let (verb, rest) = source.split_once(' ').unwrap_or((source, ""));
        let words = rest.split_whitespace().map(str::to_owned).collect();
        match verb {
            "is" => Ok(Self::Exactly(words)),
            "holds" => Ok(Self::AnyOrder(words)),
            "has" => Ok(Self::Contains(words)),
            "lacks" => Ok(Self::Excludes(words)),
            _ => Err(SyntaxError(format!(
                "invalid verb {verb:?}: expected is, holds, has or lacks"
            ))),
        }
    }

    pub(crate) fn verify(&self, yaml: &str, bindings: &Bindings) -> Result<(), String> {
        let entries = parse_list(yaml)?;
        let render = |words: &[String]| -> Result<Vec<String>, String> {
            let render = |word: &String| {
                let text = super::Template::parse(word).and_then(|text| text.render(bindings));
                text.map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
                    .map_err(|error| error.0)
            };
            words.iter().map(render).collect()
        };
        let ok = match self {
            Self::Exactly(words) => entries.iter().eq(render(words)?.iter()),
            Self::AnyOrder(words) => {
                let (mut found, mut expected) = (entries.clone(), render(words)?);
                found.sort_unstable();
                expected.sort_unstable();
                found.iter().eq(expected.iter())
            }
            Self::Contains(words) => render(words)?
                .iter()
                .all(|word| entries.contains(&word.as_str())),
            Self::Excludes(words) => !render(words)?
                .iter()
                .any(|word| entries.contains(&word.as_str())),
        };
        if ok {
            Ok(())
        } else {
            Err(format!("the list is {entries:?}"))
        }
    }
}

/// Parses a YAML mapping strictly: `---`, then `key: value` lines that each end in LF.
fn parse_dictionary(yaml: &str) -> Result<Vec<(&str, &str)>, String> {
    yaml_lines(yaml)?
        .map(|line| {
            line.split_once(": ")
                .ok_or_else(|| format!("invalid entry {line:?}"))
        })
        .collect()
}

fn parse_list(yaml: &str) -> Result<Vec<&str>, String> {
    yaml_lines(yaml)?
        .map(|line| {
            line.strip_prefix("- ")
                .ok_or_else(|| format!("invalid entry {line:?}"))
        })
        .collect()
}

fn yaml_lines(yaml: &str) -> Result<impl Iterator<Item = &str>, String> {
    let text = yaml
        .strip_prefix("---\n")
        .ok_or("no --- at the beginning")?;
    if !text.is_empty() && !text.ends_with('\n') {
        return Err("no LF at the end".into());
    }
    Ok(text.split_terminator('\n'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_follows_the_elapsed_time() {
        for (range, elapsed_ms, inside, outside) in [
            ("60-elapsed..60", 10, "59", "58"),
            ("60-elapsed..60", 2_100, "57", "56"),
            ("1-elapsed..1", 5_000, "0", "2"),
            ("0..elapsed", 2_100, "3", "4"),
            ("2..", 0, "100", "1"),
        ] {
            let expected = ExpectedValue::parse(range).expect(range);
            let elapsed = Duration::from_millis(elapsed_ms);
            let accepts = |found| {
                expected
                    .verify(found, elapsed, &mut Bindings::new())
                    .is_ok()
            };
            assert!(
                accepts(inside) && !accepts(outside),
                "{range} after {elapsed:?}"
            );
        }
    }
}
