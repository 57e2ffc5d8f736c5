//! Decides whether this voter campaigns (design 14.2 and 14.4).
//!
//! A voter that has lost its leader polls the others for their logs and their [`Fitness`]. Among
//! the voters whose log a majority would accept, the fittest campaigns. All voters apply this rule
//! to the same answers, so they normally agree. If they do not, Raft's election timeout decides.

use std::{cmp::Reverse, collections::BTreeMap, fmt, time::Duration};

use trellis_consensus::{ConsensusSettings, Membership, Position};
use trellis_types::NodeId;

/// The time allowed for a fit node to win an election, once the leader lease and the node's
/// election timeout have expired.
const ELECTION_TIME: Duration = Duration::from_millis(500);

/// How suitable a voter considers itself as the leader, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fitness {
    /// The voter's state cannot be trusted, so the voter never campaigns.
    Quarantined,
    /// The voter has recently resigned as the leader.
    Resigned,
    /// The voter's disk has stalled, is low on space or holds damaged data.
    DiskFault,
    /// The leader has judged the voter to be slow, but the voter may have recovered since.
    Slow,
    Draining,
    Fit,
}

/// What a voter knows about its leader.
///
/// | From | To | When |
/// | --- | --- | --- |
/// | Any | `Led` | It hears from a leader that has not resigned |
/// | Any | `LeaderLeft` | The leader that it follows resigns, or refuses a connection |
/// | `Led` | `Leaderless` | The leader is silent for its lease and an election timeout |
/// | Any | `Leaderless` | It votes or campaigns |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Led,
    LeaderLeft,
    Leaderless,
}

/// A polled voter's opinion of the leader that the poll asks about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderOpinion {
    Present,
    /// The voter has not heard from the leader recently, and agrees to replace it. The voter has no
    /// evidence that the leader has resigned or exited.
    Silent,
    Left,
}

/// A voter's answer to a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) leader: LeaderOpinion,
    pub(crate) fitness: Fitness,
    pub(crate) last_log: Option<Position>,
}

/// A voter's local inputs to its decision whether to campaign, known without asking other voters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Voter<'a> {
    pub(crate) id: NodeId,
    pub(crate) fitness: Fitness,
    pub(crate) membership: &'a Membership,
    pub(crate) settings: &'a ConsensusSettings,
    /// Whether this voter is the leader or follows a leader, according to Raft.
    pub(crate) knows_leader: bool,
    pub(crate) has_leader_left: bool,
    /// The time since this voter's last contact with a valid leader.
    pub(crate) silence: Duration,
    /// The time since this voter last campaigned, or since its role or term changed.
    pub(crate) election_age: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Follow,
    /// Campaign at once, and override the leader's lease.
    Replace,
    /// Campaign at once, although this node cannot win, in order to end the leader's term. The
    /// voters that could win are not campaigning yet: they have not heard that the leader has left.
    Depose,
    /// Campaign with a pre-vote, which cannot disturb a leader.
    Campaign,
    WaitForCandidate(NodeId),
    WaitForElection,
    WaitForMajority,
}

