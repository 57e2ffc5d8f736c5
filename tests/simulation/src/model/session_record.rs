//! Matches the commands of one session to its client's script, and checks their order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trellis_queue::Command;
use trellis_types::SessionId;

use super::setup::{ScriptCommand, Setup, TIMEOUT_BASE, TIMEOUT_STEP};

/// A reply's protocol keyword and its job ID, or 0 if it has none.
pub(crate) type ReplySummary = (&'static str, u64);

/// The progress of one session. Commands are identified by their index in the client's script.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SessionRecord {
    pub(super) node: usize,
    pub(super) client: usize,
    /// The index after that of the latest command that the log applied in order.
    pub(super) next_to_apply: usize,
    /// The command to which the client's next reply belongs.
    pub(super) next_to_answer: usize,
    pub(super) outcomes: BTreeMap<usize, ReplySummary>,
    /// The blocked reserves, oldest first. There can briefly be more than one, if a reserve
    /// completes within the batch in which the next one blocks.
    pub(super) blocked: VecDeque<usize>,
    /// The commands that failed with an error that promises that they had no effect.
    pub(super) withdrawn: BTreeSet<usize>,
    /// The reserves that lost their job before the client received the reply. The node may submit
    /// them again.
    pub(super) revoked: BTreeSet<usize>,
    /// The reserve commands whose job was revoked and that the node cannot have resubmitted,
    /// because it has not applied the revocation yet or has closed the connection. Maps the
    /// command's index in the client's script to the job's ID.
    pub(super) unrepeatable: BTreeMap<usize, u64>,
    /// The replies whose job was taken over before the client received them. The node may already
    /// have been sending them.
    pub(super) taken_over: BTreeMap<usize, ReplySummary>,
    /// The command that found its job reserved by another session, until it is applied again or
    /// answered.
    pub(super) pending_claim: Option<usize>,
    /// The reserves that got `TIMED_OUT` without a log entry.
    pub(super) unlogged_polls: BTreeSet<usize>,
    /// The client has half-closed, so its reserves may be submitted with a timeout of zero.
    pub(super) half_closed: bool,
    pub(super) closed: bool,
}

impl SessionRecord {
    pub(super) fn new(node: usize, client: usize, first_index: usize) -> Self {
        Self {
            node,
            client,
            next_to_apply: first_index,
            next_to_answer: first_index,
            outcomes: BTreeMap::new(),
            blocked: VecDeque::new(),
            withdrawn: BTreeSet::new(),
            revoked: BTreeSet::new(),
            unrepeatable: BTreeMap::new(),
            taken_over: BTreeMap::new(),
            pending_claim: None,
            unlogged_polls: BTreeSet::new(),
            half_closed: false,
            closed: false,
        }
    }

    /// Checks that no command after `index` has taken effect, so that this one may be repeated.
    ///
    /// The exception is `pending_claim`: a command, such as a delete, that found its job reserved
    /// by another session and still waits. It has changed nothing, and repeating the earlier
    /// command can change its result. For example, reserve #0 can now get the job for which
    /// delete #1 was to get `NOT_FOUND`. The waiting command therefore counts as never applied.
    fn check_repeat(&mut self, session: SessionId, index: usize) -> Result<(), String> {
        if let Some(claim) = self.pending_claim.take() {
            self.outcomes.remove(&claim);
            self.next_to_apply = claim;
        }
        let mut applied = self.outcomes.keys().chain(&self.blocked);
        match applied.find(|other| **other > index) {
            Some(later) => Err(format!(
                "ORDER: #{index} of {session} was repeated after #{later} took effect"
            )),
            None => Ok(()),
        }
    }

