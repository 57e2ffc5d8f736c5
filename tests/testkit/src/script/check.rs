use super::template::{Bindings, SyntaxError};

/// One thing that must be so in a YAML dictionary.
#[derive(Clone, Debug)]
pub enum Check {
    /// This key has this value.
    Equals {
        /// Which key.
        key: String,
        /// Which value.
        value: ExpectedValue,
    },
    /// There is no such tube or job: the answer is `NOT_FOUND`.
    NotFound,
    /// Exactly these keys, in this order; only keys of our own (`trellis-…`) may follow.
    Keys(Vec<String>),
    /// Exactly these values are in double quotes, our own keys aside.
    Quoted(Vec<String>),
}

/// What a value must be.
#[derive(Clone, Debug)]
pub enum ExpectedValue {
    /// This word.
    Word(String),
    /// A number from the first to the second, both included.
    Range(u64, u64),
    /// A variable and a number added to it; a new variable takes the value.
    Variable(String, i64),
    /// So many lower-case hexadecimal digits, written `hex(16)`.
    Hex(usize),
    /// Digits, a dot, six digits, written `seconds`.
    Seconds,
}

/// What must be so in a list of tubes.
#[derive(Clone, Debug)]
pub enum ListCheck {
    /// These entries in this order and no others.
    Exactly(Vec<String>),
    /// These entries in any order and no others.
    AnyOrder(Vec<String>),
    /// At least these.
    Contains(Vec<String>),
    /// None of these.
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
                    .ok_or_else(|| SyntaxError(format!("{word:?} is no check")))?;
                Ok(Self::Equals {
                    key: key.into(),
                    value: ExpectedValue::parse(value)?,
                })
            })
            .collect()
    }

    /// Looks at an answer, `None` being `NOT_FOUND`; the error says what is wrong.
    pub(crate) fn verify(&self, yaml: Option<&str>, bindings: &mut Bindings) -> Result<(), String> {
        let yaml = match (self, yaml) {
            (Self::NotFound, None) => return Ok(()),
            (_, None) => return Err("the answer is NOT_FOUND".into()),
            (_, Some(yaml)) => yaml,
        };
        let lines: Vec<(&str, &str)> = parse_dictionary(yaml)?;
        let is_trellis_key = |key: &str| key.starts_with("trellis-");
        match self {
            Self::NotFound => Err("it is there".into()),
            Self::Equals { key, value } => {
                let found = lines.iter().find(|(name, _)| name == key);
                let (_, found) = found.ok_or_else(|| format!("no key {key}"))?;
                let found = found.trim_matches('"');
                value
                    .verify(found, bindings)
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
                Err(format!("quoted are {quoted:?}"))
            }
        }
    }
}

impl ExpectedValue {
    fn parse(source: &str) -> Result<Self, SyntaxError> {
        let invalid = || SyntaxError(format!("{source:?} is no value"));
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
            let number = |text: &str| text.parse().map_err(|_| invalid());
            return Ok(Self::Range(number(low)?, number(high)?));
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

    fn verify(&self, found: &str, bindings: &mut Bindings) -> Result<(), String> {
        let require = |ok: bool, expected: String| if ok { Ok(()) } else { Err(expected) };
        match self {
            Self::Word(word) => require(found == word, word.clone()),
            Self::Range(low, high) => {
                let inside = found
                    .parse::<u64>()
                    .is_ok_and(|n| (*low..=*high).contains(&n));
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
                "{verb:?} is none of is, holds, has, lacks"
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

/// The entries of a dictionary, exact in form: `---`, then `key: value` lines, each ending in LF.
fn parse_dictionary(yaml: &str) -> Result<Vec<(&str, &str)>, String> {
    yaml_lines(yaml)?
        .map(|line| {
            line.split_once(": ")
                .ok_or_else(|| format!("{line:?} is no entry"))
        })
        .collect()
}

fn parse_list(yaml: &str) -> Result<Vec<&str>, String> {
    yaml_lines(yaml)?
        .map(|line| {
            line.strip_prefix("- ")
                .ok_or_else(|| format!("{line:?} is no entry"))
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
