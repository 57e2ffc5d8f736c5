//! The way from one feature level to the next. A cluster that was upgraded stays at its level, so that
//! each node can go back to the version before, until a command needs the next one, somebody says that
//! the upgrade is finished, or all members have run the new version for a day.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::timeout;
use trellis_queue::FEATURE_LEVEL;

use crate::Members;
use crate::membership::{Refused, SharedState, changes::CHANGE_TIMEOUT};

/// How long all members have run a new version before the level rises by itself: time enough to find
/// out that it does not do.
const SETTLED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// What a node keeps of an upgrade. Lost when the process ends; the leader tells it again.
#[derive(Debug, Default)]
pub(crate) struct Upgrade {
    /// The level that somebody on this node waits for, and until when.
    wish: Mutex<Option<(u32, Instant)>>,
    /// The level above the cluster's that all members understand, and since when.
    understood: Mutex<Option<(u32, Instant)>>,
}

impl Upgrade {
    fn wish(&self, level: u32, limit: Duration) {
        let until = crate::now() + limit;
        let mut wish = self.wish.lock();
        let (other, longer) = wish.unwrap_or((level, until));
        *wish = Some((level.max(other), until.max(longer)));
    }

    /// The level that somebody on this node waits for; 0 if nobody does.
    pub(crate) fn wanted(&self) -> u32 {
        let wish = *self.wish.lock();
        wish.filter(|(_, until)| *until > crate::now())
            .map_or(0, |(level, _)| level)
    }

    /// All members understand `common`, as far as this node knows; `None` while it does not know all.
    pub(crate) fn look(&self, common: Option<u32>, cluster: u32) {
        let Some(common) = common else { return };
        let mut understood = self.understood.lock();
        if common <= cluster {
            *understood = None;
        } else if understood.is_none_or(|(level, _)| level != common) {
            *understood = Some((common, crate::now()));
        }
    }

    /// The leader has known for `age` that all understand `level`.
    pub(crate) fn learn(&self, level: u32, age: Duration) {
        let then = crate::now().checked_sub(age);
        if let (Some((known, since)), Some(then)) = (&mut *self.understood.lock(), then)
            && *known == level
        {
            *since = then.min(*since);
        }
    }

    /// The level above the cluster's that all members understand, and for how long.
    pub(crate) fn understood(&self) -> Option<(u32, Duration)> {
        let (level, since) = (*self.understood.lock())?;
        Some((level, crate::since(since)))
    }

    /// The level that is due without anybody asking for it; 0 if none is.
    pub(crate) fn settled(&self) -> u32 {
        self.understood()
            .filter(|(_, age)| *age >= SETTLED_AFTER)
            .map_or(0, |(level, _)| level)
    }
}

/// How far an upgrade is, as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct UpgradeStatus {
    /// The level that the newest version among the members understands.
    pub level: u32,
    /// Members whose version does not, or that have not told.
    pub behind: Vec<String>,
    /// Seconds until the level rises by itself; `None` while a member is behind.
    pub rises_in_s: Option<u64>,
}

/// `None` if the cluster is at the newest level that a member understands, or not formed yet.
pub(crate) fn status(state: &SharedState) -> Option<UpgradeStatus> {
    let cluster = *state.observed.level().borrow();
    let levels = levels(state);
    let newest = levels.iter().filter_map(|(_, level)| *level).max()?;
    if cluster == 0 || newest <= cluster {
        return None;
    }
    let behind = levels.into_iter();
    let behind = behind.filter(|(_, level)| level.is_none_or(|level| level < newest));
    let understood = state.upgrade.understood();
    Some(UpgradeStatus {
        level: newest,
        behind: behind.map(|(member, _)| member).collect(),
        rises_in_s: understood
            .filter(|(level, _)| *level == newest)
            .map(|(_, age)| SETTLED_AFTER.saturating_sub(age).as_secs()),
    })
}

/// Each member with its version, and the highest level that it understands.
fn levels(state: &SharedState) -> Vec<(String, Option<u32>)> {
    let members = state.membership().members.into_values();
    let told = members.map(|member| {
        if member.id == state.id() {
            return (member.name, Some(FEATURE_LEVEL));
        }
        match state.table.get(member.id) {
            Some((seen, _)) if seen.level > 0 => (
                format!("{} ({})", member.name, seen.version),
                Some(seen.level),
            ),
            _ => (format!("{} (no contact yet)", member.name), None),
        }
    });
    told.collect()
}

