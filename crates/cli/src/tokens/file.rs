//! Reads and rewrites an access file.

use std::{fmt::Display, fs::File, io, ops::Range, os::unix::fs::FileExt as _, path::Path};

use anyhow::{Context as _, anyhow, bail};
use rustix::fs::{FlockOperation, flock};
use serde::Serialize;
use toml::de::{DeTable, DeValue};
use trellis_limits::text;

use crate::exit::{Exit, Failure};

/// A `[[token]]` table, without its hash.
#[derive(Debug, Serialize)]
pub(super) struct Entry {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) rights: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) until: Option<String>,
    /// The table's bytes in the file, from its header to the end of its last value.
    #[serde(skip)]
    span: Range<usize>,
}

pub(super) struct TokenFile<'a> {
    path: &'a Path,
    file: File,
    text: String,
    pub(super) entries: Vec<Entry>,
}

impl<'a> TokenFile<'a> {
    pub(super) fn open(path: &'a Path, is_writable: bool) -> Result<Self, Failure> {
        let opened = File::options().read(true).write(is_writable).open(path);
        let file = opened.map_err(|error| failure(path, Exit::System, error))?;
        if is_writable {
            // Without the lock, one of two concurrent revocations could be undone.
            flock(&file, FlockOperation::LockExclusive)
                .map_err(|error| failure(path, Exit::System, error))?;
        }
        let text = text::read(&file).map_err(|error| failure(path, Exit::System, error))?;
        let entries = parse(&text).map_err(|reason| failure(path, Exit::Usage, reason))?;
        Ok(Self {
            path,
            file,
            text,
            entries,
        })
    }

    /// Removes a token.
    pub(super) fn remove(self, id: &str) -> Result<(), Failure> {
        let text = remove_entry(&self.text, &self.entries, id)
            .map_err(|reason| failure(self.path, Exit::Failed, reason))?;
        rewrite(&self.file, &text).map_err(|error| failure(self.path, Exit::System, error))
    }
}

/// Replaces the contents of an access file, in UTF-8.
///
/// The file is rewritten in place, which keeps its owner and mode. If a new file were renamed over
/// it, a container that mounts the file would never see a change again.
pub fn rewrite(file: &File, text: &str) -> io::Result<()> {
    if text.len() > text::FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it would exceed the limit of {} bytes",
            text::FILE_BYTES_MAX
        )));
    }
    let mut old = vec![0; file.metadata()?.len() as usize];
    file.read_exact_at(&mut old, 0)?;
    // The new text is padded to the old length, so that the file is valid even if it is read before
    // the truncation.
    let padded = text.to_owned() + &"\n".repeat(old.len().saturating_sub(text.len()));
    if let Err(error) = file.write_all_at(padded.as_bytes(), 0) {
        // Half an entry, as on a full disk, would make the whole file invalid.
        file.set_len(old.len() as u64)?;
        file.write_all_at(&old, 0)?;
        return Err(error);
    }
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

fn failure(path: &Path, exit: Exit, reason: impl Display) -> Failure {
    Failure::new(exit, format!("{}: {reason:#}", path.display()))
}

fn parse(text: &str) -> anyhow::Result<Vec<Entry>> {
    let root = DeTable::parse(text).map_err(|error| {
        // The error's own text quotes the line, which may hold a secret.
        let before = error.span().and_then(|span| text.get(..span.start));
        let line = before.map_or(1, |before| before.matches('\n').count() + 1);
        anyhow!("line {line}: {}", error.message())
    })?;
    let tables = root
        .get_ref()
        .get("token")
        .and_then(|item| item.get_ref().as_array());
    let entries = tables
        .into_iter()
        .flat_map(|item| item.iter())
        .map(|table| {
            let fields = table.get_ref().as_table()?;
            let field = |name: &str| fields.get(name).map(|value| value.get_ref());
            let string = |value: &DeValue<'_>| value.as_str().map(str::to_owned);
            let rights = field("rights")?.as_array()?.iter();
            let end = fields.values().map(|value| value.span().end).max()?;
            Some(Entry {
                id: string(field("id")?)?,
                name: string(field("name")?)?,
                rights: rights
                    .map(|right| string(right.get_ref()))
                    .collect::<Option<_>>()?,
                until: field("until")
                    .and_then(DeValue::as_datetime)
                    .map(ToString::to_string),
                span: table.span().start..end,
            })
        });
    entries
        .collect::<Option<_>>()
        .context("each [[token]] needs an id, a name and rights")
}

/// Returns the text without the entry `id`. Other entries, and comments outside this one, are
/// unchanged.
fn remove_entry(text: &str, entries: &[Entry], id: &str) -> anyhow::Result<String> {
    let mut text = text.to_owned();
    for entry in entries.iter().rev().filter(|entry| entry.id == id) {
        let rest = &text[entry.span.end..];
        let blank = rest.len() - rest.trim_start().len();
        text.replace_range(entry.span.start..entry.span.end + blank, "");
    }
    let remaining = entries.iter().filter(|entry| entry.id != id).count();
    match parse(&text) {
        Ok(parsed) if parsed.len() == remaining => Ok(text),
        _ => bail!("the token is not in a [[token]] table of its own; remove it with an editor"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_any_encoding_and_length_is_rewritten_in_utf_8() {
        let saved: [&[u8]; 4] = [b"", b"a\n", b"\xef\xbb\xbfa\n", b"\xff\xfea\0\n\0"];
        for saved in saved {
            let file = tempfile::NamedTempFile::new().expect("a file");
            std::fs::write(&file, saved).expect("a write");
            rewrite(file.as_file(), "a\nü").expect("a rewrite");
            assert_eq!(std::fs::read_to_string(&file).expect("UTF-8"), "a\nü");
        }
    }

    #[test]
    fn a_syntax_error_names_its_line_without_quoting_it() {
        let error =
            parse("[[token]]\r\nid = 'a'\r\nsqs_salt = 'hidden' x\r\n").expect_err("invalid TOML");
        let message = format!("{error:#}");
        assert!(message.starts_with("line 3: "), "{message}");
        assert!(!message.contains("hidden"), "{message}");
    }

    #[test]
    fn removing_an_entry_keeps_the_others_and_their_comments() {
        let entry = |id| {
            format!("[[token]]\r\nid = '{id}'\r\nname = 'ü'\r\nrights = [\r\n'read',\r\n]\r\n\r\n")
        };
        let text = format!(
            "\u{feff}# staff\r\n{}{}# last\r\n{}",
            entry("a"),
            entry("b"),
            entry("c")
        );
        let entries = parse(&text).expect("a valid file");
        for id in ["a", "b", "c"] {
            assert_eq!(
                remove_entry(&text, &entries, id).expect(id),
                text.replace(&entry(id), "")
            );
        }
        let inline = "token = [{ id = 'a', name = 'a', rights = [] }]";
        assert!(remove_entry(inline, &parse(inline).expect("a valid file"), "a").is_err());
    }
}
