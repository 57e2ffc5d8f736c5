//! The leader's transitions: proposals, delivery leases, commits and elections.

use std::{collections::BTreeSet, sync::Arc};

use trellis_node::model::{ModelBatcher, ModelDeliveryLeases, ModelSessionTable};
use trellis_queue::{Entry, EntryContent, LeaderCommand, Machine};
use trellis_rpc::codec::decode_batch;
use trellis_types::{IncarnationId, Timestamp};

use super::{
    Rule, apply,
    setup::{LONG_JUMP_MS, NODES, SHORT_JUMP_MS, Setup},
    world::{CommittedEntry, Leadership, UncommittedEntry, World, entry_fingerprint, node_id},
};

impl World {
    /// Returns the timestamp that a leader gives to a new entry.
    pub(crate) fn cluster_time(&self) -> Timestamp {
        Timestamp(self.long_jumps * LONG_JUMP_MS + self.short_jumps * SHORT_JUMP_MS)
    }

    pub(super) fn append(&mut self, leader: usize, content: EntryContent) {
        let entry = Entry {
            timestamp: self.cluster_time(),
            content,
        };
        let node_state = &mut self.nodes[leader];
        // A deposed leader whose log has diverged can never commit the entry, so it is discarded.
        if let Some(leadership) = &node_state.leadership
            && !node_state.log_diverged
        {
            node_state.suffix.push_back(UncommittedEntry {
                term: leadership.term,
                fingerprint: entry_fingerprint(&entry),
                entry: Arc::new(entry),
            });
        }
    }

    /// Appends a leader command. If it opens an incarnation while the node has an open one, the
    /// entry first suspends that one and revokes its undelivered reservations. If that one is
    /// older, the entry also orphans its other reservations.
    pub(super) fn propose_command(&mut self, leader: usize, command: LeaderCommand) {
        let mut commands = Vec::new();
        if let LeaderCommand::OpenIncarnation(incarnation) = command
            && let Some(view) = self.nodes[leader].machine.incarnation(incarnation.node)
            && let Some(open) = view.open
        {
            commands.extend(self.suspend_and_revoke(leader, open));
            if open.epoch < incarnation.epoch {
                let until = self.cluster_time().after_ms(ModelSessionTable::ORPHAN_MS);
                commands.push(LeaderCommand::OrphanReservations {
                    incarnation: open,
                    until,
                    unconfirmed: None,
                });
            }
        }
        commands.push(command);
        self.append(leader, EntryContent::Leader(commands));
    }

    /// Proposes to suspend or expire the node's open incarnation. The same entry revokes the
    /// reservations that were made after its delivery lease expired.
    pub(super) fn suspend_or_expire(
        &mut self,
        leader: usize,
        node: usize,
        make_command: fn(IncarnationId) -> LeaderCommand,
    ) {
        let view = self.nodes[leader].machine.incarnation(node_id(node));
        if let Some(incarnation) = view.and_then(|view| view.open) {
            let mut commands = self.suspend_and_revoke(leader, incarnation);
            let command = make_command(incarnation);
            if !commands.contains(&command) {
                commands.push(command);
            }
            self.append(leader, EntryContent::Leader(commands));
        }
    }

    /// Revokes the delivery lease, and returns the commands that suspend the incarnation and revoke
    /// its later reservations.
    fn suspend_and_revoke(
        &mut self,
        leader: usize,
        incarnation: IncarnationId,
    ) -> Vec<LeaderCommand> {
        let leadership = self.nodes[leader].leadership.as_mut();
        let after = leadership.map_or_else(Timestamp::default, |leadership| {
            leadership.leases.revoke(incarnation)
        });
        vec![
            LeaderCommand::SuspendIncarnation(incarnation),
            LeaderCommand::RevokeReservations { incarnation, after },
        ]
    }

    pub(super) fn resume(&mut self, leader: usize, node: usize) {
        let view = self.nodes[leader].machine.incarnation(node_id(node));
        let Some(incarnation) = view.and_then(|view| view.open) else {
            return;
        };
        if let Some(leadership) = &mut self.nodes[leader].leadership {
            let revocations = leadership.leases.revocations(incarnation);
            leadership.pending_resumes.push((incarnation, revocations));
        }
        self.append(
            leader,
            EntryContent::Leader(vec![LeaderCommand::ResumeIncarnation(incarnation)]),
        );
    }

