//! The safety invariants of the model.
//!
//! [`InvariantChecker`] observes the committed entries and the replies that clients receive, and
//! matches both to the clients' scripts. It checks that:
//!
//! - a session's commands take effect at most once and in order, and none after the session has
//!   ended (a reserve whose job was revoked, or a command that found its job reserved by another
//!   session, may be applied again);
//! - a reply agrees with the outcome in the log, and a command that was reported as not executed
//!   never takes effect;
//! - a reserve that may block gets no job while its incarnation is suspended;
//! - a session's job is taken over only while its incarnation is suspended, and a closed session
//!   has no reservation or blocked reserve;
//! - a job's reserve count includes every delivery to a client, and no acknowledged job is lost.
//!
//! An error is a message that starts with the kind of violation, such as `DUPLICATE:`.

use std::collections::{BTreeMap, BTreeSet};

use trellis_queue::{
    Batch, BatchStatus, Command, CommandReply, CommandStatus, Entry, EntryContent, Event, JobState,
    LeaderCommand, Machine, Outcome, Row,
};
use trellis_types::{ConnectionId, IncarnationId, JobId, SessionId};

use super::{
    session_record::{ReplySummary, SessionRecord},
    setup::{NO_CONNECTION, ScriptCommand, Setup},
};

/// The record of earlier entries and replies against which each new one is checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct InvariantChecker {
    sessions: BTreeMap<SessionId, SessionRecord>,
    /// The incarnations that have ended, except those that `forget_old_incarnations` has removed.
    ended: BTreeSet<IncarnationId>,
    suspended: BTreeSet<IncarnationId>,
    /// The jobs for which a client received `INSERTED`.
    acknowledged: BTreeSet<u64>,
    deleted: BTreeSet<u64>,
    /// For each job, the number of `RESERVED` replies that clients received.
    deliveries: BTreeMap<u64, u32>,
}

fn summarize(reply: &CommandReply) -> ReplySummary {
    match reply {
        CommandReply::Inserted(job) => ("INSERTED", job.0),
        CommandReply::Reserved { job, .. } => ("RESERVED", job.0),
        CommandReply::DeadlineSoon => ("DEADLINE_SOON", 0),
        CommandReply::TimedOut => ("TIMED_OUT", 0),
        CommandReply::Deleted => ("DELETED", 0),
        CommandReply::Released => ("RELEASED", 0),
        CommandReply::NotFound | CommandReply::ReservedBy(_) => ("NOT_FOUND", 0),
        CommandReply::OutOfMemory => ("OUT_OF_MEMORY", 0),
        _ => ("another reply", 0),
    }
}

impl InvariantChecker {
    /// Registers a new session. `first_index` is the position in the client's script at which the
    /// session starts.
    pub(crate) fn on_connected(
        &mut self,
        session: SessionId,
        node: usize,
        client: usize,
        first_index: usize,
    ) {
        self.sessions
            .insert(session, SessionRecord::new(node, client, first_index));
    }

    /// Records that a client has half-closed its current connection.
    pub(crate) fn on_half_closed(&mut self, node: usize, client: usize, connection: ConnectionId) {
        let mut sessions = self.sessions.iter_mut().rev();
        let current = sessions.find(|(id, record)| {
            (id.connection, record.node, record.client) == (connection, node, client)
        });
        if let Some((_, record)) = current {
            record.half_closed = true;
        }
    }

    /// Records that `session` is still connected after its node revoked its reservation of `job`.
    /// From now on, the node may resubmit the reserve command that had obtained the job.
    pub(crate) fn on_revocation_survived(&mut self, session: SessionId, job: JobId) {
        if let Some(record) = self.sessions.get_mut(&session) {
            record.unrepeatable.retain(|_, lost| *lost != job.0);
        }
    }

    /// Checks a committed entry and the state of `machine` after it. The first `timer_events`
    /// events of `outcome` were caused by timers.
    pub(crate) fn on_committed(
        &mut self,
        setup: &Setup,
        entry: &Entry,
        outcome: &Outcome,
        timer_events: usize,
        machine: &Machine,
    ) -> Result<(), String> {
        let mut batches: Vec<&Batch> = Vec::new();
        let mut commands: &[LeaderCommand] = &[];
        match &entry.content {
            EntryContent::Batches(items) => batches.extend(items),
            EntryContent::Leader(items) => commands = items,
        }
        // Timers fire before the entry's commands, so they may still give a job to an incarnation
        // that the entry suspends.
        let (timers, command_events) = outcome
            .events
            .split_at(timer_events.min(outcome.events.len()));
        self.check_events(setup, timers, &mut batches)?;
        for command in commands {
            match command {
                LeaderCommand::SuspendIncarnation(incarnation) => {
                    self.suspended.insert(*incarnation);
                }
                LeaderCommand::ResumeIncarnation(incarnation) => {
                    self.suspended.remove(incarnation);
                }
                _ => {}
            }
        }
        self.check_events(setup, command_events, &mut batches)?;
        self.check_machine(machine)
    }

