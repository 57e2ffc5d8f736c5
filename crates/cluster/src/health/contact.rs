//! Judges whether a member is there.
//!
//! There are three questions, and a member can pass one and fail the next:
//!
//! | Question | Evidence | A member that fails only from here on |
//! | --- | --- | --- |
//! | Does its process [run](Contact::runs)? | Any answer | Has crashed, or is cut off |
//! | Does it [store](Contact::stores) entries? | A report, or a Raft acknowledgement | Is starting |
//! | Does it [serve](Contact::serves) clients? | A reply to the leader's ping | Has drained |
//!
//! The status, the assessment and membership changes all read these answers. A caller that cannot
//! accept evidence from a moment ago uses [`greet`](super::greetings::greet).
//!
//! The pings belong to the data plane, which also suspends a node that does not answer them
//! (`leader/liveness.rs` in `node`). Whether a follower has lost its leader is decided in
//! `election`.

use std::{collections::BTreeMap, time::Duration};

use trellis_api::phrases::RUNS_WITHOUT_SERVING;
use trellis_consensus::{HeartbeatReply, time};
use trellis_types::NodeId;

use super::member_table::Greeting;
use crate::{
    ClusterContext,
    timeouts::{QUORUM_ACK_AGE_MAX, STATUS_REPORT_AGE_MAX},
};

/// What this node has last heard from one member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contact {
    /// Whether the member is this node.
    is_local: bool,
    report_age: Option<Duration>,
    /// The age of the latest Raft message that the member has acknowledged to this leader.
    ack_age: Option<Duration>,
    /// The member's reply to a recent heartbeat of this leader. It arrives even while the member
    /// copies the state, when it neither reports nor acknowledges.
    heartbeat: Option<HeartbeatReply>,
    ping: Ping,
    /// The result of the latest hello. Only a member that seems to be missing is greeted.
    greeting: Option<Greeting>,
}

/// Whether a member answers the pings of the leader, which it does while its listeners are open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Ping {
    /// It has answered this leader within [`LIVE_AGE_MAX`](crate::timeouts::LIVE_AGE_MAX).
    Answered,
    /// The log shows an incarnation that the leader has not suspended. That is how a follower
    /// learns of the leader's pings, so it is out of date when there is no leader.
    NotSuspended,
    #[default]
    Unanswered,
}

impl Contact {
    /// Whether the member's process responds in any way.
    pub(crate) fn runs(&self) -> bool {
        self.stores() || self.heartbeat.is_some() || self.answers_hello()
    }

    /// Whether the member has answered the latest hello since it began to seem missing.
    pub(crate) fn answers_hello(&self) -> bool {
        matches!(
            self.greeting,
            Some(Greeting::Answered | Greeting::Refusing(_))
        )
    }

    /// Whether the member takes part in replication. It may still be behind.
    pub(crate) fn stores(&self) -> bool {
        self.was_heard_within(STATUS_REPORT_AGE_MAX)
    }

    /// Whether the member has its client listeners open, and is in contact with the leader.
    pub(crate) fn serves(&self) -> bool {
        match self.ping {
            Ping::Answered => true,
            Ping::NotSuspended => self.stores(),
            Ping::Unanswered => false,
        }
    }

    /// Like [`Self::stores`], for the decision to resign, which must react sooner.
    pub(crate) fn was_heard_within(&self, age_max: Duration) -> bool {
        let mut ages = [self.report_age, self.ack_age].into_iter().flatten();
        self.is_local || ages.any(|age| age <= age_max)
    }

    /// Whether the member is one of those whose acknowledgements keep this leader valid. Only such
    /// a member is offered leadership, because a transfer that fails stops all writes.
    pub(crate) fn acknowledges(&self) -> bool {
        self.is_local || self.ack_age.is_some_and(|age| age <= QUORUM_ACK_AGE_MAX)
    }

    /// Whether the member's latest report is at most `age_max` old.
    pub(crate) fn has_reported_within(&self, age_max: Duration) -> bool {
        self.report_age.is_some_and(|age| age <= age_max)
    }

