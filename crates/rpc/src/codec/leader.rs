//! Converts leader commands and incarnation IDs to and from protobuf.

use bytes::Bytes;
use prost::Message;
use trellis_queue::{LeaderCommand, Setting, UnconfirmedJobs};
use trellis_types::{Epoch, GroupId, IncarnationId, NodeId, Timestamp};

use super::{FrameError, decode_routing_table, tube_name};
use crate::pb::{self, leader_command::Command, setting::Value};

pub fn encode_leader_command(command: &LeaderCommand) -> Bytes {
    let command = match command {
        LeaderCommand::OpenIncarnation(incarnation) => {
            Command::OpenIncarnation((*incarnation).into())
        }
        LeaderCommand::SuspendIncarnation(incarnation) => {
            Command::SuspendIncarnation((*incarnation).into())
        }
        LeaderCommand::ResumeIncarnation(incarnation) => {
            Command::ResumeIncarnation((*incarnation).into())
        }
        LeaderCommand::ExpireIncarnation(incarnation) => {
            Command::ExpireIncarnation((*incarnation).into())
        }
        LeaderCommand::Tick => Command::Tick(pb::Tick {}),
        LeaderCommand::EndOutage => Command::EndOutage(pb::EndOutage {}),
        LeaderCommand::RecordFault => Command::RecordFault(pb::RecordFault {}),
        LeaderCommand::RecordQueueFault(queue) => {
            Command::RecordQueueFault(tube_name::encode(queue))
        }
        LeaderCommand::SkipIds(count) => Command::SkipIds(*count),
        LeaderCommand::RecordReplaced(cluster) => Command::RecordReplaced((*cluster).into()),
        LeaderCommand::ConfirmHealth(through) => Command::ConfirmHealth(through.0),
        LeaderCommand::Set(setting) => {
            let value = match *setting {
                Setting::PutsRefused(refused) => Value::PutsRefused(refused),
                Setting::JobsMax(max) => Value::JobsMax(max),
                Setting::JobBytesMax(max) => Value::JobBytesMax(max),
                Setting::TubesMax(max) => Value::TubesMax(max),
                Setting::WatchNamesMax(max) => Value::WatchNamesMax(max),
                Setting::HistoryBytesMax(max) => Value::HistoryBytesMax(max),
                Setting::HistoryClusterId(cluster) => Value::HistoryClusterId(cluster),
                Setting::DefaultMessagesMax(max) => Value::DefaultMessagesMax(max),
                Setting::FeatureLevel(level) => Value::FeatureLevel(level),
            };
            Command::Set(pb::Setting { value: Some(value) })
        }
        LeaderCommand::RetireNode(node) => Command::RetireNode(node.0),
        LeaderCommand::RevokeReservations { incarnation, after } => {
            Command::RevokeReservations(pb::RevokeReservations {
                incarnation: Some((*incarnation).into()),
                after: after.0,
            })
        }
        LeaderCommand::OrphanReservations {
            incarnation,
            until,
            unconfirmed,
        } => Command::OrphanReservations(pb::OrphanReservations {
            incarnation: Some((*incarnation).into()),
            until: until.0,
            unconfirmed: unconfirmed.map(Into::into),
        }),
        LeaderCommand::SetLag {
            incarnation,
            lag_ms,
        } => Command::SetLag(pb::SetLag {
            incarnation: Some((*incarnation).into()),
            lag_ms: *lag_ms,
        }),
        LeaderCommand::JoinGroups(group) => Command::JoinGroups(group.0.into()),
        LeaderCommand::SetRouting(table) => Command::SetRouting((&**table).into()),
    };
    pb::LeaderCommand {
        command: Some(command),
    }
    .encode_to_vec()
    .into()
}

