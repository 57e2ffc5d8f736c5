//! Which group owns which tube, when several groups share them.

use std::{collections::BTreeMap, ops::Bound};

use trellis_types::{GroupId, TubeName};

/// The whole table. Group 0 makes new versions of it; every node of every group applies them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutingTable {
    /// Rises with every change.
    pub version: u64,
    /// All groups, by their numbers.
    pub groups: Vec<GroupEntry>,
    names: BTreeMap<String, RoutingRule>,
    prefixes: BTreeMap<String, RoutingRule>,
}

/// A group and how to find it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupEntry {
    /// Its number.
    pub number: GroupId,
    /// The id of the cluster that it is, high half first.
    pub cluster_id: [u64; 2],
    /// Peer addresses of its nodes, host:port. Any of them knows the others.
    pub addresses: Vec<String>,
}

/// Who owns some tubes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutingRule {
    /// A tube's name, or the beginning of names and `*`.
    pub pattern: String,
    /// The owner; of several, each tube has one that follows from its name. Empty while the rule is taken
    /// back: who would own them without it.
    pub to: Vec<GroupId>,
    /// Who owns them until every group knows of this rule; nobody takes new jobs meanwhile. Empty: who
    /// would without this rule.
    pub from: Option<Vec<GroupId>>,
}

impl RoutingTable {
    /// A table with these rules; of two for one pattern the last counts.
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
            match rule.pattern.strip_suffix('*') {
                Some(prefix) => table.prefixes.insert(prefix.to_owned(), rule),
                None => table.names.insert(rule.pattern.clone(), rule),
            };
        }
        table
    }

    /// All rules: whole names first, each kind in order.
    pub fn rules(&self) -> impl Iterator<Item = &RoutingRule> {
        self.names.values().chain(self.prefixes.values())
    }

    /// The group of this number.
    pub fn group(&self, number: GroupId) -> Option<&GroupEntry> {
        self.groups.iter().find(|group| group.number == number)
    }

    /// Who has the jobs of a tube.
    pub fn owner(&self, tube: &TubeName) -> GroupId {
        let owner = self.matching_rules(tube).find_map(|rule| match &rule.from {
            None => rule.pick(&rule.to, tube),
            Some(from) => rule.pick(from, tube),
        });
        owner.unwrap_or_default()
    }

    /// Who takes new jobs of a tube; nobody while it is being placed.
    pub fn put_target(&self, tube: &TubeName) -> Option<GroupId> {
        match self.matching_rules(tube).next() {
            Some(RoutingRule { from: Some(_), .. }) => None,
            Some(rule) => rule.pick(&rule.to, tube),
            None => Some(GroupId(0)),
        }
    }

    /// Who will own a tube when all rules hold.
    pub fn next_owner(&self, tube: &TubeName) -> GroupId {
        let owner = self
            .matching_rules(tube)
            .find_map(|rule| rule.pick(&rule.to, tube));
        owner.unwrap_or_default()
    }

    /// Rules for this tube, the one that counts first: a whole name, then ever shorter beginnings.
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
                // What is shorter than both and begins them stands before.
                end = Bound::Included(name.get(..common_len)?);
            }
        });
        self.names.get(name).into_iter().chain(prefixes)
    }
}

impl RoutingRule {
    /// The one of `groups` that has this tube: the highest hash of the group and of the name from behind
    /// the prefix to the next dot. So one group more takes few tubes from the others, and `acme.mail`
    /// stays beside `acme.mail-dead`. Never changes, or jobs would be lost to their workers.
    fn pick(&self, groups: &[GroupId], tube: &TubeName) -> Option<GroupId> {
        let prefix = self.pattern.strip_suffix('*').unwrap_or_default();
        let rest = tube.as_str().strip_prefix(prefix).unwrap_or_default();
        let part = rest.split('.').next().unwrap_or_default();
        let hash = |group: &&GroupId| (hash(**group, part), **group);
        match groups {
            [only] => Some(*only),
            several => several.iter().max_by_key(hash).copied(),
        }
    }
}

/// How many bytes two texts begin with alike.
fn common_prefix_len(left: &str, right: &str) -> usize {
    let pairs = left.bytes().zip(right.bytes());
    pairs.take_while(|(left, right)| left == right).count()
}

/// FNV-1a, mixed at the end.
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

    /// These owners are promises: jobs lie where they were put.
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