    /// Records that the session has lost `job`, and returns the index of the command that reserved
    /// it, which may now be applied again.
    ///
    /// Returns `None` if there is no such command or the client has already received its reply. In
    /// the latter case, a revocation is caught by the check of the job's reserve count.
    pub(super) fn on_revoked(&mut self, job: u64) -> Option<usize> {
        let is_reservation = |(_, reply): &(&usize, &ReplySummary)| **reply == ("RESERVED", job);
        let (&index, _) = self.outcomes.iter().rev().find(is_reservation)?;
        if self.next_to_answer > index {
            return None;
        }
        self.outcomes.remove(&index);
        self.revoked.insert(index);
        self.unrepeatable.insert(index, job);
        Some(index)
    }

    /// Returns the index of `command` in the client's script. A put carries the index in its body,
    /// and a reserve that may block carries it in its timeout. Any other command is matched to the
    /// next one of its kind that may still be applied.
    pub(super) fn script_index(&self, setup: &Setup, command: &Command) -> Option<usize> {
        let script = &setup.scripts[self.node][self.client];
        let find_next = |is_match: &dyn Fn(ScriptCommand) -> bool| {
            let revoked = self.revoked.iter().copied();
            let repeatable = revoked.filter(|index| !self.unrepeatable.contains_key(index));
            let resubmitted = repeatable.chain(self.pending_claim);
            resubmitted
                .chain(self.next_to_apply..script.len())
                .find(|candidate| {
                    is_match(script[*candidate])
                        && !self.unlogged_polls.contains(candidate)
                        && !self.withdrawn.contains(candidate)
                })
        };
        match command {
            Command::Put { body, .. } => body.get(2).map(|index| usize::from(*index)),
            Command::Reserve { timeout, .. } => {
                let timeout = timeout.map_or(0, |timeout| timeout.0);
                match (timeout + TIMEOUT_STEP - 1).checked_sub(TIMEOUT_BASE) {
                    Some(index) => usize::try_from(index / TIMEOUT_STEP).ok(),
                    None => find_next(&|scripted| {
                        scripted == ScriptCommand::Poll
                            || (self.half_closed && scripted == ScriptCommand::Reserve)
                    }),
                }
            }
            Command::ReserveJob { job } => {
                find_next(&|scripted| scripted == ScriptCommand::ReserveJob(job.0))
            }
            Command::Delete { job } => {
                find_next(&|scripted| scripted == ScriptCommand::Delete(job.0))
            }
            Command::Release { job, .. } => {
                find_next(&|scripted| scripted == ScriptCommand::Release(job.0))
            }
            _ => None,
        }
    }

