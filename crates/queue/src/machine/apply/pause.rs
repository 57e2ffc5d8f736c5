//! The command `pause-tube`, and the end of a pause.

use trellis_types::{Seconds, Timestamp, TubeName};

use crate::{
    CommandReply, Feature, Key, Outcome, TubeId,
    machine::{Machine, state::KEPT_FOR_PAUSE},
};

impl Machine {
    /// Pauses a tube for `delay` from now, replacing any current pause. A delay of 0 ends the
    /// pause. An unknown tube is not created (protocol 5.13 and 6.8).
    pub(super) fn pause_tube(
        &mut self,
        name: &TubeName,
        delay: Seconds,
        lasting: bool,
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
        if lasting && self.has(Feature::LastingPauses) {
            self.keep_pause(id);
        }
        if let Some(tube) = self.tubes.get_mut(id) {
            tube.pauses = tube.pauses.saturating_add(1);
        }
        if self.is_paused_plain_tube(name) {
            out.paused.push(name.clone());
        }
        self.dispatch(id, out);
        self.remove_tube_if_unused(id);
        CommandReply::Paused
    }

    /// Ends the pause, and assigns the tube's ready jobs to its waiters.
    pub(super) fn end_pause(&mut self, id: TubeId, out: &mut Outcome) {
        self.set_pause(id, Seconds(0), Timestamp(0));
        self.dispatch(id, out);
        self.remove_tube_if_unused(id);
    }

    /// Keeps a paused tube until its pause ends, so that workers that reconnect to another node
    /// still find it paused.
    pub(super) fn keep_pause(&mut self, id: TubeId) {
        if self.has(Feature::KeptPauses) && self.tubes.get(id).is_some_and(|tube| tube.is_paused())
        {
            self.mark_dirty(Key::Tube(id));
            if let Some(tube) = self.tubes.get_mut(id) {
                tube.add_reference(KEPT_FOR_PAUSE);
            }
        }
    }

    pub(super) fn set_pause(&mut self, id: TubeId, pause: Seconds, until: Timestamp) {
        self.mark_dirty(Key::Tube(id));
        let records_end = self.has(Feature::PauseEndTime) && pause == Seconds(0);
        let Some(tube) = self.tubes.get_mut(id) else {
            return;
        };
        if tube.is_paused() {
            self.timers.pauses.remove(&(tube.pause_until, id));
        }
        tube.pause_until = match (records_end, tube.is_paused()) {
            (false, _) => until,
            (true, true) => self.meta.now,
            (true, false) => tube.pause_until,
        };
        tube.pause = pause;
        if tube.is_paused() {
            self.timers.pauses.insert((until, id));
        } else {
            tube.remove_reference(KEPT_FOR_PAUSE);
        }
    }
}