    fn check_events(
        &mut self,
        setup: &Setup,
        events: &[Event],
        batches: &mut Vec<&Batch>,
    ) -> Result<(), String> {
        for event in events {
            match event {
                Event::Batch {
                    incarnation,
                    seq,
                    status,
                } => {
                    // An entry can contain a batch twice. Events follow the order of the entry, so
                    // each belongs to the first unmatched batch.
                    let index = batches
                        .iter()
                        .position(|batch| (batch.incarnation, batch.seq) == (*incarnation, *seq));
                    let Some(index) = index else { continue };
                    let batch = batches.remove(index);
                    if let BatchStatus::Applied(statuses) = status {
                        self.on_batch_applied(setup, batch, statuses)?;
                    }
                }
                Event::DeferredReply { session, reply } => {
                    self.on_deferred_reply(*session, reply)?
                }
                Event::TakenOver { session, job }
                    if !self.suspended.contains(&session.incarnation) =>
                {
                    return Err(format!(
                        "STOLEN: job {job} was taken from {session}, which is active"
                    ));
                }
                Event::Revoked { session, job } | Event::TakenOver { session, job } => {
                    if let Some(record) = self.sessions.get_mut(session) {
                        let index = record.on_revoked(job.0);
                        if let (Some(index), Event::TakenOver { .. }) = (index, event) {
                            record.taken_over.insert(index, ("RESERVED", job.0));
                        }
                    }
                }
                Event::Ended(incarnation) => {
                    self.ended.insert(*incarnation);
                    self.suspended.remove(incarnation);
                    self.sessions
                        .retain(|session, _| session.incarnation != *incarnation);
                }
                Event::Opened(_) | Event::Retired(_) | Event::Superseded(_) => {}
            }
        }
        Ok(())
    }

    fn on_batch_applied(
        &mut self,
        setup: &Setup,
        batch: &Batch,
        statuses: &[CommandStatus],
    ) -> Result<(), String> {
        for (item, status) in batch.items.iter().zip(statuses) {
            if *status == CommandStatus::Skipped || item.connection == NO_CONNECTION {
                continue;
            }
            let session = SessionId {
                incarnation: batch.incarnation,
                connection: item.connection,
            };
            if self.ended.contains(&batch.incarnation) {
                return Err(format!(
                    "ENDED: a command of {session}, which has ended, took effect"
                ));
            }
            let Some(record) = self.sessions.get_mut(&session) else {
                return Err(format!(
                    "UNKNOWN_SESSION: a command of {session} took effect"
                ));
            };
            match item.command {
                Command::CloseSession { .. } => {
                    record.closed = true;
                    continue;
                }
                Command::CancelReserve | Command::Identify(_) => continue,
                _ => {}
            }
            let command = match &item.command {
                Command::Claim(command) => command,
                command => command,
            };
            let index = record.script_index(setup, command);
            let Some(index) = index else {
                return Err(format!(
                    "DUPLICATE: {session} executed {:?} more often than the client sent it",
                    item.command
                ));
            };
            if record.closed {
                return Err(format!(
                    "CLOSED: #{index} of {session} took effect after the session was closed"
                ));
            }
            record.check_order(setup, session, index)?;
            match status {
                CommandStatus::Reply(reply) => {
                    let (keyword, job) = summarize(reply);
                    let may_block = matches!(
                        item.command,
                        Command::Reserve { timeout, .. } if timeout.is_none_or(|timeout| timeout.0 > 0)
                    );
                    if keyword == "RESERVED"
                        && may_block
                        && self.suspended.contains(&batch.incarnation)
                    {
                        return Err(format!(
                            "SUSPENDED: job {job} went to {session}, which is suspended"
                        ));
                    }
                    if keyword == "DELETED"
                        && let Command::Delete { job } = command
                    {
                        self.deleted.insert(job.0);
                    }
                    if matches!(reply, CommandReply::ReservedBy(_)) {
                        record.pending_claim = Some(index);
                    }
                    record.outcomes.insert(index, (keyword, job));
                }
                CommandStatus::Blocked => record.blocked.push_back(index),
                CommandStatus::NoReply | CommandStatus::Skipped => {}
            }
        }
        Ok(())
    }

    fn on_deferred_reply(
        &mut self,
        session: SessionId,
        reply: &CommandReply,
    ) -> Result<(), String> {
        let summary = summarize(reply);
        if summary.0 == "RESERVED" && self.suspended.contains(&session.incarnation) {
            return Err(format!(
                "SUSPENDED: job {} went to {session}, which is suspended",
                summary.1
            ));
        }
        // The session may be closed later in the same batch. `check_machine` verifies afterwards
        // that a closed session holds no job.
        if let Some(record) = self.sessions.get_mut(&session)
            && let Some(index) = record.blocked.pop_front()
        {
            record.outcomes.insert(index, summary);
        }
        Ok(())
    }

