//! Executes one [`Action`], and implements the transitions of clients, streams and nodes.

use std::sync::Arc;

use trellis_node::model::{ModelDeliveryLeases, ModelSessionTable};
use trellis_queue::{Event, LeaderCommand};
use trellis_rpc::codec::check_batch;
use trellis_types::SessionId;

use super::{
    Action, Rule,
    setup::{NODES, Setup},
    shared_table::SharedTable,
    world::{Client, Stream, World, incarnation_id, start_instant},
};

/// A time slightly longer than the commit timeout of 5 s.
const PAST_COMMIT_TIMEOUT_MS: u64 = 6_000;

impl World {
    /// Executes an enabled action and the effects that follow from it. Returns an error if an
    /// invariant is violated.
    pub fn step(&mut self, action: Action, setup: &Setup) -> Result<(), String> {
        match action {
            Action::SendCommand(node, client) => self.send_command(node, client, setup),
            Action::Disconnect(node, client) => {
                self.faults_left.disconnects -= 1;
                let node_state = &mut self.nodes[node];
                if let Some(id) = node_state.clients[client].connection.take()
                    && let Some(table) = &mut node_state.table
                {
                    table.disconnect(id);
                }
                node_state.clients[client].departed = true;
            }
            Action::HalfClose(node, client) => self.half_close(node, client, true),
            Action::EarlyHalfClose(node, client) => self.half_close(node, client, false),
            Action::SendBatch(node) => self.send_batch(node),
            Action::OpenStream(node, leader) => self.open_stream(node, leader, setup),
            Action::BreakStream(node) => {
                self.faults_left.stream_breaks -= 1;
                self.end_stream(node);
            }
            Action::NodeClosesStream(node) => self.end_stream(node),
            Action::AcceptBatch(node, position) => self.accept_batch(node, position),
            Action::LeaderClosesStream(node, position) => {
                let stream = self.nodes[node].streams.remove(position);
                if let Some(leadership) = &mut self.nodes[stream.leader].leadership {
                    leadership.batcher.close(stream.incarnation);
                }
            }
            Action::Propose(leader) => {
                self.propose(leader);
            }
            Action::FailProposal(leader, kept) => self.fail_proposal(leader, kept, setup),
            Action::ResetStreams(leader) => self.reset_streams(leader),
            Action::Commit(leader) => self.commit(leader, setup)?,
            Action::Apply(node) => self.apply(node, setup)?,
            Action::InstallSnapshot(node, entries) => self.install_snapshot(node, entries, setup),
            Action::Crash(node) => self.crash(node),
            Action::Restart(node) => self.restart(node, setup),
            Action::Elect(node, source, kept) => self.elect(node, source, kept),
            Action::StartServing(leader) => {
                // A leader serves only after it has committed its term's first entry, which the
                // model does not store.
                for (other, node_state) in self.nodes.iter_mut().enumerate() {
                    if other != leader && !node_state.log_diverged {
                        node_state.discard_conflicting_entries();
                    }
                }
                let node_state = &mut self.nodes[leader];
                if let Some(leadership) = &mut node_state.leadership {
                    leadership.serving = true;
                    leadership.leases = ModelDeliveryLeases::new(
                        node_state.machine.now(),
                        node_state.applied as u64,
                    );
                }
            }
            Action::StepDown(leader) => self.step_down(leader),
            Action::ProposeOpen(leader, node) => {
                let served_stream = self.nodes[node]
                    .streams
                    .iter()
                    .find(|stream| stream.leader == leader && self.is_served(stream));
                if let Some(table) = served_stream.map(|stream| stream.incarnation) {
                    self.propose_command(leader, LeaderCommand::OpenIncarnation(table));
                }
            }
            Action::ProposeLateOpen(leader, node, epoch) => {
                self.faults_left.late_opens -= 1;
                self.propose_command(
                    leader,
                    LeaderCommand::OpenIncarnation(incarnation_id(node, epoch)),
                );
            }
            Action::MarkLive(leader, node) => self.set_live(leader, node, true),
            Action::MarkUnreachable(leader, node) => {
                self.faults_left.unreachable_nodes -= 1;
                self.set_live(leader, node, false);
            }
            Action::Suspend(leader, node) => {
                self.faults_left.suspensions -= 1;
                self.suspend_or_expire(leader, node, LeaderCommand::SuspendIncarnation);
            }
            Action::Resume(leader, node) => self.resume(leader, node),
            Action::Expire(leader, node) => {
                self.faults_left.expiries -= 1;
                self.suspend_or_expire(leader, node, LeaderCommand::ExpireIncarnation);
            }
            Action::ReportEnded(_, node) => {
                self.nodes[node].may_fence = true;
                self.fence(node);
            }
            Action::Fence(node) => {
                self.faults_left.fences -= 1;
                self.nodes[node].may_fence = true;
                self.fence(node);
            }
            Action::LongTimeJump => {
                self.faults_left.long_jumps -= 1;
                self.long_jumps += 1;
            }
            Action::ShortTimeJump => {
                self.faults_left.short_jumps -= 1;
                self.short_jumps += 1;
            }
            Action::GrantLease(leader, node) => self.grant_lease(leader, node, setup),
            Action::Tick(leader) => self.propose_command(leader, LeaderCommand::Tick),
            Action::CommitTimeout(node) => {
                self.faults_left.commit_timeouts -= 1;
                let node_state = &mut self.nodes[node];
                node_state.now += PAST_COMMIT_TIMEOUT_MS;
                if let Some(table) = &mut node_state.table {
                    table.check_timeouts(node_state.now);
                }
            }
            Action::SubmitCleanup(node) => {
                if let Some(table) = &mut self.nodes[node].table {
                    table.submit_cleanup();
                }
            }
            Action::RequestReadIndex(node) => {
                let read_index = self.log_len();
                for poll in &mut self.nodes[node].polls {
                    poll.read_index.get_or_insert(read_index);
                }
            }
            Action::CompletePolls(node) => self.complete_polls(node, setup)?,
            Action::HolderExists(node, claim) | Action::HolderGone(node, claim) => {
                let node_state = &mut self.nodes[node];
                if let Some(table) = &mut node_state.table {
                    table.resolve_claim(
                        claim,
                        matches!(action, Action::HolderExists(..)),
                        node_state.now,
                    );
                }
            }
        }
        for node in 0..NODES {
            self.run_effects(node, setup)?;
        }
        self.trim();
        Ok(())
    }

