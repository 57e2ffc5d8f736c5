use std::time::Instant;

use trellis_consensus::Bodies;
use trellis_queue::{Answer as Word, Event, Fate, Machine, Verdict, managed::Told};
use trellis_types::{ConnectionId, JobId, OriginId, SessionId, TubeName};
use trellis_wire::beanstalk::Request;

use super::{
    Origin, Phase,
    batches::Rider,
    connection::{State, TakenBack},
};
use crate::{Answer, Call, CloseReason, Delivered};

/// What an entry is heard with.
pub(crate) struct Heard<'a> {
    /// Of which term it is.
    pub(crate) term: u64,
    /// It has just applied the entry.
    pub(crate) machine: &'a Machine,
    pub(crate) bodies: &'a dyn Bodies,
    pub(crate) now: Instant,
}

impl Origin {
    /// What one entry means to this node's sessions. Called in the order of the log.
    pub(crate) fn applied(&mut self, events: &[Event], heard: &Heard<'_>) {
        let now = heard.now;
        self.delivery.applied(heard.term, heard.machine);
        for event in events {
            match event {
                Event::Opened(origin) => self.opened(*origin),
                Event::Ended(origin) => self.ended(*origin),
                Event::Retired(_) => {}
                Event::Batch { origin, seq, fate } => {
                    if self.phase != Phase::Open(*origin) {
                        self.others = Some(now);
                    }
                    if self.phase == Phase::Open(*origin) {
                        self.batch(*seq, fate, heard);
                    }
                }
                Event::Deferred { session, answer } => {
                    if self.phase == Phase::Open(session.origin) {
                        self.deferred(session.connection, answer, heard);
                    }
                }
                Event::TakenBack { session, job } | Event::TakenOver { session, job } => {
                    if self.phase == Phase::Open(session.origin) {
                        self.taken_back(session.connection, *job, now);
                    }
                }
            }
        }
        while let Some(id) = self.touched.pop() {
            self.pump(id, now, None);
        }
        self.wake();
    }

    fn ended(&mut self, ended: OriginId) {
        if matches!(self.phase, Phase::Open(own) | Phase::Opening(own) if own == ended) {
            self.fence(CloseReason::Fenced);
        }
    }

    fn batch(&mut self, seq: u64, fate: &Fate, heard: &Heard<'_>) {
        match fate {
            Fate::Duplicate => {}
            // Should not happen, so what is believed of the stream is wrong: a new one resends.
            Fate::Hole { .. } => self.doubt += 1,
            // The machine does not know this origin any more.
            Fate::NotOpen => self.fence(CloseReason::Fenced),
            Fate::Applied(verdicts) => match self.outbound.batches.flight.front() {
                Some(batch) if batch.seq == seq => self.verdicts(verdicts, heard),
                Some(batch) if batch.seq > seq => {}
                // The log is ahead of what this node remembers to have sent.
                _ => self.fence(CloseReason::Fenced),
            },
        }
    }

    fn verdicts(&mut self, verdicts: &[Verdict], heard: &Heard<'_>) {
        let Some(batch) = self.outbound.batches.flight.pop_front() else {
            return;
        };
        self.outbound.budget.give(batch.budget);
        if let Some(oldest) = batch.oldest {
            self.metrics
                .committed(heard.now.saturating_duration_since(oldest));
        }
        for (rider, verdict) in batch.riders.into_iter().zip(verdicts) {
            match rider {
                Rider::Call { connection, slot } => {
                    self.verdict(connection, slot, batch.number, verdict, heard);
                }
                Rider::TubeRef { tube, set, waiter } => {
                    let held = set && matches!(verdict, Verdict::Answer(Word::Referenced));
                    self.outbound.tubes.applied(&tube, held);
                    if let Some((connection, slot)) = waiter
                        && let Some(session) = self.sessions.get_mut(&connection)
                        && let Some(place) = session.place(slot)
                    {
                        session.referred(place, batch.number, held, &mut self.outbound);
                        self.touch(connection);
                    }
                }
                Rider::EndWait(connection) => {
                    if let Some(session) = self.sessions.get_mut(&connection) {
                        session.end_wait = false;
                    }
                }
                Rider::Identify(..) | Rider::KeepPause(_) => {}
                Rider::CloseSession { connection, .. } => self.departed(connection),
            }
        }
    }

