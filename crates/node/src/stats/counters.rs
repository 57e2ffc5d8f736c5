//! The command and connection counters of `stats` that each node keeps locally.

use trellis_rpc::pb;
use trellis_wire::beanstalk::StatsCounter;

/// The counters of one node's process, or the sum of several. They are not replicated: `stats`
/// collects them from all nodes (protocol 4.5 and 4.6, design 8).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The number of commands of each kind, indexed by [`StatsCounter::index`].
    pub commands: [u64; StatsCounter::ALL.len()],
    /// The number of open connections.
    pub connections: u64,
    /// The number of open connections that have issued a put.
    pub producers: u64,
    /// The number of open connections that have issued a reserve.
    pub workers: u64,
    /// The number of connections that have been accepted.
    pub connections_total: u64,
}

impl Counters {
    pub(crate) fn count(&mut self, command: StatsCounter) {
        if let Some(counter) = self.commands.get_mut(command.index()) {
            *counter += 1;
        }
    }

    pub(crate) fn to_census_reply(self, (using, watching): (u64, u64)) -> pb::CensusReply {
        pb::CensusReply {
            commands: self.commands.to_vec(),
            connections: self.connections,
            producers: self.producers,
            workers: self.workers,
            connections_total: self.connections_total,
            using,
            watching,
            ..pb::CensusReply::default()
        }
    }

    /// Adds the counters of another node or group.
    pub fn add(&mut self, other: &Self) {
        for (total, count) in self.commands.iter_mut().zip(other.commands) {
            *total = total.saturating_add(count);
        }
        self.connections = self.connections.saturating_add(other.connections);
        self.producers = self.producers.saturating_add(other.producers);
        self.workers = self.workers.saturating_add(other.workers);
        self.connections_total = self
            .connections_total
            .saturating_add(other.connections_total);
    }
}

impl From<&pb::CensusReply> for Counters {
    fn from(reply: &pb::CensusReply) -> Self {
        let mut commands = [0; StatsCounter::ALL.len()];
        for (total, count) in commands.iter_mut().zip(&reply.commands) {
            *total = *count;
        }
        Self {
            commands,
            connections: reply.connections,
            producers: reply.producers,
            workers: reply.workers,
            connections_total: reply.connections_total,
        }
    }
}
