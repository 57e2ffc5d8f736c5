//! The transitions of the model, and the conditions under which each is enabled.

use trellis_queue::{Entry, EntryContent, LeaderCommand};

use super::{
    Rule,
    setup::{CLIENTS, NODES, Setup},
    world::{World, incarnation_id, node_id},
};

/// One transition of the model. Nodes, clients, streams and claims are identified by their indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// `(node, client)`: the client sends its next command, and connects first if necessary.
    SendCommand(usize, usize),
    /// `(node, client)`: the client closes its connection and does not return.
    Disconnect(usize, usize),
    /// `(node, client)`: the client has half-closed its connection, and the node has read all its
    /// input.
    HalfClose(usize, usize),
    /// `(node, client)`: the node notices the client's half-close while some input is still unread.
    EarlyHalfClose(usize, usize),
    /// The node sends its next batch on its forward stream.
    SendBatch(usize),
    /// `(node, leader)`: the node opens a forward stream to that leader.
    OpenStream(usize, usize),
    /// A network fault breaks the node's forward stream.
    BreakStream(usize),
    /// The node closes its forward stream, because the leader no longer serves it, the incarnation
    /// has changed, or the session table has requested a reset.
    NodeClosesStream(usize),
    /// `(node, stream)`: the leader receives the next batch from that stream of the node.
    AcceptBatch(usize, usize),
    /// `(node, stream)`: the leader notices that the node has closed the stream, and closes its own
    /// end.
    LeaderClosesStream(usize, usize),
    /// The leader appends an entry with queued batches.
    Propose(usize),
    /// `(leader, is_appended)`: a proposal fails. If the flag is set, the entry is in the leader's
    /// log nevertheless.
    FailProposal(usize, bool),
    /// The leader closes the streams of the incarnations that had batches in a failed proposal.
    ResetStreams(usize),
    /// The leader commits its first uncommitted entry.
    Commit(usize),
    /// The node applies the next committed entry.
    Apply(usize),
    /// `(node, entries)`: the node installs a snapshot that is this many entries ahead of its
    /// state.
    InstallSnapshot(usize, usize),
    /// The node's process crashes.
    Crash(usize),
    /// The crashed node starts with a new incarnation.
    Restart(usize),
    /// `(node, source, kept)`: the node wins an election. Its log ends with the first `kept`
    /// uncommitted entries of the node `source`.
    Elect(usize, usize, usize),
    /// The elected leader has applied the entries of earlier terms and starts to serve streams.
    StartServing(usize),
    /// A deposed leader learns of the newer term.
    StepDown(usize),
    /// `(leader, node)`: the leader proposes to open the incarnation that owns the node's stream.
    ProposeOpen(usize, usize),
    /// `(leader, node, epoch)`: the leader proposes a late `OpenIncarnation` for the node's current
    /// epoch or an earlier one.
    ProposeLateOpen(usize, usize, u64),
    /// `(leader, node)`: the leader receives a reply to a ping and considers the node live.
    MarkLive(usize, usize),
    /// `(leader, node)`: the leader has had no reply for too long and considers the node
    /// unreachable.
    MarkUnreachable(usize, usize),
    /// `(leader, node)`: the leader proposes to suspend the incarnation of an unreachable node.
    Suspend(usize, usize),
    /// `(leader, node)`: the leader proposes to resume the incarnation of a live node.
    Resume(usize, usize),
    /// `(leader, node)`: the leader proposes to expire the incarnation of an unreachable node.
    Expire(usize, usize),
    /// `(leader, node)`: the leader reports that the node's incarnation has ended, and the node
    /// fences itself.
    ReportEnded(usize, usize),
    /// The node fences itself because it has had no contact with a leader for too long.
    Fence(usize),
    /// Cluster time advances past all pending TTRs and reserve timeouts.
    LongTimeJump,
    /// Cluster time advances far enough for a delivery lease to expire unless it is renewed.
    ShortTimeJump,
    /// `(leader, node)`: the node receives a ping with a newer delivery lease.
    GrantLease(usize, usize),
    /// The leader proposes a tick, because a timer is due.
    Tick(usize),
    /// The node's clock advances past the commit timeout, which fails its overdue requests.
    CommitTimeout(usize),
    /// The node clears its idle tube references and submits its deferred closes.
    SubmitCleanup(usize),
    /// The node obtains a read index for its waiting polls (reserves with a timeout of zero).
    RequestReadIndex(usize),
    /// The node rechecks the polls whose read index it has applied, and submits them or replies
    /// `TIMED_OUT`.
    CompletePolls(usize),
    /// `(node, claim)`: the node learns that the session that holds the claimed job still exists.
    HolderExists(usize, usize),
    /// `(node, claim)`: the node's state machine shows that the holder of the claimed job has lost
    /// it or is suspended.
    HolderGone(usize, usize),
}

