//! Reads the records of a history from a file or stream.

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    path::Path,
};

use super::Record;

/// A line of a history could not be read or parsed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("line {line} cannot be read")]
    Io {
        /// The line number, starting at 1.
        line: u64,
        #[source]
        source: std::io::Error,
    },
    /// The line is not a valid record.
    #[error("line {line} is not a history record")]
    Json {
        /// The line number, starting at 1.
        line: u64,
        #[source]
        source: serde_json::Error,
    },
}

/// Reads all records of a history file. Fails at the first line that cannot be read or parsed.
pub fn read_file(file: &Path) -> io::Result<Vec<Record>> {
    let records: Result<_, _> = read(BufReader::new(File::open(file)?)).collect();
    records.map_err(io::Error::other)
}

/// Reads records one at a time, and skips blank lines.
pub fn read(input: impl BufRead) -> impl Iterator<Item = Result<Record, ReadError>> {
    (1..).zip(input.lines()).filter_map(|(line, text)| {
        let text = match text {
            Ok(text) => text,
            Err(source) => return Some(Err(ReadError::Io { line, source })),
        };
        if text.trim().is_empty() {
            return None;
        }
        Some(serde_json::from_str(&text).map_err(|source| ReadError::Json { line, source }))
    })
}