    fn verdict(
        &mut self,
        id: ConnectionId,
        slot: u64,
        batch: u64,
        verdict: &Verdict,
        heard: &Heard<'_>,
    ) {
        let now = heard.now;
        let Some(session) = self.sessions.get_mut(&id) else {
            if let Verdict::Answer(word) = verdict {
                self.undelivered_leases
                    .extend(leased_queue(word, heard.machine));
            }
            return;
        };
        let Some(place) = session.place(slot) else {
            return;
        };
        // Taken back behind a Skipped one: it rides in another batch, or will.
        if !matches!(session.slots[place].state, State::Submitted { batch: its } if its == batch) {
            return;
        }
        match verdict {
            Verdict::Answer(Word::KickedPortion { count, left }) => {
                let shares = crate::others_work(self.others, now);
                match session.kicked(place, (*count, *left), now, shares) {
                    Ok(answer) => session.answered(place, answer),
                    Err(goes_on) if goes_on > now => {
                        self.resting.push((goes_on, id));
                        self.effects.rests = true;
                    }
                    Err(_) => {}
                }
            }
            Verdict::Answer(Word::HeldBy(holder)) => {
                session.await_holder(place, *holder, &mut self.outbound);
            }
            Verdict::Answer(word) => {
                self.others = Some(now);
                let answer = answer_of(word, heard);
                let call = &session.slots[place].call;
                if matches!(
                    (call, &answer),
                    (
                        Call::Request(Request::ReserveJob(_)),
                        Answer::Reserved { .. }
                    )
                ) {
                    session.becomes_worker(&mut self.counters);
                }
                session.answered(place, answer);
                if hands_out(word)
                    && let Some(lease) = self.delivery.missing()
                {
                    session.withhold(place, lease);
                    self.delivery.withheld.push(id);
                }
            }
            Verdict::Parked => session.park(place),
            Verdict::Skipped => session.skipped(place, &mut self.outbound),
            // Never the verdict of a call that somebody waits for.
            Verdict::Silent => session.answered(place, Answer::InternalError),
        }
        if !std::mem::replace(&mut session.touched, true) {
            self.touched.push(id);
        }
    }

    fn deferred(&mut self, id: ConnectionId, word: &Word, heard: &Heard<'_>) {
        if let Some(session) = self.sessions.get_mut(&id)
            && let Some(place) = session.parked_place()
        {
            let given = match word {
                Word::Reserved { job, .. } => Some(*job),
                _ => None,
            };
            if let Some(job) = given
                && self.delivery.is_needed()
                && (session.half || session.line.has_hung_up())
            {
                session.given_in_vain(place, job);
            } else {
                session.answered(place, answer_of(word, heard));
                if hands_out(word)
                    && let Some(lease) = self.delivery.missing()
                {
                    session.withhold(place, lease);
                    self.delivery.withheld.push(id);
                }
            }
            self.touch(id);
        } else {
            self.undelivered_leases
                .extend(leased_queue(word, heard.machine));
        }
    }

    fn taken_back(&mut self, id: ConnectionId, job: JobId, now: Instant) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        match session.taken_back(job, now, &mut self.outbound) {
            TakenBack::Nothing => {}
            TakenBack::Again => self.touch(id),
            TakenBack::GiveUp => self.close(id, Some(CloseReason::Fenced)),
        }
    }

    fn touch(&mut self, id: ConnectionId) {
        if let Some(session) = self.sessions.get_mut(&id)
            && !std::mem::replace(&mut session.touched, true)
        {
            self.touched.push(id);
        }
    }
}

/// Whether somebody begins to work when he hears this.
fn hands_out(word: &Word) -> bool {
    match word {
        Word::Reserved { .. } => true,
        Word::Told(told) => matches!(&**told, Told::Pulled(pulled) if !pulled.is_empty()),
        _ => false,
    }
}

/// The queue whose messages an answer leases, if it does.
fn leased_queue(word: &Word, machine: &Machine) -> Option<TubeName> {
    let Word::Told(told) = word else {
        return None;
    };
    let Told::Pulled(pulled) = &**told else {
        return None;
    };
    let mut messages = pulled.iter().filter_map(|it| machine.message(it.job));
    let leased = messages.find(|message| message.holder == Some(SessionId::default()));
    leased.map(|message| message.queue)
}

/// A word of the machine as a client hears it. A body is owed from here on.
fn answer_of(word: &Word, heard: &Heard<'_>) -> Answer {
    let bodies = heard.bodies;
    match word {
        Word::Inserted(job) => Answer::Inserted(*job),
        Word::Reserved {
            job,
            body_bytes,
            trailer_bytes,
            ..
        } => Answer::Reserved {
            job: *job,
            body: bodies
                .owe(*job, *body_bytes)
                .without_trailer(*trailer_bytes),
        },
        Word::DeadlineSoon => Answer::DeadlineSoon,
        Word::TimedOut => Answer::TimedOut,
        Word::Deleted => Answer::Deleted,
        Word::Released => Answer::Released,
        Word::Buried => Answer::Buried,
        Word::Touched => Answer::Touched,
        Word::Kicked(count) | Word::KickedPortion { count, .. } => Answer::Kicked(*count),
        Word::KickedJob => Answer::KickedJob,
        Word::Paused => Answer::Paused,
        Word::NotFound | Word::HeldBy(_) => Answer::NotFound,
        Word::OutOfMemory => Answer::OutOfMemory,
        Word::Elsewhere => Answer::Elsewhere,
        Word::Told(told) => match &**told {
            Told::Pulled(pulled) => Answer::Pulled(
                pulled
                    .iter()
                    .filter_map(|pulled| {
                        let message = Box::new(heard.machine.message(pulled.job)?);
                        Some(Delivered {
                            body: bodies
                                .owe(pulled.job, pulled.body_bytes)
                                .without_trailer(message.trailer_bytes),
                            message,
                            replayed: pulled.replayed,
                        })
                    })
                    .collect(),
            ),
            other => Answer::Told(Box::new(other.clone())),
        },
        // A reference is never a call's answer; an undecodable command did nothing.
        Word::Referenced | Word::Undecodable => Answer::InternalError,
    }
}
