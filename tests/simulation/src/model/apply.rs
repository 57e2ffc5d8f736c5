//! Applies entries to the production state machine, optionally with one of its rules dropped.
//!
//! The state machine has no switches for these rules. To drop one, this module applies an entry in
//! pieces and edits the machine's rows in between.

use std::collections::BTreeSet;

use trellis_queue::{
    Batch, BatchStatus, Command, CommandReply, CommandStatus, Entry, EntryContent, Event,
    IncarnationRow, JobState, LeaderCommand, Machine, Outcome, Row,
};
use trellis_types::{Epoch, IncarnationId, SessionId, Timestamp};

use super::Rule;

/// Applies an entry to a copy of the machine. Fails if dropping the rule produces rows that the
/// machine refuses to load.
pub(crate) fn apply(
    machine: &Machine,
    entry: &Entry,
    dropped_rule: Option<Rule>,
) -> Result<(Machine, Outcome), String> {
    let mut applier = Applier {
        machine: machine.clone(),
        timestamp: entry.timestamp,
        outcome: Outcome::default(),
    };
    match (&entry.content, dropped_rule) {
        (EntryContent::Batches(batches), Some(rule)) if is_batch_rule(rule) => {
            for batch in batches {
                applier.apply_batch(batch, rule)?;
            }
        }
        (EntryContent::Leader(commands), Some(rule)) if is_leader_command_rule(rule) => {
            for command in commands {
                applier.apply_leader_command(command, rule)?;
            }
        }
        (content, _) => applier.apply(content.clone()),
    }
    Ok((applier.machine, applier.outcome))
}

fn is_batch_rule(rule: Rule) -> bool {
    use Rule::*;
    matches!(
        rule,
        RejectGaps
            | Dedupe
            | Unopened
            | ExemptClose
            | ExemptCancelReserve
            | ExemptTubeRef
            | SkipLaterCommands
            | CancelReserveFirst
    )
}

fn is_leader_command_rule(rule: Rule) -> bool {
    use Rule::*;
    matches!(
        rule,
        HigherEpoch | RememberEpoch | RepeatedOpen | ResumeOffers | SkipSuspended
    )
}

/// Applies the pieces of one entry and collects their events and changes.
struct Applier {
    machine: Machine,
    timestamp: Timestamp,
    outcome: Outcome,
}

impl Applier {
    fn apply(&mut self, content: EntryContent) {
        let outcome = self.machine.apply(&Entry {
            timestamp: self.timestamp,
            content,
        });
        self.outcome.events.extend(outcome.events);
        self.outcome.changes.extend(outcome.changes);
    }

    /// Dumps the machine's rows, edits them, and loads the machine from the result.
    fn edit_rows(&mut self, edit: impl FnOnce(&mut Vec<Row>)) -> Result<(), String> {
        let mut rows: Vec<Row> = self.machine.rows().collect();
        edit(&mut rows);
        self.machine = Machine::load(rows).map_err(|error| format!("MACHINE: {}", error.0))?;
        Ok(())
    }

    fn set_incarnation_row(&mut self, new_row: IncarnationRow) -> Result<(), String> {
        self.edit_rows(|rows| {
            rows.retain(|row| !matches!(row, Row::Incarnation(row) if row.node == new_row.node));
            rows.push(Row::Incarnation(new_row));
        })
    }

    /// Forces the incarnation to be the node's open one, with this last sequence number.
    fn set_last_seq(&mut self, incarnation: IncarnationId, last_seq: u64) -> Result<(), String> {
        let suspended = self
            .machine
            .incarnation(incarnation.node)
            .is_some_and(|view| view.suspended);
        self.set_incarnation_row(IncarnationRow {
            node: incarnation.node,
            highest_epoch: incarnation.epoch,
            open: true,
            last_seq,
            suspended,
            lagging: false,
            lag_ms: 0,
        })
    }

