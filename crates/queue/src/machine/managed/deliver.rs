//! Handing messages out to those who pull.

use trellis_types::{JobId, Seconds, SessionId, Timestamp, TubeName, limits};

use super::memory::Purpose;
use super::{
    super::{
        Machine,
        jobs::{Place, Standing},
    },
    counters::operations,
};
use crate::{
    Answer, Outcome, TubeId, Verdict,
    managed::{DedupMode, LaneId, Memo, Pull, PullTerms, Pulled, Refusal, Remembered, Told},
};

/// How long a pull is remembered by its name when its last lease is over, in milliseconds. Below level 4 only.
const REPLAY_MS: u64 = 60_000;

impl Machine {
    /// Hands out what is ready, or waits for it. The same request again, from wherever: if the first one
    /// still waits the new one waits in its place; if it was served, the new one gets those of its leases
    /// that still run.
    pub(in super::super) fn pull(
        &mut self,
        session: SessionId,
        pull: &Pull,
        out: &mut Outcome,
    ) -> Verdict {
        let told = |told| Verdict::Answer(Answer::Told(Box::new(told)));
        let Some(tube) = self.queue_named(&pull.tube) else {
            return told(Told::Refused(Refusal::NoQueue));
        };
        if let Some(job) = pull.only.filter(|_| self.at_level_3()) {
            let pulled = self.pull_out_of_turn(tube, job, session, pull);
            return told(Told::Pulled(pulled.into_iter().collect()));
        }
        self.forget_ended(2);
        let mut name = pull.request.map(|request| self.request_name(tube, request));
        if let Some((key, fingerprint)) = name {
            match self.memo(key).cloned() {
                Some(memo) if memo.fingerprint != fingerprint => {
                    return told(Told::Refused(Refusal::KeyReused));
                }
                Some(Memo {
                    waits: Some(first), ..
                }) => self.end_wait(first, Answer::TimedOut, out),
                Some(memo) => return told(Told::Pulled(self.still_leased(&memo))),
                None if self.has_memory(1, limits::JOB_MEMORY_BYTES, Purpose::Delivery) => {}
                // Only pulls free memory, so this one is served without a record.
                None if self.at_level_3() => name = None,
                None => return told(Told::Refused(Refusal::MemoryFull)),
            }
        }
        let terms = PullTerms {
            max: pull.max.max(1),
            bytes_max: pull.bytes_max,
            timeout: pull.timeout,
            lease: pull.lease,
            runs: pull.runs && self.at_level_3(),
            memo: name.map(|(name, _)| name),
            fingerprint: name.map_or(0, |(_, fingerprint)| fingerprint),
            worker: pull.worker.clone().filter(|_| self.at_level_3()),
        };
        let polls = pull.wait == Some(Seconds(0));
        let suspended = self
            .origins
            .get(&session.origin)
            .is_none_or(|live| live.suspended);
        if polls || !suspended {
            let pulled = self.deliver(tube, session, &terms);
            if polls || !pulled.is_empty() {
                return told(Told::Pulled(pulled));
            }
        }
        let until = pull.wait.map(|wait| self.meta.now.after(wait));
        self.park_pull(session, &pull.tube, until, terms);
        Verdict::Parked
    }

    fn pull_out_of_turn(
        &mut self,
        tube: TubeId,
        id: JobId,
        session: SessionId,
        pull: &Pull,
    ) -> Option<Pulled> {
        self.next_to_deliver(self.tubes.get(tube)?)?;
        let job = self
            .jobs
            .get(id)
            .filter(|job| job.tube == tube && self.is_candidate(id))?;
        let body_bytes = job.body_bytes;
        let timeout = pull.timeout.unwrap_or_else(|| self.pull_timeout(job));
        let attempt = self.hold_for(id, holder(pull.lease, session), timeout)?;
        self.name_holder(id, pull.worker.as_ref());
        Some(Pulled {
            job: id,
            attempt,
            body_bytes,
            replayed: false,
        })
    }

    /// Whether a message is ready and its key allows it to start.
    pub fn is_candidate(&self, id: JobId) -> bool {
        let is_fifo = self.queue_of(id).is_some_and(|tube| self.is_fifo(tube));
        let may_start = |lane| {
            self.first_of(lane)
                .is_some_and(|first| first.job == id || !is_fifo)
        };
        self.jobs
            .get(id)
            .is_some_and(|job| job.standing == Standing::Ready)
            && self.lane_of(id).is_none_or(may_start)
    }

    /// The ready messages of a queue that need not wait for an earlier one, each with its deliveries so far. The
    /// first message of a key may appear twice.
    pub fn candidates(&self, name: &TubeName) -> impl DoubleEndedIterator<Item = (JobId, u32)> {
        let tube = self.tube_named(name);
        let shown = tube.into_iter().flat_map(|tube| &tube.ready);
        let managed = tube.and_then(|tube| tube.managed.as_ref());
        let behind =
            managed
                .into_iter()
                .flat_map(|managed| match managed.queue.policy.per_key.ordered {
                    true => managed.keyed.range(..(LaneId(1), Place::FIRST)),
                    false => managed.keyed.range(..),
                });
        let all = shown.chain(behind.map(|(_, place)| place));
        all.filter_map(|place| Some((place.job, self.jobs.get(place.job)?.reserves)))
    }

