//! Combines the replies of all groups to `stats` and `list-tubes`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use trellis_queue::ServerView;
use trellis_types::GroupId;
use trellis_wire::beanstalk::Request;

use super::{ExpectedReply, Router};
use crate::{ServerStats, SessionReply};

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

impl Router {
    /// Returns the first state of the first request, which goes to all groups.
    pub(super) fn start_gather(&self, now: Instant) -> PartialReplies {
        let timeout = match self.slots[0].request.as_beanstalk() {
            Some(Request::Stats) => STATS_TIMEOUT.min(self.group_timeout),
            _ => self.group_timeout,
        };
        let groups = self.table.groups.iter();
        let live = groups.filter(|group| !group.addresses.is_empty());
        PartialReplies {
            parts: BTreeMap::new(),
            pending: live.map(|group| (group.number, false)).collect(),
            missing: BTreeSet::new(),
            deadline: now + timeout,
        }
    }

    /// Sends the first request to the groups that lack it, unless they are down.
    pub(super) fn request_parts(&mut self, replies: &mut PartialReplies) {
        let unsent = replies.pending.iter().filter(|(_, is_sent)| !**is_sent);
        for group in unsent.map(|(group, _)| *group).collect::<Vec<_>>() {
            if self.down_groups.contains(&group) {
                replies.add_part(group, SessionReply::InternalError);
            } else if self.may_contact(group) {
                let request = self.with_tubes(&self.slots[0].request, Vec::new());
                self.send(group, request, ExpectedReply::Part(self.first_number));
                replies.pending.insert(group, true);
            }
        }
    }
}

impl PartialReplies {
    pub(super) fn add_part(&mut self, group: GroupId, reply: SessionReply) {
        self.pending.remove(&group);
        match reply {
            SessionReply::InternalError => drop(self.missing.insert(group)),
            reply => drop(self.parts.insert(group, reply)),
        }
    }

    pub(super) fn on_session_end(&mut self, group: GroupId) {
        self.pending
            .entry(group)
            .and_modify(|is_sent| *is_sent = false);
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
    stats.silent.extend(silent.iter().cloned());
}
