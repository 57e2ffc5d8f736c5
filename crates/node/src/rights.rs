//! The rights of a beanstalkd client, and the right that each command needs (ADR 0035).

use std::fmt;

use trellis_api::{
    permissions::{Permission, Permissions},
    tokens::Access,
};
use trellis_types::{JobId, TubeName};
use trellis_wire::beanstalk::Request;

/// Who a beanstalkd client is, and what it may do. A session with `ClientRights` is *restricted*. A
/// tube on which the client has no permission is *foreign*.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRights {
    /// The client's name in the access file; empty if it has no entry.
    pub name: String,
    /// The client's verified address and certificate, for the log.
    pub origin: String,
    pub permissions: Permissions,
}

/// A list of permissions, any one of which allows a command. If the command is refused, the log
/// names the first permission.
pub(crate) type AnyOf = &'static [Access];

pub(crate) const CONSUME: AnyOf = &[Access::Consume];
pub(crate) const SEE_TUBE: AnyOf = &[Access::Read, Access::Produce, Access::Consume];
/// The permissions with which `use` and `watch` create a tube and keep it in existence.
pub(crate) const KEEP_TUBE: AnyOf = &[Access::Produce, Access::Consume];

impl ClientRights {
    /// Returns whether the client has one of the `needed` permissions on `tube`, which is a name,
    /// or `*` for all tubes.
    pub(crate) fn allows(&self, needed: AnyOf, tube: &str) -> bool {
        needed
            .iter()
            .any(|access| self.permissions.allows(Permission::Queue(*access, tube)))
    }

    /// Returns whether the client's reserves skip `tube` if it is watched.
    pub(crate) fn skips(&self, tube: &TubeName) -> bool {
        !self.allows(CONSUME, tube.as_str())
    }

    /// Returns the watched tubes that reserves skip with these rights, but did not skip with `old`.
    pub(crate) fn newly_skipped<'a>(
        &self,
        old: &Self,
        watched: &'a [TubeName],
    ) -> Vec<&'a TubeName> {
        watched
            .iter()
            .filter(|tube| self.skips(tube) && !old.skips(tube))
            .collect()
    }

    /// Returns whether `stats-tube` shows `tube` as empty instead of being refused. `list-tubes`
    /// always includes `default`, and tools ask for the statistics of each listed tube.
    pub(crate) fn sees_as_empty(&self, tube: &TubeName) -> bool {
        tube.is_default() && !self.allows(SEE_TUBE, tube.as_str())
    }

    /// Returns whether the client has a permission on at least one tube.
    pub(crate) fn has_any(&self) -> bool {
        SEE_TUBE
            .iter()
            .any(|access| self.permissions.allows(Permission::AnyQueue(*access)))
    }
}

impl fmt::Display for ClientRights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.as_str() {
            "" => write!(
                f,
                "a client without an entry in the access file ({})",
                self.origin
            ),
            name => write!(f, "the client {name:?} ({})", self.origin),
        }
    }
}

/// Returns the watched tubes from which a client may reserve: all of them if `rights` is `None`.
pub(crate) fn consumable<'a>(
    rights: Option<&ClientRights>,
    watched: &'a [TubeName],
) -> impl Iterator<Item = &'a TubeName> {
    watched
        .iter()
        .filter(move |tube| rights.is_none_or(|rights| rights.allows(CONSUME, tube.as_str())))
}

/// What a restricted client needs for a command.
pub(crate) enum Need<'a> {
    Nothing,
    /// The client needs a permission on at least one tube. The command can store a session record
    /// in the replicated state, which a client without any permission must not do.
    AnyRight,
    /// If the command creates this tube, the client must be below its share: the number of tubes
    /// that one client may have.
    Share(&'a TubeName),
    Tube(AnyOf, &'a TubeName),
    /// `consume` on at least one of these tubes.
    Watched(&'a [TubeName]),
    /// A permission on the job's tube.
    Job(AnyOf, JobId),
    /// A permission on the job's tube, unless the session has reserved the job. A client that loses
    /// a permission can thus finish its jobs.
    JobUnlessHeld(AnyOf, JobId),
}

impl<'a> Need<'a> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn of(request: &'a Request, used: &'a TubeName, watched: &'a [TubeName]) -> Self {
        match request {
            Request::Put { .. } => Self::Tube(&[Access::Produce], used),
            Request::Reserve | Request::ReserveWithTimeout(_) => Self::Watched(watched),
            Request::ReserveJob(job) => Self::Job(CONSUME, *job),
            Request::Delete(job)
            | Request::Release { job, .. }
            | Request::Bury { job, .. }
            | Request::Touch(job) => Self::JobUnlessHeld(CONSUME, *job),
            // Any permission is enough, because the reply has no body. Workers read a job's attempt
            // count, and producers check whether their job has run.
            Request::StatsJob(job) => Self::JobUnlessHeld(SEE_TUBE, *job),
            Request::Peek(job) => Self::Job(&[Access::Read], *job),
            Request::PeekReady | Request::PeekDelayed | Request::PeekBuried => {
                Self::Tube(&[Access::Read], used)
            }
            Request::Kick { bound: 1.. } => Self::Tube(&[Access::Admin], used),
            Request::KickJob(job) => Self::Job(&[Access::Admin], *job),
            Request::PauseTube { tube, .. } => Self::Tube(&[Access::Admin], tube),
            Request::StatsTube(tube) => Self::Tube(SEE_TUBE, tube),
            Request::Use(tube) | Request::Watch(tube) => Self::Share(tube),
            // `kick 0` changes and reveals nothing, so any permission is enough. The router sends
            // it to detect whether the proxy has resumed the session elsewhere.
            Request::Kick { bound: 0 } => Self::AnyRight,
            // These need no permission. The reply to `list-tubes` omits the tubes that the client
            // may not see.
            Request::ListTubes
            | Request::Ignore(_)
            | Request::Stats
            | Request::ListTubeUsed
            | Request::ListTubesWatched
            | Request::Quit => Self::Nothing,
        }
    }
}