impl World {
    /// Returns the actions that can happen next. If `draining` is set, it leaves out faults, time
    /// jumps and client actions.
    pub fn enabled_actions(&self, setup: &Setup, draining: bool) -> Vec<Action> {
        let mut actions = Vec::new();
        for node in 0..NODES {
            if self.nodes[node].table.is_none() {
                actions.push(Action::Restart(node));
            } else {
                self.add_node_actions(setup, node, draining, &mut actions);
                if !draining {
                    self.add_client_actions(setup, node, &mut actions);
                    self.add_fault_actions(node, &mut actions);
                }
            }
            self.add_stream_actions(node, &mut actions);
            if self.nodes[node].table.is_some() {
                self.add_election_actions(node, draining, &mut actions);
            }
            self.add_leader_actions(setup, node, draining, &mut actions);
        }
        if !draining && self.faults_left.long_jumps > 0 {
            actions.push(Action::LongTimeJump);
        }
        if !draining && self.faults_left.short_jumps > 0 {
            actions.push(Action::ShortTimeJump);
        }
        actions
    }

    fn add_node_actions(
        &self,
        setup: &Setup,
        node: usize,
        draining: bool,
        actions: &mut Vec<Action>,
    ) {
        let node_state = &self.nodes[node];
        let Some(table) = &node_state.table else {
            return;
        };
        if node_state.applied < self.log_len() {
            actions.push(Action::Apply(node));
        }
        if table.has_deferred_cleanup() {
            actions.push(Action::SubmitCleanup(node));
        }
        match self.current_stream(node) {
            Some(stream) => {
                let is_current = table.current_incarnation() == Some(stream.incarnation);
                if !is_current
                    || !self.is_served(stream)
                    || table.stream_resets() != stream.resets_at_open
                {
                    actions.push(Action::NodeClosesStream(node));
                } else if table.forwarder_awake && table.open_incarnation().is_some() {
                    actions.push(Action::SendBatch(node));
                }
            }
            None if table.current_incarnation().is_some() => {
                for leader in 0..NODES {
                    let is_serving = self.nodes[leader]
                        .leadership
                        .as_ref()
                        .is_some_and(|leadership| leadership.serving);
                    if is_serving && (!draining || Some(leader) == self.leader()) {
                        actions.push(Action::OpenStream(node, leader));
                    }
                }
            }
            None => {}
        }
        let is_serving = self.leader().is_some_and(|leader| {
            self.nodes[leader]
                .leadership
                .as_ref()
                .is_some_and(|leadership| leadership.serving)
        });
        let skips_read_index = setup.drops(Rule::PollReadIndex);
        if is_serving
            && node_state
                .polls
                .iter()
                .any(|poll| poll.read_index.is_none())
        {
            actions.push(Action::RequestReadIndex(node));
        }
        let is_ready = |read_index: Option<usize>| {
            skips_read_index
                || read_index.is_some_and(|read_index| read_index <= node_state.applied)
        };
        if node_state
            .polls
            .iter()
            .any(|poll| is_ready(poll.read_index))
        {
            actions.push(Action::CompletePolls(node));
        }
        for (claim, (job, holder)) in table.claims().enumerate() {
            if node_state.machine.active_holder(job) != Some(holder) {
                actions.push(Action::HolderGone(node, claim));
            }
            let mut tables = self.nodes.iter().filter_map(|node| node.table.as_ref());
            if tables.any(|other| {
                other.open_incarnation() == Some(holder.incarnation)
                    && other.has_session(holder.connection)
            }) {
                actions.push(Action::HolderExists(node, claim));
            }
        }
    }

    fn add_client_actions(&self, setup: &Setup, node: usize, actions: &mut Vec<Action>) {
        let node_state = &self.nodes[node];
        let Some(table) = &node_state.table else {
            return;
        };
        if table.open_incarnation().is_none() {
            return;
        }
        for client in 0..CLIENTS {
            let client_state = &node_state.clients[client];
            let commands_left = setup.scripts[node][client].len() - client_state.sent;
            if client_state.departed {
                continue;
            }
            if commands_left > 0
                && !client_state.input_ended
                && client_state.unanswered < setup.unanswered_max
            {
                actions.push(Action::SendCommand(node, client));
            }
            if client_state.connection.is_some() {
                if self.faults_left.disconnects > 0 {
                    actions.push(Action::Disconnect(node, client));
                }
                if !client_state.input_ended
                    && (self.faults_left.half_closes > 0 || client_state.half_closed)
                {
                    actions.push(Action::HalfClose(node, client));
                }
                if !client_state.half_closed
                    && self.faults_left.half_closes > 0
                    && commands_left > 0
                {
                    actions.push(Action::EarlyHalfClose(node, client));
                }
            }
        }
    }

