//! Decodes the parameters of a URL and of an `application/x-www-form-urlencoded` body.
//!
//! Form libraries replace invalid UTF-8, which would change a message without an error, so this
//! parser refuses it.

use std::collections::{BTreeMap, btree_map::Entry};

use percent_encoding::percent_decode;

use crate::{
    error::{Kind, Result, invalid},
    json::VALUES_MAX,
};

/// Far more than the longest name of a parameter. It also limits how deeply parameters are nested.
const NAME_BYTES_MAX: usize = 256;

pub(crate) type Parameters = BTreeMap<String, String>;

/// Merges the parameters of all `sources`. A signature does not cover their order, so a name cannot
/// have two values.
pub(crate) fn parse(sources: &[&[u8]]) -> Result<Parameters> {
    let pairs = || {
        let pairs = sources
            .iter()
            .flat_map(|source| source.split(|byte| *byte == b'&'));
        pairs.filter(|pair| !pair.is_empty())
    };
    if pairs().nth(VALUES_MAX).is_some() {
        return Err(invalid(format!(
            "the request has more than {VALUES_MAX} parameters"
        )));
    }
    let mut parameters = Parameters::new();
    for pair in pairs() {
        let mut parts = pair.splitn(2, |byte| *byte == b'=');
        let (name, value) = (
            parts.next().unwrap_or_default(),
            parts.next().unwrap_or_default(),
        );
        let malformed = |message: String| Kind::MalformedQueryString.error(message);
        let name = (name.len() <= NAME_BYTES_MAX)
            .then(|| decode(name))
            .flatten()
            .ok_or_else(|| {
                malformed(format!(
                    "a parameter's name is longer than {NAME_BYTES_MAX} bytes or is not UTF-8"
                ))
            })?;
        let value = decode(value)
            .ok_or_else(|| malformed(format!("the value of {name:?} is not UTF-8")))?;
        match parameters.entry(name) {
            Entry::Vacant(entry) => drop(entry.insert(value)),
            Entry::Occupied(entry) if *entry.get() == value => {}
            Entry::Occupied(entry) => {
                return Err(invalid(format!(
                    "the parameter {:?} has two values",
                    entry.key()
                )));
            }
        }
    }
    Ok(parameters)
}

fn decode(text: &[u8]) -> Option<String> {
    let mut decoded = Vec::new();
    for (index, word) in text.split(|byte| *byte == b'+').enumerate() {
        if index > 0 {
            decoded.push(b' ');
        }
        decoded.extend(percent_decode(word));
    }
    String::from_utf8(decoded).ok()
}
