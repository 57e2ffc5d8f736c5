//! The reference model's implementation of batches and client commands.

use trellis_queue::{
    Batch, BatchStatus, Command, CommandReply, CommandStatus, Event, UnconfirmedJobs,
};
use trellis_types::{IncarnationId, JobId, Seconds, SessionId, Timestamp, TubeName};

use super::{BlockedReserve, Job, ReferenceModel, State};

impl ReferenceModel {
    pub(super) fn apply_batch(&mut self, batch: &Batch) {
        let IncarnationId { node, epoch } = batch.incarnation;
        let record = self
            .nodes
            .iter_mut()
            .find(|n| n.node == node && n.epoch == epoch && n.open);
        let batch_status = match record {
            None => Some(BatchStatus::NotOpen),
            Some(record) if batch.seq <= record.last_seq => Some(BatchStatus::Duplicate),
            Some(record) if batch.seq > record.last_seq + 1 => Some(BatchStatus::Gap {
                last_seq: record.last_seq,
            }),
            Some(record) => {
                record.last_seq += 1;
                None
            }
        };
        let mut caused_events = vec![];
        let batch_status = batch_status.unwrap_or_else(|| {
            let earlier_events = std::mem::take(&mut self.events);
            let mut skipped = vec![];
            let statuses = batch
                .items
                .iter()
                .map(|item| {
                    let session = SessionId {
                        incarnation: batch.incarnation,
                        connection: item.connection,
                    };
                    let is_never_skipped = matches!(
                        item.command,
                        Command::CancelReserve
                            | Command::CloseSession { .. }
                            | Command::TubeRef { .. }
                    );
                    let is_blocked = self
                        .blocked_reserves
                        .iter()
                        .any(|blocked| blocked.session == session);
                    if !is_never_skipped && (is_blocked || skipped.contains(&session)) {
                        skipped.push(session);
                        return CommandStatus::Skipped;
                    }
                    if matches!(item.command, Command::CloseSession { .. }) {
                        skipped.push(session);
                    }
                    let status = self.apply_command(session, &item.command);
                    if matches!(status, CommandStatus::Reply(CommandReply::ReservedBy(_))) {
                        skipped.push(session);
                    }
                    status
                })
                .collect();
            caused_events = std::mem::replace(&mut self.events, earlier_events);
            BatchStatus::Applied(statuses)
        });
        self.events.push(Event::Batch {
            incarnation: batch.incarnation,
            seq: batch.seq,
            status: batch_status,
        });
        self.events.extend(caused_events);
    }

    pub(super) fn apply_command(&mut self, session: SessionId, command: &Command) -> CommandStatus {
        let status = self.execute(session, command);
        self.dispatch();
        self.remove_unused_tubes();
        status
    }

