//! What there is to do for a call: as the session stands, and as it stood.

use std::{borrow::Cow, time::Instant};

use trellis_queue::Command;
use trellis_types::{Seconds, TubeName};
use trellis_wire::beanstalk::Request;

use super::{Connection, Slot, State, Undo, undo::put_back};
use crate::{Answer, Call, Refer, origin::Read};

/// What there is to do for a call.
pub(super) enum Work {
    /// Its answer is known.
    Answer(Answer),
    /// Make this tube the used one.
    Use(TubeName),
    /// Add this tube to the watch list.
    Watch(TubeName),
    /// Take this tube off the watch list.
    Ignore(TubeName),
    /// Note an interest in a tube.
    Refer(Refer),
    /// Read this when everything before it is answered.
    Read(Read),
    /// Send this through the log.
    Log(Command),
    /// End the connection when everything before it is answered.
    Quit,
}

impl Connection {
    /// What there is to do for the call at `place` as the session stands.
    pub(super) fn work(&self, place: usize) -> Work {
        self.work_with(place, &self.used, &self.watched)
    }

    /// What there is to do for the call at `place` with these tubes used and watched.
    fn work_with(&self, place: usize, used: &TubeName, watched: &[TubeName]) -> Work {
        let slot = &self.slots[place];
        let request = match &slot.call {
            Call::Request(request) => request,
            Call::Refused { refusal, .. } => return Work::Answer(Answer::Refused(*refusal)),
            Call::Ask(command) => return Work::Log((**command).clone()),
            Call::Routed(routed) => {
                return self.work_of(slot, &routed.request, &routed.used, &routed.watched);
            }
            Call::Refer(refer) => return Work::Refer((**refer).clone()),
        };
        self.work_of(slot, request, used, watched)
    }

    fn work_of(
        &self,
        slot: &Slot,
        request: &Request,
        used: &TubeName,
        watched: &[TubeName],
    ) -> Work {
        let reserve = |timeout| {
            Work::Log(Command::Reserve {
                tubes: watched.to_vec(),
                timeout: if self.half { Some(Seconds(0)) } else { timeout },
            })
        };
        // Without a wildcard: here the compiler asks what a new command does.
        match request {
            Request::Quit => Work::Quit,
            Request::Use(tube) => Work::Use(tube.clone()),
            Request::Watch(tube) => Work::Watch(tube.clone()),
            Request::Ignore(tube) => Work::Ignore(tube.clone()),
            Request::ListTubeUsed => Work::Answer(Answer::Using(used.clone())),
            Request::ListTubesWatched => Work::Answer(Answer::Tubes(watched.to_vec())),

            Request::Peek(job) => Work::Read(Read::Peek(*job)),
            Request::PeekReady => Work::Read(Read::PeekReady(used.clone())),
            Request::PeekDelayed => Work::Read(Read::PeekDelayed(used.clone())),
            Request::PeekBuried => Work::Read(Read::PeekBuried(used.clone())),
            Request::StatsJob(job) => Work::Read(Read::StatsJob(*job)),
            Request::StatsTube(tube) => Work::Read(Read::StatsTube(tube.clone())),
            Request::Stats => Work::Read(Read::Stats),
            Request::ListTubes => Work::Read(Read::ListTubes),

            Request::Put {
                priority,
                delay,
                ttr,
                body,
            } => Work::Log(Command::Put {
                tube: used.clone(),
                priority: *priority,
                delay: *delay,
                ttr: *ttr,
                body: body.clone(),
            }),
            Request::Reserve => reserve(None),
            Request::ReserveWithTimeout(timeout) => reserve(Some(*timeout)),
            Request::ReserveJob(job) => Work::Log(Command::ReserveJob { job: *job }),
            Request::Delete(job) => Work::Log(Command::Delete { job: *job }),
            Request::Release {
                job,
                priority,
                delay,
            } => Work::Log(Command::Release {
                job: *job,
                priority: *priority,
                delay: *delay,
            }),
            Request::Bury { job, priority } => Work::Log(Command::Bury {
                job: *job,
                priority: *priority,
            }),
            Request::Touch(job) => Work::Log(Command::Touch { job: *job }),
            Request::Kick { bound } => Work::Log(slot.kicking.command(used.clone(), *bound)),
            Request::KickJob(job) => Work::Log(Command::KickJob { job: *job }),
            Request::PauseTube { tube, delay } => Work::Log(Command::PauseTube {
                tube: tube.clone(),
                delay: *delay,
            }),
        }
    }

    /// The command of a slot that waits in a batch, to be encoded once more.
    pub(crate) fn waiting_command(
        &self,
        place: usize,
        batch: u64,
    ) -> Option<(Command, Option<Instant>, usize)> {
        let slot = &self.slots[place];
        match slot.state {
            State::Submitted { batch: its } if its == batch => {}
            _ => return None,
        }
        // Use and watch ride as the origin's own TubeRef, never as a call. What stands behind one
        // in the connection is taken back with it, so `used` and `watched` are as they were.
        let Work::Log(command) = self.work_then(place) else {
            return None;
        };
        let bytes = slot.call.bytes() + self.watch_bytes(&slot.call);
        let command = match slot.is_claim {
            true => Command::Claim(Box::new(command)),
            false => command,
        };
        Some((command, slot.since, bytes))
    }

    /// What there was to do for the call at `place` as the session stood when it was submitted:
    /// later changes of the used tube and the watch list are undone in thought.
    fn work_then(&self, place: usize) -> Work {
        let mut used = &self.used;
        let mut watched = Cow::Borrowed(&self.watched);
        for later in self.slots.iter().skip(place + 1).rev() {
            match (&later.undo, &later.call) {
                (Some(Undo::Use { before }), _) => used = before,
                (Some(Undo::Watch { added: true, .. }), Call::Request(Request::Watch(tube))) => {
                    watched.to_mut().retain(|name| name != tube)
                }
                (Some(Undo::Ignore { index, tube }), _) => {
                    put_back(watched.to_mut(), *index, tube.clone());
                }
                _ => {}
            }
        }
        self.work_with(place, used, &watched)
    }
}
