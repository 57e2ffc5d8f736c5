use trellis_types::{IncarnationId, TubeName};

use super::Machine;
use crate::{CommandReply, Key};

impl Machine {
    /// Notes that sessions of `origin` use or watch a tube (`set`), or that none does any more.
    /// Setting creates the tube; clearing the last reference to an empty one ends it. Both are
    /// idempotent.
    ///
    /// Refused with [`Answer::OutOfMemory`] if the tube would be one too many.
    ///
    /// Source: design 7.8.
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
