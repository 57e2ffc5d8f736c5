//! Translates a session's requests into state machine commands, reads and local actions.

use std::{borrow::Cow, time::Instant};

use trellis_queue::{BatchItem, Command, NumberedCommand};
use trellis_types::{Seconds, TubeName};
use trellis_wire::beanstalk::Request;

use super::{RequestState, SessionState, Slot, Undo, undo::undo_swap_remove};
use crate::{SessionReply, SessionRequest, TubeRefChange, rights::consumable, session::ReadQuery};

/// What a session must do to execute a request.
pub(super) enum SlotAction {
    /// Send this reply, which needs neither the log nor a read.
    Reply(SessionReply),
    /// Make this tube the used one.
    Use(TubeName),
    /// Add this tube to the watch list.
    Watch(TubeName),
    /// Remove this tube from the watch list.
    Ignore(TubeName),
    /// Add or remove a tube reference for a router.
    TubeRef(TubeRefChange),
    /// Perform this read once all earlier requests are answered.
    Read(ReadQuery),
    /// Submit this command through the log.
    Submit(Command),
    /// Close the session once all earlier requests are answered.
    Quit,
}

impl Slot {
    /// Marks the slot's command as a claim and as a numbered write, if it is one.
    pub(super) fn wrap(&self, command: Command) -> Command {
        let command = if self.is_claim {
            Command::Claim(Box::new(command))
        } else {
            command
        };
        match &self.tag {
            Some(tag) => Command::Numbered(Box::new(NumberedCommand {
                key: tag.key,
                write: tag.write,
                command,
            })),
            None => command,
        }
    }
}

impl SessionState {
    /// Returns the action for the request at `index`, given the session's current tubes.
    pub(super) fn action(&self, index: usize) -> SlotAction {
        self.action_with_tubes(index, &self.used, &self.watched)
    }

    /// Returns the action for the request at `index`, given these tubes. A routed request carries
    /// its own.
    fn action_with_tubes(&self, index: usize, used: &TubeName, watched: &[TubeName]) -> SlotAction {
        let slot = &self.slots[index];
        let request = match &slot.request {
            SessionRequest::Beanstalk(request) => request,
            SessionRequest::Invalid { error, .. } => {
                return SlotAction::Reply(SessionReply::Invalid(*error));
            }
            SessionRequest::Command(command) => return SlotAction::Submit((**command).clone()),
            SessionRequest::Routed(routed) => {
                return self.beanstalk_action(slot, &routed.request, &routed.used, &routed.watched);
            }
            SessionRequest::TubeRef(change) => return SlotAction::TubeRef((**change).clone()),
            // `push` has removed the tag, and a request has only one.
            SessionRequest::Numbered(..) => return SlotAction::Reply(SessionReply::InternalError),
        };
        self.beanstalk_action(slot, request, used, watched)
    }

