//! The routing table, which assigns each tube to one group of a sharded cluster (design 17).
//!
//! A rule matches an exact tube name or a prefix. An exact name wins over a prefix, and a longer
//! prefix over a shorter one. A tube without a matching rule belongs to group 0.
//!
//! A change of owner takes two versions of the table. In the first, the rule is *pending*: it has a
//! `from` list, the old owner keeps the tube, and no group accepts puts to it. Once all groups have
//! that version and the old owner has no jobs in the tube, a second version completes the change.
//! Two groups therefore never accept puts to one tube at the same time.

use std::{collections::BTreeMap, ops::Bound};

use trellis_types::{GroupId, QueuePattern, TubeName};

/// The groups of a sharded cluster, and the rules that assign tubes to them. Group 0 creates each
/// new version, and every group replicates it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutingTable {
    /// Increases with every change.
    pub version: u64,
    pub groups: Vec<GroupEntry>,
    /// The rules for exact names.
    names: BTreeMap<String, RoutingRule>,
    /// The rules for prefixes, keyed by the pattern without its `*`.
    prefixes: BTreeMap<String, RoutingRule>,
}

/// A group's identity and addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupEntry {
    pub number: GroupId,
    /// The group's 128-bit cluster ID, high half first.
    pub cluster_id: [u64; 2],
    /// The peer addresses of the group's nodes, as `host:port`.
    pub addresses: Vec<String>,
}

/// A cluster that was once a group, until a restored or recovered copy replaced it. An unsharded
/// cluster is group 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplacedCluster {
    pub group: GroupId,
    /// The 128-bit cluster ID, high half first.
    pub cluster_id: [u64; 2],
}

/// Assigns the tubes that match a pattern to one or more groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutingRule {
    /// An exact tube name, or a prefix followed by `*`.
    pub pattern: String,
    /// The owners. If there are several, a hash of each tube's name selects one. The list is empty
    /// while the rule is being removed, and the next matching rule then decides.
    pub to: Vec<GroupId>,
    /// Set while the rule is pending: the owners until every group has this version of the table.
    /// No group accepts puts to the tubes meanwhile. If the list is empty, the next matching rule
    /// decides.
    pub from: Option<Vec<GroupId>>,
}

impl RoutingTable {
    /// Builds a table. If two rules have the same pattern, the later one wins.
    pub fn new(
        version: u64,
        groups: Vec<GroupEntry>,
        rules: impl IntoIterator<Item = RoutingRule>,
    ) -> Self {
        let mut table = Self {
            version,
            groups,
            ..Self::default()
        };
        for rule in rules {
            match QueuePattern::new(&rule.pattern) {
                QueuePattern::Prefix(prefix) => table.prefixes.insert(prefix.to_owned(), rule),
                QueuePattern::Exact(name) => table.names.insert(name.to_owned(), rule),
            };
        }
        table
    }

    /// Returns the rules for exact names and then those for prefixes, each in sorted order.
    pub fn rules(&self) -> impl Iterator<Item = &RoutingRule> {
        self.names.values().chain(self.prefixes.values())
    }

    /// Returns the table's whole content for the digest: its version, groups and rules.
    pub(crate) fn parts(&self) -> (u64, &[GroupEntry], impl Iterator<Item = &RoutingRule>) {
        let Self {
            version,
            groups,
            names,
            prefixes,
        } = self;
        (*version, groups, names.values().chain(prefixes.values()))
    }

    pub fn group(&self, number: GroupId) -> Option<&GroupEntry> {
        self.groups.iter().find(|group| group.number == number)
    }

    /// Returns the group that currently stores the tube's jobs.
    pub fn owner(&self, tube: &TubeName) -> GroupId {
        let owner = self.matching_rules(tube).find_map(|rule| match &rule.from {
            None => rule.pick(&rule.to, tube),
            Some(from) => rule.pick(from, tube),
        });
        owner.unwrap_or_default()
    }

    /// Returns the group that accepts puts to the tube, or `None` while its rule is pending.
    pub fn put_target(&self, tube: &TubeName) -> Option<GroupId> {
        match self.matching_rules(tube).next() {
            Some(RoutingRule { from: Some(_), .. }) => None,
            Some(rule) => rule.pick(&rule.to, tube),
            None => Some(GroupId(0)),
        }
    }

    /// Returns the group that will own the tube once no rule is pending.
    pub fn next_owner(&self, tube: &TubeName) -> GroupId {
        let owner = self
            .matching_rules(tube)
            .find_map(|rule| rule.pick(&rule.to, tube));
        owner.unwrap_or_default()
    }

    /// Returns the rules that match the tube in order of precedence: the exact name, and then the
    /// prefixes from longest to shortest.
    fn matching_rules<'a>(&'a self, tube: &'a TubeName) -> impl Iterator<Item = &'a RoutingRule> {
        let name = tube.as_str();
        let mut end = Bound::Included(name);
        let prefixes = std::iter::from_fn(move || {
            loop {
                let mut range = self.prefixes.range::<str, _>((Bound::Unbounded, end));
                let (prefix, rule) = range.next_back()?;
                let common_len = common_prefix_len(name, prefix);
                if common_len == prefix.len() {
                    end = Bound::Excluded(prefix.as_str());
                    return Some(rule);
                }
                // This prefix does not match. Any remaining match must be a prefix of the part that
                // it shares with the name.
                end = Bound::Included(name.get(..common_len)?);
            }
        });
        self.names.get(name).into_iter().chain(prefixes)
    }
}

