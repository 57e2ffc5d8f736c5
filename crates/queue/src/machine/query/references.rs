//! Queries about the references that keep empty tubes in existence (design 7.8).

use trellis_types::{IncarnationId, TubeName};

use super::count;
use crate::machine::{Machine, state::Tube};

const EXAMINED_MAX: usize = 10_000;

impl Machine {
    /// Returns whether `incarnation` has a reference to `tube`.
    pub fn has_reference(&self, incarnation: IncarnationId, tube: &TubeName) -> bool {
        self.tube_by_name(tube)
            .is_some_and(|tube| tube.references.binary_search(&incarnation).is_ok())
    }

    /// Returns the references to a tube that nothing else keeps. Returns `None` if the tube does
    /// not exist, has jobs, is a managed queue, or is `default`.
    pub fn references_keeping(&self, tube: &TubeName) -> Option<&[IncarnationId]> {
        let tube = self.tube_by_name(tube)?;
        tube.needs_references().then_some(&tube.references)
    }

    /// Returns the incarnations that have a reference to a tube that only references keep. To bound
    /// the work, it includes all that have very many references.
    pub fn incarnations_keeping_tubes(&self) -> Vec<IncarnationId> {
        let keeping = self.incarnations.iter().filter(|(_, state)| {
            let mut tubes = state.references.iter();
            tubes.len() > EXAMINED_MAX
                || tubes.any(|id| self.tubes.get(*id).is_some_and(Tube::needs_references))
        });
        keeping.map(|(incarnation, _)| *incarnation).collect()
    }

    /// Returns whether `tube` is paused, and is not a managed queue.
    pub fn is_paused_plain_tube(&self, tube: &TubeName) -> bool {
        self.tube_by_name(tube)
            .is_some_and(|tube| tube.is_paused() && tube.managed.is_none())
    }

    /// Returns how many idle references one node may keep without causing a new tube to be refused.
    ///
    /// There are none once half of the allowed tubes exist. Before that, each node gets a share
    /// that leaves room for the tubes of entries that it has not applied yet.
    pub fn idle_references_allowed(&self) -> u64 {
        if count(self.tubes.len()) < self.meta.tubes_max / 2 {
            self.meta.tubes_max / 16
        } else {
            0
        }
    }
}
