#[cfg(feature = "model")]
mod model;

use std::collections::HashMap;

use trellis_types::TubeName;

use crate::TubeRefChange;

/// The tubes that this node's sessions use or watch, and what the machine knows of that.
///
/// A tube exists while it has jobs or references; the machine keeps (origin, tube). Each node tells
/// only its own 0 → 1 and 1 → 0. Source: design 7.8.
#[derive(Clone, Debug, Default)]
pub(crate) struct TubeRefs(HashMap<TubeName, TubeRefState>);

#[derive(Clone, Copy, Debug, Default, Hash)]
struct TubeRefState {
    using: u32,
    watching: u32,
    /// TubeRefs of this tube, set or clear, that are not applied yet.
    unapplied: u32,
    /// What the last applied one said.
    referenced: bool,
}

/// How a session is interested in a tube.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TubeRefKind {
    Use,
    Watch,
}

impl TubeRefKind {
    pub(crate) fn from_change(change: &TubeRefChange) -> Self {
        match change.is_watch {
            true => Self::Watch,
            false => Self::Use,
        }
    }
}

impl TubeRefs {
    /// Whether a `use` or `watch` of the tube may be answered at once: the reference is applied
    /// and nothing is under way that could take it back.
    pub(crate) fn is_confirmed(&self, tube: &TubeName) -> bool {
        tube.is_default()
            || self
                .0
                .get(tube)
                .is_some_and(|refs| refs.referenced && refs.unapplied == 0)
    }

    pub(crate) fn add(&mut self, tube: &TubeName, kind: TubeRefKind) {
        let refs = self.0.entry(tube.clone()).or_default();
        match kind {
            TubeRefKind::Use => refs.using += 1,
            TubeRefKind::Watch => refs.watching += 1,
        }
    }

    /// Whether this was the last interest, so that the reference is to be cleared.
    pub(crate) fn remove(&mut self, tube: &TubeName, kind: TubeRefKind) -> bool {
        let Some(refs) = self.0.get_mut(tube) else {
            return false;
        };
        match kind {
            TubeRefKind::Use => refs.using = refs.using.saturating_sub(1),
            TubeRefKind::Watch => refs.watching = refs.watching.saturating_sub(1),
        }
        let is_last = refs.using + refs.watching == 0;
        if tube.is_default() {
            return false;
        }
        if is_last && refs.unapplied == 0 && !refs.referenced {
            // It never came to a reference.
            self.0.remove(tube);
            return false;
        }
        is_last
    }

    /// A TubeRef is on its way.
    pub(crate) fn on_submitted(&mut self, tube: &TubeName) {
        self.0.entry(tube.clone()).or_default().unapplied += 1;
    }

    /// A TubeRef was applied; `held` says whether the machine has the reference now.
    pub(crate) fn on_applied(&mut self, tube: &TubeName, referenced: bool) {
        let Some(refs) = self.0.get_mut(tube) else {
            return;
        };
        refs.unapplied = refs.unapplied.saturating_sub(1);
        refs.referenced = referenced;
        if refs.using + refs.watching + refs.unapplied == 0 && !referenced {
            self.0.remove(tube);
        }
    }

    /// Sessions that use and that watch the tube.
    pub(crate) fn counts(&self, tube: &TubeName) -> (u64, u64) {
        self.0
            .get(tube)
            .map_or((0, 0), |refs| (refs.using.into(), refs.watching.into()))
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