    fn apply_batch(&mut self, batch: &Batch, rule: Rule) -> Result<(), String> {
        let (incarnation, seq) = (batch.incarnation, batch.seq);
        let view = self.machine.incarnation(incarnation.node);
        let open = view.and_then(|view| view.open);
        let last_seq = view.map_or(0, |view| view.last_seq);
        let previous_seq = seq.saturating_sub(1);
        match rule {
            Rule::RejectGaps if open == Some(incarnation) && seq > last_seq + 1 => {
                self.set_last_seq(incarnation, previous_seq)?;
            }
            Rule::Dedupe if open == Some(incarnation) && seq <= last_seq => {
                self.set_last_seq(incarnation, previous_seq)?;
                self.apply(EntryContent::Batches(vec![batch.clone()]));
                return self.set_last_seq(incarnation, last_seq);
            }
            Rule::Unopened if open.is_none() => self.set_last_seq(incarnation, previous_seq)?,
            Rule::ExemptClose
            | Rule::ExemptCancelReserve
            | Rule::ExemptTubeRef
            | Rule::SkipLaterCommands
            | Rule::CancelReserveFirst
                if open == Some(incarnation) && seq == last_seq + 1 =>
            {
                return self.apply_item_by_item(batch, rule);
            }
            _ => {}
        }
        self.apply(EntryContent::Batches(vec![batch.clone()]));
        Ok(())
    }

    /// Reimplements the machine's loop over the items of a batch, without `rule`.
    fn apply_item_by_item(&mut self, batch: &Batch, rule: Rule) -> Result<(), String> {
        let Batch {
            incarnation, seq, ..
        } = *batch;
        let first_event = self.outcome.events.len();
        let mut statuses = Vec::new();
        let mut skipped_connections = BTreeSet::new();
        for item in &batch.items {
            let session = SessionId {
                incarnation,
                connection: item.connection,
            };
            let exempt = match item.command {
                Command::CloseSession { .. } => rule != Rule::ExemptClose,
                Command::CancelReserve => rule != Rule::ExemptCancelReserve,
                // If its rule is dropped, this command is skipped whenever a session of the
                // incarnation has a blocked reserve.
                Command::TubeRef { .. } => {
                    rule != Rule::ExemptTubeRef
                        || !self.machine.rows().any(
                            |row| matches!(row, Row::BlockedReserve(row) if row.session.incarnation == incarnation),
                        )
                }
                _ => false,
            };
            let follows_skipped =
                rule != Rule::SkipLaterCommands && skipped_connections.contains(&item.connection);
            if !exempt
                && (follows_skipped
                    || self.machine.is_waiting(session)
                    || matches!(item.command, Command::TubeRef { .. }))
            {
                skipped_connections.insert(item.connection);
                statuses.push(CommandStatus::Skipped);
                continue;
            }
            if matches!(item.command, Command::CloseSession { .. }) {
                skipped_connections.insert(item.connection);
                if rule == Rule::CancelReserveFirst {
                    self.release_reservations(|holder| holder == session)?;
                    // Cancel the blocked reserve only now. If it received one of the released jobs,
                    // the closed session keeps that job.
                    self.set_last_seq(incarnation, seq - 1)?;
                    self.apply_item(batch, item.connection, Command::CancelReserve);
                    statuses.push(CommandStatus::NoReply);
                    continue;
                }
            }
            self.set_last_seq(incarnation, seq - 1)?;
            let status = self.apply_item(batch, item.connection, item.command.clone());
            if matches!(
                status,
                Some(CommandStatus::Reply(CommandReply::ReservedBy(_)))
            ) {
                skipped_connections.insert(item.connection);
            }
            statuses.extend(status);
        }
        self.set_last_seq(incarnation, seq)?;
        self.outcome.events.insert(
            first_event,
            Event::Batch {
                incarnation,
                seq,
                status: BatchStatus::Applied(statuses),
            },
        );
        Ok(())
    }

