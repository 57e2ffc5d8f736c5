//! Evaluates the shipped alert rules on scrapes, with `promtool`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    process::Command,
};

use serde_json::{Value, json};
use trellis_testkit::{
    admin::get,
    process::{Nodes, temporary_dir},
    repository_path,
};

const RULES: &str = "deploy/chart/trellis/files/rules.yaml";
/// These metrics describe the disk of the test machine, which may well be slow or nearly full.
const OMITTED: [&str; 2] = ["trellis_storage_disk_", "trellis_log_sync_"];
/// Has the value 1 for each alert that has fired at any time.
const FIRED: &str =
    r#"count by (alertname, queue) (count_over_time(ALERTS{alertstate="firing"}[1d])) > bool 0"#;

/// The value of each series of all running nodes, with the labels that Prometheus would add.
#[derive(Clone, Debug)]
pub(super) struct Scrape(BTreeMap<String, String>);

impl Scrape {
    pub(super) fn of(nodes: &Nodes) -> Self {
        let mut values = BTreeMap::new();
        for node in 0..nodes.nodes.len() {
            let text = get(nodes.admin_address(node), "/metrics").unwrap_or_default();
            for line in text.lines().filter(|line| line.starts_with("trellis_")) {
                let (series, value) = line.rsplit_once(' ').expect("a value");
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                let series = format!(r#"{name}{{job="trellis",instance="{node}",{labels}"#);
                values.insert(series, value.to_owned());
            }
        }
        Self(values)
    }

    /// Returns the values of the series whose name or labels contain `text`.
    pub(super) fn values(&self, text: &str) -> Vec<f64> {
        let found = self.0.iter().filter(|(series, _)| series.contains(text));
        found
            .map(|(_, value)| value.parse().expect("a number"))
            .collect()
    }
}

/// One scrape for each minute, and the labels of all alerts that they must raise.
pub(super) struct Case {
    pub(super) minutes: Vec<Scrape>,
    pub(super) alerts: Vec<&'static str>,
}

impl Case {
    fn to_test(&self, rules: &str) -> Value {
        let is_used = |series: &&String| {
            let name = series.split('{').next().unwrap_or_default();
            rules.contains(name) && !OMITTED.iter().any(|prefix| name.starts_with(prefix))
        };
        let all_series = self.minutes.iter().flat_map(|scrape| scrape.0.keys());
        let used: BTreeSet<_> = all_series.collect();
        let input = used.into_iter().filter(is_used).map(|series| {
            let values: Vec<_> = (self.minutes.iter())
                .map(|scrape| scrape.0.get(series).map_or("stale", String::as_str))
                .collect();
            json!({"series": series, "values": values.join(" ")})
        });
        let expected = (self.alerts.iter()).map(|labels| json!({"labels": labels, "value": 1}));
        json!({
            "interval": "1m",
            "input_series": input.collect::<Vec<_>>(),
            "promql_expr_test": [{
                "expr": FIRED,
                "eval_time": format!("{}m", self.minutes.len() - 1),
                "exp_samples": expected.collect::<Vec<_>>(),
            }],
        })
    }
}

/// Asserts that each case raises its alerts and no others, if the rules are evaluated once a
/// minute, as they are by default.
pub(super) fn assert_alerts(cases: &[Case]) {
    let rules_path = repository_path(RULES);
    let rules = fs::read_to_string(&rules_path).expect("the rules");
    let tests: Vec<_> = cases.iter().map(|case| case.to_test(&rules)).collect();
    let file = json!({"rule_files": [rules_path], "evaluation_interval": "1m", "tests": tests});
    let directory = temporary_dir().expect("a directory");
    let path = directory.path().join("tests.json");
    fs::write(&path, file.to_string()).expect("a file");
    let output = Command::new("promtool")
        .args(["test", "rules"])
        .arg(path)
        .output()
        .expect("promtool is installed (tests/run test-nightly installs it)");
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}