    pub(super) fn execute(&mut self, session: SessionId, command: &Command) -> CommandStatus {
        let now = self.now;
        let after_delay =
            |delay: Seconds| Timestamp(now.0.saturating_add(u64::from(delay.0) * 1_000));
        let reply = match command {
            Command::Put {
                tube,
                priority,
                delay,
                ttr,
                body,
            } => {
                let bytes: u64 = self.jobs.iter().map(|job| u64::from(job.body_bytes)).sum();
                if self.puts_refused
                    || self.jobs.len() as u64 >= self.jobs_max
                    || bytes + body.len() as u64 > self.job_bytes_max
                    || !self.ensure_tube(tube)
                {
                    return CommandStatus::Reply(CommandReply::OutOfMemory);
                }
                self.jobs_put += 1;
                self.tube_mut(tube).unwrap().total_jobs += 1;
                let id = JobId(self.jobs_put);
                self.jobs.push(Job {
                    id,
                    tube: tube.clone(),
                    state: if delay.0 > 0 {
                        State::Delayed(after_delay(*delay))
                    } else {
                        State::Ready
                    },
                    priority: *priority,
                    delay: *delay,
                    ttr: if ttr.0 == 0 { Seconds(1) } else { *ttr },
                    created: now,
                    reserves: 0,
                    undelivered: 0,
                    timeouts: 0,
                    releases: 0,
                    buries: 0,
                    kicks: 0,
                    has_grace: false,
                    is_taken_over: false,
                    body_bytes: body.len() as u32,
                    body_crc: crc32c::crc32c(body),
                });
                CommandReply::Inserted(id)
            }
            Command::Reserve { tubes, timeout } => {
                return self.reserve(session, tubes, *timeout);
            }
            Command::ReserveJob { job } => match self.job_mut(*job) {
                Some(found) if !matches!(found.state, State::Reserved(..)) => {
                    self.start_reservation(*job, session)
                }
                _ => CommandReply::NotFound,
            },
            Command::Delete { job } => match self.job_mut(*job) {
                Some(found) if !matches!(found.state, State::Reserved(holder, ..) if holder != session) =>
                {
                    let tube = found.tube.clone();
                    self.tube_mut(&tube).unwrap().deletes += 1;
                    self.jobs.retain(|other| other.id != *job);
                    CommandReply::Deleted
                }
                _ => CommandReply::NotFound,
            },
            Command::Release {
                job,
                priority,
                delay,
            } => match self.job_reserved_by(session, *job) {
                Some(found) => {
                    found.priority = *priority;
                    found.delay = *delay;
                    found.releases += 1;
                    found.state = if delay.0 > 0 {
                        State::Delayed(after_delay(*delay))
                    } else {
                        State::Ready
                    };
                    CommandReply::Released
                }
                None => CommandReply::NotFound,
            },
            Command::Bury { job, priority } => {
                let next_sequence = self.last_sequence + 1;
                match self.job_reserved_by(session, *job) {
                    Some(found) => {
                        found.priority = *priority;
                        found.buries += 1;
                        found.state = State::Buried(next_sequence);
                        self.last_sequence = next_sequence;
                        CommandReply::Buried
                    }
                    None => CommandReply::NotFound,
                }
            }
            Command::Touch { job } => {
                match (self.feature_level, self.job_reserved_by(session, *job)) {
                    (level, Some(found)) => {
                        found.has_grace = level >= 9;
                        if let State::Reserved(_, deadline, ..) = &mut found.state {
                            *deadline = after_delay(found.ttr);
                        }
                        CommandReply::Touched
                    }
                    (_, None) => CommandReply::NotFound,
                }
            }
            Command::Kick { tube, bound } => {
                let kick_buried = self.first_buried(tube).is_some();
                self.kick(tube, *bound, kick_buried)
            }
            Command::KickChunk {
                tube,
                bound,
                delayed,
            } => {
                let CommandReply::Kicked(count) = self.kick(tube, *bound, !*delayed) else {
                    unreachable!("kick replies with a count")
                };
                let is_kickable = |job: &&super::Job| match job.state {
                    State::Buried(_) => !*delayed,
                    State::Delayed(_) => *delayed,
                    _ => false,
                };
                let in_tube = self.jobs.iter().filter(|job| job.tube == *tube);
                let remaining = in_tube.filter(is_kickable).count() as u32;
                CommandReply::KickedChunk { count, remaining }
            }
            Command::KickJob { job } => match self.job_mut(*job) {
                Some(found) if matches!(found.state, State::Buried(_) | State::Delayed(_)) => {
                    found.state = State::Ready;
                    found.kicks += 1;
                    CommandReply::KickedJob
                }
                _ => CommandReply::NotFound,
            },
            Command::PauseTube { tube, delay, .. } => match self.tube_mut(tube) {
                Some(tube) => {
                    tube.pause = (delay.0 > 0).then(|| (*delay, after_delay(*delay)));
                    tube.pauses += 1;
                    CommandReply::Paused
                }
                None => CommandReply::NotFound,
            },
            Command::CancelReserve => {
                if self
                    .blocked_reserves
                    .iter()
                    .any(|blocked| blocked.session == session)
                {
                    self.blocked_reserves
                        .retain(|blocked| blocked.session != session);
                    self.events.push(Event::DeferredReply {
                        session,
                        reply: CommandReply::TimedOut,
                    });
                }
                return CommandStatus::NoReply;
            }
            Command::Claim(command) => return self.claim(session, command),
            Command::KeepPause(tube) => {
                self.keep_pause(tube);
                return CommandStatus::NoReply;
            }
            Command::CloseSession {
                undelivered,
                keep_ms,
                unconfirmed,
                ..
            } => {
                self.blocked_reserves
                    .retain(|blocked| blocked.session != session);
                let tracks_undelivered = self.feature_level >= 2;
                self.release_reservations(
                    |holder| holder == session,
                    |sequence, job| {
                        tracks_undelivered
                            && (undelivered.jobs.contains(&job)
                                || undelivered
                                    .from_sequence
                                    .is_some_and(|from| sequence >= from))
                    },
                    now.after_ms(*keep_ms),
                    *unconfirmed,
                );
                return CommandStatus::NoReply;
            }
            Command::TubeRef { tube, set: true } => {
                if !self.ensure_tube(tube) {
                    return CommandStatus::Reply(CommandReply::OutOfMemory);
                }
                let references = &mut self.tube_mut(tube).unwrap().references;
                if !references.contains(&session.incarnation) {
                    references.push(session.incarnation);
                }
                CommandReply::TubeRefUpdated
            }
            Command::TubeRef { tube, set: false } => {
                if let Some(tube) = self.tube_mut(tube) {
                    tube.references
                        .retain(|incarnation| *incarnation != session.incarnation);
                }
                CommandReply::TubeRefUpdated
            }
            Command::SetQueue(_)
            | Command::DropQueue(_)
            | Command::Send(_)
            | Command::Pull(_)
            | Command::Settle(_)
            | Command::Bulk(_)
            | Command::ReplaceDocument(_) => {
                panic!("the reference model supports only plain tubes")
            }
            Command::Numbered(_) | Command::Resume(_) => {
                panic!("the reference model has no resumable sessions")
            }
            Command::Identify(_) => return CommandStatus::NoReply,
            Command::Undecodable => CommandReply::Undecodable,
        };
        CommandStatus::Reply(reply)
    }

