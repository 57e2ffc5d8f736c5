//! Opens a router's group sessions and maintains their tube references.
//!
//! A tube exists only while it has jobs or references, so the group that owns a used or watched
//! tube must hold a reference for this client. The router registers these references whenever it
//! opens a session, and moves them when the routing table changes.
//!
//! The tube `default` is the exception. It always exists, and every connection starts by using and
//! watching it. A session for those references alone would make every client of every group depend
//! on its owner, so they are registered only once a command has opened a session there.

use std::{
    collections::{BTreeSet, VecDeque},
    iter,
    ops::Bound,
    sync::Arc,
    time::Instant,
};

use trellis_queue::RoutingTable;
use trellis_types::{GroupId, JobId, TubeName, limits};

use super::{ExpectedReply, GroupRequest, REFERENCE_TIMEOUT, RouteState, Router, RouterAction};
use crate::{SessionReply, SessionRequest, TubeRefChange};

impl Router {
    /// Applies a new routing table, moving tube references and blocked reserves to the new owners.
    pub(crate) fn update_table(&mut self, table: Arc<RoutingTable>) {
        let old = std::mem::replace(&mut self.table, table);
        // A session that is opened below receives all its references on opening, and must not
        // receive them twice.
        let already_open: BTreeSet<GroupId> = self.sessions.keys().copied().collect();
        let mut has_moved = false;
        for (tube, is_watch) in self.tube_references() {
            let (old_owner, new_owner) = (old.owner(&tube), self.table.owner(&tube));
            if old_owner == new_owner {
                continue;
            }
            has_moved = true;
            let tube_ref = |is_add| TubeRefChange {
                tube: tube.clone(),
                is_watch,
                is_add,
            };
            self.send_reference(old_owner, tube_ref(false));
            if already_open.contains(&new_owner) {
                self.send_reference(new_owner, tube_ref(true));
            } else if !tube.is_default() {
                self.open(new_owner);
            }
        }
        // Even if the reserve stays in its group, the references must not wait behind it.
        if has_moved {
            self.reroute_reserve();
        }
        for slot in &mut self.slots {
            match &mut slot.state {
                RouteState::Queued(not_before) => *not_before = None,
                RouteState::Sent(_) if !slot.request.properties().may_block() => {
                    slot.rerouted = true
                }
                _ => {}
            }
        }
    }

    /// Returns the tubes that the client refers to, each with `true` if it is watched and `false`
    /// if it is used.
    pub(super) fn tube_references(&self) -> Vec<(TubeName, bool)> {
        let watched = self.watched.iter().map(|tube| (tube.clone(), true));
        watched.chain([(self.used.clone(), false)]).collect()
    }

    /// Whether the client refers to a tube of `group` that may exist only because of that.
    pub(super) fn keeps_tube_in(&self, group: GroupId) -> bool {
        let mut tubes = self.watched.iter().chain([&self.used]);
        tubes.any(|tube| !tube.is_default() && self.table.owner(tube) == group)
    }

    /// Returns the groups involved in a reserve: the owners of the watched tubes, and those in
    /// which the client has a reservation, which may cause `DEADLINE_SOON`.
    pub(super) fn reserve_groups(&self) -> BTreeSet<GroupId> {
        let owners = self.consumable().map(|tube| self.table.owner(tube));
        let jobs = self.first_reserved_job_per_group();
        owners
            .chain(jobs.map(|job| self.group_of_job(job)))
            .collect()
    }

    /// Returns one reserved job for each group in which the client has any. Job IDs sort by group,
    /// so it skips the other jobs, of which a client may hold many thousands.
    pub(super) fn first_reserved_job_per_group(&self) -> impl Iterator<Item = JobId> {
        iter::successors(self.reserved_jobs.first().copied(), |job| {
            let last_of_group = JobId(job.0 | limits::JOB_ID_MAX);
            let later = (Bound::Excluded(last_of_group), Bound::Unbounded);
            self.reserved_jobs.range(later).next().copied()
        })
    }

    pub(super) fn has_reservations_in(&self, group: GroupId) -> bool {
        self.first_reserved_job_per_group()
            .any(|job| job.group() == group)
    }

    /// Returns the watched tubes that this group owns, and from which the client may reserve.
    pub(super) fn watched_in(&self, group: GroupId) -> Vec<TubeName> {
        self.consumable()
            .filter(|tube| self.table.owner(tube) == group)
            .cloned()
            .collect()
    }

    /// Returns the group of a job. An ID with an unknown group goes to the home group, which
    /// reports it as not found.
    pub(super) fn group_of_job(&self, job: JobId) -> GroupId {
        let group = job.group();
        match self.table.group(group) {
            Some(_) => group,
            None => self.home,
        }
    }