    fn send_command(&mut self, node: usize, client: usize, setup: &Setup) {
        let node_state = &mut self.nodes[node];
        let Some(table) = &mut node_state.table else {
            return;
        };
        let client_state = &mut node_state.clients[client];
        let id = match client_state.connection {
            Some(id) => id,
            None => {
                let (Some(id), Some(incarnation)) = (table.connect(), table.open_incarnation())
                else {
                    return;
                };
                let session = SessionId {
                    incarnation,
                    connection: id,
                };
                Arc::make_mut(&mut self.checker).on_connected(
                    session,
                    node,
                    client,
                    client_state.sent,
                );
                *client_state = Client {
                    connection: Some(id),
                    sent: client_state.sent,
                    ..Client::default()
                };
                id
            }
        };
        let command = setup.scripts[node][client][client_state.sent];
        let request = command.request(node, client, client_state.sent);
        client_state.sent += 1;
        client_state.unanswered += 1;
        table.submit(id, request.into(), node_state.now);
    }

    fn half_close(&mut self, node: usize, client: usize, input_ended: bool) {
        let node_state = &mut self.nodes[node];
        let client_state = &mut node_state.clients[client];
        let (Some(table), Some(id)) = (&mut node_state.table, client_state.connection) else {
            return;
        };
        if !client_state.half_closed {
            self.faults_left.half_closes -= 1;
        }
        client_state.half_closed = true;
        client_state.input_ended = input_ended;
        Arc::make_mut(&mut self.checker).on_half_closed(node, client, id);
        if input_ended {
            table.on_input_ended(id, node_state.now)
        } else {
            table.on_hang_up(id, node_state.now)
        }
    }

    fn send_batch(&mut self, node: usize) {
        let node_state = &mut self.nodes[node];
        let Some(table) = &mut node_state.table else {
            return;
        };
        if let Some(batch) = table.send_next()
            && let Some(stream) = node_state
                .streams
                .iter_mut()
                .find(|stream| stream.sender_open)
        {
            stream.batches.push_back(batch);
        }
    }

    fn open_stream(&mut self, node: usize, leader: usize, setup: &Setup) {
        let Some(term) = self.term_of(leader) else {
            return;
        };
        self.last_stream_id += 1;
        let id = self.last_stream_id;
        let node_state = &mut self.nodes[node];
        let Some(table) = &mut node_state.table else {
            return;
        };
        let Some(incarnation) = table.current_incarnation() else {
            return;
        };
        if setup.drops(Rule::Immutable) {
            table.rebatch_on_resend();
        }
        let resent = if setup.drops(Rule::ResendAll) {
            Vec::new()
        } else {
            table.inflight_batches()
        };
        table.forwarder_awake = true;
        let resets_at_open = table.stream_resets();
        // The new stream replaces any earlier one from this incarnation to the same leader.
        node_state
            .streams
            .retain(|old| (old.leader, old.incarnation) != (leader, incarnation));
        node_state.streams.push(Stream {
            id,
            leader,
            term,
            incarnation,
            batches: resent.into(),
            sender_open: true,
            receiver_open: true,
            resets_at_open,
        });
        if let Some(leadership) = &mut self.nodes[leader].leadership {
            leadership.batcher.open(incarnation, id);
        }
    }

