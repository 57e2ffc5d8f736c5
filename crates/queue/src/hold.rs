//! Holds, which keep new jobs out of a tenant's new shard until its old jobs have arrived (ADR
//! 0044).
//!
//! The hold of `shop.*` is the placement rule `trellis-hold.shop.*`, which lists the receiving
//! shards and matches no real tube. `apply` ignores it: nodes refuse before they submit.

use trellis_types::{GroupId, QueuePattern, TubeName, limits::TUBE_NAME_BYTES_MAX};

use crate::routing::RoutingTable;

const PREFIX: &str = "trellis-hold.";

/// Returns the pattern of the rule that holds the tubes of `pattern`.
pub fn hold_rule(pattern: &str) -> String {
    let mut rule = format!("{PREFIX}{pattern}");
    if rule.len() > TUBE_NAME_BYTES_MAX {
        // A shorter prefix covers all the tubes of the pattern.
        rule.truncate(TUBE_NAME_BYTES_MAX - 1);
        rule.push('*');
    }
    rule
}

/// The tubes for which one shard accepts only imported jobs.
#[derive(Clone, Debug, Default)]
pub struct Holds {
    holds: Vec<Hold>,
    /// The table that has the holds, and their shard.
    routing: Option<(RoutingTable, GroupId)>,
}

#[derive(Clone, Debug)]
struct Hold {
    pattern: String,
    /// The more specific rules, whose tubes do not move.
    exceptions: Vec<String>,
}

impl Holds {
    /// Returns the holds that `table` has for `group`.
    pub fn of(table: &RoutingTable, group: GroupId) -> Self {
        let mut holds = Vec::new();
        for rule in table.rules().filter(|rule| rule.to.contains(&group)) {
            let Some(pattern) = rule.pattern.strip_prefix(PREFIX) else {
                continue;
            };
            let is_exception = |other: &String| {
                QueuePattern::new(pattern).matches(other) && hold_rule(other) != rule.pattern
            };
            let patterns = table.rules().map(|other| other.pattern.clone());
            holds.push(Hold {
                pattern: pattern.to_owned(),
                exceptions: patterns.filter(is_exception).collect(),
            });
        }
        Self {
            holds,
            routing: Some((table.clone(), group)),
        }
    }

    /// Whether the table assigns the tube to another shard. A job for it then shows that the table
    /// may be outdated, and may lack the tube's hold.
    pub fn is_foreign(&self, tube: &TubeName) -> bool {
        let routing = self.routing.as_ref();
        routing.is_some_and(|(table, group)| table.owner(tube) != *group)
    }

    /// Whether the tube accepts only imported jobs.
    pub fn contains(&self, tube: &TubeName) -> bool {
        let matches = |pattern: &String| QueuePattern::new(pattern).matches(tube.as_str());
        self.holds
            .iter()
            .any(|hold| matches(&hold.pattern) && !hold.exceptions.iter().any(matches))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::RoutingRule;

    #[test]
    fn a_hold_covers_only_the_tubes_that_its_rule_assigns_to_its_shard() {
        let long = "x".repeat(TUBE_NAME_BYTES_MAX);
        let patterns = [
            "a.*".to_owned(),
            "a.stays*".to_owned(),
            hold_rule("a.*"),
            long.clone(),
            hold_rule(&long),
        ];
        let rules = patterns.map(|pattern| RoutingRule {
            pattern,
            to: vec![GroupId(1)],
            from: None,
        });
        let table = RoutingTable::new(1, Vec::new(), rules);
        for (name, group, is_held) in [
            ("a.mail", 1, true),
            (long.as_str(), 1, true),
            ("a.mail", 0, false),
            ("a.stays.mail", 1, false),
            ("b.mail", 1, false),
        ] {
            let tube = TubeName::parse(name.as_bytes()).unwrap();
            let holds = Holds::of(&table, GroupId(group));
            assert_eq!(holds.contains(&tube), is_held, "{name} in {group}");
            let owner = u16::from(name != "b.mail");
            assert_eq!(holds.is_foreign(&tube), group != owner, "{name} in {group}");
        }
    }
}
