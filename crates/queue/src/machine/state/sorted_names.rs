//! The index from which tubes are listed by name.

use std::{borrow::Borrow, collections::BTreeSet, ops::Bound};

use trellis_types::TubeName;

/// Tube names in sorted order.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SortedNames(BTreeSet<Name>);

/// Lets a range start at any text, because a prefix or a cursor need not be a valid name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name(TubeName);

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        self.0.as_str()
    }
}

impl SortedNames {
    pub(crate) fn insert(&mut self, name: TubeName) {
        self.0.insert(Name(name));
    }

    pub(crate) fn remove(&mut self, name: &TubeName) {
        self.0.remove(name.as_str());
    }

    /// Returns the names that start with `prefix` and sort after `after`.
    pub(crate) fn page<'a>(
        &'a self,
        prefix: &'a str,
        after: &str,
    ) -> impl Iterator<Item = &'a TubeName> + use<'a> {
        let start = if prefix > after {
            Bound::Included(prefix)
        } else {
            Bound::Excluded(after)
        };
        let names = self.0.range::<str, _>((start, Bound::Unbounded));
        names
            .map(|name| &name.0)
            .take_while(move |name| name.as_str().starts_with(prefix))
    }
}