impl RoutingRule {
    /// Selects the tube's owner among `groups` by rendezvous hashing, so that a new group takes
    /// over only its share of the tubes.
    ///
    /// Only the part of the name from the end of the prefix to the next dot is hashed, which keeps
    /// `acme.mail` and `acme.mail-dead` together. The result must never change, or workers would
    /// look for existing jobs in the wrong group.
    fn pick(&self, groups: &[GroupId], tube: &TubeName) -> Option<GroupId> {
        let prefix = QueuePattern::new(&self.pattern)
            .prefix()
            .unwrap_or_default();
        let rest = tube.as_str().strip_prefix(prefix).unwrap_or_default();
        let part = rest.split('.').next().unwrap_or_default();
        let hash = |group: &&GroupId| (hash(**group, part), **group);
        match groups {
            [only] => Some(*only),
            several => several.iter().max_by_key(hash).copied(),
        }
    }
}

fn common_prefix_len(left: &str, right: &str) -> usize {
    let pairs = left.bytes().zip(right.bytes());
    pairs.take_while(|(left, right)| left == right).count()
}

/// FNV-1a with a final mixing step.
fn hash(group: GroupId, text: &str) -> u64 {
    let bytes = group.0.to_le_bytes().into_iter().chain(text.bytes());
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let hash = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash ^ (hash >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(pattern: &str, to: &[u16], from: Option<&[u16]>) -> RoutingRule {
        let groups = |list: &[u16]| list.iter().map(|group| GroupId(*group)).collect();
        RoutingRule {
            pattern: pattern.to_owned(),
            to: groups(to),
            from: from.map(groups),
        }
    }

    fn owner(table: &RoutingTable, tube: &str) -> u16 {
        table.owner(&TubeName::parse(tube.as_bytes()).unwrap()).0
    }

    #[test]
    fn an_exact_name_wins_and_then_the_longest_prefix() {
        let rules = [
            rule("mail*", &[1], None),
            rule("mail.eu*", &[2], None),
            rule("mail.eu.x", &[3], None),
            rule("mailz*", &[4], None),
        ];
        let table = RoutingTable::new(1, Vec::new(), rules);
        for (tube, group) in [
            ("mail", 1),
            ("mai", 0),
            ("mail.e", 1),
            ("mail.eu", 2),
            ("mail.eu.x", 3),
            ("mail.eu.xy", 2),
            ("mailzz", 4),
            ("mailzero", 4),
            ("mailx", 1),
            ("zebra", 0),
            ("default", 0),
        ] {
            assert_eq!(owner(&table, tube), group, "{tube}");
        }
    }

    #[test]
    fn a_pending_rule_keeps_the_old_owner_and_refuses_puts() {
        let rules = [
            rule("*", &[1], None),
            rule("a*", &[2], Some(&[])),
            rule("b*", &[2], Some(&[3])),
        ];
        let table = RoutingTable::new(1, Vec::new(), rules);
        let tube = |name: &str| TubeName::parse(name.as_bytes()).unwrap();
        for (name, current_owner, put_target) in
            [("a", 1, None), ("b", 3, None), ("c", 1, Some(GroupId(1)))]
        {
            assert_eq!(owner(&table, name), current_owner, "{name}");
            assert_eq!(table.put_target(&tube(name)), put_target, "{name}");
        }
        assert_eq!(table.next_owner(&tube("a")), GroupId(2));
    }

    #[test]
    fn a_rule_that_is_being_removed_keeps_its_owner_until_the_next_rule_applies() {
        let rules = [rule("*", &[1], None), rule("a*", &[], Some(&[2]))];
        let table = RoutingTable::new(1, Vec::new(), rules);
        let tube = TubeName::parse(b"a").unwrap();
        assert_eq!(table.owner(&tube), GroupId(2));
        assert_eq!(table.put_target(&tube), None);
        assert_eq!(table.next_owner(&tube), GroupId(1));
    }

    /// Jobs stay in the group where they were put, so these owners must be the same in every
    /// release.
    #[test]
    fn hashing_tubes_to_groups_is_stable() {
        let table = |to: &[u16]| RoutingTable::new(1, Vec::new(), [rule("t.*", to, None)]);
        let tubes: Vec<String> = (0..300).map(|tube| format!("t.{tube}.mail")).collect();
        let owners = |to| -> Vec<u16> {
            let table = table(to);
            tubes.iter().map(|tube| owner(&table, tube)).collect()
        };
        let (two, three) = (owners(&[0, 1]), owners(&[0, 1, 2]));
        assert_eq!(
            two[..12],
            EXPECTED_OWNERS,
            "the owners of the first tubes must not change"
        );
        let moved = two.iter().zip(&three).filter(|(two, three)| two != three);
        let to: Vec<_> = moved.map(|(_, three)| *three).collect();
        assert!(
            to.iter().all(|group| *group == 2),
            "tubes move only to the new group"
        );
        assert!((60..140).contains(&to.len()), "{} of 300", to.len());
        assert_eq!(
            owner(&table(&[0, 1]), "t.acme.mail"),
            owner(&table(&[0, 1]), "t.acme.mail-dead")
        );
    }

    const EXPECTED_OWNERS: [u16; 12] = [1, 1, 0, 1, 0, 0, 0, 0, 0, 0, 1, 0];
}
