//! Decides which incarnations are live, from their replies to the leader's pings.
//!
//! The *age* of an incarnation is the time since its latest reply. A reply is valid only if the
//! node's applied index has reached the commit index of that ping, or the leader has seen it
//! advance since the ping was sent. A node whose `apply` is stuck thus ages like an unreachable
//! one.
//!
//! Above [`LIVE_AGE_MAX`] the incarnation is *suspended*: its blocked reserves get no jobs until it
//! is resumed. Above the node lease it is *expired*, which ends its sessions. A leader that is new,
//! was paused or has regained its quorum resets all ages to zero, because it cannot attribute the
//! missing replies to the nodes. See design 6.3 and 7.4.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use trellis_cluster::timeouts::LIVE_AGE_MAX;
use trellis_queue::{IncarnationView, LeaderCommand};
use trellis_types::{IncarnationId, NodeId};

/// A check that runs this much later than scheduled means that the leader itself was paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
/// [`LivenessTracker::check`] returns at most one command per incarnation in this time.
const PROPOSAL_INTERVAL: Duration = Duration::from_millis(200);

/// The ages of all open incarnations.
#[derive(Debug)]
pub(crate) struct LivenessTracker {
    incarnations: BTreeMap<IncarnationId, Liveness>,
    last_check: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Liveness {
    /// The time from which the age counts.
    since: Instant,
    /// When the latest answered ping was sent, or when the ages were last reset.
    pinged_at: Instant,
    /// Whether the node has replied since the last reset. A low age alone does not prove that it is
    /// live.
    answered: bool,
    /// When the latest reply arrived, valid or not.
    heard_at: Option<Instant>,
    /// How long the latest valid reply took.
    round_trip: Duration,
    applied: u64,
    /// When a reply last showed a higher applied index. After a pause, several arrive at once.
    advanced_at: Option<Instant>,
    last_proposal: Option<Instant>,
}

impl LivenessTracker {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            incarnations: BTreeMap::new(),
            last_check: now,
        }
    }

    /// Resets all ages to zero.
    pub(crate) fn reset(&mut self, now: Instant) {
        self.last_check = now;
        for liveness in self.incarnations.values_mut() {
            (liveness.since, liveness.pinged_at) = (now, now);
            liveness.answered = false;
        }
    }

    /// Records a reply to the ping that was sent at `sent` with the commit index `committed`, and
    /// returns whether the reply is valid.
    pub(crate) fn on_pong(
        &mut self,
        incarnation: IncarnationId,
        sent: Instant,
        committed: u64,
        applied: u64,
        now: Instant,
    ) -> bool {
        // An incarnation is tracked only once the state machine has opened it.
        let Some(liveness) = self.incarnations.get_mut(&incarnation) else {
            return false;
        };
        liveness.heard_at = Some(now);
        if applied > liveness.applied {
            (liveness.applied, liveness.advanced_at) = (applied, Some(now));
        }
        let is_valid = applied >= committed || liveness.advanced_at >= Some(sent);
        if is_valid {
            liveness.pinged_at = liveness.pinged_at.max(sent);
            liveness.since = now;
            liveness.answered = true;
            liveness.round_trip = now.saturating_duration_since(sent);
        }
        is_valid
    }

    /// Records that the node's process has ended, so that only a later reply can resume the
    /// incarnation.
    pub(crate) fn on_process_ended(&mut self, incarnation: IncarnationId) {
        if let Some(liveness) = self.incarnations.get_mut(&incarnation) {
            liveness.answered = false;
        }
    }

    /// Returns `None` if the incarnation is not open.
    pub(crate) fn age(&self, incarnation: IncarnationId, now: Instant) -> Option<Duration> {
        let liveness = self.incarnations.get(&incarnation)?;
        Some(now.saturating_duration_since(liveness.since))
    }

    /// Returns how long each node's replies take: the round trip of the latest, or the wait for the
    /// next if that is longer. Pings are sent every `interval`.
    pub(crate) fn delays(&self, now: Instant, interval: Duration) -> BTreeMap<NodeId, Duration> {
        let delays = self.incarnations.iter().map(|(incarnation, liveness)| {
            let waited = now.saturating_duration_since(liveness.pinged_at + interval);
            (incarnation.node, waited.max(liveness.round_trip))
        });
        delays.collect()
    }

    pub(crate) fn live_incarnations(&self, now: Instant) -> Vec<IncarnationId> {
        self.incarnations
            .iter()
            .filter(|(_, liveness)| {
                liveness.answered && now.saturating_duration_since(liveness.since) <= LIVE_AGE_MAX
            })
            .map(|(incarnation, _)| *incarnation)
            .collect()
    }

    /// Returns the commands that bring the state machine in line with the ages. The caller runs
    /// this every `interval`, so a lost proposal is repeated.
    ///
    /// Each of `views` has a flag that says whether its delivery lease is revoked. Such an
    /// incarnation needs a resume even if it is not suspended.
    pub(crate) fn check(
        &mut self,
        now: Instant,
        interval: Duration,
        node_lease: Duration,
        views: impl IntoIterator<Item = (IncarnationView, bool)>,
    ) -> Vec<LeaderCommand> {
        let was_paused =
            now.saturating_duration_since(self.last_check) > interval + PAUSE_THRESHOLD;
        if was_paused {
            self.reset(now);
        }
        self.last_check = now;
        let open: BTreeMap<IncarnationId, (bool, bool)> = views
            .into_iter()
            .filter_map(|(view, revoked)| Some((view.open?, (view.suspended, revoked))))
            .collect();
        self.incarnations
            .retain(|incarnation, _| open.contains_key(incarnation));
        let mut commands = Vec::new();
        for (incarnation, (suspended, revoked)) in open {
            let liveness = self.incarnations.entry(incarnation).or_insert(Liveness {
                since: now,
                pinged_at: now,
                answered: false,
                round_trip: Duration::ZERO,
                applied: 0,
                advanced_at: None,
                heard_at: None,
                last_proposal: None,
            });
            let elapsed = now.saturating_duration_since(liveness.since);
            // Behind a narrow link, one request of entries can take seconds.
            let may_be_receiving = elapsed <= node_lease / 2
                && liveness.heard_at.is_some_and(|at| now <= at + LIVE_AGE_MAX);
            let command = if elapsed > node_lease {
                LeaderCommand::ExpireIncarnation(incarnation)
            } else if elapsed > LIVE_AGE_MAX && !suspended && (revoked || !may_be_receiving) {
                LeaderCommand::SuspendIncarnation(incarnation)
            } else if elapsed <= LIVE_AGE_MAX && liveness.answered && (suspended || revoked) {
                LeaderCommand::ResumeIncarnation(incarnation)
            } else {
                continue;
            };
            if liveness
                .last_proposal
                .is_none_or(|at| now.saturating_duration_since(at) >= PROPOSAL_INTERVAL)
            {
                liveness.last_proposal = Some(now);
                commands.push(command);
            }
        }
        commands
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::Epoch;

    use super::*;

    const LEASE: Duration = Duration::from_secs(10);
    const STEP: Duration = Duration::from_millis(100);

    /// A leader that checks one open incarnation of node 7 every 100 ms.
    struct Fixture {
        start: Instant,
        now: Instant,
        liveness: LivenessTracker,
        suspended: bool,
        revoked: bool,
    }

    fn incarnation() -> IncarnationId {
        IncarnationId {
            node: NodeId(7),
            epoch: Epoch(3),
        }
    }

    impl Fixture {
        fn new() -> Self {
            let now = Instant::now();
            let mut fixture = Self {
                start: now,
                now,
                liveness: LivenessTracker::new(now),
                suspended: false,
                revoked: false,
            };
            fixture.check();
            fixture
        }

        fn check(&mut self) -> Vec<LeaderCommand> {
            let view = IncarnationView {
                node: NodeId(7),
                highest_epoch: Epoch(3),
                open: Some(incarnation()),
                last_seq: 0,
                lagging: false,
                suspended: self.suspended,
            };
            self.liveness
                .check(self.now, STEP, LEASE, [(view, self.revoked)])
        }

        /// Advances to `ms` after the start, and returns the commands proposed on the way.
        fn advance_to(&mut self, ms: u64) -> Vec<LeaderCommand> {
            let mut commands = Vec::new();
            while self.now < self.start + Duration::from_millis(ms) {
                self.now += STEP;
                commands.extend(self.check());
            }
            commands
        }

        fn pong(&mut self, sent_ms: u64, committed: u64, applied: u64) {
            let sent = self.start + Duration::from_millis(sent_ms);
            self.liveness
                .on_pong(incarnation(), sent, committed, applied, self.now);
        }
    }

    #[test]
    fn an_unreachable_node_is_suspended_then_expired() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.advance_to(1_500), []);
        assert_eq!(
            fixture.advance_to(1_600),
            [LeaderCommand::SuspendIncarnation(incarnation())]
        );
        fixture.suspended = true;
        assert_eq!(fixture.advance_to(10_000), []);
        assert_eq!(
            fixture.advance_to(10_100),
            [LeaderCommand::ExpireIncarnation(incarnation())]
        );
        assert_eq!(
            fixture.advance_to(10_200),
            [],
            "the command is not repeated at every check"
        );
        assert_eq!(
            fixture.advance_to(10_300),
            [LeaderCommand::ExpireIncarnation(incarnation())],
            "the command is repeated until it is applied"
        );
    }

    #[test]
    fn the_age_counts_from_a_reply_and_the_delay_from_its_ping() {
        let mut fixture = Fixture::new();
        fixture.advance_to(1_000);
        // The round trip took 900 ms.
        fixture.pong(100, 5, 5);
        assert_eq!(
            fixture.liveness.age(incarnation(), fixture.now),
            Some(Duration::ZERO)
        );
        let delay = |now| fixture.liveness.delays(now, STEP * 2)[&NodeId(7)];
        assert_eq!(delay(fixture.now), STEP * 9);
        assert_eq!(delay(fixture.now + STEP * 5), STEP * 12);
        assert_eq!(fixture.advance_to(2_500), []);
        assert_eq!(
            fixture.advance_to(2_600),
            [LeaderCommand::SuspendIncarnation(incarnation())]
        );
    }

    #[test]
    fn a_node_whose_replies_are_late_stays_live() {
        let mut fixture = Fixture::new();
        for second in 1..20 {
            assert_eq!(fixture.advance_to(second * 1_000), []);
            fixture.pong(second * 100, 0, 0);
        }
    }

    #[test]
    fn a_node_that_replies_may_wait_for_entries() {
        let mut fixture = Fixture::new();
        for second in 1..=5 {
            assert_eq!(fixture.advance_to(second * 1_000), []);
            fixture.pong(second * 1_000, 9, 0);
        }
        let suspend = LeaderCommand::SuspendIncarnation(incarnation());
        assert_eq!(fixture.advance_to(5_100), [suspend]);
    }

    #[test]
    fn a_node_whose_apply_is_stuck_is_not_live() {
        let mut fixture = Fixture::new();
        fixture.pong(0, 5, 5);
        fixture.advance_to(1_000);
        fixture.pong(900, 9, 5);
        assert_eq!(
            fixture.advance_to(2_600),
            [LeaderCommand::SuspendIncarnation(incarnation())]
        );
        fixture.suspended = true;
        fixture.pong(2_500, 9, 6);
        assert_eq!(
            fixture.advance_to(2_800),
            [LeaderCommand::ResumeIncarnation(incarnation())],
            "its applied index advanced"
        );
    }

    #[test]
    fn a_node_that_keeps_pausing_but_applies_entries_stays_live() {
        let mut fixture = Fixture::new();
        for second in 1..10 {
            assert_eq!(fixture.advance_to(second * 1_000), []);
            // It answers the waiting pings before it applies the waiting entries.
            for age_ms in [900, 700, 500, 300, 100] {
                fixture.pong(second * 1_000 - age_ms, 99, second);
            }
        }
    }

    /// The lease was revoked, but the entry with the suspension may have been lost.
    #[test]
    fn a_lost_suspension_is_repeated_or_followed_by_a_resume() {
        let mut fixture = Fixture::new();
        fixture.advance_to(1_600);
        fixture.revoked = true;
        assert_eq!(
            fixture.advance_to(1_800),
            [LeaderCommand::SuspendIncarnation(incarnation())]
        );
        fixture.pong(1_700, 0, 0);
        assert_eq!(
            fixture.advance_to(2_000),
            [LeaderCommand::ResumeIncarnation(incarnation())]
        );
    }

    #[test]
    fn a_pong_from_before_the_process_ended_does_not_resume_it() {
        let mut fixture = Fixture::new();
        fixture.pong(0, 0, 0);
        fixture.liveness.on_process_ended(incarnation());
        fixture.suspended = true;
        assert_eq!(fixture.advance_to(1_000), []);
        fixture.pong(1_000, 0, 0);
        assert_eq!(
            fixture.advance_to(1_100),
            [LeaderCommand::ResumeIncarnation(incarnation())]
        );
    }

    #[test]
    fn a_new_leader_resumes_only_nodes_that_have_replied() {
        let mut fixture = Fixture::new();
        fixture.suspended = true;
        assert_eq!(fixture.advance_to(1_500), []);
    }

    #[test]
    fn a_paused_leader_resets_all_ages() {
        let mut fixture = Fixture::new();
        fixture.pong(0, 0, 0);
        fixture.now += Duration::from_secs(60);
        assert_eq!(fixture.check(), []);
        let age = fixture.liveness.age(incarnation(), fixture.now);
        assert_eq!(age, Some(Duration::ZERO));
        assert_eq!(fixture.liveness.live_incarnations(fixture.now), []);
    }
}