    /// Closes the node's end of its streams. All leaders then consider the node unreachable.
    fn end_stream(&mut self, node: usize) {
        for stream in &mut self.nodes[node].streams {
            stream.sender_open = false;
        }
        for leader in 0..NODES {
            self.set_live(leader, node, false);
        }
    }

    fn accept_batch(&mut self, node: usize, index: usize) {
        let stream = &mut self.nodes[node].streams[index];
        let Some((seq, batch)) = stream.batches.pop_front() else {
            return;
        };
        let (leader, incarnation, id) = (stream.leader, stream.incarnation, stream.id);
        let is_valid = check_batch(&batch)
            .is_ok_and(|header| (header.incarnation, header.seq) == (incarnation, seq));
        let Some(leadership) = &mut self.nodes[leader].leadership else {
            return;
        };
        if !is_valid || !leadership.batcher.accept(incarnation, id, seq, batch) {
            leadership.batcher.close(incarnation);
            self.nodes[node].streams[index].receiver_open = false;
        }
    }

    pub(super) fn apply(&mut self, node: usize, setup: &Setup) -> Result<(), String> {
        let node_state = &mut self.nodes[node];
        let Some(committed) = self.log.get(node_state.applied - self.trimmed).cloned() else {
            return Ok(());
        };
        node_state.applied += 1;
        node_state.machine = committed.machine.clone();
        if let Some(table) = &mut node_state.table {
            let incarnation = table.current_incarnation();
            let incarnation_ended = committed
                .events
                .iter()
                .any(|event| matches!(event, Event::Ended(ended) if Some(*ended) == incarnation));
            // The node may close a session that loses a withheld reservation, if commands after the
            // reserve were already submitted.
            let lost_reservation = committed.events.iter().any(|event| {
                matches!(event, Event::Revoked { session, .. } | Event::TakenOver { session, .. } if Some(session.incarnation) == incarnation)
            });
            node_state.may_fence |= incarnation_ended || lost_reservation;
            let (term, machine) = (committed.term, &committed.machine);
            table.on_entry_applied(&committed.events, term, machine, node_state.now);
        }
        self.on_leader_applied(node, &committed);
        self.run_effects(node, setup)?;
        for event in committed.events.iter() {
            if let Event::Revoked { session, job } | Event::TakenOver { session, job } = event
                && self.is_connected(node, *session)
            {
                Arc::make_mut(&mut self.checker).on_revocation_survived(*session, *job);
            }
        }
        Ok(())
    }

    fn is_connected(&self, node: usize, session: SessionId) -> bool {
        let node_state = &self.nodes[node];
        let mut clients = node_state.clients.iter();
        node_state.last_open == session.incarnation
            && clients.any(|client| client.connection == Some(session.connection))
    }

    fn install_snapshot(&mut self, node: usize, entries: usize, setup: &Setup) {
        self.faults_left.snapshots -= 1;
        let log_len = self.nodes[node].applied + entries;
        let machine = self.machine_at(log_len);
        let node_state = &mut self.nodes[node];
        node_state.applied = log_len;
        if let Some(table) = &mut node_state.table
            && !setup.drops(Rule::SnapshotFences)
        {
            node_state.may_fence |= table.open_incarnation().is_some();
            table.on_snapshot_installed(&machine);
        }
        node_state.machine = machine;
    }

    /// Crashes the node. Its state machine moves to the end of the committed log at once, because
    /// replaying entries after a restart produces no replies.
    fn crash(&mut self, node: usize) {
        self.faults_left.crashes -= 1;
        self.end_stream(node);
        self.step_down(node);
        let log_len = self.log_len();
        let node_state = &mut self.nodes[node];
        node_state.table = None;
        node_state.polls.clear();
        node_state.may_fence = false;
        node_state.applied = log_len;
        node_state.machine = self.committed_machine.clone();
        for client in &mut node_state.clients {
            client.on_connection_lost();
        }
    }

    fn restart(&mut self, node: usize, setup: &Setup) {
        let node_state = &mut self.nodes[node];
        let mut table = ModelSessionTable::new(start_instant());
        node_state.epoch += 1;
        table.begin_opening(incarnation_id(node, node_state.epoch));
        if setup.drops(Rule::OpenWhenApplied) {
            table.open_early();
        }
        node_state.table = Some(SharedTable::new(table));
    }

    fn fence(&mut self, node: usize) {
        if let Some(table) = &mut self.nodes[node].table {
            table.fence();
        }
    }
}

impl Client {
    /// Resets the connection state. Unless the client has half-closed or departed, it may reconnect
    /// and continue its script.
    pub(super) fn on_connection_lost(&mut self) {
        *self = Self {
            connection: None,
            sent: self.sent,
            unanswered: 0,
            half_closed: false,
            input_ended: false,
            departed: self.departed || self.half_closed,
        };
    }
}
