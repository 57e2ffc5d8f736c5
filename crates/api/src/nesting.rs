//! Detects JSON bodies that are nested so deeply that a client could not parse a response in which
//! they are embedded.

/// The deepest nesting of an embedded body. PHP's parser stops at 512 levels, including the levels
/// of the surrounding response, and Python's parser stops at about 1,000.
const DEPTH_MAX: usize = 500;

/// Returns whether `json` has more than [`DEPTH_MAX`] levels. It does not validate the text.
pub(crate) fn is_too_deep(json: &[u8]) -> bool {
    // Fast path: almost every body has too few opening brackets to exceed the limit. Counting them
    // is much faster than tracking which ones are inside strings.
    if json
        .iter()
        .filter(|byte| matches!(byte, b'[' | b'{'))
        .count()
        <= DEPTH_MAX
    {
        return false;
    }
    let (mut depth, mut is_in_string, mut is_escaped) = (0, false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            b'[' | b'{' if depth == DEPTH_MAX => return true,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_brackets_outside_strings_count() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        for (json, expected) in [
            (nested(DEPTH_MAX + 1), true),
            (format!("[{0},{0}]", nested(DEPTH_MAX - 1)), false),
            (format!(r#""\"{}""#, nested(2_000)), false),
            (format!(r#"["\\",{}]"#, nested(DEPTH_MAX)), true),
        ] {
            assert_eq!(is_too_deep(json.as_bytes()), expected, "{json}");
        }
    }
}
