//! Counts the local references to tubes, so that `use`, `watch` and `ignore` rarely need a log
//! entry.
//!
//! A tube exists while it has jobs or references. The state machine stores one reference per
//! incarnation and tube. The node sets it when its first session starts to use or watch the tube.
//! When the last one stops, the reference becomes *idle*. Web requests and workers with several
//! queues return to the same tubes all the time, so the node keeps an idle reference for
//! [`IDLE_TIMEOUT`] before it clears it. Reads hide the tubes that only idle references keep
//! ([`crate::tasks::unused_tubes`]).
//!
//! A tube that is used again in time keeps its counters. In these cases, an idle reference is
//! cleared at once:
//! - If the tube was paused, because its pause must end with it.
//! - If the cluster is short of tubes, because a new tube might be refused.
//!
//! The `default` tube always exists and needs no reference. See design 7.8.

#[cfg(feature = "model")]
mod model;

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use trellis_types::TubeName;

use crate::TubeRefChange;

/// How long an idle reference is kept. It is several times the polling interval of common
/// frameworks.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of idle references per node. It bounds the message that lists them; further ones are
/// cleared at once.
pub(crate) const IDLE_REFS_MAX: usize = 1_024;

/// The tubes that this node's sessions use or watch, and the state of their replicated references.
#[derive(Clone, Debug, Default)]
pub(crate) struct TubeRefs {
    tubes: HashMap<TubeName, TubeRefState>,
    /// The references without a user, until the command that clears them is applied.
    idle: BTreeMap<TubeName, IdleRef>,
    last_idle_period: u64,
    /// The number of idle references that may be kept now.
    pub(crate) kept_max: u64,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct TubeRefState {
    using: u32,
    watching: u32,
    /// The number of unapplied commands that set or clear the replicated reference.
    unapplied: u32,
    /// Whether the replicated reference was set after the latest applied command.
    referenced: bool,
    /// Whether the tube has been paused at any time since the reference was set.
    was_paused: bool,
}

#[derive(Clone, Copy, Debug)]
struct IdleRef {
    /// Distinguishes this period without a user from earlier ones.
    period: u64,
    /// When [`TubeRefs::expired`] first saw the reference.
    seen_at: Option<Instant>,
    /// False once the command that clears the reference is submitted.
    is_kept: bool,
}

/// Whether a session refers to a tube through `use` or through `watch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TubeRefKind {
    Use,
    Watch,
}

impl TubeRefKind {
    pub(crate) fn from_change(change: &TubeRefChange) -> Self {
        if change.is_watch {
            Self::Watch
        } else {
            Self::Use
        }
    }
}

impl TubeRefs {
    /// Returns whether a `use` or `watch` of the tube can be answered at once. That requires a
    /// replicated reference that no unapplied command could change.
    pub(crate) fn is_confirmed(&self, tube: &TubeName) -> bool {
        tube.is_default()
            || self
                .tubes
                .get(tube)
                .is_some_and(|refs| refs.referenced && refs.unapplied == 0)
    }

    pub(crate) fn add(&mut self, tube: &TubeName, kind: TubeRefKind) {
        self.idle.remove(tube);
        let refs = self.tubes.entry(tube.clone()).or_default();
        match kind {
            TubeRefKind::Use => refs.using += 1,
            TubeRefKind::Watch => refs.watching += 1,
        }
    }

    /// Removes one local reference, and returns whether the caller must clear the replicated one.
    pub(crate) fn remove(&mut self, tube: &TubeName, kind: TubeRefKind) -> bool {
        let Some(refs) = self.tubes.get_mut(tube) else {
            return false;
        };
        match kind {
            TubeRefKind::Use => refs.using = refs.using.saturating_sub(1),
            TubeRefKind::Watch => refs.watching = refs.watching.saturating_sub(1),
        }
        if tube.is_default() || refs.using + refs.watching > 0 {
            return false;
        }
        if refs.unapplied == 0 && !refs.referenced {
            // The replicated reference is not set, so there is nothing to clear.
            self.tubes.remove(tube);
            return false;
        }
        if self.idle.len() >= IDLE_REFS_MAX {
            return true;
        }
        let is_kept = (self.idle.len() as u64) < self.kept_max && !refs.was_paused;
        self.last_idle_period += 1;
        let idle = IdleRef {
            period: self.last_idle_period,
            seen_at: None,
            is_kept,
        };
        self.idle.insert(tube.clone(), idle);
        !is_kept
    }

    /// Stops keeping the reference if it is idle, and returns whether the caller must clear it.
    pub(crate) fn stop_keeping(&mut self, tube: &TubeName) -> bool {
        let idle = self.idle.get_mut(tube);
        idle.is_some_and(|idle| std::mem::take(&mut idle.is_kept))
    }

    /// Returns the tubes whose references have been idle since a call at least [`IDLE_TIMEOUT`]
    /// ago.
    pub(crate) fn expired(&mut self, now: Instant) -> Vec<TubeName> {
        let expired = self.idle.iter_mut().filter_map(|(tube, idle)| {
            let seen_at = *idle.seen_at.get_or_insert(now);
            (now >= seen_at + IDLE_TIMEOUT).then(|| tube.clone())
        });
        expired.collect()
    }

    /// Returns the tubes with idle references, each with a number that changes if the reference is
    /// used again.
    pub(crate) fn idle(&self) -> impl Iterator<Item = (&TubeName, u64)> {
        self.idle.iter().map(|(tube, idle)| (tube, idle.period))
    }

    pub(crate) fn on_paused(&mut self, tube: &TubeName) {
        if let Some(refs) = self.tubes.get_mut(tube) {
            refs.was_paused = true;
        }
    }

    /// Records that a command that sets or clears the reference was submitted.
    pub(crate) fn on_submitted(&mut self, tube: &TubeName) {
        self.tubes.entry(tube.clone()).or_default().unapplied += 1;
    }

    /// Records that a command for the reference was applied. `referenced` is whether the reference
    /// is now set.
    pub(crate) fn on_applied(&mut self, tube: &TubeName, referenced: bool) {
        let Some(refs) = self.tubes.get_mut(tube) else {
            return;
        };
        refs.unapplied = refs.unapplied.saturating_sub(1);
        refs.referenced = referenced;
        refs.was_paused &= referenced;
        if refs.using + refs.watching + refs.unapplied == 0 && !referenced {
            self.tubes.remove(tube);
            self.idle.remove(tube);
        }
    }

    /// Returns the numbers of sessions that use and that watch the tube.
    pub(crate) fn counts(&self, tube: &TubeName) -> (u64, u64) {
        self.tubes
            .get(tube)
            .map_or((0, 0), |refs| (refs.using.into(), refs.watching.into()))
    }

    pub(crate) fn clear(&mut self) {
        self.tubes.clear();
        self.idle.clear();
    }
}
