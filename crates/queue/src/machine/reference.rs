//! Tube references, which keep an empty tube in existence while a session uses or watches it (design 7.8).

use trellis_types::{IncarnationId, TubeName};

use super::Machine;
use crate::{CommandReply, Key};

impl Machine {
    /// Adds (`set`) or removes the incarnation's reference to a tube. Both are idempotent.
    ///
    /// Adding a reference creates the tube, or replies [`CommandReply::OutOfMemory`] at the tube limit. Removing one
    /// also removes the tube if nothing else keeps it.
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
}
