//! Compares a scrape with the metrics of the previous release, on which operators' alerts and
//! dashboards depend.

use std::{collections::BTreeSet, env, fs};

use crate::repository_path;

/// Asserts that `scrape` has every type, unit, series name and set of label names in the file
/// `tests/metrics/{list}.txt`. It may have more.
///
/// If `UPDATE_METRICS` is set, the file is first rewritten from `scrape`.
pub fn assert_released_metrics(list: &str, scrape: &str) {
    let path = repository_path(&format!("tests/metrics/{list}.txt"));
    let current = outline(scrape);
    if env::var_os("UPDATE_METRICS").is_some() {
        let lines: Vec<_> = current.iter().map(String::as_str).collect();
        fs::write(&path, lines.join("\n") + "\n").expect("the list is writable");
    }
    let released = fs::read_to_string(&path).expect("the list of released metrics");
    let missing: Vec<_> = released
        .lines()
        .filter(|line| !current.contains(*line))
        .collect();
    assert!(
        missing.is_empty(),
        "these lines of {} are missing or have changed: {missing:#?}\nThe scrape has: {current:#?}",
        path.display()
    );
}

/// Returns the lines of a scrape without help texts, sample values and label values.
fn outline(scrape: &str) -> BTreeSet<String> {
    let outline_line = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        ["#", "TYPE" | "UNIT", ..] => Some(line.to_owned()),
        ["#", ..] => None,
        _ => Some(outline_sample(line.rsplit_once(' ')?.0)),
    };
    scrape.lines().filter_map(outline_line).collect()
}

/// Turns `name{a="1",b="2"}` into `name{a,b}`. No label value contains a quote.
fn outline_sample(series: &str) -> String {
    let outside_quotes: String = series.split('"').step_by(2).collect();
    outside_quotes.replace('=', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outline_keeps_types_units_and_label_names() {
        let scrape = r#"# HELP log_bytes Size of the log.
# TYPE log_bytes gauge
# UNIT log_bytes bytes
log_bytes 7
jobs{tube="a",state="ready"} 1
jobs{tube="b=c, d",state="buried"} 2
# EOF
"#;
        assert_eq!(
            Vec::from_iter(outline(scrape)),
            [
                "# TYPE log_bytes gauge",
                "# UNIT log_bytes bytes",
                "jobs{tube,state}",
                "log_bytes",
            ]
        );
    }
}
