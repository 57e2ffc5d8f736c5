//! Sums the time for which a follower was late (design 18.1).

use std::time::{Duration, Instant};

const REPAY_DIVISOR: u32 = 3;
/// Each time a follower becomes late, it counts as late for at least this long, so that the many
/// short delays caused by packet loss add up.
const EPISODE_MIN: Duration = Duration::from_millis(450);
const RECENT: Duration = Duration::from_secs(2);
/// The maximum time that one update adds to a follower's accumulated lateness. Without this limit,
/// a single long pause of the leader's process could make the leader resign.
const STEP_MAX: Duration = Duration::from_secs(1);
/// An unreachable node's debt (accumulated lateness) starts to shrink only after this long, because
/// the node may be pausing repeatedly.
const KEPT_FOR: Duration = Duration::from_secs(5);

/// The time for which a follower was late, minus a third of the time for which it was on time. For
/// example, being late for 2 s adds a debt of 2 s, which takes 6 s on time to repay.
///
/// A spike of a second or two is thus forgotten, while the debt of a node that is late for more
/// than a quarter of the time keeps growing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Debt {
    pub(crate) amount: Duration,
    pub(crate) last_late: Option<Instant>,
    /// When the latest run of late observations began.
    episode_start: Option<Instant>,
    last_reached: Option<Instant>,
    updated_at: Instant,
}

impl Debt {
    pub(crate) fn new(amount: Duration, now: Instant) -> Self {
        Self {
            amount,
            last_late: None,
            episode_start: None,
            last_reached: None,
            updated_at: now,
        }
    }

    /// Whether the debt is at least `amount`, and the follower was late recently.
    pub(crate) fn has_reached(&self, amount: Duration) -> bool {
        self.amount >= amount && self.was_late_within(RECENT)
    }

    pub(crate) fn was_late_within(&self, time: Duration) -> bool {
        self.last_late
            .is_some_and(|at| self.updated_at <= at + time)
    }

    /// Accounts for the time since the last call. `is_late` is `None` if the follower is
    /// unreachable. The debt grows to at most `limit`.
    pub(crate) fn update(&mut self, is_late: Option<bool>, limit: Duration, now: Instant) {
        let step = now.saturating_duration_since(self.updated_at).min(STEP_MAX);
        self.updated_at = now;
        let Some(is_late) = is_late else {
            if self.last_reached.is_none_or(|at| now > at + KEPT_FOR) {
                self.repay(step);
            }
            return;
        };
        if is_late {
            let was_late = self.last_late.is_some() && self.last_late == self.last_reached;
            if !was_late {
                self.episode_start = Some(now);
            }
            self.last_late = Some(now);
        }
        self.last_reached = Some(now);
        if is_late || self.episode_start.is_some_and(|at| now < at + EPISODE_MIN) {
            self.amount = limit.min(self.amount + step);
        } else {
            self.repay(step);
        }
    }

    fn repay(&mut self, time: Duration) {
        self.amount = self.amount.saturating_sub(time / REPAY_DIVISOR);
    }
}