    fn beanstalk_action(
        &self,
        slot: &Slot,
        request: &Request,
        used: &TubeName,
        watched: &[TubeName],
    ) -> SlotAction {
        let reserve = |timeout| {
            SlotAction::Submit(Command::Reserve {
                tubes: match &self.rights {
                    None => watched.to_vec(),
                    Some(rights) => consumable(Some(rights), watched).cloned().collect(),
                },
                timeout: if self.has_hung_up {
                    Some(Seconds(0))
                } else {
                    timeout
                },
            })
        };
        // There is no wildcard arm, so that adding a command causes a compile error here.
        match request {
            Request::Quit => SlotAction::Quit,
            Request::Use(tube) => SlotAction::Use(tube.clone()),
            Request::Watch(tube) => SlotAction::Watch(tube.clone()),
            Request::Ignore(tube) => SlotAction::Ignore(tube.clone()),
            Request::ListTubeUsed => SlotAction::Reply(SessionReply::Using(used.clone())),
            Request::ListTubesWatched => SlotAction::Reply(SessionReply::Tubes(watched.to_vec())),

            Request::Peek(job) => SlotAction::Read(ReadQuery::Peek(*job)),
            Request::PeekReady => SlotAction::Read(ReadQuery::PeekReady(used.clone())),
            Request::PeekDelayed => SlotAction::Read(ReadQuery::PeekDelayed(used.clone())),
            Request::PeekBuried => SlotAction::Read(ReadQuery::PeekBuried(used.clone())),
            Request::StatsJob(job) => SlotAction::Read(ReadQuery::StatsJob(*job)),
            Request::StatsTube(tube) => SlotAction::Read(ReadQuery::StatsTube(tube.clone())),
            Request::Stats => SlotAction::Read(ReadQuery::Stats),
            Request::ListTubes => SlotAction::Read(ReadQuery::ListTubes),

            Request::Put {
                priority,
                delay,
                ttr,
                body,
            } => SlotAction::Submit(Command::Put {
                tube: used.clone(),
                priority: *priority,
                delay: *delay,
                ttr: *ttr,
                body: body.clone(),
            }),
            Request::Reserve => reserve(None),
            Request::ReserveWithTimeout(timeout) => reserve(Some(*timeout)),
            Request::ReserveJob(job) => SlotAction::Submit(Command::ReserveJob { job: *job }),
            Request::Delete(job) => SlotAction::Submit(Command::Delete { job: *job }),
            Request::Release {
                job,
                priority,
                delay,
            } => SlotAction::Submit(Command::Release {
                job: *job,
                priority: *priority,
                delay: *delay,
            }),
            Request::Bury { job, priority } => SlotAction::Submit(Command::Bury {
                job: *job,
                priority: *priority,
            }),
            Request::Touch(job) => SlotAction::Submit(Command::Touch { job: *job }),
            Request::Kick { bound } => {
                SlotAction::Submit(slot.kick_progress.command(used.clone(), *bound))
            }
            Request::KickJob(job) => SlotAction::Submit(Command::KickJob { job: *job }),
            Request::PauseTube { tube, delay } => SlotAction::Submit(Command::PauseTube {
                lasting: false,
                tube: tube.clone(),
                delay: *delay,
            }),
        }
    }

    /// Returns the item and timeout start of a request in the unsent batch `batch_id`, so that it
    /// can be encoded again. Returns `None` if the request is no longer in that batch.
    pub(crate) fn unsent_command(
        &self,
        index: usize,
        batch_id: u64,
    ) -> Option<(BatchItem, Option<Instant>)> {
        let slot = &self.slots[index];
        match slot.state {
            RequestState::Submitted {
                batch: submitted_in,
            } if submitted_in == batch_id => {}
            _ => return None,
        }
        // `use` and `watch` are submitted as tube references rather than as requests, so they do
        // not get here.
        let SlotAction::Submit(command) = self.action_at_submission(index) else {
            return None;
        };
        let item = BatchItem {
            connection: self.id,
            command: slot.wrap(command),
        };
        Some((item, slot.waiting_since))
    }

    /// Returns the action that the request at `index` had when it was submitted. Later changes to
    /// the used and watched tubes are reverted on a copy.
    fn action_at_submission(&self, index: usize) -> SlotAction {
        let mut used = &self.used;
        let mut watched = Cow::Borrowed(&self.watched);
        for later in self.slots.iter().skip(index + 1).rev() {
            match (&later.undo, &later.request) {
                (Some(Undo::Use { previous }), _) => used = previous,
                (
                    Some(Undo::Watch { added: true, .. }),
                    SessionRequest::Beanstalk(Request::Watch(tube)),
                ) => watched.to_mut().retain(|name| name != tube),
                (
                    Some(Undo::Ignore {
                        index: position,
                        tube,
                    }),
                    _,
                ) => {
                    undo_swap_remove(watched.to_mut(), *position, tube.clone());
                }
                _ => {}
            }
        }
        self.action_with_tubes(index, used, &watched)
    }
}