    pub(crate) fn heartbeat(&self) -> Option<HeartbeatReply> {
        self.heartbeat
    }

    /// Tells an operator why the member serves no clients. Returns `None` if it does, or has not
    /// been greeted yet.
    pub(crate) fn why_absent(&self) -> Option<&str> {
        if self.serves() {
            return None;
        }
        match self.greeting.as_ref()? {
            Greeting::Answered => Some(RUNS_WITHOUT_SERVING),
            Greeting::Refusing(reason) | Greeting::Failed(reason) => Some(reason),
        }
    }
}

/// The [`Contact`] with every member, at one moment.
pub(crate) struct Contacts {
    members: BTreeMap<NodeId, Contact>,
    unknown: Contact,
}

impl Contacts {
    pub(crate) fn now(context: &ClusterContext) -> Self {
        let mut members = BTreeMap::new();
        if let Some(consensus) = context.consensus.get() {
            let peers = consensus.metrics().peers;
            let leader = context.active_leader();
            for node in consensus.membership().members.into_keys() {
                let progress = peers.iter().find(|peer| peer.node == node);
                let contact = Contact {
                    is_local: node == context.id(),
                    report_age: context.member_table.report_age(node),
                    ack_age: progress.and_then(|peer| peer.ack_age),
                    heartbeat: consensus.last_heartbeat(node).filter(is_recent),
                    ping: ping(context, leader, node),
                    greeting: context.member_table.greeting(node),
                };
                members.insert(node, contact);
            }
        }
        Self {
            members,
            unknown: Contact::default(),
        }
    }

    /// A node that is no member has not been heard from.
    pub(crate) fn with(&self, node: NodeId) -> &Contact {
        self.members.get(&node).unwrap_or(&self.unknown)
    }
}

fn is_recent(reply: &HeartbeatReply) -> bool {
    time::since(reply.sent_at) <= reply.round_trip + STATUS_REPORT_AGE_MAX
}

fn ping(context: &ClusterContext, leader: Option<NodeId>, node: NodeId) -> Ping {
    // The leader counts as serving, and so does a node that has no leader to judge it.
    if node == leader.unwrap_or(context.id()) {
        return Ping::NotSuspended;
    }
    if leader == Some(context.id()) {
        let data_plane = context.data_plane.get();
        if data_plane.is_some_and(|data_plane| data_plane.is_live(node)) {
            return Ping::Answered;
        }
    } else if let Some(consensus) = context.consensus.get()
        && let Some(incarnation) = consensus.with_machine(|machine| machine.incarnation(node))
        && incarnation.open.is_some()
        && !incarnation.suspended
    {
        return Ping::NotSuspended;
    }
    Ping::Unanswered
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRESH: Option<Duration> = Some(Duration::from_millis(400));
    const OLD: Option<Duration> = Some(Duration::from_secs(3));

    #[test]
    fn each_question_has_its_own_evidence() {
        let refused = Some(Greeting::Failed("refused".to_owned()));
        let answered = Some(Greeting::Answered);
        for (member, report_age, ping, greeting, expected, why_absent) in [
            ("healthy", FRESH, Ping::Answered, None, [true; 3], None),
            (
                "at a follower",
                FRESH,
                Ping::NotSuspended,
                None,
                [true; 3],
                None,
            ),
            (
                "drained",
                FRESH,
                Ping::Unanswered,
                answered.clone(),
                [true, true, false],
                Some(RUNS_WITHOUT_SERVING),
            ),
            (
                "starting",
                OLD,
                Ping::Unanswered,
                answered,
                [true, false, false],
                Some(RUNS_WITHOUT_SERVING),
            ),
            (
                "killed, with no leader to suspend it",
                OLD,
                Ping::NotSuspended,
                refused,
                [false; 3],
                Some("refused"),
            ),
        ] {
            let contact = Contact {
                report_age,
                ping,
                greeting,
                ..Contact::default()
            };
            let answers = [contact.runs(), contact.stores(), contact.serves()];
            assert_eq!(answers, expected, "{member}");
            assert_eq!(contact.why_absent(), why_absent, "{member}");
        }
    }
}