    /// Checks that the command at `index` is not applied twice or ahead of an earlier command, and
    /// records it as applied.
    pub(super) fn check_order(
        &mut self,
        setup: &Setup,
        session: SessionId,
        index: usize,
    ) -> Result<(), String> {
        let script = &setup.scripts[self.node][self.client];
        if self.withdrawn.contains(&index) {
            return Err(format!("WITHDRAWN: #{index} of {session} took effect"));
        }
        if self
            .pending_claim
            .take_if(|claim| *claim == index)
            .is_some()
        {
            return Ok(());
        }
        if let Some(claim) = self.pending_claim
            && claim < index
        {
            return Err(format!(
                "ORDER: #{index} of {session} overtook the claim #{claim}"
            ));
        }
        if self.revoked.remove(&index) {
            return self.check_repeat(session, index);
        }
        if index < self.next_to_apply {
            return Err(format!(
                "DUPLICATE: #{index} of {session} took effect twice"
            ));
        }
        for (earlier, item) in script
            .iter()
            .enumerate()
            .take(index)
            .skip(self.next_to_apply.max(self.next_to_answer))
        {
            if !item.is_logged() && *item != ScriptCommand::Poll {
                continue;
            }
            // The error for a timed-out command can be queued after a `RESERVED` reply that awaits
            // the delivery lease. Only then may the log skip a command whose client has no error
            // yet.
            let is_queued = self
                .outcomes
                .get(&self.next_to_answer)
                .is_some_and(|item| item.0 == "RESERVED");
            if setup.faults.commit_timeouts == 0 || !is_queued {
                return Err(format!(
                    "ORDER: #{index} of {session} took effect, #{earlier} has not"
                ));
            }
            self.withdrawn.insert(earlier);
        }
        self.next_to_apply = index + 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{
        FaultBudget,
        ScriptCommand::{Delete, Put, Reserve},
        violation_kind,
    };

    const RESERVE: usize = 0;
    const CLAIM: usize = 1;
    const PUT: usize = 2;
    const RESERVED_JOB: u64 = 1;
    const CLAIMED_JOB: u64 = 2;
    const NOT_FOUND: ReplySummary = ("NOT_FOUND", 0);

    /// A session whose reserve got a job, and whose claim then found another holder. The client has
    /// received neither reply.
    fn session_with_pending_claim() -> SessionRecord {
        let mut record = SessionRecord::new(0, 0, RESERVE);
        assert_eq!(apply(&mut record, RESERVE), Ok(()));
        record.outcomes.insert(RESERVE, ("RESERVED", RESERVED_JOB));
        assert_eq!(apply(&mut record, CLAIM), Ok(()));
        record.pending_claim = Some(CLAIM);
        record.outcomes.insert(CLAIM, NOT_FOUND);
        record
    }

    fn session_with_repeated_reserve() -> SessionRecord {
        let mut record = session_with_pending_claim();
        assert_eq!(record.on_revoked(RESERVED_JOB), Some(RESERVE));
        assert_eq!(apply(&mut record, RESERVE), Ok(()));
        record
    }

    fn setup() -> Setup {
        let mut setup = Setup {
            scripts: Default::default(),
            faults: FaultBudget::default(),
            unanswered_max: 3,
            uncommitted_max: 4,
            dropped_rule: None,
        };
        setup.scripts[0][0] = vec![Reserve, Delete(CLAIMED_JOB), Put];
        setup
    }

    /// Applies the command at `index`. The error is the kind of violation.
    fn apply(record: &mut SessionRecord, index: usize) -> Result<(), String> {
        record
            .check_order(&setup(), SessionId::default(), index)
            .map_err(|message| violation_kind(&message).to_owned())
    }

    #[test]
    fn a_claim_follows_a_repeated_reserve_once() {
        let mut record = session_with_repeated_reserve();
        assert_eq!(apply(&mut record, CLAIM), Ok(()));
        assert_eq!(apply(&mut record, PUT), Ok(()));
        assert_eq!(apply(&mut record, CLAIM), Err("DUPLICATE".to_owned()));
    }

    #[test]
    fn a_reserve_is_repeated_only_after_a_revocation() {
        for mut record in [
            session_with_pending_claim(),
            session_with_repeated_reserve(),
        ] {
            assert_eq!(apply(&mut record, RESERVE), Err("DUPLICATE".to_owned()));
        }
    }

    #[test]
    fn no_command_overtakes_a_claim_after_a_repeated_reserve() {
        let mut record = session_with_repeated_reserve();
        assert_eq!(apply(&mut record, PUT), Err("ORDER".to_owned()));
    }

    #[test]
    fn a_reserve_is_not_repeated_after_the_claim_took_effect() {
        let mut record = session_with_pending_claim();
        assert_eq!(apply(&mut record, CLAIM), Ok(()));
        record.outcomes.insert(CLAIM, ("DELETED", 0));
        assert_eq!(record.on_revoked(RESERVED_JOB), Some(RESERVE));
        assert_eq!(apply(&mut record, RESERVE), Err("ORDER".to_owned()));
    }

    #[test]
    fn a_claim_loses_its_result_when_an_earlier_reserve_is_repeated() {
        let record = session_with_repeated_reserve();
        assert_eq!(record.outcomes.get(&CLAIM), None);
    }

    #[test]
    fn a_reserve_is_not_repeated_after_its_client_got_an_error() {
        let mut record = session_with_pending_claim();
        assert_eq!(record.on_revoked(RESERVED_JOB), Some(RESERVE));
        record.withdrawn.insert(RESERVE);
        assert_eq!(apply(&mut record, RESERVE), Err("WITHDRAWN".to_owned()));
    }
}