    /// Delivers a ping that extends the node's delivery lease.
    pub(super) fn grant_lease(&mut self, leader: usize, node: usize, setup: &Setup) {
        let Some((leases, incarnation, lease)) = self.next_lease(leader, node, setup) else {
            return;
        };
        if let Some(leadership) = &mut self.nodes[leader].leadership {
            leadership.leases = leases;
        }
        let node_state = &mut self.nodes[node];
        if let Some(table) = &mut node_state.table {
            table.extend_delivery_lease(incarnation, lease, node_state.now);
        }
    }

    /// Returns the leader's leases after its next ping to the node, the incarnation that receives
    /// the ping, and the term and expiry of the lease in it.
    ///
    /// Returns `None` unless the lease is newer than the node's and the node has applied the index
    /// that the lease requires.
    pub(super) fn next_lease(
        &self,
        leader: usize,
        node: usize,
        setup: &Setup,
    ) -> Option<(ModelDeliveryLeases, IncarnationId, (u64, Timestamp))> {
        let leadership = self.nodes[leader].leadership.as_ref()?;
        let stream = self.current_stream(node)?;
        if stream.leader != leader || !self.is_served(stream) {
            return None;
        }
        let incarnation = stream.incarnation;
        let mut leases = leadership.leases.clone();
        if setup.drops(Rule::LeaseRevoked) {
            leases.on_resume_applied(incarnation, leases.revocations(incarnation), 0);
        }
        if leadership.live[node] {
            leases.renew(incarnation, self.cluster_time());
        }
        let (expiry, min_applied_index) = leases.current(incarnation);
        let expiry = if setup.drops(Rule::DeliveryLease) {
            Timestamp(u64::MAX)
        } else {
            expiry
        };
        let lease = (leadership.term, expiry);
        let node_state = &self.nodes[node];
        let is_newer = node_state.table.as_ref()?.delivery_lease() < lease;
        (is_newer && node_state.applied as u64 >= min_applied_index).then_some((
            leases,
            incarnation,
            lease,
        ))
    }

    /// If `leader` leads the term of the entry that it has just applied, reports the entry's
    /// resumes to its delivery leases.
    pub(super) fn on_leader_applied(&mut self, leader: usize, committed: &CommittedEntry) {
        let node_state = &mut self.nodes[leader];
        let Some(leadership) = &mut node_state.leadership else {
            return;
        };
        let EntryContent::Leader(commands) = &committed.entry.content else {
            return;
        };
        if committed.term != leadership.term {
            return;
        }
        for command in commands {
            if let LeaderCommand::ResumeIncarnation(incarnation) = command
                && let Some(position) = leadership
                    .pending_resumes
                    .iter()
                    .position(|(proposed, _)| proposed == incarnation)
            {
                let (_, revocations) = leadership.pending_resumes.remove(position);
                let index = node_state.applied as u64;
                leadership
                    .leases
                    .on_resume_applied(*incarnation, revocations, index);
            }
        }
    }

    /// Appends an entry with queued batches, and returns the incarnations that sent them.
    pub(super) fn propose(&mut self, leader: usize) -> Vec<IncarnationId> {
        let entry = match &mut self.nodes[leader].leadership {
            Some(leadership) => leadership.batcher.next_entry(),
            None => None,
        };
        let Some((batches, incarnations)) = entry else {
            return Vec::new();
        };
        let batches = batches
            .into_iter()
            .filter_map(|bytes| decode_batch(bytes).ok())
            .collect();
        self.append(leader, EntryContent::Batches(batches));
        incarnations
    }

    pub(super) fn fail_proposal(&mut self, leader: usize, is_appended: bool, setup: &Setup) {
        self.faults_left.failed_proposals -= 1;
        let previous_len = self.nodes[leader].suffix.len();
        let mut incarnations = self.propose(leader);
        let node_state = &mut self.nodes[leader];
        if !is_appended {
            node_state.suffix.truncate(previous_len);
        }
        if setup.drops(Rule::ResetStreams) {
            incarnations.clear();
        }
        if setup.drops(Rule::ResetAllStreams) {
            incarnations.truncate(1);
        }
        if let Some(leadership) = &mut node_state.leadership {
            leadership.streams_to_reset.extend(incarnations);
        }
    }

