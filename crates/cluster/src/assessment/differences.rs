//! Warns about clocks and security settings that differ between nodes for a while.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use trellis_api::assessment::{Warning, WarningKind};
use trellis_rpc::pb::self_check::Setting;
use trellis_types::manual_link;

/// A smaller difference between clocks may be due to the delay of a report.
const CLOCK_DIFFERENCE_MAX_MS: u64 = 5_000;
/// Reports that waited during a pause of the leader show old times, so a difference must last.
const CLOCK_GRACE: Duration = Duration::from_secs(5);
/// The time that a changed file or a rolling restart may take to reach all nodes.
const SECURITY_GRACE: Duration = Duration::from_secs(180);

/// The values of one node that should be equal on all nodes.
pub(super) struct NodeValues<'a> {
    pub(super) name: &'a str,
    /// The node's wall clock now, in milliseconds since 1970.
    pub(super) wall_ms: u64,
    pub(super) security: &'a [Setting],
}

/// Since when each current difference has existed, by the names of the node and the value.
#[derive(Debug, Default)]
pub(super) struct Differences(BTreeMap<(String, String), Instant>);

impl Differences {
    /// Warns about each value that differs from another node's and is not shared by most nodes.
    pub(super) fn check(&mut self, nodes: &[NodeValues<'_>], now: Instant) -> Vec<Warning> {
        let previous = std::mem::take(&mut self.0);
        let mut duration_of = |node: &str, value: &str| {
            let key = (node.to_owned(), value.to_owned());
            let since = previous.get(&key).copied().unwrap_or(now);
            self.0.insert(key, since);
            now.saturating_duration_since(since)
        };
        let mut warnings = Vec::new();
        for node in nodes {
            let difference_ms = |other: &NodeValues<'_>| node.wall_ms.abs_diff(other.wall_ms);
            if let Some(other) = outvoting(nodes, |other| {
                difference_ms(other) > CLOCK_DIFFERENCE_MAX_MS
            }) && duration_of(node.name, "clock") >= CLOCK_GRACE
            {
                let seconds = (difference_ms(other) + 500) / 1_000;
                let cause = format!(
                    "its system clock differs from that of {} by {seconds} s",
                    other.name
                );
                let next_step = format!(
                    "check its time service ({})",
                    manual_link("docs/operations/maintenance.md#clocks")
                );
                warnings
                    .push(Warning::new(WarningKind::ClockDiffers, cause, next_step).on(node.name));
            }
            for Setting { name, value } in node.security {
                let is_different =
                    |setting: &Setting| setting.name == *name && setting.value != *value;
                if let Some(other) =
                    outvoting(nodes, |other| other.security.iter().any(is_different))
                    && duration_of(node.name, name) >= SECURITY_GRACE
                {
                    let cause = format!("its {name} ({value}) differs from that of {}", other.name);
                    let next_step = "give all nodes the same security settings and access file";
                    warnings.push(
                        Warning::new(WarningKind::SecurityDiffers, cause, next_step).on(node.name),
                    );
                }
            }
        }
        warnings
    }
}

/// Returns one of the nodes that differ, provided that at least half of all nodes do.
fn outvoting<'a>(
    nodes: &'a [NodeValues<'a>],
    differs: impl Fn(&NodeValues<'_>) -> bool,
) -> Option<&'a NodeValues<'a>> {
    let differing: Vec<_> = nodes.iter().filter(|node| differs(node)).collect();
    if differing.len() * 2 < nodes.len() {
        return None;
    }
    differing.first().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_difference_of_the_minority_is_reported() {
        let setting = |value: &str| {
            [Setting {
                name: "listen_auth".to_owned(),
                value: value.to_owned(),
            }]
        };
        let enabled = setting("true");
        let disabled = setting("false");
        let nodes = [
            ("a", 1_000, &enabled),
            ("b", 90_000, &enabled),
            ("c", 2_000, &disabled),
        ]
        .map(|(name, wall_ms, security)| NodeValues {
            name,
            wall_ms,
            security,
        });
        let start = Instant::now();
        let mut differences = Differences::default();
        let mut check = |nodes, elapsed| -> Vec<String> {
            let warnings = differences.check(nodes, start + elapsed).into_iter();
            warnings
                .map(|warning| format!("{} {}", warning.name, warning.node))
                .collect()
        };
        assert!(check(&nodes, Duration::ZERO).is_empty());
        assert_eq!(check(&nodes, CLOCK_GRACE), ["clock_differs b"]);
        assert_eq!(
            check(&nodes, SECURITY_GRACE),
            ["clock_differs b", "security_differs c"]
        );
        assert!(check(&nodes[..1], SECURITY_GRACE).is_empty());
        assert!(
            check(&nodes, SECURITY_GRACE).is_empty(),
            "the period starts again"
        );
    }
}