impl Voter<'_> {
    pub(crate) fn state(&self) -> State {
        let silence_max = self.settings.election_max + self.settings.election_min;
        if self.has_leader_left {
            State::LeaderLeft
        } else if self.knows_leader && self.silence < silence_max {
            State::Led
        } else {
            State::Leaderless
        }
    }

    /// Decides whether to campaign. `answers` holds the answers of this voter and of the other
    /// reachable voters, except the leader that this voter follows.
    pub(crate) fn decide(&self, answers: &BTreeMap<NodeId, Answer>) -> Decision {
        match self.state() {
            State::Led => Decision::Follow,
            State::LeaderLeft => self.decide_replacement(answers),
            State::Leaderless => match rank_candidates(self.membership, answers).first().copied() {
                None => Decision::WaitForMajority,
                Some(best) if best != self.id => Decision::WaitForCandidate(best),
                Some(_) if self.election_age < self.election_wait() => Decision::WaitForElection,
                Some(_) if self.has_majority_lost_leader(answers) => Decision::Replace,
                Some(_) => Decision::Campaign,
            },
        }
    }

    fn decide_replacement(&self, answers: &BTreeMap<NodeId, Answer>) -> Decision {
        let mut agreeing = answers.clone();
        agreeing.retain(|_, answer| answer.leader != LeaderOpinion::Present);
        let candidates = rank_candidates(self.membership, &agreeing);
        let best = candidates
            .iter()
            .find(|id| agreeing[*id].leader == LeaderOpinion::Left);
        match best {
            Some(best) if *best == self.id => Decision::Replace,
            Some(best) => Decision::WaitForCandidate(*best),
            None if candidates.is_empty() || self.fitness == Fitness::Quarantined => {
                Decision::WaitForMajority
            }
            None => Decision::Depose,
        }
    }

    /// Whether the leader was working earlier in this term, but a majority now reports it as
    /// silent. The caller then skips the pre-vote, which could fail for seconds: a leader that can
    /// send but cannot receive keeps renewing its lease on the followers.
    fn has_majority_lost_leader(&self, answers: &BTreeMap<NodeId, Answer>) -> bool {
        // Require that the leader has been heard from in this term. A newly elected leader may be
        // silent only because disks are slow, and must not be replaced for that.
        let has_served = self.knows_leader && self.silence < self.election_age;
        // Count only voters that report the leader as `Silent`. An answer of `Left` may come from a
        // voter that already follows a newer leader.
        let agreeing = answers
            .iter()
            .filter(|(id, answer)| **id == self.id || answer.leader == LeaderOpinion::Silent)
            .map(|(id, _)| *id);
        has_served && self.membership.is_majority(&agreeing.collect())
    }

    /// How long this voter lets an election run before it starts another. A leader that has
    /// resigned waits twice as long, because its own network fault may be hiding a better candidate
    /// from it.
    fn election_wait(&self) -> Duration {
        match self.fitness {
            Fitness::Resigned => self.settings.election_max * 2,
            _ => self.settings.election_max,
        }
    }

    /// Whether Raft's election timeout may start a campaign on this voter, even if another voter is
    /// a better candidate. This fallback limits the wait if the better candidate fails to win.
    pub(crate) fn may_campaign_on_timeout(&self) -> bool {
        let turn = self.settings.election_max * 2 + ELECTION_TIME;
        match self.fitness {
            Fitness::Fit => true,
            Fitness::Draining | Fitness::Slow | Fitness::DiskFault => self.silence > turn,
            // Wait longest, so that any other node can win first.
            Fitness::Resigned => self.silence > turn * 2 + ELECTION_TIME,
            Fitness::Quarantined => false,
        }
    }
}

/// Returns the voters that a majority of `answers` would elect, the fittest first. The longer log,
/// and then the higher ID, breaks a tie.
fn rank_candidates(membership: &Membership, answers: &BTreeMap<NodeId, Answer>) -> Vec<NodeId> {
    let can_win = |candidate: &Answer| {
        let supporters = answers
            .iter()
            .filter(|(_, voter)| voter.last_log <= candidate.last_log)
            .map(|(id, _)| *id);
        membership.is_majority(&supporters.collect())
    };
    let mut candidates: Vec<NodeId> = answers
        .iter()
        .filter(|(id, answer)| membership.is_voter(**id) && answer.fitness != Fitness::Quarantined)
        .filter(|(_, answer)| can_win(answer))
        .map(|(id, _)| *id)
        .collect();
    candidates.sort_by_key(|id| Reverse((answers[id].fitness, answers[id].last_log, *id)));
    candidates
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follow => "the cluster has a leader",
            Self::Replace => {
                "starting an election to replace the leader"
            }
            Self::Depose => {
                "starting an election to end the leader's term, so that a voter with a longer log campaigns"
            }
            Self::Campaign => "starting an election, as the fittest voter that can win",
            Self::WaitForCandidate(_) => "waiting, because another voter is the better candidate",
            Self::WaitForElection => "waiting for the result of an election",
            Self::WaitForMajority => "waiting, because no majority is ready to elect a leader",
        })
    }
}

#[cfg(test)]
mod tests;
