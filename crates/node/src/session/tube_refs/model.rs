//! Model checker support for [`TubeRefs`].

use std::hash::{Hash, Hasher};

use super::TubeRefs;

impl TubeRefs {
    pub(crate) fn fingerprint(&self, hash: &mut impl Hasher) {
        let mut tubes: Vec<_> = self.tubes.iter().collect();
        tubes.sort_unstable_by_key(|(tube, _)| *tube);
        for (tube, refs) in tubes {
            tube.hash(hash);
            refs.hash(hash);
            self.idle.get(tube).map(|idle| idle.is_kept).hash(hash);
        }
    }

    pub(crate) fn has_kept(&self) -> bool {
        self.idle.values().any(|idle| idle.is_kept)
    }

    /// Breaks the design on purpose: treats every reference as set, even if its command is not
    /// applied yet.
    pub(crate) fn assume_applied(&mut self) {
        for refs in self.tubes.values_mut() {
            refs.referenced = true;
            refs.unapplied = 0;
        }
    }
}