/// Keeps count of how long all members have been ready for the next level.
pub(crate) fn look(state: &SharedState) {
    let levels = levels(state).into_iter().map(|(_, level)| level);
    let common = levels.collect::<Option<Vec<u32>>>();
    let common = common.and_then(|levels| levels.into_iter().min());
    let cluster = *state.observed.level().borrow();
    state.upgrade.look(common, cluster);
}

impl Members {
    /// To be called with a command at hand that needs `level`
    /// ([`Command::level`](trellis_queue::Command::level)), before it is submitted: has the cluster
    /// rise to it, and returns when this node has applied that. At once if it has.
    ///
    /// # Errors
    ///
    /// Who is behind: the upgrade is not finished.
    pub async fn need_level(&self, level: u32) -> Result<(), Refused> {
        let state: &Arc<SharedState> = &self.0;
        let mut cluster = state.observed.level();
        if *cluster.borrow() >= level {
            return Ok(());
        }
        state.upgrade.wish(level, CHANGE_TIMEOUT);
        let risen = cluster.wait_for(|cluster| *cluster >= level);
        if let Ok(Ok(_)) = timeout(CHANGE_TIMEOUT, risen).await {
            return Ok(());
        }
        Err(match status(state) {
            Some(status) if !status.behind.is_empty() => unfinished(&status.behind),
            _ => Refused {
                why: format!(
                    "timed out raising the feature level to {level}; check in `trellis status` that the cluster has \
                     a leader and that no member is joining"
                ),
                again: true,
            },
        })
    }

    /// The new version is to stay: raises the feature level as far as all members understand it, after
    /// which none of them can go back to an older version.
    ///
    /// # Errors
    ///
    /// Who still runs an older version, or that there is no majority.
    pub async fn finish_upgrade(&self) -> Result<String, Refused> {
        let state = &self.0;
        if !state.formed() {
            return Err(Refused {
                why: "this node is not part of a cluster yet".to_owned(),
                again: true,
            });
        }
        let Some(status) = status(state) else {
            let level = *state.observed.level().borrow();
            return Ok(format!(
                "nothing to finish: the cluster is at feature level {level}, the highest that its members support"
            ));
        };
        if !status.behind.is_empty() {
            return Err(unfinished(&status.behind));
        }
        self.need_level(status.level).await?;
        Ok(format!(
            "the upgrade is finished: the cluster is at feature level {}",
            status.level
        ))
    }
}

fn unfinished(behind: &[String]) -> Refused {
    Refused {
        why: format!(
            "the upgrade is not finished: {} must run the new version first",
            behind.join(", ")
        ),
        again: false,
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[tokio::test(start_paused = true)]
    async fn a_level_is_due_when_all_have_understood_it_for_a_day() {
        let upgrade = Upgrade::default();
        upgrade.look(Some(1), 1);
        assert_eq!(upgrade.understood(), None);
        upgrade.look(Some(2), 1);
        advance(23 * HOUR).await;
        // A leader that has just been elected does not know everybody yet.
        upgrade.look(None, 1);
        upgrade.look(Some(2), 1);
        assert_eq!(
            (upgrade.settled(), upgrade.understood()),
            (0, Some((2, 23 * HOUR)))
        );
        advance(HOUR).await;
        assert_eq!(upgrade.settled(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_goes_back_begins_the_day_anew() {
        let upgrade = Upgrade::default();
        upgrade.look(Some(2), 1);
        advance(23 * HOUR).await;
        upgrade.look(Some(1), 1);
        upgrade.look(Some(2), 1);
        advance(23 * HOUR).await;
        assert_eq!(upgrade.settled(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_was_started_again_learns_from_the_leader_how_long_it_has_been() {
        advance(48 * HOUR).await;
        let upgrade = Upgrade::default();
        upgrade.learn(2, 20 * HOUR);
        assert_eq!(
            upgrade.understood(),
            None,
            "it sees members that are behind"
        );
        upgrade.look(Some(2), 1);
        upgrade.learn(2, 20 * HOUR);
        upgrade.learn(2, HOUR);
        assert_eq!(upgrade.understood(), Some((2, 20 * HOUR)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_wish_ends_with_the_patience_of_who_has_it() {
        let upgrade = Upgrade::default();
        upgrade.wish(2, CHANGE_TIMEOUT);
        assert_eq!(upgrade.wanted(), 2);
        advance(CHANGE_TIMEOUT).await;
        assert_eq!(upgrade.wanted(), 0);
    }
}
