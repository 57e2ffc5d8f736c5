use trellis_types::{IncarnationId, Seconds, SessionId, Timestamp, TubeName};

use super::Machine;
use crate::{CommandReply, Key, Outcome, TubeId};

/// The reference that keeps a paused tube whose clients the cluster has disconnected. It ends with the pause.
pub(super) const KEPT_FOR_PAUSE: IncarnationId = SessionId::ORPHAN.incarnation;

impl Machine {
    /// Holds back a tube's ready jobs for `delay` from now, in place of any running pause; 0 ends
    /// it at once. An unknown tube is not created.
    ///
    /// Source: protocol 5.13 and 6.8.
    pub(super) fn pause_tube(
        &mut self,
        name: &TubeName,
        delay: Seconds,
        out: &mut Outcome,
    ) -> CommandReply {
        let Some(id) = self.tube_ids.get(name).copied() else {
            return CommandReply::NotFound;
        };
        let until = if delay == Seconds(0) {
            Timestamp(0)
        } else {
            self.meta.now.after(delay)
        };
        self.set_pause(id, delay, until);
        if let Some(tube) = self.tubes.get_mut(id) {
            tube.pauses = tube.pauses.saturating_add(1);
        }
        self.dispatch(id, out);
        self.remove_tube_if_unused(id);
        CommandReply::Paused
    }

    /// The pause is over: whoever waited for this tube is served now.
    pub(super) fn end_pause(&mut self, id: TubeId, out: &mut Outcome) {
        self.set_pause(id, Seconds(0), Timestamp(0));
        self.dispatch(id, out);
        self.remove_tube_if_unused(id);
    }

    /// Keeps a paused tube until its pause ends, so that workers that move to another node find it paused.
    pub(super) fn keep_pause(&mut self, id: TubeId) {
        if self.at_level_4() && self.tubes.get(id).is_some_and(|tube| tube.is_paused()) {
            self.mark_dirty(Key::Tube(id));
            if let Some(tube) = self.tubes.get_mut(id) {
                tube.add_reference(KEPT_FOR_PAUSE);
            }
        }
    }

    fn set_pause(&mut self, id: TubeId, pause: Seconds, until: Timestamp) {
        self.mark_dirty(Key::Tube(id));
        let Some(tube) = self.tubes.get_mut(id) else {
            return;
        };
        if tube.is_paused() {
            self.timers.pauses.remove(&(tube.pause_until, id));
        }
        tube.pause = pause;
        tube.pause_until = until;
        if tube.is_paused() {
            self.timers.pauses.insert((until, id));
        } else {
            tube.remove_reference(KEPT_FOR_PAUSE);
        }
    }
}
