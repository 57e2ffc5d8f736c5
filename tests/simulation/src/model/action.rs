use super::{
    Rule,
    setup::{CLIENTS, NODES, Setup},
    world::{World, incarnation_id, node_id},
};

/// One thing that may happen. Numbers are nodes and, where a second one stands, its client, its
/// stream, or the node that is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// A client says its next word, and connects before if it has to.
    SendCommand(usize, usize),
    /// A client is gone.
    Disconnect(usize, usize),
    /// A client shuts its sending side; its input is used up, too.
    HalfClose(usize, usize),
    /// A client's shut sending side is noticed before its input is used up.
    EarlyHalfClose(usize, usize),
    /// The origin hands a batch over.
    SendBatch(usize),
    /// The origin opens a stream to a leader.
    OpenStream(usize, usize),
    /// The origin's stream breaks.
    BreakStream(usize),
    /// The origin notices that its stream has ended, or that it doubts it.
    NodeClosesStream(usize),
    /// The leader of a node's stream takes a batch from it.
    AcceptBatch(usize, usize),
    /// The leader of a node's stream notices that it has ended.
    LeaderClosesStream(usize, usize),
    /// A leader proposes what waits.
    Propose(usize),
    /// A leader's proposal fails; it may be in the log all the same.
    FailProposal(usize, bool),
    /// A leader ends the streams of those whose proposals failed.
    ResetStreams(usize),
    /// The leader's next entry is committed.
    Commit(usize),
    /// A node applies the next committed entry.
    Apply(usize),
    /// A snapshot takes a node so many entries on.
    InstallSnapshot(usize, usize),
    /// A process dies.
    Crash(usize),
    /// It starts again.
    Restart(usize),
    /// A node is elected with so many entries of a node's suffix.
    Elect(usize, usize, usize),
    /// An elected leader has applied all of the log and serves streams.
    StartServing(usize),
    /// A leader learns that it leads no more.
    StepDown(usize),
    /// A leader proposes to open the origin of a stream.
    ProposeOpen(usize, usize),
    /// An OpenOrigin of that run comes late.
    ProposeLateOpen(usize, usize, u64),
    /// A leader hears an origin, …
    MarkLive(usize, usize),
    /// … or does not for too long.
    MarkUnreachable(usize, usize),
    /// A leader proposes to suspend an absent origin.
    Suspend(usize, usize),
    /// A leader proposes to resume a present origin.
    Resume(usize, usize),
    /// A leader proposes to expire an absent origin.
    Expire(usize, usize),
    /// A leader tells an origin that it is over.
    ReportEnded(usize, usize),
    /// A node has heard no leader for too long.
    Fence(usize),
    /// So much time passes that everything that waits for time is due.
    LongTimeJump,
    /// So much time passes that a delivery lease that is not extended is over.
    ShortTimeJump,
    /// A leader's ping says up to when a node's clients may be told of what they are given.
    GrantLease(usize, usize),
    /// A leader proposes a Tick.
    Tick(usize),
    /// What a node has submitted has waited too long.
    CommitTimeout(usize),
    /// A node asks for a read index.
    RequestReadIndex(usize),
    /// A node looks again for its polls.
    CompletePolls(usize),
    /// A node learns that the holder of a claimed job still exists.
    HolderExists(usize, usize),
    /// A node has applied that the holder of a claimed job has lost it or is suspended.
    HolderGone(usize, usize),
}

impl World {
    /// What may happen now. With `fair` only what happens by itself in a world in which nothing
    /// goes wrong any more and nobody says anything new.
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

    fn add_election_actions(&self, node: usize, draining: bool, actions: &mut Vec<Action>) {
        let leader = self.leader();
        let allowed = leader.is_none() || (!draining && self.faults_left.elections > 0);
        if !allowed || leader == Some(node) {
            return;
        }
        let node_state = &self.nodes[node];
        let has_valid_log = |node: usize| !self.nodes[node].log_diverged;
        for source in 0..NODES {
            if !has_valid_log(source) {
                continue;
            }
            let suffix = &self.nodes[source].suffix;
            if source != node && suffix.is_empty() && has_valid_log(node) {
                continue;
            }
            if draining {
                actions.push(Action::Elect(node, source, suffix.len()));
                continue;
            }
            for kept in 0..=suffix.len() {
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
        if due && !self.is_pending(node, "Tick") {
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
                let open_command = format!("OpenIncarnation({:?})", stream.incarnation);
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
                    && !self.is_pending(leader, &format!("ResumeIncarnation({incarnation:?})"))
                {
                    actions.push(Action::Resume(leader, node));
                }
            } else if !draining {
                if !view.suspended
                    && self.faults_left.suspensions > 0
                    && !self.is_pending(leader, &format!("SuspendIncarnation({incarnation:?})"))
                {
                    actions.push(Action::Suspend(leader, node));
                }
                if self.faults_left.expiries > 0
                    && !self.is_pending(leader, &format!("ExpireIncarnation({incarnation:?})"))
                {
                    actions.push(Action::Expire(leader, node));
                }
            }
        }
    }

    /// Whether a leader has such a command in its log that it has not applied.
    fn is_pending(&self, leader: usize, debug_text: &str) -> bool {
        let node_state = &self.nodes[leader];
        let contains_command = |entry: &trellis_queue::Entry| match &entry.content {
            trellis_queue::EntryContent::Leader(commands) => commands
                .iter()
                .any(|command| format!("{command:?}") == debug_text),
            trellis_queue::EntryContent::Batches(_) => false,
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

    /// Names an origin for the reader of a trace.
    pub(crate) fn incarnation_of(&self, node: usize) -> trellis_types::IncarnationId {
        incarnation_id(node, self.nodes[node].epoch)
    }
}

impl Action {
    /// Whether it happens by itself, in a world in which nothing goes wrong.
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