    /// Whether it is worth sending to `group`: it is not down, and has not just ended a session.
    pub(super) fn may_contact(&self, group: GroupId) -> bool {
        !self.down_groups.contains(&group) && !self.reopen_at.contains_key(&group)
    }

    pub(super) fn send(
        &mut self,
        group: GroupId,
        request: SessionRequest,
        expected: ExpectedReply,
    ) {
        self.open(group);
        if let Some(session) = self.sessions.get_mut(&group) {
            session.push_back(expected);
            self.actions.push(RouterAction::Submit(group, request));
        }
    }

    /// Sends a poll, which replaces the previous one in that group, and returns its number.
    pub(super) fn poll(&mut self, group: GroupId, tubes: Vec<TubeName>, long_poll: bool) -> u64 {
        self.send_poll(group, tubes, long_poll, None)
    }

    /// Asks `group` whether the client still has `job`, and returns the number of the poll.
    pub(super) fn poll_job(&mut self, group: GroupId, job: Option<JobId>) -> u64 {
        self.send_poll(group, Vec::new(), false, job)
    }

    fn send_poll(
        &mut self,
        group: GroupId,
        tubes: Vec<TubeName>,
        long_poll: bool,
        reserved_job: Option<JobId>,
    ) -> u64 {
        self.open(group);
        self.last_poll_number += 1;
        let number = self.last_poll_number;
        if long_poll {
            self.pending_polls.remove(&group);
        } else {
            self.pending_polls.insert(group, number);
        }
        let poll = GroupRequest::Poll {
            number,
            tubes,
            long_poll,
            reserved_job,
        };
        self.actions.push(RouterAction::Control(group, poll));
        number
    }

    /// Opens a session in `group` unless there is one, and registers the client's tube references
    /// there.
    pub(super) fn open(&mut self, group: GroupId) {
        if self.sessions.contains_key(&group) {
            return;
        }
        self.reopen_at.remove(&group);
        self.sessions.insert(group, VecDeque::new());
        self.actions.push(RouterAction::Open(group));
        self.send_rights(group);
        for (tube, is_watch) in self.tube_references() {
            if self.table.owner(&tube) == group {
                self.send_reference(
                    group,
                    TubeRefChange {
                        tube,
                        is_watch,
                        is_add: true,
                    },
                );
            }
        }
        if self.has_hung_up {
            self.actions
                .push(RouterAction::Control(group, GroupRequest::HalfClose));
        }
    }

    pub(super) fn send_reference(&mut self, group: GroupId, tube_ref: TubeRefChange) {
        if let Some(session) = self.sessions.get_mut(&group) {
            session.push_back(ExpectedReply::Discard);
            self.actions.push(RouterAction::Submit(
                group,
                SessionRequest::TubeRef(Box::new(tube_ref)),
            ));
        }
    }

    /// Adds a reference without waiting for `group`. If there is no session, the next one registers
    /// it.
    pub(super) fn add_reference_later(
        &mut self,
        group: GroupId,
        tube_ref: TubeRefChange,
        now: Instant,
    ) {
        if self.sessions.contains_key(&group) {
            self.send_reference(group, tube_ref);
        } else if !tube_ref.tube.is_default() {
            self.reopen_at
                .entry(group)
                .or_insert(now + REFERENCE_TIMEOUT);
        }
    }

    /// Drops the client's reference to a tube. `reply` is withheld until the group acknowledges
    /// this, so that a later read sees the change.
    pub(super) fn drop_reference(
        &mut self,
        tube: TubeName,
        is_watch: bool,
        number: u64,
        reply: SessionReply,
    ) -> RouteState {
        let group = self.table.owner(&tube);
        if !self.sessions.contains_key(&group) {
            return RouteState::Done(reply);
        }
        let tube_ref = TubeRefChange {
            tube,
            is_watch,
            is_add: false,
        };
        if self.down_groups.contains(&group) {
            self.send_reference(group, tube_ref);
            return RouteState::Done(reply);
        }
        self.send(
            group,
            SessionRequest::TubeRef(Box::new(tube_ref)),
            ExpectedReply::DropReference(number),
        );
        RouteState::DroppingReference(reply)
    }

    pub(super) fn reopen_due_sessions(&mut self, now: Instant) {
        let due: Vec<_> = self
            .reopen_at
            .iter()
            .filter(|(_, at)| **at <= now)
            .collect();
        let due: Vec<_> = due.into_iter().map(|(group, _)| *group).collect();
        for group in due {
            if !self.keeps_tube_in(group) {
                self.reopen_at.remove(&group);
            } else if self.down_groups.contains(&group) {
                self.reopen_at.insert(group, now + REFERENCE_TIMEOUT);
            } else {
                self.open(group);
            }
        }
    }
}
