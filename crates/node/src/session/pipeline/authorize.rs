//! Checks the requests of a restricted session, each when it is started (ADR 0035).

use std::sync::Arc;

use trellis_api::tokens::Access;
use trellis_queue::Command;
use trellis_types::{JobId, ResumeRefusal, TubeName};
use trellis_wire::beanstalk::{ProtocolError, Request};

use super::{DriveContext, SessionState};
use crate::{
    NodeMetrics, SessionReply, SessionRequest, TubeStats, refusals,
    rights::{AnyOf, CONSUME, ClientRights, KEEP_TUBE, Need, SEE_TUBE},
    session::{
        Outbound, ReadQuery,
        read::{JobLocation, RightsCheck},
    },
};

pub(super) enum Verdict {
    Allowed,
    Refused(SessionReply),
    /// The result of this read decides whether the request is allowed.
    Check(ReadQuery),
    /// The decision needs a read, which cannot start until the earlier requests are answered.
    Wait,
}

impl SessionState {
    pub(super) fn authorize(
        &self,
        index: usize,
        rights: &Arc<ClientRights>,
        context: &DriveContext<'_>,
    ) -> Verdict {
        let slot = &self.slots[index];
        if let Some(Request::StatsTube(tube)) = slot.request.as_beanstalk()
            && rights.sees_as_empty(tube)
        {
            return Verdict::Refused(TubeStats::empty_reply(tube));
        }
        let verdict = self.check_need(index, rights, context);
        // A request that waits or is requeued gets here again, but must count only once.
        let is_first_start = !slot.stats_recorded && !matches!(verdict, Verdict::Wait);
        if let SessionRequest::Beanstalk(Request::Watch(tube)) = &slot.request
            && is_first_start
            && rights.skips(tube)
        {
            refusals::report_skipped(context.metrics, rights, tube);
        }
        verdict
    }

    fn check_need(
        &self,
        index: usize,
        rights: &Arc<ClientRights>,
        context: &DriveContext<'_>,
    ) -> Verdict {
        let check = |check| match index {
            0 => Verdict::Check(ReadQuery::Rights(check)),
            _ => Verdict::Wait,
        };
        let refused = || Verdict::Refused(SessionReply::Invalid(ProtocolError::UnknownCommand));
        let Some(need) = self.need(index) else {
            return refused();
        };
        match need {
            Need::Share(tube) if self.counts_against_share(tube, context.outbound) => {
                check(RightsCheck::Share(tube.clone(), rights.clone()))
            }
            Need::Nothing | Need::Share(_) => Verdict::Allowed,
            Need::AnyRight if rights.has_any() => Verdict::Allowed,
            Need::AnyRight => {
                self.report_refusal(KEEP_TUBE, &self.used, context.metrics);
                match self.slots[index].request {
                    // The only command that gets here is a proxy's request to resume a session.
                    // `Expired` makes the proxy close its client's connection without retrying.
                    SessionRequest::Command(_) => {
                        Verdict::Refused(SessionReply::NotResumed(ResumeRefusal::Expired))
                    }
                    _ => refused(),
                }
            }
            Need::Tube(needed, tube) if self.may(needed, tube.as_str()) => Verdict::Allowed,
            Need::Tube(needed, tube) => {
                self.report_refusal(needed, tube, context.metrics);
                refused()
            }
            Need::Watched(tubes) if tubes.iter().any(|tube| self.may(CONSUME, tube.as_str())) => {
                Verdict::Allowed
            }
            Need::Watched(tubes) => {
                // Report the last watched tube. The first is often `default`, which the client did
                // not ask to watch.
                if let Some(tube) = tubes.last().filter(|_| index == 0) {
                    self.report_refusal(CONSUME, tube, context.metrics);
                }
                check(RightsCheck::RefusedReserve)
            }
            Need::JobUnlessHeld(_, job)
                if context.held_jobs.is_held_by(job, self.id)
                    && !self.is_given_up_before(index, job) =>
            {
                Verdict::Allowed
            }
            Need::Job(_, job) | Need::JobUnlessHeld(_, job) => check(RightsCheck::Job(job)),
        }
    }