    /// Those of a served request's leases that still run.
    fn still_leased(&self, memo: &Memo) -> Vec<Pulled> {
        let runs = |remembered: &&Remembered| {
            self.holds.contains_key(&remembered.job)
                && self
                    .jobs
                    .get(remembered.job)
                    .is_some_and(|job| job.reserves == remembered.attempt)
        };
        memo.messages
            .iter()
            .filter(runs)
            .filter_map(|remembered| {
                Some(Pulled {
                    job: remembered.job,
                    attempt: remembered.attempt,
                    body_bytes: self.jobs.get(remembered.job)?.body_bytes,
                    replayed: true,
                })
            })
            .collect()
    }

    fn park_pull(
        &mut self,
        session: SessionId,
        tube: &TubeName,
        until: Option<Timestamp>,
        terms: PullTerms,
    ) {
        if let Some(name) = terms.memo {
            self.remember(
                name,
                Memo {
                    fingerprint: terms.fingerprint,
                    until: Timestamp(u64::MAX),
                    messages: Vec::new(),
                    waits: Some(session),
                },
            );
        }
        self.park(session, std::slice::from_ref(tube), until, Some(terms));
    }

    /// Hands out ready messages of a queue, best first, as many as were asked for. Beyond the first of
    /// each, those who waited get a bounded number together in one entry: the end of a pause must not move
    /// a whole backlog in one step.
    pub(in super::super) fn deliver(
        &mut self,
        tube: TubeId,
        session: SessionId,
        terms: &PullTerms,
    ) -> Vec<Pulled> {
        let holder = holder(terms.lease, session);
        let mut pulled: Vec<Pulled> = Vec::new();
        let mut bytes = 0_u64;
        while pulled.len() < usize::try_from(terms.max).unwrap_or(usize::MAX) {
            self.show_lanes();
            let previous = pulled.last().filter(|_| terms.runs);
            let next = previous.and_then(|it| self.next_of_run(tube, it.job));
            let Some(id) = next.or_else(|| Some(self.next_to_deliver(self.tubes.get(tube)?)?.job))
            else {
                break;
            };
            let Some((ttr, body_bytes)) = self
                .jobs
                .get(id)
                .map(|job| (self.pull_timeout(job), job.body_bytes))
            else {
                break;
            };
            bytes = bytes.saturating_add(u64::from(body_bytes));
            if !pulled.is_empty() {
                if bytes > terms.bytes_max || self.pulled >= limits::PULLED_PER_ENTRY_MAX {
                    break;
                }
                self.pulled = self.pulled.saturating_add(1);
            }
            let ttr = terms.timeout.unwrap_or(ttr);
            let Some(attempt) = self.hold_for(id, holder, ttr) else {
                break;
            };
            self.name_holder(id, terms.worker.as_ref());
            pulled.push(Pulled {
                job: id,
                attempt,
                body_bytes,
                replayed: false,
            });
        }
        if let Some(name) = terms.memo
            && !pulled.is_empty()
        {
            self.remember_leases(name, terms.fingerprint, &pulled);
        }
        pulled
    }

    fn remember_leases(&mut self, name: [u64; 2], fingerprint: u64, pulled: &[Pulled]) {
        let last = pulled
            .iter()
            .filter_map(|pulled| self.holds.get(&pulled.job))
            .map(|hold| hold.deadline)
            .max()
            .unwrap_or(self.meta.now);
        let messages = (0_u32..)
            .zip(pulled)
            .map(|(place, pulled)| Remembered {
                place,
                job: pulled.job,
                attempt: pulled.attempt,
                duplicate: false,
            })
            .collect();
        self.remember(
            name,
            Memo {
                fingerprint,
                until: match self.at_level_4() {
                    true => self.meta.now.after_ms(limits::IDEMPOTENCY_WINDOW_MS),
                    false => last.after_ms(REPLAY_MS),
                },
                messages,
                waits: None,
            },
        );
    }

    /// A delivery of a message begins.
    pub(in super::super) fn started(&mut self, job: JobId, tube: TubeId, body_bytes: u32) {
        if self.managed(tube).is_none() {
            return;
        }
        self.count(tube, |totals| {
            totals.delivered = totals.delivered.saturating_add(1);
            totals.operations = totals.operations.saturating_add(operations(body_bytes));
        });
        self.take_token(tube);
        self.record_wait(job, tube);
        let until_started = self
            .attributes
            .get(&job)
            .and_then(|attributes| attributes.dedup)
            .is_some_and(|(_, mode)| mode == DedupMode::UntilStarted);
        if until_started {
            self.forget_dedup(job);
        }
    }

    /// Sessions that wait for messages of this queue with a pull.
    pub(super) fn pulls_of(&self, name: &TubeName) -> Vec<SessionId> {
        self.origins
            .iter()
            .filter_map(|(origin, live)| Some((origin, live, live.lines.get(name)?)))
            .flat_map(|(origin, live, line)| {
                line.values().filter_map(|connection| {
                    let wait = live.sessions.get(connection)?.wait.as_ref()?;
                    wait.pull.as_ref()?;
                    Some(SessionId {
                        origin: *origin,
                        connection: *connection,
                    })
                })
            })
            .collect()
    }
}

/// A lease belongs to no session.
fn holder(lease: bool, session: SessionId) -> SessionId {
    match lease {
        true => SessionId::default(),
        false => session,
    }
}
