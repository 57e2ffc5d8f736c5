//! The reference model's implementation of leader commands.

use trellis_queue::{Event, LeaderCommand, Setting, UnconfirmedJobs};
use trellis_types::{IncarnationId, Timestamp};

use super::{Node, ReferenceModel, State};

impl ReferenceModel {
    pub(super) fn apply_leader_command(&mut self, command: &LeaderCommand) {
        match command {
            LeaderCommand::OpenIncarnation(IncarnationId { node, epoch }) => {
                let record = self.nodes.iter().position(|record| record.node == *node);
                if self.retired.contains(node)
                    || record.is_some_and(|index| self.nodes[index].epoch >= *epoch)
                {
                    return;
                }
                if let Some(index) = record {
                    let epoch = self.nodes[index].epoch;
                    self.end_incarnation(IncarnationId { node: *node, epoch });
                    self.nodes.remove(index);
                }
                self.nodes.push(Node {
                    node: *node,
                    epoch: *epoch,
                    open: true,
                    last_seq: 0,
                    suspended: false,
                });
                self.nodes.sort_by_key(|record| record.node);
                self.events.push(Event::Opened(IncarnationId {
                    node: *node,
                    epoch: *epoch,
                }));
            }
            LeaderCommand::SuspendIncarnation(incarnation) => {
                self.set_suspended(*incarnation, true)
            }
            LeaderCommand::ResumeIncarnation(incarnation) => {
                self.set_suspended(*incarnation, false);
                self.dispatch();
            }
            LeaderCommand::ExpireIncarnation(incarnation) => self.end_incarnation(*incarnation),
            LeaderCommand::OrphanReservations {
                incarnation,
                until,
                unconfirmed,
            } => self.end_incarnation_with_grace(*incarnation, *until, *unconfirmed),
            LeaderCommand::RevokeReservations { incarnation, after } => {
                let mut revoked: Vec<_> = self
                    .jobs
                    .iter()
                    .filter_map(|job| match job.state {
                        State::Reserved(holder, _, sequence, since)
                            if holder.incarnation == *incarnation
                                && since > *after
                                && !job.is_taken_over =>
                        {
                            Some((sequence, holder, job.id))
                        }
                        _ => None,
                    })
                    .collect();
                revoked.sort_unstable();
                for (_, session, job) in revoked {
                    self.events.push(Event::Revoked { session, job });
                    let found = self.job_mut(job).unwrap();
                    found.state = State::Ready;
                    found.undelivered += 1;
                    self.dispatch();
                }
            }
            // `apply` has handled the first two. The model does not support sharding, managed
            // queues, lags or skipped IDs.
            LeaderCommand::Tick
            | LeaderCommand::EndOutage
            | LeaderCommand::SetLag { .. }
            | LeaderCommand::RecordFault
            | LeaderCommand::RecordQueueFault(_)
            | LeaderCommand::SkipIds(_)
            | LeaderCommand::RecordReplaced(_)
            | LeaderCommand::ConfirmHealth(_)
            | LeaderCommand::JoinGroups(_)
            | LeaderCommand::SetRouting(_) => {}
            LeaderCommand::Set(setting) => match *setting {
                Setting::PutsRefused(refused) => self.puts_refused = refused,
                Setting::JobsMax(max) => self.jobs_max = max,
                Setting::JobBytesMax(max) => self.job_bytes_max = max,
                Setting::TubesMax(max) => self.tubes_max = max,
                Setting::WatchNamesMax(max) => self.watch_names_max = max,
                Setting::HistoryBytesMax(_)
                | Setting::HistoryClusterId(_)
                | Setting::DefaultMessagesMax(_) => {}
                Setting::FeatureLevel(level) => {
                    self.feature_level = self.feature_level.max(level);
                }
            },
            LeaderCommand::RetireNode(node) => {
                if self.retired.contains(node) {
                    return;
                }
                if let Some(record) = self.nodes.iter().find(|record| record.node == *node) {
                    let epoch = record.epoch;
                    self.end_incarnation(IncarnationId { node: *node, epoch });
                }
                self.retired.push(*node);
                self.events.push(Event::Retired(*node));
            }
        }
    }

    pub(super) fn set_suspended(&mut self, incarnation: IncarnationId, suspended: bool) {
        for record in &mut self.nodes {
            if record.open && (record.node, record.epoch) == (incarnation.node, incarnation.epoch) {
                record.suspended = suspended;
            }
        }
    }

    pub(super) fn end_incarnation(&mut self, incarnation: IncarnationId) {
        self.end_incarnation_with_grace(incarnation, Timestamp(0), None);
    }

    fn end_incarnation_with_grace(
        &mut self,
        incarnation: IncarnationId,
        until: Timestamp,
        unconfirmed: Option<UnconfirmedJobs>,
    ) {
        let Some(record) = self
            .nodes
            .iter_mut()
            .find(|n| n.open && (n.node, n.epoch) == (incarnation.node, incarnation.epoch))
        else {
            return;
        };
        record.open = false;
        record.last_seq = 0;
        record.suspended = false;
        self.blocked_reserves
            .retain(|blocked| blocked.session.incarnation != incarnation);
        self.release_reservations(
            |holder| holder.incarnation == incarnation,
            |_, _| false,
            until,
            unconfirmed,
        );
        for tube in self.tubes.clone() {
            if tube.references.contains(&incarnation) {
                self.keep_pause(&tube.name);
            }
        }
        for tube in &mut self.tubes {
            tube.references.retain(|other| *other != incarnation);
        }
        self.remove_unused_tubes();
        self.events.push(Event::Ended(incarnation));
    }
}
