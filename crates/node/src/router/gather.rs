//! Combines the replies of all groups to `stats` and `list-tubes`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use trellis_queue::{RoutingTable, ServerView};
use trellis_types::GroupId;
use trellis_wire::beanstalk::Request;

use crate::{ServerStats, SessionReply, SessionRequest};

/// `stats` omits a group that takes longer than this, and reports the omission.
const STATS_TIMEOUT: Duration = Duration::from_secs(2);

/// The replies to a request that was sent to all groups, as collected so far.
pub(super) struct PartialReplies {
    parts: BTreeMap<GroupId, SessionReply>,
    /// The groups that have not replied, each with `true` if its current session has the request.
    pending: BTreeMap<GroupId, bool>,
    missing: BTreeSet<GroupId>,
    pub(super) deadline: Instant,
}

impl PartialReplies {
    pub(super) fn new(
        request: &SessionRequest,
        table: &RoutingTable,
        now: Instant,
        group_timeout: Duration,
    ) -> Self {
        let timeout = match request.as_beanstalk() {
            Some(Request::Stats) => STATS_TIMEOUT.min(group_timeout),
            _ => group_timeout,
        };
        let live = table
            .groups
            .iter()
            .filter(|group| !group.addresses.is_empty());
        Self {
            parts: BTreeMap::new(),
            pending: live.map(|group| (group.number, false)).collect(),
            missing: BTreeSet::new(),
            deadline: now + timeout,
        }
    }

    /// Returns the groups that have not replied, and whose current session lacks the request.
    pub(super) fn unsent(&self) -> Vec<GroupId> {
        let unsent = self.pending.iter().filter(|(_, is_sent)| !**is_sent);
        unsent.map(|(group, _)| *group).collect()
    }

    pub(super) fn set_sent(&mut self, group: GroupId, is_sent: bool) {
        self.pending.entry(group).and_modify(|old| *old = is_sent);
    }

    pub(super) fn add_part(&mut self, group: GroupId, reply: SessionReply) {
        self.pending.remove(&group);
        match reply {
            SessionReply::InternalError => drop(self.missing.insert(group)),
            reply => drop(self.parts.insert(group, reply)),
        }
    }

    /// Returns the combined reply once all groups have responded or the deadline has passed.
    pub(super) fn combine(&mut self, home: GroupId, now: Instant) -> Option<SessionReply> {
        if !self.pending.is_empty() && now < self.deadline {
            return None;
        }
        self.missing.extend(self.pending.keys());
        let home_reply = self.parts.remove(&home);
        let others = std::mem::take(&mut self.parts).into_values();
        Some(match home_reply {
            Some(SessionReply::ServerStats(mut stats)) => {
                for other in others {
                    if let SessionReply::ServerStats(other) = other {
                        merge_stats(&mut stats, &other);
                    }
                }
                let missing = self.missing.iter().map(ToString::to_string);
                stats.silent_groups = Some(missing.collect());
                SessionReply::ServerStats(stats)
            }
            // A list of tubes cannot indicate that it is incomplete.
            Some(SessionReply::Tubes(mut tubes)) if self.missing.is_empty() => {
                for other in others {
                    if let SessionReply::Tubes(other) = other {
                        // Every group has the `default` tube.
                        tubes.extend(other.into_iter().filter(|tube| !tube.is_default()));
                    }
                }
                SessionReply::Tubes(tubes)
            }
            _ => SessionReply::InternalError,
        })
    }
}

/// Adds the values of another group that can be aggregated. The remaining values describe the
/// client's own node.
fn merge_stats(stats: &mut ServerStats, other: &ServerStats) {
    // List every field without `..`, so that adding a field to `ServerStats` is a compile error
    // until it is handled here.
    let ServerStats {
        view: other_view,
        counters,
        members,
        silent,
        clusters,
        body_bytes_max: _,
        draining: _,
        uptime_seconds: _,
        node: _,
        leader: _,
        silent_groups: _,
    } = other;
    let ServerView {
        urgent,
        ready,
        reserved,
        delayed,
        buried,
        job_bytes,
        job_timeouts,
        total_jobs,
        tubes,
        waiting,
        puts_refused,
        feature_level,
    } = *other_view;
    let view = &mut stats.view;
    view.urgent += urgent;
    view.ready += ready;
    view.reserved += reserved;
    view.delayed += delayed;
    view.buried += buried;
    view.job_bytes += job_bytes;
    view.job_timeouts += job_timeouts;
    view.total_jobs += total_jobs;
    // Every group has the `default` tube, which must count only once.
    view.tubes += tubes.saturating_sub(1);
    view.waiting += waiting;
    view.puts_refused |= puts_refused;
    view.feature_level = view.feature_level.min(feature_level);
    stats.counters.add(counters);
    stats.members += members;
    stats.clusters.extend(clusters.iter().cloned());
    stats.clusters.sort_unstable();
    stats.silent.extend(silent.iter().cloned());
}
