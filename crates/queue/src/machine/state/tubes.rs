//! The table of all tubes.

use std::collections::BTreeMap;

use super::counts::reduce;
use super::tube::Tube;
use crate::TubeId;

/// All tubes by ID, stored in pages of consecutive IDs.
///
/// Each put looks up its tube several times. With puts spread over 30,000 tubes, a plain `BTreeMap`
/// would miss the CPU cache at each of its lower levels. The map of pages is small enough to stay
/// cached, so only the page's slot and the tube itself miss. In exchange, a single remaining tube
/// keeps its whole page, about half a KiB.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tubes {
    /// A page is removed with its last tube.
    pages: BTreeMap<u64, Page>,
    len: usize,
}

const PAGE_IDS: u64 = 32;

type Page = [Option<Box<Tube>>; PAGE_IDS as usize];

impl Tubes {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, id: TubeId) -> Option<&Tube> {
        let page = self.pages.get(&page_of(id))?;
        page.get(slot_of(id))?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, id: TubeId) -> Option<&mut Tube> {
        let page = self.pages.get_mut(&page_of(id))?;
        page.get_mut(slot_of(id))?.as_deref_mut()
    }

    /// Adds a tube. Returns `false` and changes nothing if the ID is taken.
    pub(crate) fn insert(&mut self, id: TubeId, tube: Tube) -> bool {
        let page = self.pages.entry(page_of(id)).or_default();
        match page.get_mut(slot_of(id)) {
            Some(slot @ None) => {
                *slot = Some(Box::new(tube));
                self.len = self.len.saturating_add(1);
                true
            }
            _ => false,
        }
    }

    pub(crate) fn remove(&mut self, id: TubeId) -> Option<Tube> {
        let page = self.pages.get_mut(&page_of(id))?;
        let tube = page.get_mut(slot_of(id))?.take()?;
        reduce(&mut self.len, 1);
        if page.iter().all(Option::is_none) {
            self.pages.remove(&page_of(id));
        }
        Some(*tube)
    }

    /// Iterates by ID, which is the order of creation.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (TubeId, &Tube)> {
        self.starting_at(TubeId(0))
    }

    /// Like [`Self::iter`], for the IDs from `start` on.
    pub(crate) fn starting_at(&self, start: TubeId) -> impl Iterator<Item = (TubeId, &Tube)> {
        let tubes = self
            .pages
            .range(page_of(start)..)
            .flat_map(|(page, slots)| {
                let first = page.saturating_mul(PAGE_IDS);
                (0..PAGE_IDS).zip(slots).filter_map(move |(slot, tube)| {
                    Some((TubeId(first.saturating_add(slot)), tube.as_deref()?))
                })
            });
        tubes.skip_while(move |(id, _)| *id < start)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Tube> {
        self.iter().map(|(_, tube)| tube)
    }
}

fn page_of(id: TubeId) -> u64 {
    id.0 / PAGE_IDS
}

fn slot_of(id: TubeId) -> usize {
    // The remainder is below 32, so the conversion cannot fail.
    usize::try_from(id.0 % PAGE_IDS).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use trellis_types::TubeName;

    use super::*;

    fn tube(id: u64) -> Tube {
        Tube::new(TubeName::parse(format!("t{id}").as_bytes()).unwrap())
    }

    #[test]
    fn tubes_are_found_and_listed_by_id_in_any_insertion_order() {
        let mut tubes = Tubes::default();
        for id in [70, 3, 1, 32, 31, 64, 2, u64::MAX] {
            assert!(tubes.insert(TubeId(id), tube(id)));
        }
        assert!(
            !tubes.insert(TubeId(32), tube(33)),
            "a duplicate ID is rejected"
        );
        assert_eq!(tubes.get(TubeId(32)), Some(&tube(32)));
        let listed: Vec<u64> = tubes.iter().map(|(id, _)| id.0).collect();
        assert_eq!(listed, [1, 2, 3, 31, 32, 64, 70, u64::MAX]);
        assert_eq!(tubes.values().nth(3), Some(&tube(31)));

        assert_eq!(tubes.remove(TubeId(31)), Some(tube(31)));
        assert_eq!(tubes.remove(TubeId(31)), None);
        assert_eq!(tubes.get(TubeId(31)), None);
        assert_eq!(tubes.get(TubeId(30)), None, "this ID was never inserted");
        assert_eq!(tubes.get_mut(TubeId(32)), Some(&mut tube(32)));
        assert_eq!(tubes.len(), 7);
    }

    #[test]
    fn empty_pages_are_removed() {
        let mut tubes = Tubes::default();
        for id in 0..1_000 {
            tubes.insert(TubeId(id), tube(id));
        }
        for id in 0..1_000 {
            tubes.remove(TubeId(id));
        }
        assert_eq!(tubes, Tubes::default());
    }
}
