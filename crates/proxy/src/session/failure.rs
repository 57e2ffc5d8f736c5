//! The reasons for which the proxy closes a client's connection instead of continuing its session.

use trellis_types::ResumeRefusal;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    #[error("no node could serve the session")]
    NoNode,
    #[error("the nodes close each new connection of the session; their logs may give the reason")]
    ClosedRepeatedly,
    #[error("{}", describe(*.0))]
    Refused(ResumeRefusal),
    #[error("the client had reserved a job of another shard when that shard or the node failed")]
    JobOfOtherGroup,
    #[error("a node has refused to use or watch one of the client's tubes")]
    TubeRefused,
    #[error("the client does not speak the beanstalkd protocol")]
    ForeignClient,
    #[error("the node has violated the protocol: {0}")]
    Protocol(String),
}

impl Failure {
    /// All results of [`Self::label`].
    pub(crate) const LABELS: [&str; 6] = [
        "no_node",
        "expired",
        "unknown_outcome",
        "other_shard",
        "limit",
        "protocol",
    ];

    /// Returns the value of the label `reason` in the metrics.
    pub(crate) fn label(&self) -> &'static str {
        let [
            no_node,
            expired,
            unknown_outcome,
            other_shard,
            limit,
            protocol,
        ] = Self::LABELS;
        match self {
            Self::NoNode | Self::ClosedRepeatedly => no_node,
            Self::Refused(ResumeRefusal::Expired) => expired,
            Self::Refused(ResumeRefusal::MissingReply) => unknown_outcome,
            Self::Refused(ResumeRefusal::OtherGroup) | Self::JobOfOtherGroup => other_shard,
            Self::Refused(ResumeRefusal::OutOfMemory) | Self::TubeRefused => limit,
            Self::Refused(ResumeRefusal::Superseded) | Self::ForeignClient | Self::Protocol(_) => {
                protocol
            }
        }
    }
}

fn describe(refusal: ResumeRefusal) -> &'static str {
    match refusal {
        ResumeRefusal::Expired => {
            "the session or one of its reservations expired before it could be resumed"
        }
        ResumeRefusal::Superseded => "another connection has resumed the session",
        ResumeRefusal::MissingReply => "the reply to a pipelined command was lost with the node",
        ResumeRefusal::OutOfMemory => "the cluster has reached its limit of resumable sessions",
        ResumeRefusal::OtherGroup => {
            "another shard may have been executing a command when that shard or the node failed"
        }
    }
}
