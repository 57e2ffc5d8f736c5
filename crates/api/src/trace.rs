//! W3C Trace Context. A message carries its `traceparent` as a label.

/// The name of the header and of the label.
pub const TRACEPARENT: &str = "traceparent";

/// Whether `text` is a valid `traceparent`. The specification requires invalid values to be
/// ignored.
pub fn is_traceparent(text: &str) -> bool {
    let is_hex = |field: &str, length: usize| {
        field.len() == length
            && field
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |field: &str, length: usize| {
        is_hex(field, length) && field.bytes().any(|byte| byte != b'0')
    };
    let fields: Vec<&str> = text.splitn(5, '-').collect();
    let [version, trace, parent, flags, rest @ ..] = fields.as_slice() else {
        return false;
    };
    // Later versions may append fields.
    let may_continue =
        |rest: &&str| *version != "00" && rest.bytes().all(|byte| byte.is_ascii_graphic());
    is_hex(version, 2)
        && *version != "ff"
        && is_id(trace, 32)
        && is_id(parent, 16)
        && is_hex(flags, 2)
        && rest.iter().all(may_continue)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_well_formed_values_are_accepted() {
        let valid = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
        let later = valid.replacen("00", "01", 1);
        assert!(is_traceparent(valid) && is_traceparent(&format!("{later}-more-fields")));
        for invalid in [
            String::new(),
            valid.to_uppercase(),
            valid.replacen("00", "ff", 1),
            valid.replace("-0123456789abcdef-", "-0000000000000000-"),
            valid[..54].to_owned(),
            format!("{valid}-more"),
            format!("{later}-\r\nhost: a"),
        ] {
            assert!(!is_traceparent(&invalid), "{invalid:?}");
        }
    }
}