    fn add_fault_actions(&self, node: usize, actions: &mut Vec<Action>) {
        let node_state = &self.nodes[node];
        let faults_left = &self.faults_left;
        let is_open = node_state
            .table
            .as_ref()
            .is_some_and(|table| table.open_incarnation().is_some());
        if faults_left.stream_breaks > 0 && self.current_stream(node).is_some() {
            actions.push(Action::BreakStream(node));
        }
        if faults_left.fences > 0 && is_open {
            actions.push(Action::Fence(node));
        }
        if faults_left.commit_timeouts > 0 && is_open {
            actions.push(Action::CommitTimeout(node));
        }
        if faults_left.snapshots > 0 {
            for entries in 1..=self.log_len() - node_state.applied {
                actions.push(Action::InstallSnapshot(node, entries));
            }
        }
        if faults_left.crashes > 0 {
            actions.push(Action::Crash(node));
        }
    }

    fn add_stream_actions(&self, node: usize, actions: &mut Vec<Action>) {
        for (index, stream) in self.nodes[node].streams.iter().enumerate() {
            if !self.is_served(stream) {
                continue;
            }
            if !stream.batches.is_empty() {
                actions.push(Action::AcceptBatch(node, index));
            }
            if !stream.sender_open {
                actions.push(Action::LeaderClosesStream(node, index));
            }
        }
    }

    /// Adds the elections that `node` can win. Deposing a current leader counts as a fault.
    fn add_election_actions(&self, node: usize, draining: bool, actions: &mut Vec<Action>) {
        let leader = self.leader();
        let allowed = leader.is_none() || (!draining && self.faults_left.elections > 0);
        if !allowed || leader == Some(node) {
            return;
        }
        let node_state = &self.nodes[node];
        let has_valid_log = |node: usize| !self.nodes[node].log_diverged;
        for (source, source_state) in self.nodes.iter().enumerate() {
            if !has_valid_log(source) {
                continue;
            }
            let suffix = &source_state.suffix;
            if source != node && suffix.is_empty() && has_valid_log(node) {
                continue;
            }
            if draining {
                actions.push(Action::Elect(node, source, suffix.len()));
                continue;
            }
            for kept in 0..=suffix.len() {
                // Skip a prefix that the node's own log also has, because that choice gives the
                // same state.
                let own_terms = node_state.suffix.iter().take(kept).map(|entry| entry.term);
                let is_own_prefix = source != node
                    && has_valid_log(node)
                    && node_state.suffix.len() >= kept
                    && own_terms.eq(suffix.iter().take(kept).map(|entry| entry.term));
                if !is_own_prefix {
                    actions.push(Action::Elect(node, source, kept));
                }
            }
        }
        if !(0..NODES).any(has_valid_log) {
            actions.push(Action::Elect(node, node, 0));
        }
    }

    fn add_leader_actions(
        &self,
        setup: &Setup,
        node: usize,
        draining: bool,
        actions: &mut Vec<Action>,
    ) {
        let node_state = &self.nodes[node];
        let Some(leadership) = &node_state.leadership else {
            return;
        };
        let is_latest_term = leadership.term == self.term;
        if !is_latest_term {
            actions.push(Action::StepDown(node));
        }
        if is_latest_term && !node_state.suffix.is_empty() {
            actions.push(Action::Commit(node));
        }
        if !leadership.serving {
            let is_caught_up = node_state.applied == self.log_len()
                && node_state
                    .suffix
                    .iter()
                    .all(|entry| entry.term == leadership.term);
            if is_latest_term && is_caught_up {
                actions.push(Action::StartServing(node));
            }
            return;
        }
        let has_log_space =
            node_state.suffix.len() < setup.uncommitted_max || node_state.log_diverged;
        if leadership.batcher.has_queued_batches() {
            if has_log_space {
                actions.push(Action::Propose(node));
            }
            if !draining && self.faults_left.failed_proposals > 0 {
                actions.push(Action::FailProposal(node, false));
                if has_log_space {
                    actions.push(Action::FailProposal(node, true));
                }
            }
        }
        if !leadership.streams_to_reset.is_empty() {
            actions.push(Action::ResetStreams(node));
        }
        if !has_log_space || node_state.log_diverged || (draining && !is_latest_term) {
            return;
        }
        self.add_liveness_actions(setup, node, draining, actions);
        let due = node_state
            .machine
            .next_due()
            .is_some_and(|due| due <= self.cluster_time());
        if due && !self.is_pending(node, &LeaderCommand::Tick) {
            actions.push(Action::Tick(node));
        }
    }

