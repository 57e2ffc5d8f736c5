use bytes::Bytes;
use prost::Message;
use trellis_queue::{LeaderCommand, Setting};
use trellis_types::{GroupId, NodeId, OriginId, Run, Timestamp, TubeName};

use super::{BadFrame, routing_table};
use crate::pb::{self, leader_command::Command, setting::Value};

/// The bytes of one command of the leader.
pub fn encode_leader(command: &LeaderCommand) -> Bytes {
    let command = match command {
        LeaderCommand::OpenOrigin(origin) => Command::OpenOrigin((*origin).into()),
        LeaderCommand::SuspendOrigin(origin) => Command::SuspendOrigin((*origin).into()),
        LeaderCommand::ResumeOrigin(origin) => Command::ResumeOrigin((*origin).into()),
        LeaderCommand::ExpireOrigin(origin) => Command::ExpireOrigin((*origin).into()),
        LeaderCommand::Tick => Command::Tick(pb::Tick {}),
        LeaderCommand::RecordFault => Command::RecordFault(pb::RecordFault {}),
        LeaderCommand::RecordQueueFault(queue) => {
            Command::RecordQueueFault(Bytes::copy_from_slice(queue.as_str().as_bytes()))
        }
        LeaderCommand::SkipIds(count) => Command::SkipIds(*count),
        LeaderCommand::ConfirmHealth(through) => Command::ConfirmHealth(through.0),
        LeaderCommand::Set(setting) => {
            let value = match *setting {
                Setting::PutsRefused(refused) => Value::PutsRefused(refused),
                Setting::JobsMax(max) => Value::JobsMax(max),
                Setting::JobBytesMax(max) => Value::JobBytesMax(max),
                Setting::TubesMax(max) => Value::TubesMax(max),
                Setting::WatchNamesMax(max) => Value::WatchNamesMax(max),
                Setting::ArchiveBytesMax(max) => Value::ArchiveBytesMax(max),
                Setting::ArchiveCluster(cluster) => Value::ArchiveCluster(cluster),
                Setting::FeatureLevel(level) => Value::FeatureLevel(level),
            };
            Command::Set(pb::Setting { value: Some(value) })
        }
        LeaderCommand::RetireNode(node) => Command::RetireNode(node.0),
        LeaderCommand::TakeBack { origin, after } => Command::TakeBack(pb::TakeBack {
            origin: Some((*origin).into()),
            after: after.0,
        }),
        LeaderCommand::OrphanOrigin { origin, until } => Command::OrphanOrigin(pb::OrphanOrigin {
            origin: Some((*origin).into()),
            until: until.0,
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

/// The command of the leader that `raw` is.
///
/// # Errors
///
/// [`BadFrame::Undecodable`] if it is none that this binary knows.
pub fn decode_leader(raw: &Bytes) -> Result<LeaderCommand, BadFrame> {
    let unknown = || BadFrame::Undecodable("unknown leader command".into());
    let decoded = pb::LeaderCommand::decode(raw.clone())
        .map_err(|error| BadFrame::Undecodable(error.to_string()))?;
    Ok(match decoded.command.ok_or_else(unknown)? {
        Command::OpenOrigin(origin) => LeaderCommand::OpenOrigin(origin.into()),
        Command::SuspendOrigin(origin) => LeaderCommand::SuspendOrigin(origin.into()),
        Command::ResumeOrigin(origin) => LeaderCommand::ResumeOrigin(origin.into()),
        Command::ExpireOrigin(origin) => LeaderCommand::ExpireOrigin(origin.into()),
        Command::Tick(_) => LeaderCommand::Tick,
        Command::RecordFault(_) => LeaderCommand::RecordFault,
        Command::RecordQueueFault(queue) => {
            LeaderCommand::RecordQueueFault(TubeName::parse(&queue).map_err(|_| unknown())?)
        }
        Command::SkipIds(count) => LeaderCommand::SkipIds(count),
        Command::ConfirmHealth(through) => LeaderCommand::ConfirmHealth(Timestamp(through)),
        Command::Set(setting) => LeaderCommand::Set(match setting.value.ok_or_else(unknown)? {
            Value::PutsRefused(refused) => Setting::PutsRefused(refused),
            Value::JobsMax(max) => Setting::JobsMax(max),
            Value::JobBytesMax(max) => Setting::JobBytesMax(max),
            Value::TubesMax(max) => Setting::TubesMax(max),
            Value::WatchNamesMax(max) => Setting::WatchNamesMax(max),
            Value::ArchiveBytesMax(max) => Setting::ArchiveBytesMax(max),
            Value::ArchiveCluster(cluster) => Setting::ArchiveCluster(cluster),
            Value::FeatureLevel(level) => Setting::FeatureLevel(level),
        }),
        Command::RetireNode(node) => LeaderCommand::RetireNode(NodeId(node)),
        Command::TakeBack(back) => LeaderCommand::TakeBack {
            origin: back.origin.ok_or_else(unknown)?.into(),
            after: Timestamp(back.after),
        },
        Command::OrphanOrigin(orphan) => LeaderCommand::OrphanOrigin {
            origin: orphan.origin.ok_or_else(unknown)?.into(),
            until: Timestamp(orphan.until),
        },
        Command::JoinGroups(group) => {
            LeaderCommand::JoinGroups(GroupId(u16::try_from(group).map_err(|_| unknown())?))
        }
        Command::SetRouting(table) => {
            LeaderCommand::SetRouting(Box::new(routing_table(table).ok_or_else(unknown)?))
        }
    })
}

impl From<OriginId> for pb::Origin {
    fn from(origin: OriginId) -> Self {
        Self {
            node: origin.node.0,
            run: origin.run.0,
        }
    }
}

impl From<pb::Origin> for OriginId {
    fn from(origin: pb::Origin) -> Self {
        Self {
            node: NodeId(origin.node),
            run: Run(origin.run),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::routing::tests::a_table;

    #[test]
    fn every_command_of_the_leader_comes_back_as_it_was() {
        let origin = OriginId {
            node: NodeId(u64::MAX),
            run: Run(4),
        };
        for command in [
            LeaderCommand::OpenOrigin(origin),
            LeaderCommand::SuspendOrigin(origin),
            LeaderCommand::ResumeOrigin(origin),
            LeaderCommand::ExpireOrigin(origin),
            LeaderCommand::Tick,
            LeaderCommand::Set(Setting::PutsRefused(false)),
            LeaderCommand::Set(Setting::PutsRefused(true)),
            LeaderCommand::Set(Setting::JobsMax(0)),
            LeaderCommand::Set(Setting::JobBytesMax(u64::MAX)),
            LeaderCommand::Set(Setting::TubesMax(3)),
            LeaderCommand::Set(Setting::WatchNamesMax(5)),
            LeaderCommand::Set(Setting::FeatureLevel(1)),
            LeaderCommand::RecordFault,
            LeaderCommand::RecordQueueFault(TubeName::default_tube()),
            LeaderCommand::SkipIds(9),
            LeaderCommand::OrphanOrigin {
                origin,
                until: Timestamp(8),
            },
            LeaderCommand::ConfirmHealth(Timestamp(7)),
            LeaderCommand::RetireNode(NodeId(0)),
            LeaderCommand::TakeBack {
                origin,
                after: Timestamp(6),
            },
            LeaderCommand::JoinGroups(GroupId(511)),
            LeaderCommand::SetRouting(Box::new(a_table())),
        ] {
            assert_eq!(decode_leader(&encode_leader(&command)), Ok(command));
        }
    }

    #[test]
    fn an_unknown_command_of_the_leader_is_refused() {
        assert!(decode_leader(&Bytes::new()).is_err());
        assert!(decode_leader(&Bytes::from_static(&[0xff, 0xff])).is_err());
    }
}
