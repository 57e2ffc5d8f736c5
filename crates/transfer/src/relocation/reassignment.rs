//! The placement rule that a move establishes, and the tubes whose owner it changes.

use std::fmt;

use serde::{Deserialize, Serialize};
use trellis_api::admin::{GroupsOverview, ListedRule};
use trellis_cli::exit::{Exit, Failure};
use trellis_queue::{RoutingRule, RoutingTable};
use trellis_types::{GroupId, QueuePattern, TubeName};

/// The rule that assigns the tubes of `pattern` to `groups`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reassignment {
    pub(super) pattern: String,
    /// Sorted and distinct, as the cluster stores them.
    pub(super) groups: Vec<GroupId>,
}

/// The owners of all tubes before and after a [`Reassignment`].
pub(super) struct Owners {
    before: RoutingTable,
    after: RoutingTable,
}

/// The shards between which a tube moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) from: GroupId,
    pub(super) to: GroupId,
}

impl Reassignment {
    pub(super) fn parse(pattern: &str, groups: &[u16]) -> Result<Self, Failure> {
        if !QueuePattern::new(pattern).is_valid_in_rule() {
            let reason = format!(
                "invalid pattern {pattern:?}; expected a tube name, or a prefix followed by *"
            );
            return Err(Failure::new(Exit::Usage, reason));
        }
        let mut groups: Vec<_> = groups.iter().copied().map(GroupId).collect();
        groups.sort();
        groups.dedup();
        Ok(Self {
            pattern: pattern.to_owned(),
            groups,
        })
    }

    /// Returns the text with which all matching names start.
    pub(super) fn prefix(&self) -> &str {
        QueuePattern::new(&self.pattern).stem()
    }

    /// Returns the cluster's rule for the pattern, whichever shards it names.
    pub(super) fn listed_rule<'a>(&self, overview: &'a GroupsOverview) -> Option<&'a ListedRule> {
        overview
            .rules
            .iter()
            .find(|rule| rule.pattern == self.pattern)
    }

    pub(super) fn is_in_effect(&self, overview: &GroupsOverview) -> bool {
        self.listed_rule(overview)
            .is_some_and(|rule| rule.groups == self.groups && !rule.placing)
    }

    /// `overview` must have no pending rule, because it does not show such a rule's current owners.
    pub(super) fn owners(&self, overview: &GroupsOverview) -> Owners {
        let rule = |pattern: &str, groups: &[GroupId]| RoutingRule {
            pattern: pattern.to_owned(),
            to: groups.to_vec(),
            from: None,
        };
        let listed = overview.rules.iter();
        let rules = listed.map(|listed| rule(&listed.pattern, &listed.groups));
        let new_rule = rule(&self.pattern, &self.groups);
        Owners {
            before: RoutingTable::new(0, Vec::new(), rules.clone()),
            after: RoutingTable::new(0, Vec::new(), rules.chain([new_rule])),
        }
    }
}

impl fmt::Display for Reassignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups: Vec<_> = self.groups.iter().map(GroupId::to_string).collect();
        write!(f, "the rule {} → {}", self.pattern, groups.join(", "))
    }
}

impl Owners {
    /// Returns `None` if the tube keeps its shard. A tube that matches the pattern does so if a
    /// more specific rule matches it too.
    pub(super) fn route(&self, tube: &TubeName) -> Option<Route> {
        let route = Route {
            from: self.before.owner(tube),
            to: self.after.owner(tube),
        };
        (route.from != route.to).then_some(route)
    }

    pub(super) fn after(&self, tube: &TubeName) -> GroupId {
        self.after.owner(tube)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_tube_moves_only_if_the_new_rule_changes_its_owner() {
        let rules = json!({ "rules": [
            { "pattern": "a*", "groups": [2] },
            { "pattern": "a.b.kept", "groups": [0] },
            { "pattern": "a.b.there*", "groups": [1] },
        ]});
        let overview = serde_json::from_value(rules).expect("an overview");
        let reassignment = Reassignment::parse("a.b*", &[1, 1]).expect("a pattern");
        let owners = reassignment.owners(&overview);
        let route = |name: &str| {
            let route = owners.route(&TubeName::parse(name.as_bytes()).expect("a name"));
            route.map(|route| (route.from.0, route.to.0))
        };
        assert_eq!(route("a.b.mail"), Some((2, 1)));
        for name in ["a.b.kept", "a.b.there.mail", "a.c", "other"] {
            assert_eq!(route(name), None, "{name}");
        }
    }
}
