//! Decides which nodes must learn of an entry's commit without delay.

use trellis_queue::{Change, Entry, EntryContent, Event, Key, LeaderCommand, Outcome};
use trellis_types::NodeId;

/// Returns whether `node` has to act on the log entry that consists of `entries` and has produced
/// `outcome`.
pub(super) fn is_concerned(node: NodeId, entries: &[Entry], outcome: &Outcome) -> bool {
    let has_event = outcome.events.iter().any(|event| match event {
        Event::Batch { incarnation, .. } => incarnation.node == node,
        Event::DeferredReply { session, .. }
        | Event::Revoked { session, .. }
        | Event::TakenOver { session, .. }
        | Event::Superseded(session) => session.incarnation.node == node,
        Event::Opened(_) | Event::Ended(_) | Event::Retired(_) => true,
    });
    has_event
        || !outcome.paused.is_empty()
        || entries.iter().any(changes_cluster)
        || outcome.changes.iter().any(is_configuration)
}

/// Returns whether the entry has a leader command other than a tick, such as a setting or a
/// suspension.
fn changes_cluster(entry: &Entry) -> bool {
    matches!(&entry.content, EntryContent::Leader(commands)
        if commands.iter().any(|command| !matches!(command, LeaderCommand::Tick)))
}

/// A node reads queue settings, documents such as tokens, and the routing table from its local
/// state. The client that changed one may use any node next.
fn is_configuration(change: &Change) -> bool {
    matches!(
        change,
        Change::Row(Key::Queue(_) | Key::Document(_) | Key::Routing)
    )
}

#[cfg(test)]
mod tests {
    use trellis_queue::{BatchStatus, CommandReply, Setting};
    use trellis_types::{ConnectionId, Epoch, IncarnationId, SessionId, Timestamp};

    use super::*;

    fn concerned(commands: Vec<LeaderCommand>, outcome: &Outcome) -> Vec<u64> {
        let entries = [Entry {
            timestamp: Timestamp(1),
            content: EntryContent::Leader(commands),
        }];
        let nodes = (1..=3).filter(|node| is_concerned(NodeId(*node), &entries, outcome));
        nodes.collect()
    }

    #[test]
    fn an_entry_concerns_its_submitter_and_the_nodes_of_the_workers_that_it_serves() {
        let incarnation = |node| IncarnationId {
            node: NodeId(node),
            epoch: Epoch(1),
        };
        let mut outcome = Outcome::default();
        assert_eq!(concerned(vec![LeaderCommand::Tick], &outcome), [0; 0]);
        outcome.events.push(Event::Batch {
            incarnation: incarnation(1),
            seq: 1,
            status: BatchStatus::Duplicate,
        });
        assert_eq!(concerned(Vec::new(), &outcome), [1]);
        outcome.events.push(Event::DeferredReply {
            session: SessionId {
                incarnation: incarnation(3),
                connection: ConnectionId(1),
            },
            reply: CommandReply::TimedOut,
        });
        assert_eq!(concerned(Vec::new(), &outcome), [1, 3]);
    }

    #[test]
    fn settings_and_configuration_concern_every_node() {
        let mut outcome = Outcome::default();
        let setting = LeaderCommand::Set(Setting::PutsRefused(true));
        assert_eq!(concerned(vec![setting], &outcome), [1, 2, 3]);
        outcome.changes.push(Change::Row(Key::Routing));
        assert_eq!(concerned(Vec::new(), &outcome), [1, 2, 3]);
    }
}