    /// Applies one command as if it were the whole batch. Removes the batch's event and returns the
    /// command's status.
    fn apply_item(
        &mut self,
        batch: &Batch,
        connection: trellis_types::ConnectionId,
        command: Command,
    ) -> Option<CommandStatus> {
        let first_event = self.outcome.events.len();
        let item = trellis_queue::BatchItem {
            connection,
            command,
        };
        self.apply(EntryContent::Batches(vec![Batch {
            items: vec![item],
            ..batch.clone()
        }]));
        let offset = self.outcome.events[first_event..].iter().position(
            |event| matches!(event, Event::Batch { incarnation, .. } if *incarnation == batch.incarnation),
        )?;
        match self.outcome.events.remove(first_event + offset) {
            Event::Batch {
                status: BatchStatus::Applied(statuses),
                ..
            } => statuses.into_iter().next(),
            _ => None,
        }
    }

    /// Makes the jobs of the matching holders ready, in the order of reservation, without ending
    /// the holders' blocked reserves. Each job is turned into a delayed job that is due, and a tick
    /// is applied.
    fn release_reservations(
        &mut self,
        is_released_holder: impl Fn(SessionId) -> bool,
    ) -> Result<(), String> {
        let now = self.machine.now();
        let mut reservations: Vec<_> = self
            .machine
            .rows()
            .filter_map(|row| match row {
                Row::Job(row) => match row.state {
                    JobState::Reserved {
                        holder, sequence, ..
                    } if is_released_holder(holder) => Some((sequence, row.id)),
                    _ => None,
                },
                _ => None,
            })
            .collect();
        reservations.sort_unstable();
        for (_, job) in reservations {
            self.edit_rows(|rows| {
                for row in rows {
                    if let Row::Job(row) = row
                        && row.id == job
                    {
                        row.state = JobState::Delayed { until: now };
                    }
                }
            })?;
            self.apply(EntryContent::Leader(vec![LeaderCommand::Tick]));
        }
        Ok(())
    }

    fn apply_leader_command(&mut self, command: &LeaderCommand, rule: Rule) -> Result<(), String> {
        match (command, rule) {
            (LeaderCommand::OpenIncarnation(incarnation), _) => {
                return self.apply_open(*incarnation, rule);
            }
            (LeaderCommand::SuspendIncarnation(_), Rule::SkipSuspended) => return Ok(()),
            (LeaderCommand::ResumeIncarnation(incarnation), Rule::ResumeOffers) => {
                if let Some(view) = self.machine.incarnation(incarnation.node)
                    && view.open == Some(*incarnation)
                {
                    self.set_incarnation_row(IncarnationRow {
                        node: view.node,
                        highest_epoch: view.highest_epoch,
                        open: true,
                        last_seq: view.last_seq,
                        suspended: false,
                        lagging: false,
                        lag_ms: 0,
                    })?;
                }
                return Ok(());
            }
            _ => {}
        }
        self.apply(EntryContent::Leader(vec![command.clone()]));
        Ok(())
    }

    fn apply_open(&mut self, incarnation: IncarnationId, rule: Rule) -> Result<(), String> {
        if let Some(view) = self.machine.incarnation(incarnation.node) {
            let forgets_epoch = match rule {
                Rule::HigherEpoch => view.open != Some(incarnation),
                Rule::RememberEpoch => view.open.is_none(),
                Rule::RepeatedOpen if view.open == Some(incarnation) => {
                    return self.set_last_seq(incarnation, 0);
                }
                _ => false,
            };
            if forgets_epoch {
                if let Some(open) = view.open {
                    self.apply(EntryContent::Leader(vec![
                        LeaderCommand::ExpireIncarnation(open),
                    ]));
                }
                self.set_incarnation_row(IncarnationRow {
                    node: incarnation.node,
                    highest_epoch: Epoch(incarnation.epoch.0.saturating_sub(1)),
                    open: false,
                    last_seq: 0,
                    suspended: false,
                    lagging: false,
                    lag_ms: 0,
                })?;
            }
        }
        self.apply(EntryContent::Leader(vec![LeaderCommand::OpenIncarnation(
            incarnation,
        )]));
        Ok(())
    }
}
