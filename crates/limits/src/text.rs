//! Reads the text files that people write. They may be UTF-8, or UTF-16 with a byte order mark.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// The maximum size of a configuration, project, certificate or token file. Real ones are much
/// smaller.
pub const FILE_BYTES_MAX: usize = 1024 * 1024;

/// Removes a byte order mark, and converts UTF-16 to UTF-8. Other input passes unchanged.
pub fn decoder(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(input)
}

/// Reads all of `input`, but fails as soon as it exceeds `bytes_max`.
pub fn read_bounded(input: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        let reason = format!("it exceeds the limit of {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
    }
    Ok(bytes)
}

/// Reads a text of up to [`FILE_BYTES_MAX`]. An error is worded to follow the name of its source.
pub fn read(input: impl Read) -> io::Result<String> {
    to_string(read_bounded(decoder(input), FILE_BYTES_MAX)?, 1)
}

/// Like [`read`], for a file.
pub fn read_file(path: &Path) -> io::Result<String> {
    read(File::open(path)?)
}

/// Checks that the output of a [`decoder`] is text. An error counts lines from `first_line`.
pub fn to_string(bytes: Vec<u8>, first_line: usize) -> io::Result<String> {
    let invalid = |cause: String| {
        let reason = format!("{cause}: save the file as UTF-8");
        io::Error::new(io::ErrorKind::InvalidData, reason)
    };
    if bytes.contains(&0) {
        return Err(invalid(
            "the input is binary, or UTF-16 without a byte order mark".to_owned(),
        ));
    }
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = first_line + valid.iter().filter(|byte| **byte == b'\n').count();
        invalid(format!("line {line}: invalid UTF-8"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_byte_order_mark_is_removed() {
        let saved: [&[u8]; 4] = [b"a", b"\xef\xbb\xbfa", b"\xff\xfea\0", b"\xfe\xff\0a"];
        for bytes in saved {
            assert_eq!(read(bytes).expect("text"), "a", "{bytes:?}");
        }
    }

    #[test]
    fn an_error_counts_lines_from_the_start_of_the_input() {
        let error = to_string(b"1\n\xff\n".to_vec(), 41).expect_err("invalid UTF-8");
        assert!(error.to_string().starts_with("line 42: "), "{error}");
    }

    #[test]
    fn endless_input_is_refused() {
        let error = read(io::repeat(b'a')).expect_err("too large");
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
        let longest = io::repeat(b'a').take(FILE_BYTES_MAX as u64);
        assert_eq!(read(longest).expect("text").len(), FILE_BYTES_MAX);
    }
}
