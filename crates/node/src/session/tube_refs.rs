//! Counts the local references to tubes, so that only the first and the last need a log entry.
//!
//! A tube exists while it has jobs or references. The state machine stores one reference per incarnation and tube. The
//! node sets it when its first session starts to use or watch the tube, and clears it when the last one stops. The
//! `default` tube always exists and needs no reference. See design 7.8.

#[cfg(feature = "model")]
mod model;

use std::collections::HashMap;

use trellis_types::TubeName;

use crate::TubeRefChange;

/// The tubes that this node's sessions use or watch, and the state of their replicated references.
#[derive(Clone, Debug, Default)]
pub(crate) struct TubeRefs(HashMap<TubeName, TubeRefState>);

#[derive(Clone, Copy, Debug, Default, Hash)]
struct TubeRefState {
    using: u32,
    watching: u32,
    /// The number of unapplied commands that set or clear the replicated reference.
    unapplied: u32,
    /// Whether the replicated reference was set after the latest applied command.
    referenced: bool,
}

/// Whether a session refers to a tube through `use` or through `watch`.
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
    /// Returns whether a `use` or `watch` of the tube can be answered at once. That requires a replicated reference
    /// that no unapplied command could change.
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

    /// Removes one local reference, and returns whether the caller must clear the replicated one.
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
            // The replicated reference is not set, so there is nothing to clear.
            self.0.remove(tube);
            return false;
        }
        is_last
    }

    /// Records that a command that sets or clears the reference was submitted.
    pub(crate) fn on_submitted(&mut self, tube: &TubeName) {
        self.0.entry(tube.clone()).or_default().unapplied += 1;
    }

    /// Records that a command for the reference was applied. `referenced` is whether the reference is now set.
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

    /// Returns the numbers of sessions that use and that watch the tube.
    pub(crate) fn counts(&self, tube: &TubeName) -> (u64, u64) {
        self.0
            .get(tube)
            .map_or((0, 0), |refs| (refs.using.into(), refs.watching.into()))
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
