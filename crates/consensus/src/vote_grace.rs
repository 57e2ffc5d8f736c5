//! The grace period that a voter gives the candidate it voted for to finish the election
//! (design 14.5).
//!
//! openraft's election timeout is fixed, so with slow disks each election would be interrupted by
//! the next. A voter therefore refuses pre-votes for a multiple of the time that its vote took to
//! sync, or until the elected leader has committed an entry.

use std::{ops::Range, time::Duration};

use tokio::time::Instant;

use crate::settings::ELECTION_TIME_MAX;

/// After voting, a node refuses pre-votes for up to this many times as long as its vote took to
/// sync to disk (1.6 s for a 200 ms sync). This gives the election time to finish, which takes two
/// more consecutive syncs. If those outlast the leader lease, openraft also pauses because the
/// leader has lost its majority, and the factor allows for that pause.
const SYNCS_PER_ELECTION: u32 = 8;

/// The longest time for which a node refuses pre-votes after syncing its vote to disk. One slow
/// sync may be an exception, and a long wait would delay replacing a failed candidate. This limit
/// does not apply if the previous election was also slow and failed.
const FIRST_GRACE_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct VoteGrace {
    /// The term of the latest vote.
    term: u64,
    was_slow: bool,
    ends_at: Option<Instant>,
}

impl VoteGrace {
    /// Records a vote in `term` that was synced during `sync`.
    pub(crate) fn on_vote(&mut self, term: u64, sync: Range<Instant>, committed_term: u64) {
        let election_time = (sync.end - sync.start) * SYNCS_PER_ELECTION;
        let has_slow_election_failed = self.was_slow && committed_term < self.term;
        let latest_end = if has_slow_election_failed {
            sync.start + ELECTION_TIME_MAX
        } else {
            sync.end + FIRST_GRACE_MAX
        };
        *self = Self {
            term,
            was_slow: election_time > FIRST_GRACE_MAX,
            ends_at: Some(latest_end.min(sync.start + election_time)),
        };
    }

    pub(crate) fn is_running(&self, committed_term: u64, now: Instant) -> bool {
        committed_term < self.term && self.ends_at.is_some_and(|end| now < end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_vote_delays_other_elections_only_while_its_own_may_succeed() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut grace = VoteGrace::default();
        grace.on_vote(2, at(0)..at(0), 1);
        grace.on_vote(2, at(0)..at(2), 1);
        assert!(grace.is_running(1, at(4)));
        assert!(!grace.is_running(2, at(4)), "the new leader has committed");
        assert!(!grace.is_running(1, at(5)), "the candidate may have failed");

        grace.on_vote(3, at(10)..at(12), 1);
        assert!(grace.is_running(1, at(25)), "the disk is still slow");
        assert!(!grace.is_running(1, at(26)));
    }
}
