//! Parses the YAML documents in a server's `OK` replies.

/// Returns the keys and values in the reply to `stats`, `stats-tube` or `stats-job`. Double quotes
/// around a value are removed: beanstalkd 1.13 writes them, and 1.12 does not.
pub fn parse_stats(yaml: &[u8]) -> impl Iterator<Item = (&str, &str)> {
    lines(yaml).filter_map(|line| {
        let (key, value) = line.split_once(": ")?;
        let unquoted = value
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'));
        Some((key, unquoted.unwrap_or(value)))
    })
}

/// Returns the tube names in the reply to `list-tubes` or `list-tubes-watched`.
pub fn parse_tube_list(yaml: &[u8]) -> impl Iterator<Item = &str> {
    lines(yaml).filter_map(|line| line.strip_prefix("- "))
}

/// Splits `yaml` into lines, and skips those that are not valid UTF-8.
fn lines(yaml: &[u8]) -> impl Iterator<Item = &str> {
    let lines = yaml.split(|byte| *byte == b'\n');
    lines.filter_map(|line| std::str::from_utf8(line).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::beanstalk::yaml::{Dict, List};
    use trellis_types::TubeName;

    #[test]
    fn quoted_and_unquoted_values_are_parsed() {
        let text = Dict::new()
            .number("id", 7)
            .quoted("tube", "a;b")
            .unquoted("state", "ready")
            .finish();
        let found: Vec<_> = parse_stats(&text).collect();
        assert_eq!(found, [("id", "7"), ("tube", "a;b"), ("state", "ready")]);
        assert_eq!(
            parse_stats(b"---\ntube: default\n\xff: 1\n").collect::<Vec<_>>(),
            [("tube", "default")]
        );

        let tubes = List::new().entry(&TubeName::default_tube()).finish();
        assert_eq!(parse_tube_list(&tubes).collect::<Vec<_>>(), ["default"]);
    }
}
