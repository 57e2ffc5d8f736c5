//! The work that follows each step, the completion of polls, and the conditions that a quiescent
//! world must meet.

use std::sync::Arc;

use trellis_node::{CloseReason, model::ClientOutput};
use trellis_types::{ConnectionId, IncarnationId, SessionId};

use super::{
    Rule,
    setup::{NODES, Setup, other_tube},
    world::{WaitingPoll, World, incarnation_id, node_id},
};

impl World {
    /// Runs the node's pending effects until none remain: delivers replies to clients, queues new
    /// polls, and starts a new incarnation if the node is fenced.
    pub(super) fn run_effects(&mut self, node: usize, setup: &Setup) -> Result<(), String> {
        loop {
            let log_len = self.log_len();
            let node_state = &mut self.nodes[node];
            let Some(table) = &mut node_state.table else {
                return Ok(());
            };
            if table.is_quiescent() && setup.dropped_rule.is_none() {
                node_state.last_open = table.open_incarnation().unwrap_or(node_state.last_open);
                return Ok(());
            }
            if setup.drops(Rule::HoldBack) {
                table.ignore_blocking_batch(node_state.now);
            }
            if setup.drops(Rule::HalfClosedPolls) {
                table.forget_hang_up();
            }
            if setup.drops(Rule::AppliedTubeRef) {
                table.assume_tube_refs_applied();
            }
            table.submit_ready_polls(&node_state.machine, node_state.now);
            for poll in std::mem::take(&mut table.polls) {
                node_state.polls.push(WaitingPoll {
                    poll,
                    log_len_at_start: log_len,
                    read_index: None,
                });
            }
            let incarnation = node_state.last_open;
            let outputs = table.take_outputs();
            if let Some(open) = table.open_incarnation() {
                node_state.last_open = open;
            }
            let fenced = table.current_incarnation().is_none();
            let is_quiet = outputs.is_empty();
            self.deliver_outputs(node, incarnation, outputs, setup)?;
            let node_state = &mut self.nodes[node];
            if fenced && let Some(table) = &mut node_state.table {
                node_state.epoch += 1;
                node_state.polls.clear();
                table.begin_opening(incarnation_id(node, node_state.epoch));
                if setup.drops(Rule::OpenWhenApplied) {
                    table.open_early();
                }
                node_state.may_fence = false;
                for stream in &mut node_state.streams {
                    stream.sender_open = false;
                }
                for leader in 0..NODES {
                    self.set_live(leader, node, false);
                }
            } else if is_quiet {
                return Ok(());
            }
        }
    }

