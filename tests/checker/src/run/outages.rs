//! Bounds the end of a reservation whose TTR may have ended during an outage. Its worker then gets
//! one more period, from the cluster's return (ADR 0021).

use std::{collections::BTreeSet, ops::Range};

use trellis_types::GroupId;

use super::Run;
use crate::history::{MILLI, Nanos, NodeEvent, SECOND};

/// The longest period that a worker gets after an outage.
const GRACE_MAX: Nanos = 60 * SECOND;

/// An outage lasts for 2 s from the last heartbeat, which may precede the last commit by 0.2 s.
const OUTAGE_MIN: Nanos = 1_800 * MILLI;

/// A leader that has lost its majority can still propose entries for this long. They may commit
/// later, and end a reservation as usual.
const QUORUM_LOSS_NOTICE: Nanos = 1_500 * MILLI;

impl Run {
    /// Returns the intervals in which most members had no process, or a fault could suspend a node
    /// while nothing was committed. A commit that is only slow is no outage.
    pub(super) fn find_possible_outages(&self) -> Vec<(GroupId, Range<Nanos>)> {
        let mut outages = Vec::new();
        for (&group, stalls) in &self.stalls {
            let exposures = self.exposures.iter();
            let exposures = exposures.filter(|it| it.group == Some(group) && it.effect.suspends());
            let gaps = stalls
                .gaps(OUTAGE_MIN)
                .filter(|gap| exposures.clone().any(|it| it.overlaps(gap.start, gap.end)));
            outages.extend(gaps.map(|gap| (group, gap)));
            // A restart of all nodes counts, however short it is.
            let downtimes = self.majority_downtimes(group).into_iter();
            outages.extend(
                downtimes.map(|downtime| (group, downtime.start..stalls.postpone(downtime.end))),
            );
        }
        outages
    }

    /// Returns the time by which a reservation with a deadline within `due` has certainly ended.
    pub(crate) fn latest_reservation_end(
        &self,
        groups: &[GroupId],
        due: Range<Nanos>,
        ttr: Nanos,
    ) -> Nanos {
        let stalls = self.stalls_of(groups);
        let mut end = stalls.postpone(due.end);
        if self.possible_outages.iter().any(|(group, outage)| {
            groups.contains(group) && outage.start <= end && due.start <= outage.end
        }) {
            end = stalls.postpone(end.saturating_add(ttr.min(GRACE_MAX)));
        }
        end.saturating_add(self.late())
    }

    /// Returns the time before which a reservation with a deadline within `due` must not expire.
    pub(crate) fn earliest_reservation_end(
        &self,
        group: GroupId,
        due: Range<Nanos>,
        ttr: Nanos,
    ) -> Nanos {
        let margin = QUORUM_LOSS_NOTICE + self.early();
        let outages = self.majority_downtimes(group);
        let outage = outages.iter().find(|outage| {
            // The members may have changed, so that the others are still a majority.
            let mut gaps = self.stalls[&group].gaps(OUTAGE_MIN);
            outage.start + margin < due.start
                && due.end.saturating_add(margin) < outage.end
                && gaps.any(|gap| gap.start <= outage.start && outage.end <= gap.end)
        });
        let end = outage.map_or(due.start, |outage| outage.end + ttr.min(GRACE_MAX));
        end.saturating_sub(self.early())
    }

    /// Returns the intervals in which most initial members had no process.
    fn majority_downtimes(&self, group: GroupId) -> Vec<Range<Nanos>> {
        let members = self.members(group);
        let (mut down, mut since, mut downtimes) = (BTreeSet::new(), None, Vec::new());
        for (time, node, event) in &self.node_events {
            match event {
                NodeEvent::Killed if members.contains(node.as_str()) => down.insert(node),
                NodeEvent::Started => down.remove(node),
                _ => continue,
            };
            if down.len() * 2 > members.len() {
                since.get_or_insert(*time);
            } else if let Some(since) = since.take() {
                downtimes.push(since..*time);
            }
        }
        downtimes
    }
}