    /// Returns whether the client is permitted to run its oldest unanswered request on `job`.
    pub(crate) fn authorize_job(&self, job: &JobLocation, metrics: &NodeMetrics) -> bool {
        let needed = match self.need(0) {
            Some(Need::JobUnlessHeld(..)) if job.is_held => return true,
            Some(Need::Job(needed, _) | Need::JobUnlessHeld(needed, _)) => needed,
            _ => return false,
        };
        let is_allowed = self.may(needed, job.tube.as_str());
        if !is_allowed {
            self.report_refusal(needed, &job.tube, metrics);
        }
        is_allowed
    }

    /// Returns whether the client may know that `job` exists.
    pub(crate) fn sees_job(&self, job: &JobLocation) -> bool {
        job.is_held || self.may(SEE_TUBE, job.tube.as_str())
    }

    /// Returns whether the refusal of the first request should be delayed, which is the case for a
    /// `delete` of a job that the client may read. Libraries clear a tube by repeating `peek-ready`
    /// and `delete`, so an immediate refusal would cause a busy loop.
    pub(crate) fn delays_refusal(&self, job: &JobLocation) -> bool {
        // Delay the refusal only if no other request is pending. A client in a busy loop sends one
        // request at a time, and delays of pipelined requests would add up.
        self.slots.len() == 1
            && matches!(
                self.slots[0].request.as_beanstalk(),
                Some(Request::Delete(_))
            )
            && self.may(&[Access::Read], job.tube.as_str())
    }

    /// Queues the oldest unanswered request to be started again, now that it has passed its
    /// permission check.
    pub(crate) fn pass_check(&mut self, outbound: &mut Outbound) {
        self.requeue_from(0, outbound);
        self.has_passed_check = true;
    }

    /// Removes the tubes on which the client has no permission from the reply to `list-tubes`.
    /// `default` remains, as in beanstalkd, because YAML parsers read an empty list as null.
    pub(crate) fn hide_foreign_tubes(&self, reply: &mut SessionReply) {
        if let (Some(_), SessionReply::Tubes(tubes)) = (&self.rights, reply) {
            tubes.retain(|tube| tube.is_default() || self.may(SEE_TUBE, tube.as_str()));
        }
    }

    /// Returns whether the client has one of the `needed` permissions on `tube`.
    pub(super) fn may(&self, needed: AnyOf, tube: &str) -> bool {
        self.rights
            .as_ref()
            .is_none_or(|rights| rights.allows(needed, tube))
    }

    /// Returns what the client needs for the request at `index`, or `None` if a restricted client
    /// may never make that request.
    fn need(&self, index: usize) -> Option<Need<'_>> {
        Some(match &self.slots[index].request {
            SessionRequest::Beanstalk(request) => Need::of(request, &self.used, &self.watched),
            SessionRequest::Routed(routed) => {
                Need::of(&routed.request, &routed.used, &routed.watched)
            }
            SessionRequest::TubeRef(change) if change.is_add => Need::Share(&change.tube),
            SessionRequest::TubeRef(_) | SessionRequest::Invalid { .. } => Need::Nothing,
            SessionRequest::Command(command) => match &**command {
                // Resuming a session that has jobs creates no session record, and the session's
                // secret proves that the jobs belong to this client.
                Command::Resume(resume) if resume.request.has_jobs => Need::Nothing,
                Command::Resume(_) => Need::AnyRight,
                _ => return None,
            },
            SessionRequest::Numbered(..) => return None,
        })
    }

    /// Returns whether a request before `index` releases or buries the job, which can move it to a
    /// dead-letter queue on which the client has no permission.
    fn is_given_up_before(&self, index: usize, id: JobId) -> bool {
        self.slots.iter().take(index).any(|slot| {
            matches!(
                slot.request.as_beanstalk(),
                Some(Request::Release { job, .. } | Request::Bury { job, .. }) if *job == id
            )
        })
    }

    fn counts_against_share(&self, tube: &TubeName, outbound: &Outbound) -> bool {
        !outbound.tubes.is_confirmed(tube)
            && self.may(KEEP_TUBE, tube.as_str())
            && !self.may(KEEP_TUBE, "*")
    }

    fn report_refusal(&self, needed: AnyOf, tube: &TubeName, metrics: &NodeMetrics) {
        if let Some(rights) = &self.rights {
            refusals::report(metrics, rights, needed[0], tube.as_str());
        }
    }
}
