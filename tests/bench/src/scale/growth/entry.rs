//! Parses `entries.txt`, and checks it against the route table and the reference of the CLI.

use anyhow::ensure;

const TABLE: &str = include_str!("entries.txt");
/// How often an entry that leaves the data as it is runs at each size.
const REPETITIONS: usize = 5;

pub(super) struct Entry {
    pub(super) line: &'static str,
    pub(super) repetitions: usize,
}

/// Returns the entries that contain one of `texts`, or all entries if `texts` is empty.
pub(super) fn select(texts: &[String]) -> anyhow::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for (name, repetitions) in [("[repeated]", REPETITIONS), ("[once]", 1)] {
        entries.extend(section(name).map(|line| Entry { line, repetitions }));
    }
    for text in texts {
        let is_known = entries.iter().any(|entry| entry.line.contains(text));
        ensure!(is_known, "no entry contains '{text}'");
    }
    entries.retain(|entry| texts.is_empty() || texts.iter().any(|text| entry.line.contains(text)));
    Ok(entries)
}

/// Returns each command or route that has no entry, with the reason.
pub(super) fn unmeasured() -> impl Iterator<Item = (&'static str, &'static str)> {
    section("[unmeasured]").filter_map(|line| line.split_once(": "))
}

fn section(name: &str) -> impl Iterator<Item = &'static str> {
    TABLE
        .lines()
        .skip_while(move |line| *line != name)
        .skip(1)
        .take_while(|line| !line.starts_with('['))
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
}

#[cfg(test)]
mod tests {
    use trellis_api::routes::ROUTES;

    use super::*;

    /// It is generated from clap's tree, which only the `trellis` binary has in full.
    const CLI_REFERENCE: &str = include_str!("../../../../../docs/reference/cli.md");

    fn lines() -> Vec<&'static str> {
        let measured = select(&[]).unwrap().into_iter().map(|entry| entry.line);
        measured.chain(unmeasured().map(|(line, _)| line)).collect()
    }

    /// Whether `line` is a request for a route such as `GET /v1/queues/{queue}`.
    fn requests(line: &str, method: &str, template: &str) -> bool {
        let line = line.replace("PAGES ", "GET ");
        let words: Vec<_> = line.split([' ', '?']).collect();
        let segments: Vec<_> = words[1].split('/').collect();
        let expected: Vec<_> = template.split('/').skip(2).collect();
        words[0] == method
            && segments.len() == expected.len()
            && std::iter::zip(segments, expected)
                .all(|(segment, expected)| segment == expected || expected.starts_with('{'))
    }

    #[test]
    fn every_route_has_an_entry_or_a_reason() {
        let lines = lines();
        for (id, route) in ROUTES {
            let is_listed = lines
                .iter()
                .any(|line| requests(line, route.method.as_str(), route.path));
            assert!(is_listed, "add {id:?} to entries.txt");
        }
    }

    #[test]
    fn every_remote_command_has_an_entry_or_a_reason() {
        let lines = lines();
        let commands: Vec<_> = CLI_REFERENCE
            .split("\n#")
            .filter(|section| section.contains("(#connection-options)"))
            .filter_map(|section| section.trim_start_matches(['#', ' ']).lines().next())
            .collect();
        assert!(commands.contains(&"trellis queues list"), "{commands:?}");
        for command in commands {
            let is_listed = lines
                .iter()
                .any(|line| format!("{line} ").starts_with(&format!("{command} ")));
            assert!(is_listed, "add `{command}` to entries.txt");
        }
    }
}
