//! The creation and removal of tubes, and the references that keep an empty tube in existence while
//! a session uses or watches it (design 7.8).

use trellis_types::{IncarnationId, TubeName};

use crate::{
    CommandReply, Key, TubeId,
    machine::{Machine, state::Tube},
};

impl Machine {
    /// Adds (`set`) or removes the incarnation's reference to a tube. Both are idempotent.
    ///
    /// Adding a reference creates the tube, or replies [`CommandReply::OutOfMemory`] at the tube
    /// limit. Removing one also removes the tube if nothing else keeps it.
    pub(super) fn set_reference(
        &mut self,
        incarnation: IncarnationId,
        name: &TubeName,
        set: bool,
    ) -> CommandReply {
        if set {
            let Some(id) = self.get_or_create_tube(name) else {
                return CommandReply::OutOfMemory;
            };
            self.mark_dirty(Key::Tube(id));
            if let Some(tube) = self.tubes.get_mut(id)
                && let Some(state) = self.incarnations.get_mut(&incarnation)
            {
                tube.add_reference(incarnation);
                state.references.insert(id);
            }
        } else if let Some(id) = self.tube_ids.get(name).copied() {
            self.mark_dirty(Key::Tube(id));
            if let Some(tube) = self.tubes.get_mut(id) {
                tube.remove_reference(incarnation);
            }
            if let Some(state) = self.incarnations.get_mut(&incarnation) {
                state.references.remove(&id);
            }
            self.remove_tube_if_unused(id);
        }
        CommandReply::TubeRefUpdated
    }

    /// Returns `None` if the tube does not exist and the tube limit is reached.
    pub(super) fn get_or_create_tube(&mut self, name: &TubeName) -> Option<TubeId> {
        if let Some(id) = self.tube_ids.get(name) {
            return Some(*id);
        }
        let tubes = u64::try_from(self.tubes.len()).unwrap_or(u64::MAX);
        (tubes < self.meta.tubes_max).then(|| self.create_tube(name.clone()))
    }

    pub(crate) fn create_tube(&mut self, name: TubeName) -> TubeId {
        let id = TubeId(self.meta.next_tube);
        self.meta.next_tube = id.0.saturating_add(1);
        self.mark_dirty(Key::Tube(id));
        self.tube_ids.insert(name.clone(), id);
        self.tube_names.insert(name.clone());
        self.tubes.insert(id, Tube::new(name));
        id
    }

    /// Removes the tube, with its counters and pause, unless it is still in use (design 7.8;
    /// protocol 4.2).
    pub(super) fn remove_tube_if_unused(&mut self, id: TubeId) {
        if self.tubes.get(id).is_none_or(Tube::is_in_use) {
            return;
        }
        self.mark_dirty(Key::Tube(id));
        if let Some(tube) = self.tubes.remove(id) {
            self.tube_ids.remove(&tube.name);
            self.tube_names.remove(&tube.name);
            self.timers.pauses.remove(&(tube.pause_until, id));
            if tube.total_jobs > 0 || tube.deletes > 0 {
                self.report.removed_tubes.push(tube.row(id));
            }
        }
    }
}
