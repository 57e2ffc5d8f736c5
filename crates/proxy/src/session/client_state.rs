//! What a client's replies reveal about its session: the used tube, the watched tubes, the
//! reserved jobs, and whether it puts jobs.

use std::collections::BTreeSet;

use trellis_types::{GroupId, JobId, TubeName};
use trellis_wire::beanstalk::{Reply, Request, proxy::GUARANTEED_WATCHES, yaml};

/// The size limit of [`ClientState::jobs`], which keeps expired reservations while others remain.
const TRACKED_JOBS_MAX: usize = 1_024;

/// The reply to a command, and whether the command changes the session's tubes.
pub(super) enum Prediction {
    NoChange(Reply),
    Changes(Reply),
}

pub(super) struct ClientState {
    used: TubeName,
    /// In the order of `list-tubes-watched`.
    watched: Vec<TubeName>,
    /// The jobs that the client has reserved and has not finished.
    jobs: BTreeSet<JobId>,
    /// The groups of the jobs that did not fit into `jobs`.
    untracked_groups: BTreeSet<GroupId>,
    /// The client has sent a put, whatever the reply was.
    pub(super) is_producer: bool,
}

impl Default for ClientState {
    fn default() -> Self {
        Self {
            used: TubeName::default_tube(),
            watched: vec![TubeName::default_tube()],
            jobs: BTreeSet::new(),
            untracked_groups: BTreeSet::new(),
            is_producer: false,
        }
    }
}

impl ClientState {
    pub(super) fn on_reply(&mut self, request: &Request, reply: &Reply) {
        match (request, reply) {
            (Request::Put { .. }, _) => self.is_producer = true,
            (Request::Use(tube), Reply::Using(_)) => self.used = tube.clone(),
            (Request::Watch(tube), Reply::Watching(_)) if !self.watched.contains(tube) => {
                self.watched.push(tube.clone());
            }
            (Request::Ignore(tube), Reply::Watching(_)) => {
                if let Some(index) = self.watched.iter().position(|name| name == tube) {
                    self.watched.swap_remove(index);
                }
            }
            // A `touch` can take over a reservation (ADR 0021).
            (_, Reply::Reserved { job, .. }) | (Request::Touch(job), Reply::Touched) => {
                self.jobs.insert(*job);
                if self.jobs.len() > TRACKED_JOBS_MAX {
                    self.untracked_groups
                        .extend(self.jobs.pop_first().map(JobId::group));
                }
            }
            // These commands are refused only if the client does not hold the job.
            (
                Request::Delete(job)
                | Request::Release { job, .. }
                | Request::Bury { job, .. }
                | Request::Touch(job),
                Reply::Deleted
                | Reply::Released
                | Reply::Buried
                | Reply::NotFound
                | Reply::UnknownCommand,
            ) => {
                self.jobs.remove(job);
            }
            _ => {}
        }
    }

    /// Returns the reply that follows from the session's tubes. `list-tube-used` has none, because
    /// clients use it to check their connection to the server.
    pub(super) fn predict(&self, request: &Request) -> Option<Prediction> {
        use Prediction::{Changes, NoChange};

        let count = self.watched.len();
        // A node may then refuse any `watch`. This also bounds the size of the list.
        if count >= GUARANTEED_WATCHES {
            return None;
        }
        Some(match request {
            Request::Use(tube) if *tube == self.used => NoChange(Reply::Using(tube.clone())),
            Request::Use(tube) => Changes(Reply::Using(tube.clone())),
            Request::Watch(tube) if self.watched.contains(tube) => NoChange(Reply::Watching(count)),
            Request::Watch(_) => Changes(Reply::Watching(count + 1)),
            Request::Ignore(tube) if !self.watched.contains(tube) => {
                NoChange(Reply::Watching(count))
            }
            Request::Ignore(_) if count == 1 => NoChange(Reply::NotIgnored),
            Request::Ignore(_) => Changes(Reply::Watching(count - 1)),
            Request::ListTubesWatched => {
                let mut list = yaml::List::new();
                for tube in &self.watched {
                    list.entry(tube);
                }
                NoChange(Reply::Ok(list.finish()))
            }
            _ => return None,
        })
    }

    /// Handles the node's report that the session has no reservation.
    pub(super) fn forget_jobs(&mut self) {
        self.jobs.clear();
        self.untracked_groups.clear();
    }

    pub(super) fn has_jobs(&self) -> bool {
        !self.jobs.is_empty() || !self.untracked_groups.is_empty()
    }

    pub(super) fn has_jobs_outside(&self, group: GroupId) -> bool {
        // Job IDs sort by group, so checking both ends is enough.
        let ends = [self.jobs.first(), self.jobs.last()].into_iter().flatten();
        let mut groups = ends
            .map(|job| job.group())
            .chain(self.untracked_groups.iter().copied());
        groups.any(|other| other != group)
    }

    /// Returns the requests that give a new session the same tubes, in the same order.
    pub(super) fn restoring_requests(&self) -> Vec<Request> {
        let default = TubeName::default_tube();
        let mut requests = Vec::new();
        if self.used != default {
            requests.push(Request::Use(self.used.clone()));
        }
        if let Some(first) = self.watched.first().filter(|first| **first != default) {
            requests.extend([Request::Watch(first.clone()), Request::Ignore(default)]);
        }
        requests.extend(self.watched.iter().skip(1).cloned().map(Request::Watch));
        requests
    }
}