    /// Passes replies and session closures to the clients, and checks each one.
    pub(super) fn deliver_outputs(
        &mut self,
        node: usize,
        incarnation: IncarnationId,
        outputs: Vec<(ConnectionId, ClientOutput)>,
        setup: &Setup,
    ) -> Result<(), String> {
        for (position, (connection, output)) in outputs.iter().enumerate() {
            let session = SessionId {
                incarnation,
                connection: *connection,
            };
            let node_state = &mut self.nodes[node];
            let Some(client) = node_state
                .clients
                .iter_mut()
                .find(|client| client.connection == Some(*connection))
            else {
                continue;
            };
            match output {
                ClientOutput::Closed(reason) => {
                    client.on_connection_lost();
                    client.departed = *reason != CloseReason::Fenced;
                    if *reason == CloseReason::Fenced && !node_state.may_fence {
                        return Err(format!("FENCED: {session} is closed for no reason"));
                    }
                    if *reason == CloseReason::OutcomeUnknown && node_state.now == 0 {
                        return Err(format!("UNKNOWN: {session} is closed for no reason"));
                    }
                }
                ClientOutput::Reply(output, job) => {
                    client.unanswered = client.unanswered.saturating_sub(1);
                    let half_closed = client.half_closed;
                    if matches!(*output, "INTERNAL_ERROR" | "DRAINING") && node_state.now == 0 {
                        return Err(format!("ERROR: {session} receives {output} for no reason"));
                    }
                    if *output == "USING"
                        && !node_state.machine.has_reference(incarnation, &other_tube())
                    {
                        return Err(format!(
                            "TUBE: {session} receives USING, but the tube has no reference"
                        ));
                    }
                    let outcome_unknown = outputs[position + 1..].iter().any(|(other, output)| {
                        other == connection
                            && *output == ClientOutput::Closed(CloseReason::OutcomeUnknown)
                    });
                    Arc::make_mut(&mut self.checker).on_reply(
                        setup,
                        session,
                        (output, *job),
                        half_closed,
                        outcome_unknown,
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Completes the polls whose read index the node has applied, and checks that each `TIMED_OUT`
    /// is linearizable.
    pub(super) fn complete_polls(&mut self, node: usize, setup: &Setup) -> Result<(), String> {
        let skips_read_index = setup.drops(Rule::PollReadIndex);
        let log_len = self.log_len();
        let node_state = &mut self.nodes[node];
        let applied = node_state.applied;
        let (ready, waiting): (Vec<WaitingPoll>, Vec<WaitingPoll>) =
            std::mem::take(&mut node_state.polls)
                .into_iter()
                .partition(|pending| {
                    skips_read_index
                        || pending
                            .read_index
                            .is_some_and(|read_index| read_index <= applied)
                });
        node_state.polls = waiting;
        let Some(table) = &mut node_state.table else {
            return Ok(());
        };
        let started_at: Vec<_> = ready
            .iter()
            .map(|pending| (pending.poll.key(), pending.log_len_at_start))
            .collect();
        table.polls = ready.into_iter().map(|pending| pending.poll).collect();
        table.submit_ready_polls(&node_state.machine, node_state.now);
        // A poll that has started in this step must wait for its own read index.
        let (timed_out, new_polls): (Vec<_>, Vec<_>) = std::mem::take(&mut table.polls)
            .into_iter()
            .partition(|poll| started_at.iter().any(|(key, _)| *key == poll.key()));
        table.polls = new_polls;
        let tubes: Vec<_> = timed_out
            .iter()
            .filter_map(|poll| {
                let started_at = started_at.iter().find(|(key, _)| *key == poll.key())?;
                Some((started_at.1, poll.tubes.clone()))
            })
            .collect();
        table.time_out_polls(timed_out, node_state.now);
        for (started_at, tubes) in tubes {
            // `TIMED_OUT` is correct only if no job was ready at some point between the request and
            // the reply.
            let earliest = started_at.max(self.trimmed);
            if (earliest..=log_len).all(|len| self.machine_at(len).would_reserve(&tubes)) {
                return Err(format!(
                    "FALSE_TIMEOUT: a poll of node {node} gets TIMED_OUT although a job is ready"
                ));
            }
        }
        Ok(())
    }

    /// Removes the entries that every node has applied, the streams that are closed at both ends,
    /// and the checker's record of old incarnations.
    pub(super) fn trim(&mut self) {
        for node in 0..NODES {
            let served: Vec<bool> = self.nodes[node]
                .streams
                .iter()
                .map(|stream| self.is_served(stream))
                .collect();
            let mut served = served.into_iter();
            self.nodes[node].streams.retain_mut(|stream| {
                let served = served.next().unwrap_or(false);
                if !served {
                    stream.batches.clear();
                }
                stream.sender_open || served
            });
        }
        let min_applied = self.nodes.iter().map(|node| node.applied).min();
        let count = min_applied.map_or(0, |min_applied| min_applied - self.trimmed);
        self.log.drain(..count);
        self.trimmed += count;
        for node in 0..NODES {
            let epoch = self.nodes[node].epoch;
            if epoch > 2 {
                Arc::make_mut(&mut self.checker).forget_old_incarnations(node_id(node), epoch);
            }
        }
    }

    /// Checks a quiescent world. Each node must have an open incarnation and no unfinished request
    /// except blocked reserves, and its sessions and tube references must agree with the committed
    /// state.
    pub fn check_quiescent(&self) -> Result<(), String> {
        for node in 0..NODES {
            self.check_node_quiescent(node)
                .map_err(|message| format!("QUIESCENCE: {message}"))?;
        }
        Ok(())
    }

    pub(super) fn check_node_quiescent(&self, node: usize) -> Result<(), String> {
        let node_state = &self.nodes[node];
        let incarnation = self.incarnation_of(node);
        let Some(table) = &node_state.table else {
            return Err(format!("node {node} is down"));
        };
        if table.open_incarnation() != Some(incarnation) {
            return Err(format!("the incarnation of node {node} is not open"));
        }
        let batches = table.unapplied_batches();
        if batches > 0 {
            return Err(format!(
                "node {node} has {batches} batches that are never applied"
            ));
        }
        let view = self.committed_machine.incarnation(node_id(node));
        if view.and_then(|view| view.open) != Some(incarnation) {
            return Err(format!(
                "the log does not know {incarnation}, which serves clients"
            ));
        }
        if view.is_some_and(|view| view.suspended) {
            return Err(format!("{incarnation} is live but suspended"));
        }
        if !node_state.polls.is_empty() {
            return Err(format!("polls of node {node} are never answered"));
        }
        for (connection, is_blocked) in table.sessions() {
            let session = SessionId {
                incarnation,
                connection,
            };
            if is_blocked == Some(false) {
                return Err(format!("{session} is never answered"));
            }
            if is_blocked.is_some() != self.committed_machine.is_waiting(session) {
                return Err(format!(
                    "{session} is blocked on its node: {is_blocked:?}; the log disagrees"
                ));
            }
            if node_state
                .clients
                .iter()
                .any(|client| client.connection == Some(connection) && client.input_ended)
            {
                return Err(format!("{session} is half-closed but never ends"));
            }
        }
        for row in self.committed_machine.rows() {
            let session = match row {
                trellis_queue::Row::BlockedReserve(row) => row.session,
                trellis_queue::Row::Job(row) => match row.state {
                    trellis_queue::JobState::Reserved { holder, .. } => holder,
                    _ => continue,
                },
                _ => continue,
            };
            if session.incarnation.node == node_id(node)
                && (session.incarnation != incarnation || !table.has_session(session.connection))
            {
                return Err(format!(
                    "{session} has ended on its node, but has a reservation or a blocked reserve in the log"
                ));
            }
        }
        let used = table.tube_ref_count(&other_tube()) > 0;
        if self
            .committed_machine
            .has_reference(incarnation, &other_tube())
            != used
        {
            return Err(format!(
                "node {node} uses the tube: {used}; the log disagrees"
            ));
        }
        Ok(())
    }
}
