use std::{collections::BTreeSet, sync::Arc};

use trellis_node::model::{ModelDeliveries, ModelMerger, ModelOrigin};
use trellis_queue::{Content, Entry, LeaderCommand, Machine};
use trellis_rpc::queue::decode_batch;
use trellis_types::{OriginId, Timestamp};

use super::{
    Rule, law,
    setup::{LEAP_MS, NODES, SILENCE_MS, Setup},
    world::{Appended, Committed, Lead, World, mark_of, node_id},
};

/// What leaders do, and what becomes of their log.
impl World {
    /// Cluster time as a leader stamps it.
    pub(crate) fn clock(&self) -> Timestamp {
        Timestamp(self.leaps * LEAP_MS + self.silences * SILENCE_MS)
    }

    pub(super) fn append(&mut self, leader: usize, content: Content) {
        let entry = Entry {
            at: self.clock(),
            content,
        };
        let this = &mut self.nodes[leader];
        // A log that contradicts what is committed goes nowhere.
        if let Some(lead) = &this.leads
            && !this.lost
        {
            this.suffix.push_back(Appended {
                term: lead.term,
                mark: mark_of(&entry),
                entry: Arc::new(entry),
            });
        }
    }

    pub(super) fn lead(&mut self, leader: usize, command: LeaderCommand) {
        let mut commands = Vec::new();
        if let LeaderCommand::OpenOrigin(origin) = command
            && let Some(view) = self.nodes[leader].machine.origin(origin.node)
            && let Some(open) = view.open
        {
            commands.extend(self.take_back(leader, open));
            if open.run < origin.run {
                let until = self.clock().after_ms(ModelOrigin::KEEP_MS);
                commands.push(LeaderCommand::OrphanOrigin {
                    origin: open,
                    until,
                });
            }
        }
        commands.push(command);
        self.append(leader, Content::Leader(commands));
    }

    /// An origin is given up, for a while or for good: what no client of it was told of goes to others.
    pub(super) fn give_up(
        &mut self,
        leader: usize,
        node: usize,
        of: fn(OriginId) -> LeaderCommand,
    ) {
        let view = self.nodes[leader].machine.origin(node_id(node));
        if let Some(origin) = view.and_then(|view| view.open) {
            let mut commands = self.take_back(leader, origin);
            let command = of(origin);
            if !commands.contains(&command) {
                commands.push(command);
            }
            self.append(leader, Content::Leader(commands));
        }
    }

    fn take_back(&mut self, leader: usize, origin: OriginId) -> Vec<LeaderCommand> {
        let lead = self.nodes[leader].leads.as_mut();
        let after = lead.map_or_else(Timestamp::default, |lead| lead.deliveries.withdraw(origin));
        vec![
            LeaderCommand::SuspendOrigin(origin),
            LeaderCommand::TakeBack { origin, after },
        ]
    }

    pub(super) fn resume(&mut self, leader: usize, node: usize) {
        let view = self.nodes[leader].machine.origin(node_id(node));
        let Some(origin) = view.and_then(|view| view.open) else {
            return;
        };
        if let Some(lead) = &mut self.nodes[leader].leads {
            let withdrawals = lead.deliveries.withdrawals(origin);
            lead.resumes.push((origin, withdrawals));
        }
        self.append(
            leader,
            Content::Leader(vec![LeaderCommand::ResumeOrigin(origin)]),
        );
    }

    /// A leader's ping says how far a node may go in telling its clients.
    pub(super) fn lease(&mut self, leader: usize, node: usize, setup: &Setup) {
        let Some((deliveries, origin, lease)) = self.next_lease(leader, node, setup) else {
            return;
        };
        if let Some(lead) = &mut self.nodes[leader].leads {
            lead.deliveries = deliveries;
        }
        let this = &mut self.nodes[node];
        if let Some(own) = &mut this.origin {
            own.extend_delivery(origin, lease, this.now);
        }
    }

    /// What the next ping of a leader would say, if that is news to the node and counts there already;
    /// and what the leader knows then.
    pub(super) fn next_lease(
        &self,
        leader: usize,
        node: usize,
        setup: &Setup,
    ) -> Option<(ModelDeliveries, OriginId, (u64, Timestamp))> {
        let lead = self.nodes[leader].leads.as_ref()?;
        let stream = self.stream(node)?;
        if stream.leader != leader || !self.is_served(stream) {
            return None;
        }
        let origin = stream.origin;
        let mut deliveries = lead.deliveries.clone();
        if setup.drops(Rule::LeaseWithdrawn) {
            deliveries.resumed(origin, deliveries.withdrawals(origin), 0);
        }
        if lead.present[node] {
            deliveries.heard(origin, self.clock());
        }
        let (until, behind) = deliveries.of(origin);
        let until = match setup.drops(Rule::DeliveryLease) {
            true => Timestamp(u64::MAX),
            false => until,
        };
        let lease = (lead.term, until);
        let this = &self.nodes[node];
        let is_news = this.origin.as_ref()?.delivery() < lease;
        (is_news && this.applied as u64 >= behind).then_some((deliveries, origin, lease))
    }

