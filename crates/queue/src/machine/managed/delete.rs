//! Deleting a queue. Everything that can refuse it is checked first. Its messages then go as due events, a
//! bounded number with each entry, so the deletion depends on no particular node.

use super::{super::Machine, Departure};
use crate::{
    Answer, Event, Key, Outcome, TubeId,
    managed::{DropQueue, Refusal, Span, Told},
};

impl Machine {
    /// Makes a queue a plain tube again, which ends if nothing else keeps it.
    pub(in super::super) fn drop_queue(&mut self, drop: &DropQueue, out: &mut Outcome) -> Told {
        let tube = self.names.get(&drop.tube).copied();
        let Some((tube, managed)) = tube.and_then(|tube| Some((tube, self.managed(tube)?))) else {
            return Told::Refused(Refusal::NoQueue);
        };
        let version = managed.queue.version;
        if drop.version.is_some_and(|expected| expected != version) {
            return Told::Refused(Refusal::Conflict(version));
        }
        let arrivals = managed.counters.totals.arrivals();
        let may_purge = self.at_level_3()
            && drop
                .purge
                .is_some_and(|purge| purge.arrivals.is_none_or(|seen| seen == arrivals));
        let has_messages = self.tubes.get(tube).is_some_and(|tube| tube.has_jobs());
        if has_messages && !may_purge {
            return Told::Refused(Refusal::NotEmpty);
        }
        if managed.feeders > 0 {
            return Told::Refused(Refusal::InUse);
        }
        if has_messages {
            self.touch(Key::Queue(tube));
            if let Some(managed) = self.managed_mut(tube) {
                managed.queue.deleting = true;
                managed.queue.policy.closed = true;
            }
            self.set_look(tube, self.meta.now.after_ms(1));
        } else {
            self.remove_queue(tube, out);
        }
        Told::Dropped
    }

    /// Deletes one waiting message or, after the last, those in flight and the queue itself.
    pub(super) fn continue_deletion(&mut self, tube: TubeId, out: &mut Outcome) {
        let waiting = self.tubes.get(tube).and_then(|tube| {
            self.peek_ready(&tube.name)
                .or_else(|| self.peek_delayed(&tube.name))
                .or_else(|| self.peek_buried(&tube.name))
        });
        if let Some(job) = waiting {
            self.depart(job, Departure::Deleted);
            // Moving with the time lets other due events run between the portions.
            self.set_look(tube, self.meta.now);
            return;
        }
        let held = self.holds.keys().copied();
        let held: Vec<_> = held
            .filter(|job| self.queue_of(*job) == Some(tube))
            .collect();
        for job in held {
            self.depart(job, Departure::Deleted);
        }
        self.show_lanes();
        self.remove_queue(tube, out);
    }

    fn remove_queue(&mut self, tube: TubeId, out: &mut Outcome) {
        let Some(name) = self.tubes.get(tube).map(|tube| tube.name.clone()) else {
            return;
        };
        let dead_letters = self
            .managed(tube)
            .and_then(|managed| managed.queue.policy.dead_letter_queue.clone());
        self.count_feeder(dead_letters.as_ref(), false);
        self.empty_bucket_event(tube);
        self.forget_age(tube);
        self.clear_archive(tube);
        self.touch(Key::Queue(tube));
        self.touch(Key::Counters(tube));
        for span in Span::ALL {
            self.touch(Key::History(tube, span));
        }
        self.resize(
            self.managed(tube).map_or(0, super::memory::managed_bytes),
            0,
        );
        if let Some(tube) = self.tubes.get_mut(tube) {
            tube.managed = None;
        }
        self.noted.remove(&tube);
        self.counts.queues = self.counts.queues.saturating_sub(1);
        for session in self.pulls_of(&name) {
            self.unpark(session);
            out.events.push(Event::Deferred {
                session,
                answer: Answer::Told(Box::new(Told::Refused(Refusal::NoQueue))),
            });
        }
        self.reap_tube(tube);
    }
}