    fn add_liveness_actions(
        &self,
        setup: &Setup,
        leader: usize,
        draining: bool,
        actions: &mut Vec<Action>,
    ) {
        let node_state = &self.nodes[leader];
        let Some(leadership) = &node_state.leadership else {
            return;
        };
        for node in 0..NODES {
            let view = node_state.machine.incarnation(node_id(node));
            let highest_epoch = view.map_or(0, |view| view.highest_epoch.0);
            let open = view.and_then(|view| view.open);
            let served_stream = self.nodes[node]
                .streams
                .iter()
                .find(|stream| stream.leader == leader && self.is_served(stream));
            if self.next_lease(leader, node, setup).is_some() {
                actions.push(Action::GrantLease(leader, node));
            }
            if let Some(stream) = served_stream {
                let epoch = stream.incarnation.epoch.0;
                let open_command = LeaderCommand::OpenIncarnation(stream.incarnation);
                if epoch > highest_epoch && !self.is_pending(leader, &open_command) {
                    actions.push(Action::ProposeOpen(leader, node));
                }
                if epoch <= highest_epoch && open != Some(stream.incarnation) && stream.sender_open
                {
                    actions.push(Action::ReportEnded(leader, node));
                }
                let is_latest_term = leadership.term == self.term;
                if is_latest_term
                    && !leadership.live[node]
                    && open == Some(stream.incarnation)
                    && stream.sender_open
                {
                    actions.push(Action::MarkLive(leader, node));
                }
            }
            if !draining {
                if self.faults_left.late_opens > 0 {
                    for epoch in 1..=self.nodes[node].epoch {
                        actions.push(Action::ProposeLateOpen(leader, node, epoch));
                    }
                }
                if self.faults_left.unreachable_nodes > 0 && leadership.live[node] {
                    actions.push(Action::MarkUnreachable(leader, node));
                }
            }
            let (Some(incarnation), Some(view)) = (open, view) else {
                continue;
            };
            if leadership.live[node] {
                let needs_resume = view.suspended || leadership.leases.is_revoked(incarnation);
                if needs_resume
                    && !self.is_pending(leader, &LeaderCommand::ResumeIncarnation(incarnation))
                {
                    actions.push(Action::Resume(leader, node));
                }
            } else if !draining {
                if !view.suspended
                    && self.faults_left.suspensions > 0
                    && !self.is_pending(leader, &LeaderCommand::SuspendIncarnation(incarnation))
                {
                    actions.push(Action::Suspend(leader, node));
                }
                if self.faults_left.expiries > 0
                    && !self.is_pending(leader, &LeaderCommand::ExpireIncarnation(incarnation))
                {
                    actions.push(Action::Expire(leader, node));
                }
            }
        }
    }

    /// Returns whether the leader's log contains `command` in an unapplied entry.
    fn is_pending(&self, leader: usize, command: &LeaderCommand) -> bool {
        let node_state = &self.nodes[leader];
        let contains_command = |entry: &Entry| match &entry.content {
            EntryContent::Leader(commands) => commands.contains(command),
            EntryContent::Batches(_) => false,
        };
        node_state
            .suffix
            .iter()
            .any(|appended| contains_command(&appended.entry))
            || self
                .log
                .iter()
                .skip(node_state.applied - self.trimmed)
                .any(|committed| contains_command(&committed.entry))
    }

    /// Returns the ID of the node's latest incarnation.
    pub(crate) fn incarnation_of(&self, node: usize) -> trellis_types::IncarnationId {
        incarnation_id(node, self.nodes[node].epoch)
    }
}

impl Action {
    /// Returns false for faults, disconnects, half-closes, elections and time jumps.
    pub(crate) fn is_normal_operation(self) -> bool {
        !matches!(
            self,
            Self::Disconnect(..)
                | Self::HalfClose(..)
                | Self::EarlyHalfClose(..)
                | Self::BreakStream(..)
                | Self::FailProposal(..)
                | Self::InstallSnapshot(..)
                | Self::Crash(..)
                | Self::Elect(..)
                | Self::ProposeLateOpen(..)
                | Self::MarkUnreachable(..)
                | Self::Suspend(..)
                | Self::Expire(..)
                | Self::Fence(..)
                | Self::LongTimeJump
                | Self::ShortTimeJump
                | Self::CommitTimeout(..)
        )
    }
}