    /// What a leader learns from an entry of its own term that it has applied.
    pub(super) fn led(&mut self, leader: usize, committed: &Committed) {
        let this = &mut self.nodes[leader];
        let Some(lead) = &mut this.leads else { return };
        let Content::Leader(commands) = &committed.entry.content else {
            return;
        };
        if committed.term != lead.term {
            return;
        }
        for command in commands {
            if let LeaderCommand::ResumeOrigin(origin) = command
                && let Some(place) = lead.resumes.iter().position(|(of, _)| of == origin)
            {
                let (_, withdrawals) = lead.resumes.remove(place);
                let index = this.applied as u64;
                lead.deliveries.resumed(*origin, withdrawals, index);
            }
        }
    }

    pub(super) fn propose(&mut self, leader: usize) -> Vec<OriginId> {
        let merged = match &mut self.nodes[leader].leads {
            Some(lead) => lead.merger.merge(),
            None => None,
        };
        let Some((batches, origins)) = merged else {
            return Vec::new();
        };
        let batches = batches
            .into_iter()
            .filter_map(|bytes| decode_batch(bytes).ok())
            .collect();
        self.append(leader, Content::Batches(batches));
        origins
    }

    pub(super) fn refuse(&mut self, leader: usize, kept: bool, setup: &Setup) {
        self.left.refusals -= 1;
        let before = self.nodes[leader].suffix.len();
        let mut origins = self.propose(leader);
        let this = &mut self.nodes[leader];
        if !kept {
            this.suffix.truncate(before);
        }
        if setup.drops(Rule::Doubt) {
            origins.clear();
        }
        if setup.drops(Rule::DoubtEvery) {
            origins.truncate(1);
        }
        if let Some(lead) = &mut this.leads {
            lead.doubt.extend(origins);
        }
    }

    pub(super) fn end_doubtful(&mut self, leader: usize) {
        let Some(lead) = &mut self.nodes[leader].leads else {
            return;
        };
        let term = lead.term;
        let doubtful = std::mem::take(&mut lead.doubt);
        for origin in &doubtful {
            lead.merger.close(*origin);
        }
        for node in &mut self.nodes {
            for stream in &mut node.streams {
                if (stream.leader, stream.term) == (leader, term)
                    && doubtful.contains(&stream.origin)
                {
                    stream.read = false;
                }
            }
        }
        for node in 0..NODES {
            if doubtful.iter().any(|origin| origin.node == node_id(node)) {
                self.set_present(leader, node, false);
            }
        }
    }

    pub(super) fn commit(&mut self, leader: usize, setup: &Setup) -> Result<(), String> {
        let Some(Appended { term, entry, mark }) = self.nodes[leader].suffix.pop_front() else {
            return Ok(());
        };
        for (other, node) in self.nodes.iter_mut().enumerate() {
            if other == leader || node.lost {
                continue;
            }
            match node.suffix.front() {
                Some(front) if front.term == term => {
                    node.suffix.pop_front();
                }
                _ => {
                    // Overwritten, or not there yet.
                    node.suffix.clear();
                    node.lost = node.leads.is_some();
                }
            }
        }
        let (machine, outcome) = law::apply(&self.tip, &entry, setup.dropped)?;
        let timer_events = match self.tip.next_due().is_some_and(|due| due <= entry.at) {
            true => {
                let tick = Entry {
                    at: entry.at,
                    content: Content::Leader(vec![LeaderCommand::Tick]),
                };
                Machine::clone(&self.tip).apply(&tick).events.len()
            }
            false => 0,
        };
        Arc::make_mut(&mut self.promises).committed(
            setup,
            &entry,
            &outcome,
            timer_events,
            &machine,
        )?;
        self.tip = Arc::new(machine);
        self.log.push_back(Arc::new(Committed {
            mark,
            term,
            entry,
            events: outcome.events,
            machine: self.tip.clone(),
        }));
        // Where nobody is served it makes no difference when a node applies.
        for node in 0..NODES {
            while self.nodes[node].applied < self.length()
                && (setup.is_idle(node)
                    || self.nodes[node]
                        .origin
                        .as_ref()
                        .is_none_or(|origin| origin.open().is_none()))
            {
                self.apply(node, setup)?;
            }
        }
        Ok(())
    }

    pub(super) fn elect(&mut self, node: usize, source: usize, kept: usize) {
        if self.leader().is_some() {
            self.left.elections -= 1;
        }
        self.term += 1;
        let mut suffix = match self.nodes[source].lost {
            true => Default::default(),
            false => self.nodes[source].suffix.clone(),
        };
        suffix.truncate(kept);
        self.step_down(node);
        let this = &mut self.nodes[node];
        this.suffix = suffix;
        this.lost = false;
        this.leads = Some(Lead {
            term: self.term,
            leads: false,
            merger: ModelMerger::default(),
            deliveries: ModelDeliveries::default(),
            resumes: Vec::new(),
            present: [false; NODES],
            doubt: BTreeSet::new(),
        });
    }

    /// Leads no more.
    pub(super) fn step_down(&mut self, node: usize) {
        let this = &mut self.nodes[node];
        this.leads = None;
        if std::mem::take(&mut this.lost) {
            this.suffix.clear();
        }
    }

    pub(super) fn set_present(&mut self, leader: usize, node: usize, present: bool) {
        if let Some(lead) = &mut self.nodes[leader].leads {
            lead.present[node] = present;
        }
    }
}