    pub(super) fn reset_streams(&mut self, leader: usize) {
        let Some(leadership) = &mut self.nodes[leader].leadership else {
            return;
        };
        let term = leadership.term;
        let affected = std::mem::take(&mut leadership.streams_to_reset);
        for incarnation in &affected {
            leadership.batcher.close(*incarnation);
        }
        for node in &mut self.nodes {
            for stream in &mut node.streams {
                if (stream.leader, stream.term) == (leader, term)
                    && affected.contains(&stream.incarnation)
                {
                    stream.receiver_open = false;
                }
            }
        }
        for node in 0..NODES {
            if affected
                .iter()
                .any(|incarnation| incarnation.node == node_id(node))
            {
                self.set_live(leader, node, false);
            }
        }
    }

    pub(super) fn commit(&mut self, leader: usize, setup: &Setup) -> Result<(), String> {
        let Some(UncommittedEntry {
            term,
            entry,
            fingerprint,
        }) = self.nodes[leader].suffix.pop_front()
        else {
            return Ok(());
        };
        for (other, node) in self.nodes.iter_mut().enumerate() {
            if other == leader || node.log_diverged {
                continue;
            }
            match node.suffix.front() {
                Some(front) if front.term == term => {
                    node.suffix.pop_front();
                }
                _ => node.discard_conflicting_entries(),
            }
        }
        let (machine, outcome) = apply::apply(&self.committed_machine, &entry, setup.dropped_rule)?;
        // Count the events that timers cause, by applying only a tick to a copy. They precede the
        // events of the entry's commands.
        let timer_events = if self
            .committed_machine
            .next_due()
            .is_some_and(|due| due <= entry.timestamp)
        {
            let tick = Entry {
                timestamp: entry.timestamp,
                content: EntryContent::Leader(vec![LeaderCommand::Tick]),
            };
            Machine::clone(&self.committed_machine)
                .apply(&tick)
                .events
                .len()
        } else {
            0
        };
        Arc::make_mut(&mut self.checker).on_committed(
            setup,
            &entry,
            &outcome,
            timer_events,
            &machine,
        )?;
        self.committed_machine = Arc::new(machine);
        self.log.push_back(Arc::new(CommittedEntry {
            fingerprint,
            term,
            entry,
            events: outcome.events,
            machine: self.committed_machine.clone(),
        }));
        // A node without sessions applies at once. The timing cannot affect a client, and this
        // reduces the number of states.
        for node in 0..NODES {
            while self.nodes[node].applied < self.log_len()
                && (setup.is_idle(node)
                    || self.nodes[node]
                        .table
                        .as_ref()
                        .is_none_or(|table| table.open_incarnation().is_none()))
            {
                self.apply(node, setup)?;
            }
        }
        Ok(())
    }

    pub(super) fn elect(&mut self, node: usize, source: usize, kept: usize) {
        if self.leader().is_some() {
            self.faults_left.elections -= 1;
        }
        self.term += 1;
        let mut suffix = if self.nodes[source].log_diverged {
            Default::default()
        } else {
            self.nodes[source].suffix.clone()
        };
        suffix.truncate(kept);
        self.step_down(node);
        let node_state = &mut self.nodes[node];
        node_state.suffix = suffix;
        node_state.log_diverged = false;
        node_state.leadership = Some(Leadership {
            term: self.term,
            serving: false,
            batcher: ModelBatcher::default(),
            leases: ModelDeliveryLeases::default(),
            pending_resumes: Vec::new(),
            live: [false; NODES],
            streams_to_reset: BTreeSet::new(),
        });
    }

    /// Ends the node's leadership, if it has one, and lets it follow the committed log again.
    pub(super) fn step_down(&mut self, node: usize) {
        let node_state = &mut self.nodes[node];
        node_state.leadership = None;
        if std::mem::take(&mut node_state.log_diverged) {
            node_state.suffix.clear();
        }
    }

    pub(super) fn set_live(&mut self, leader: usize, node: usize, live: bool) {
        if let Some(leadership) = &mut self.nodes[leader].leadership {
            leadership.live[node] = live;
        }
    }
}
