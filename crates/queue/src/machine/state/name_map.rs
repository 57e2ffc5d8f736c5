//! A map keyed by tube name.

use std::collections::{BTreeMap, btree_map::Entry};

use trellis_types::TubeName;

use crate::machine::hash::RowHasher;

/// A deterministic map by tube name that stays fast with many names.
///
/// Entries are sorted by the hash of the name, and then by the name. A lookup among 30,000 plain
/// string keys compares about 20 strings, each a likely cache miss. Here it compares hashes that
/// are stored in the tree's nodes, and reads only the name that matches. Names with deliberately
/// colliding hashes degrade it to a plain `BTreeMap`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct NameMap<V>(BTreeMap<(u64, TubeName), V>);

impl<V> NameMap<V> {
    pub(crate) fn get(&self, name: &TubeName) -> Option<&V> {
        // Avoid hashing the name. Every put looks up its tube's waiters, and often there are none
        // at all.
        if self.0.is_empty() {
            return None;
        }
        self.0.get(&key_of(name))
    }

    pub(crate) fn contains(&self, name: &TubeName) -> bool {
        self.0.contains_key(&key_of(name))
    }

    /// Returns the previous value, if there was one.
    pub(crate) fn insert(&mut self, name: TubeName, value: V) -> Option<V> {
        self.0.insert((hash_of(&name), name), value)
    }

    pub(crate) fn entry(&mut self, name: &TubeName) -> Entry<'_, (u64, TubeName), V> {
        self.0.entry(key_of(name))
    }

    pub(crate) fn remove(&mut self, name: &TubeName) -> Option<V> {
        self.0.remove(&key_of(name))
    }

    /// Returns all names, in an arbitrary order that is the same on every node.
    pub(crate) fn names(&self) -> impl Iterator<Item = &TubeName> {
        self.0.keys().map(|(_, name)| name)
    }
}

/// Not derived, because that would require `V: Default`.
impl<V> Default for NameMap<V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

fn key_of(name: &TubeName) -> (u64, TubeName) {
    (hash_of(name), name.clone())
}

fn hash_of(name: &TubeName) -> u64 {
    let mut hash = RowHasher::new(0);
    hash.write_str(name.as_str());
    hash.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> TubeName {
        TubeName::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn each_name_has_its_own_value() {
        let names: Vec<_> = (0..1_000)
            .map(|number| name(&format!("t{number}")))
            .collect();
        let mut map = NameMap::default();
        for (number, name) in names.iter().enumerate() {
            assert_eq!(map.insert(name.clone(), number), None);
        }
        assert_eq!(map.insert(name("t7"), 70), Some(7));
        assert_eq!(map.remove(&name("t8")), Some(8));
        assert_eq!(map.remove(&name("t8")), None);
        *map.entry(&name("t9")).or_default() += 1;
        *map.entry(&name("new")).or_default() += 5;

        assert_eq!(map.get(&name("t7")), Some(&70));
        assert_eq!(map.get(&name("t9")), Some(&10));
        assert_eq!(map.get(&name("new")), Some(&5));
        assert!(!map.contains(&name("t8")));
        assert_eq!(map.names().count(), 1_000);
    }

    #[test]
    fn names_with_the_same_hash_stay_distinct() {
        let (one, other) = (name("collide-one-hash"), name("nameahghATVa-HVW"));
        assert_eq!(
            hash_of(&one),
            hash_of(&other),
            "the test needs two names with the same hash"
        );
        let mut map = NameMap::default();
        map.insert(one.clone(), 1);
        assert_eq!(map.get(&other), None);
        map.insert(other.clone(), 2);
        assert_eq!((map.get(&one), map.get(&other)), (Some(&1), Some(&2)));
        assert_eq!(map.remove(&one), Some(1));
        assert_eq!((map.get(&one), map.get(&other)), (None, Some(&2)));
    }
}
