//! Decoding of text files.

/// Decodes UTF-8, or UTF-16 with a byte order mark.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, String> {
    decode_from_line(bytes, 1)
}

/// Like [`decode`], for a part of a longer input. An error counts lines from `first_line`.
pub(crate) fn decode_from_line(bytes: &[u8], first_line: usize) -> Result<String, String> {
    let utf16 = |bytes: &[u8], number: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let units: Vec<u16> = pairs.iter().copied().map(number).collect();
        let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
        text.ok_or_else(|| "invalid UTF-16: save the file as UTF-8".to_owned())
    };
    match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => utf8(text, first_line),
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes),
        text => utf8(text, first_line),
    }
}

fn utf8(bytes: &[u8], first_line: usize) -> Result<String, String> {
    if bytes.contains(&0) {
        return Err(
            "the input is binary, or UTF-16 without a byte order mark: save the file as UTF-8"
                .to_owned(),
        );
    }
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let before = bytes.iter().take(error.valid_up_to());
        let line = before.filter(|byte| **byte == b'\n').count() + first_line;
        format!("line {line}: invalid UTF-8: save the file as UTF-8")
    })?;
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_byte_order_mark_is_removed() {
        let saved: [&[u8]; 4] = [b"a", b"\xef\xbb\xbfa", b"\xff\xfea\0", b"\xfe\xff\0a"];
        for bytes in saved {
            assert_eq!(decode(bytes).as_deref(), Ok("a"), "{bytes:?}");
        }
    }

    #[test]
    fn an_error_counts_lines_from_the_start_of_the_input() {
        let reason = decode_from_line(b"1\n\xff\n", 41).expect_err("invalid UTF-8");
        assert!(reason.starts_with("line 42: "), "{reason}");
    }
}
