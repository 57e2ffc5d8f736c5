//! Converts TOML tables to JSON values and records the line of each key, for error messages.

use std::{collections::BTreeMap, fmt::Display};

use serde_json::{Map, Number, Value};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use crate::client::ClientError;
use crate::exit::{Exit, Failure};

/// The text of a project file.
pub(super) struct Source<'a> {
    path: &'a str,
    text: &'a str,
    /// The offset of each line feed.
    line_ends: Vec<usize>,
}

/// The position in the file at which a queue or schedule is declared.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Location {
    path: String,
    line: usize,
    /// The line of each key.
    keys: BTreeMap<String, usize>,
}

/// One table of an array of tables.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Entry {
    pub(super) fields: Map<String, Value>,
    pub(super) location: Location,
}

impl<'a> Source<'a> {
    pub(super) fn new(path: &'a str, text: &'a str) -> Self {
        let line_ends = text.match_indices('\n').map(|(offset, _)| offset).collect();
        Self {
            path,
            text,
            line_ends,
        }
    }

    pub(super) fn parse(&self) -> Result<DeTable<'a>, Failure> {
        // Detect JSON by its first characters, with which no TOML file can start. The file
        // extension cannot be used, because the input may be a pipe.
        let start = self.text.trim_start();
        if ["{", "//", "/*"].iter().any(|mark| start.starts_with(mark)) {
            let reason = "this looks like JSON or JSONC, but a project file must be TOML";
            return Err(self.invalid(self.text.len() - start.len(), reason));
        }
        DeTable::parse(self.text)
            .map(Spanned::into_inner)
            .map_err(|error| {
                let offset = error.span().map_or(0, |span| span.start);
                let line = self
                    .text
                    .lines()
                    .nth(self.line(offset) - 1)
                    .unwrap_or_default();
                let hint = if line.contains('\u{a0}') {
                    " (the line contains a no-break space)"
                } else if line.contains(['“', '”', '„', '‘', '’']) {
                    " (the line contains typographic quotes)"
                } else {
                    ""
                };
                self.invalid(
                    offset,
                    format!("{}{hint}", error.message().replace('\n', " ")),
                )
            })
    }

    fn line(&self, offset: usize) -> usize {
        self.line_ends.partition_point(|end| *end < offset) + 1
    }

    /// Formats a byte offset as `project.toml: line 7`.
    pub(super) fn position(&self, offset: usize) -> String {
        format!("{}: line {}", self.path, self.line(offset))
    }

    pub(super) fn invalid(&self, offset: usize, reason: impl Display) -> Failure {
        Failure::new(Exit::Usage, format!("{}: {reason}", self.position(offset)))
    }

    pub(super) fn table<'v, 'i>(
        &self,
        name: &str,
        value: &'v Spanned<DeValue<'i>>,
    ) -> Result<&'v DeTable<'i>, Failure> {
        let table = value.get_ref().as_table();
        table.ok_or_else(|| self.invalid(value.span().start, format!("{name} must be a table")))
    }

    /// Converts the tables of `[[name]]`.
    pub(super) fn entries(
        &self,
        name: &str,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<Vec<Entry>, Failure> {
        let array = value.get_ref().as_array().ok_or_else(|| {
            self.invalid(
                value.span().start,
                format!("{name} must be an array of tables: write [[{name}]]"),
            )
        })?;
        let entries = array.iter().map(|item| {
            let mut entry = Entry::default();
            entry.location.path = self.path.to_owned();
            entry.location.line = self.line(item.span().start);
            for (key, value) in self.table(&format!("each item of {name}"), item)? {
                let (offset, key) = (key.span().start, key.get_ref().to_string());
                let value = to_json(value.get_ref()).ok_or_else(|| {
                    self.invalid(offset, format!("{key}: a number is out of range"))
                })?;
                entry.location.keys.insert(key.clone(), self.line(offset));
                entry.fields.insert(key, value);
            }
            Ok(entry)
        });
        entries.collect()
    }
}

/// Converts a TOML value to JSON. Datetimes become strings. Returns `None` if it contains a number
/// that is out of range or not finite.
fn to_json(value: &DeValue<'_>) -> Option<Value> {
    Some(match value {
        DeValue::String(text) => text.to_string().into(),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .ok()?
            .into(),
        DeValue::Float(number) => Number::from_f64(number.as_str().parse().ok()?)?.into(),
        DeValue::Boolean(value) => (*value).into(),
        DeValue::Datetime(time) => time.to_string().into(),
        DeValue::Array(items) => Value::Array(
            items
                .iter()
                .map(|item| to_json(item.get_ref()))
                .collect::<Option<_>>()?,
        ),
        DeValue::Table(table) => {
            let fields = table
                .iter()
                .map(|(key, value)| Some((key.get_ref().to_string(), to_json(value.get_ref())?)));
            Value::Object(fields.collect::<Option<_>>()?)
        }
    })
}

impl Location {
    /// Formats the file and the line of `key`, or of the table if it has no such key. `rate.starts`
    /// counts as `rate`.
    pub(super) fn position(&self, key: &str) -> String {
        let mut lines = key.split('.').filter_map(|part| self.keys.get(part));
        format!("{}: line {}", self.path, lines.next().unwrap_or(&self.line))
    }

    pub(super) fn invalid(&self, key: &str, reason: impl Display) -> Failure {
        Failure::new(Exit::Usage, format!("{}: {reason}", self.position(key)))
    }

    /// Prefixes an API error with the position of its field and with `subject`. Transient errors
    /// and those without an API code are left unchanged.
    pub(super) fn locate(&self, subject: &str, error: ClientError) -> Failure {
        if error.code().is_none() || error.is_transient() {
            return error.failure;
        }
        let prefix = match error.field() {
            Some(key) if !error.failure.message.contains(key) => {
                format!("{}: {subject}: {key}", self.position(key))
            }
            key => format!("{}: {subject}", self.position(key.unwrap_or_default())),
        };
        error.failure.context(prefix)
    }
}

impl Entry {
    /// Removes and returns the value of `key`, which must be a nonempty string.
    pub(super) fn take_name(&mut self, key: &str) -> Result<String, Failure> {
        match self.fields.remove(key) {
            Some(Value::String(name)) if !name.is_empty() => Ok(name),
            Some(_) => Err(self
                .location
                .invalid(key, format!("{key} must be a string and not empty"))),
            None => Err(self.location.invalid(key, format!("missing key `{key}`"))),
        }
    }

    /// Renames the key `alias` to `name`, its name in the API. Fails if the table has both.
    pub(super) fn rename(&mut self, alias: &str, name: &str) -> Result<(), Failure> {
        let Some(value) = self.fields.remove(alias) else {
            return Ok(());
        };
        if self.fields.insert(name.to_owned(), value).is_some() {
            return Err(self
                .location
                .invalid(alias, format!("{alias} and {name} are the same setting")));
        }
        if let Some(line) = self.location.keys.remove(alias) {
            self.location.keys.insert(name.to_owned(), line);
        }
        Ok(())
    }

    pub(super) fn check_keys(&self, section: &str, known_keys: &[&str]) -> Result<(), Failure> {
        match self
            .fields
            .keys()
            .find(|key| !known_keys.contains(&key.as_str()))
        {
            Some(key) => Err(self.location.invalid(
                key,
                format!(
                    "unknown key {key:?} in [[{section}]]; expected one of {}",
                    known_keys.join(", ")
                ),
            )),
            None => Ok(()),
        }
    }
}
