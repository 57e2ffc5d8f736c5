//! Applies batches exactly once, and routes each command to its implementation.
//!
//! A node resends all unapplied batches after a failure, so the log may contain a batch twice. The
//! state machine stores the last sequence number of each open incarnation, and applies only the
//! next one (design 5.5).
//!
//! A connection's commands are pipelined, and must take effect in order. While a session is
//! blocked, its commands are therefore *skipped*, and the node resubmits them later (design 5.7).

use std::collections::BTreeSet;

use trellis_types::SessionId;

use crate::{
    Batch, BatchItem, BatchStatus, Command, CommandReply, CommandStatus, Event, Key, Outcome,
    machine::Machine, managed::ManagedReply,
};

impl Machine {
    /// Applies the batch if it is the next one of an open incarnation. Otherwise reports it as a
    /// duplicate, a gap or not open, and executes none of its commands.
    pub(super) fn apply_batch(&mut self, batch: &Batch, out: &mut Outcome) {
        let (incarnation, seq) = (batch.incarnation, batch.seq);
        let Some(state) = self.incarnations.get(&incarnation) else {
            out.events.push(Event::Batch {
                incarnation,
                seq,
                status: BatchStatus::NotOpen,
            });
            return;
        };
        let last_seq = state.last_seq;
        if seq <= last_seq {
            out.events.push(Event::Batch {
                incarnation,
                seq,
                status: BatchStatus::Duplicate,
            });
            return;
        }
        if seq != last_seq.saturating_add(1) {
            out.events.push(Event::Batch {
                incarnation,
                seq,
                status: BatchStatus::Gap { last_seq },
            });
            return;
        }
        self.mark_dirty(Key::Incarnation(incarnation.node));
        if let Some(state) = self.incarnations.get_mut(&incarnation) {
            state.last_seq = seq;
        }

        // Push a placeholder now, so that the batch's event precedes the deferred replies that it
        // causes.
        let event_index = out.events.len();
        out.events.push(Event::Batch {
            incarnation,
            seq,
            status: BatchStatus::Applied(Vec::new()),
        });
        let mut skipping = BTreeSet::new();
        let mut statuses = Vec::with_capacity(batch.items.len());
        for BatchItem {
            connection,
            command,
        } in &batch.items
        {
            let session = SessionId {
                incarnation,
                connection: *connection,
            };
            if !command.properties().is_never_skipped
                && (skipping.contains(connection) || self.is_blocked(session))
            {
                // Skip the rest of the session's commands in this batch, even if its reserve
                // completes meanwhile. They would otherwise overtake this one.
                skipping.insert(*connection);
                statuses.push(CommandStatus::Skipped);
                continue;
            }
            if matches!(command, Command::CloseSession { .. }) {
                // A later command could make a reservation for the closed session, which no client
                // would release.
                skipping.insert(*connection);
            }
            let status = self.apply_command(session, command, out);
            if matches!(status, CommandStatus::Reply(CommandReply::ReservedBy(_))) {
                // The node may resubmit the claim, and later commands must not overtake it.
                skipping.insert(*connection);
            }
            statuses.push(status);
            self.dispatch_pending_queues(out);
        }
        if let Some(Event::Batch {
            status: batch_status,
            ..
        }) = out.events.get_mut(event_index)
        {
            *batch_status = BatchStatus::Applied(statuses);
        }
    }

    #[deny(
        clippy::wildcard_enum_match_arm,
        clippy::match_wildcard_for_single_variants
    )]
    pub(super) fn apply_command(
        &mut self,
        session: SessionId,
        command: &Command,
        out: &mut Outcome,
    ) -> CommandStatus {
        CommandStatus::Reply(match command {
            Command::Put {
                tube,
                priority,
                delay,
                ttr,
                body,
            } => self.put(tube, *priority, *delay, *ttr, body, out),
            Command::Reserve { tubes, timeout } => return self.reserve(session, tubes, *timeout),
            Command::ReserveJob { job } => self.reserve_job(session, *job),
            Command::Delete { job } => self.delete(session, *job),
            Command::Release {
                job,
                priority,
                delay,
            } => self.release(session, *job, *priority, *delay, out),
            Command::Bury { job, priority } => self.bury(session, *job, *priority),
            Command::Touch { job } => self.touch_job(session, *job),
            Command::Kick { tube, bound } => self.kick(tube, *bound, out),
            Command::KickChunk {
                tube,
                bound,
                delayed,
            } => self.kick_chunk(tube, *bound, !*delayed, out),
            Command::KickJob { job } => self.kick_job(*job, out),
            Command::PauseTube {
                tube,
                delay,
                lasting,
            } => self.pause_tube(tube, *delay, *lasting, out),
            Command::CancelReserve => {
                self.finish_blocked_reserve(session, CommandReply::TimedOut, out);
                return CommandStatus::NoReply;
            }
            Command::CloseSession {
                undelivered,
                lost,
                keep_ms,
                unconfirmed,
            } => {
                self.close_session(session, undelivered, *lost, *keep_ms, *unconfirmed, out);
                return CommandStatus::NoReply;
            }
            Command::Claim(command) => return self.claim(session, command, out),
            Command::KeepPause(tube) => {
                if let Some(tube) = self.tube_ids.get(tube).copied() {
                    self.keep_pause(tube);
                }
                return CommandStatus::NoReply;
            }
            Command::TubeRef { tube, set } => self.set_reference(session.incarnation, tube, *set),
            Command::SetQueue(set) => managed_reply(self.set_queue(set, out)),
            Command::DropQueue(drop) => managed_reply(self.drop_queue(drop, out)),
            Command::Send(send) => managed_reply(self.send(send, out)),
            Command::Pull(pull) => return self.pull(session, pull, out),
            Command::Settle(settle) => managed_reply(self.settle(settle, out)),
            Command::Bulk(bulk) => managed_reply(self.apply_bulk(bulk, out)),
            Command::ReplaceDocument(replace) => managed_reply(self.replace_document(replace, out)),
            Command::Identify(worker) => {
                self.identify(session, worker);
                return CommandStatus::NoReply;
            }
            Command::Numbered(numbered) => return self.apply_numbered(session, numbered, out),
            Command::Resume(resume) => self.resume_session(session, resume, out),
            Command::Undecodable => CommandReply::Undecodable,
        })
    }
}

fn managed_reply(reply: ManagedReply) -> CommandReply {
    CommandReply::Managed(Box::new(reply))
}