/// Decodes a leader command.
///
/// # Errors
///
/// [`FrameError::Undecodable`] if the bytes are malformed or this binary does not know the command.
pub fn decode_leader_command(raw: &Bytes) -> Result<LeaderCommand, FrameError> {
    let unknown = || FrameError::Undecodable("unknown leader command".into());
    let decoded = pb::LeaderCommand::decode(raw.clone())
        .map_err(|error| FrameError::Undecodable(error.to_string()))?;
    Ok(match decoded.command.ok_or_else(unknown)? {
        Command::OpenIncarnation(incarnation) => LeaderCommand::OpenIncarnation(incarnation.into()),
        Command::SuspendIncarnation(incarnation) => {
            LeaderCommand::SuspendIncarnation(incarnation.into())
        }
        Command::ResumeIncarnation(incarnation) => {
            LeaderCommand::ResumeIncarnation(incarnation.into())
        }
        Command::ExpireIncarnation(incarnation) => {
            LeaderCommand::ExpireIncarnation(incarnation.into())
        }
        Command::Tick(_) => LeaderCommand::Tick,
        Command::EndOutage(_) => LeaderCommand::EndOutage,
        Command::RecordFault(_) => LeaderCommand::RecordFault,
        Command::RecordQueueFault(queue) => {
            LeaderCommand::RecordQueueFault(tube_name::decode(&queue).ok_or_else(unknown)?)
        }
        Command::SkipIds(count) => LeaderCommand::SkipIds(count),
        Command::RecordReplaced(cluster) => LeaderCommand::RecordReplaced(cluster.into()),
        Command::ConfirmHealth(through) => LeaderCommand::ConfirmHealth(Timestamp(through)),
        Command::Set(setting) => LeaderCommand::Set(match setting.value.ok_or_else(unknown)? {
            Value::PutsRefused(refused) => Setting::PutsRefused(refused),
            Value::JobsMax(max) => Setting::JobsMax(max),
            Value::JobBytesMax(max) => Setting::JobBytesMax(max),
            Value::TubesMax(max) => Setting::TubesMax(max),
            Value::WatchNamesMax(max) => Setting::WatchNamesMax(max),
            Value::HistoryBytesMax(max) => Setting::HistoryBytesMax(max),
            Value::HistoryClusterId(cluster) => Setting::HistoryClusterId(cluster),
            Value::DefaultMessagesMax(max) => Setting::DefaultMessagesMax(max),
            Value::FeatureLevel(level) => Setting::FeatureLevel(level),
        }),
        Command::RetireNode(node) => LeaderCommand::RetireNode(NodeId(node)),
        Command::RevokeReservations(revoke) => LeaderCommand::RevokeReservations {
            incarnation: revoke.incarnation.ok_or_else(unknown)?.into(),
            after: Timestamp(revoke.after),
        },
        Command::OrphanReservations(orphan) => LeaderCommand::OrphanReservations {
            incarnation: orphan.incarnation.ok_or_else(unknown)?.into(),
            until: Timestamp(orphan.until),
            unconfirmed: orphan.unconfirmed.map(Into::into),
        },
        Command::SetLag(lag) => LeaderCommand::SetLag {
            incarnation: lag.incarnation.ok_or_else(unknown)?.into(),
            lag_ms: lag.lag_ms,
        },
        Command::JoinGroups(group) => {
            LeaderCommand::JoinGroups(GroupId(u16::try_from(group).map_err(|_| unknown())?))
        }
        Command::SetRouting(table) => {
            LeaderCommand::SetRouting(Box::new(decode_routing_table(table).ok_or_else(unknown)?))
        }
    })
}

impl From<IncarnationId> for pb::IncarnationId {
    fn from(incarnation: IncarnationId) -> Self {
        Self {
            node: incarnation.node.0,
            epoch: incarnation.epoch.0,
        }
    }
}

impl From<pb::IncarnationId> for IncarnationId {
    fn from(incarnation: pb::IncarnationId) -> Self {
        Self {
            node: NodeId(incarnation.node),
            epoch: Epoch(incarnation.epoch),
        }
    }
}

impl From<UnconfirmedJobs> for pb::UnconfirmedJobs {
    fn from(jobs: UnconfirmedJobs) -> Self {
        Self {
            from_sequence: jobs.from_sequence,
            keep_ms: jobs.keep_ms,
        }
    }
}

impl From<pb::UnconfirmedJobs> for UnconfirmedJobs {
    fn from(jobs: pb::UnconfirmedJobs) -> Self {
        Self {
            from_sequence: jobs.from_sequence,
            keep_ms: jobs.keep_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::TubeName;

    use super::*;
    use crate::codec::routing::tests::sample_table;

    #[test]
    fn every_leader_command_round_trips() {
        let incarnation = IncarnationId {
            node: NodeId(u64::MAX),
            epoch: Epoch(4),
        };
        for command in [
            LeaderCommand::OpenIncarnation(incarnation),
            LeaderCommand::SuspendIncarnation(incarnation),
            LeaderCommand::ResumeIncarnation(incarnation),
            LeaderCommand::SetLag {
                incarnation,
                lag_ms: 1_200,
            },
            LeaderCommand::ExpireIncarnation(incarnation),
            LeaderCommand::Tick,
            LeaderCommand::Set(Setting::PutsRefused(false)),
            LeaderCommand::Set(Setting::PutsRefused(true)),
            LeaderCommand::Set(Setting::JobsMax(0)),
            LeaderCommand::Set(Setting::JobBytesMax(u64::MAX)),
            LeaderCommand::Set(Setting::TubesMax(3)),
            LeaderCommand::Set(Setting::DefaultMessagesMax(4)),
            LeaderCommand::Set(Setting::WatchNamesMax(5)),
            LeaderCommand::Set(Setting::FeatureLevel(1)),
            LeaderCommand::RecordFault,
            LeaderCommand::RecordQueueFault(TubeName::default_tube()),
            LeaderCommand::SkipIds(9),
            LeaderCommand::RecordReplaced(trellis_queue::ReplacedCluster {
                group: GroupId(3),
                cluster_id: [4, 5],
            }),
            LeaderCommand::OrphanReservations {
                incarnation,
                until: Timestamp(8),
                unconfirmed: Some(UnconfirmedJobs {
                    from_sequence: 0,
                    keep_ms: 3,
                }),
            },
            LeaderCommand::EndOutage,
            LeaderCommand::ConfirmHealth(Timestamp(7)),
            LeaderCommand::RetireNode(NodeId(0)),
            LeaderCommand::RevokeReservations {
                incarnation,
                after: Timestamp(6),
            },
            LeaderCommand::JoinGroups(GroupId(511)),
            LeaderCommand::SetRouting(Box::new(sample_table())),
        ] {
            assert_eq!(
                decode_leader_command(&encode_leader_command(&command)),
                Ok(command)
            );
        }
    }

    #[test]
    fn an_unknown_leader_command_is_rejected() {
        assert!(decode_leader_command(&Bytes::new()).is_err());
        assert!(decode_leader_command(&Bytes::from_static(&[0xff, 0xff])).is_err());
    }
}