    pub(super) fn reserve(
        &mut self,
        session: SessionId,
        tubes: &[TubeName],
        timeout: Option<Seconds>,
    ) -> CommandStatus {
        if tubes.len() > self.watch_names_max as usize {
            return CommandStatus::Reply(CommandReply::OutOfMemory);
        }
        let best = self
            .jobs
            .iter()
            .filter(|job| job.state == State::Ready && tubes.contains(&job.tube))
            .filter(|job| !self.is_paused(&job.tube))
            .min_by_key(|job| (job.priority, job.id))
            .map(|job| job.id);
        let is_poll = timeout == Some(Seconds(0));
        if let Some(best) = best
            && (is_poll || !self.is_suspended(session.incarnation))
        {
            return CommandStatus::Reply(self.start_reservation(best, session));
        }
        if self
            .earliest_deadline(session)
            .is_some_and(|deadline| self.now.0 + 1_000 >= deadline.0)
        {
            return CommandStatus::Reply(CommandReply::DeadlineSoon);
        }
        if is_poll {
            return CommandStatus::Reply(CommandReply::TimedOut);
        }
        let timeout_at = timeout
            .map(|seconds| Timestamp(self.now.0.saturating_add(u64::from(seconds.0) * 1_000)));
        let mut watched: Vec<TubeName> = vec![];
        for tube in tubes {
            if !watched.contains(tube) {
                watched.push(tube.clone());
            }
        }
        self.last_sequence += 1;
        self.blocked_reserves.push(BlockedReserve {
            session,
            tubes: watched,
            timeout_at,
        });
        CommandStatus::Blocked
    }

    fn kick(&mut self, tube: &TubeName, bound: u32, kick_buried: bool) -> CommandReply {
        let mut kicked = 0;
        while kicked < bound {
            let next = if kick_buried {
                self.first_buried(tube)
            } else {
                self.first_delayed(tube)
            };
            let Some(next) = next else { break };
            let job = self.job_mut(next).unwrap();
            job.state = State::Ready;
            job.kicks += 1;
            kicked += 1;
            self.dispatch();
        }
        CommandReply::Kicked(kicked)
    }

    /// Releases the jobs of the sessions that `is_affected` selects, in reservation order, or
    /// orphans them until `orphan_until`. `is_undelivered` decides from the sequence number and job
    /// whether the client never received a reservation.
    pub(super) fn release_reservations(
        &mut self,
        is_affected: impl Fn(SessionId) -> bool,
        is_undelivered: impl Fn(u64, JobId) -> bool,
        orphan_until: Timestamp,
        unconfirmed: Option<UnconfirmedJobs>,
    ) {
        let mut reservations: Vec<(u64, JobId)> = self
            .jobs
            .iter()
            .filter_map(|job| match job.state {
                State::Reserved(holder, _, sequence, _) if is_affected(holder) => {
                    Some((sequence, job.id))
                }
                _ => None,
            })
            .collect();
        reservations.sort_unstable();
        for (sequence, id) in reservations {
            let until = match unconfirmed {
                Some(jobs)
                    if self.feature_level >= 9
                        && sequence >= jobs.from_sequence
                        && !self.job_mut(id).unwrap().is_taken_over =>
                {
                    orphan_until.min(self.now.after_ms(jobs.keep_ms))
                }
                _ => orphan_until,
            };
            if !is_undelivered(sequence, id) && self.orphan(id, until) {
                continue;
            }
            let job = self.job_mut(id).unwrap();
            job.state = State::Ready;
            job.undelivered += u32::from(is_undelivered(sequence, id));
            self.dispatch();
        }
    }
}