    /// Checks the invariants of the machine's state after an entry.
    fn check_machine(&self, machine: &Machine) -> Result<(), String> {
        machine
            .check()
            .map_err(|message| format!("MACHINE: {message}"))?;
        let mut jobs = BTreeSet::new();
        for row in machine.rows() {
            let session = match row {
                Row::Job(row) => {
                    jobs.insert(row.id.0);
                    match row.state {
                        JobState::Reserved { holder, .. } if holder != SessionId::ORPHAN => holder,
                        _ => continue,
                    }
                }
                Row::BlockedReserve(row) => row.session,
                _ => continue,
            };
            let open = machine
                .incarnation(session.incarnation.node)
                .and_then(|view| view.open);
            if open != Some(session.incarnation) {
                return Err(format!(
                    "LEAKED: {session} of an ended incarnation has a reservation or a blocked reserve"
                ));
            }
            if self
                .sessions
                .get(&session)
                .is_none_or(|record| record.closed)
            {
                return Err(format!(
                    "LEAKED: {session} has ended but has a reservation or a blocked reserve"
                ));
            }
        }
        for (job, delivered) in &self.deliveries {
            let view = machine.job(JobId(*job), machine.now());
            if let Some(view) = view.filter(|view| view.reserves < *delivered) {
                return Err(format!(
                    "UNCOUNTED: job {job} was reserved {} times, and {delivered} clients received it",
                    view.reserves
                ));
            }
        }
        for job in &self.acknowledged {
            if !jobs.contains(job) && !self.deleted.contains(job) {
                return Err(format!("LOST: job {job} was acknowledged"));
            }
        }
        Ok(())
    }

    /// Checks a reply that a client has received. `outcome_unknown` means that the node closes the
    /// connection after the reply, because a command may still take effect.
    pub(crate) fn on_reply(
        &mut self,
        setup: &Setup,
        session: SessionId,
        reply: ReplySummary,
        half_closed: bool,
        outcome_unknown: bool,
    ) -> Result<(), String> {
        let Some(record) = self.sessions.get_mut(&session) else {
            return Ok(());
        };
        let index = record.next_to_answer;
        record.next_to_answer += 1;
        // A repeated claim that has timed out may still be applied, but only if the node says so by
        // closing.
        let may_still_apply = outcome_unknown && reply.0 == "INTERNAL_ERROR";
        record
            .pending_claim
            .take_if(|claim| *claim == index && !may_still_apply);
        let script = &setup.scripts[record.node][record.client];
        let Some(command) = script.get(index) else {
            return Err(format!(
                "REPLY: {reply:?} to {session}, which has no pending request"
            ));
        };
        if record.taken_over.remove(&index) == Some(reply) && record.revoked.remove(&index) {
            record.outcomes.insert(index, reply);
        }
        let outcome = record.outcomes.get(&index);
        let pending = record.next_to_apply <= index || record.revoked.contains(&index);
        match reply.0 {
            "INTERNAL_ERROR" | "DRAINING" => {
                if outcome.is_none()
                    && !outcome_unknown
                    && record.withdrawn.insert(index)
                    && !pending
                {
                    return Err(format!("WITHDRAWN: #{index} of {session} has begun"));
                }
                return Ok(());
            }
            "USING" if *command == ScriptCommand::Use => return Ok(()),
            // A poll, or a reserve after a half-close, may time out without a log entry. For a
            // poll, `World::complete_polls` checks that this was justified.
            "TIMED_OUT"
                if (*command == ScriptCommand::Poll
                    || (half_closed && *command == ScriptCommand::Reserve))
                    && outcome.is_none()
                    && pending =>
            {
                record.unlogged_polls.insert(index);
                return Ok(());
            }
            // The reserve got a job after the client had half-closed. The node replies `TIMED_OUT`
            // and releases the job when the session ends.
            "TIMED_OUT" if half_closed && outcome.is_some_and(|reply| reply.0 == "RESERVED") => {
                return Ok(());
            }
            _ => {}
        }
        if outcome != Some(&reply) {
            return Err(format!(
                "REPLY: {session} receives {reply:?} to #{index} {command:?}, whose outcome is {outcome:?}"
            ));
        }
        match reply.0 {
            "INSERTED" => drop(self.acknowledged.insert(reply.1)),
            "RESERVED" => *self.deliveries.entry(reply.1).or_default() += 1,
            _ => {}
        }
        Ok(())
    }

    /// Forgets the node's ended incarnations that are more than two epochs before `current_epoch`.
    /// Their batches are assumed to be no longer in flight.
    pub(crate) fn forget_old_incarnations(
        &mut self,
        node: trellis_types::NodeId,
        current_epoch: u64,
    ) {
        self.ended.retain(|incarnation| {
            incarnation.node != node || incarnation.epoch.0 + 2 >= current_epoch
        });
    }
}
