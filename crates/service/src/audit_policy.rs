//! What the audit log records about each operation of the API.

use trellis_api::{
    QueryParams as _, RawRequest, conversion::ConversionQuery, copy::MessageEdit,
    failed_jobs::FailedJobSelection, fields::parse_json, routes::OperationId, schedules::DryRun,
};

/// What the audit log records about one request.
#[derive(Clone, Copy)]
pub(crate) struct AuditPolicy {
    pub(crate) fields: LoggedFields,
    pub(crate) count: CountSource,
}

/// The fields of the request body that describe the change.
#[derive(Clone, Copy)]
pub(crate) enum LoggedFields {
    None,
    /// All fields, provided that they are valid queue settings.
    Settings,
    /// Only these fields. The others may contain secrets, URLs or message bodies.
    Only(&'static [&'static str]),
}

/// Where the number of affected messages comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CountSource {
    None,
    /// The queue's backlog before the request.
    Backlog,
    /// The count is read from the response to a bulk action.
    Progress,
    /// The count is read from the response to a retry or dismissal of failed jobs.
    FailedJobProgress,
    /// The count is read from the response to a send request.
    SentMessages,
    /// The count is read from the response to a resend of several messages.
    ResentMessages,
}

impl AuditPolicy {
    /// Returns `None` unless the request is an administrative change.
    pub(crate) fn of(id: OperationId, raw: &RawRequest) -> Option<Self> {
        use LoggedFields::Only;
        use OperationId as Id;

        let logged = |fields, count| Some(Self { fields, count });
        // No wildcard: a new operation must not compile until it is classified here.
        match id {
            Id::PutQueue | Id::PatchQueue => logged(LoggedFields::Settings, CountSource::None),
            Id::DeleteQueue => logged(LoggedFields::None, CountSource::Backlog),
            Id::PauseQueue => logged(Only(&["for_s"]), CountSource::None),
            Id::RotateSecret => logged(Only(&["overlap_s"]), CountSource::None),
            Id::CreateToken => logged(Only(&["name", "rights", "kind"]), CountSource::None),
            Id::PutConsumer => logged(
                Only(&["kind", "concurrency", "outage_grace_s"]),
                CountSource::None,
            ),
            Id::ActOnMessages => logged(
                Only(&[
                    "action",
                    "to",
                    "ids",
                    "state",
                    "all",
                    "in_flight",
                    "selection",
                ]),
                CountSource::Progress,
            ),
            Id::RetryFailedJobs | Id::DismissFailedJobs | Id::ResendMatches => {
                if parse_json::<FailedJobSelection>(&raw.body).is_ok_and(|body| body.dry_run) {
                    return None;
                }
                logged(
                    Only(&[
                        "ids", "filter", "since", "until", "all", "force", "expired", "limit",
                    ]),
                    CountSource::FailedJobProgress,
                )
            }
            Id::ConvertTube => {
                if ConversionQuery::decode(raw.query()).is_ok_and(|query| query.dry_run) {
                    return None;
                }
                logged(LoggedFields::None, CountSource::None)
            }
            Id::PutSchedule => {
                if DryRun::decode(raw.query()).is_ok_and(|query| query.dry_run) {
                    return None;
                }
                logged(
                    Only(&["cron", "zone", "at", "queue", "paused"]),
                    CountSource::None,
                )
            }
            Id::CopyMessage => {
                if parse_json::<MessageEdit>(&raw.body).is_ok_and(|body| body.dry_run) {
                    return None;
                }
                logged(LoggedFields::None, CountSource::None)
            }
            Id::ImportMessages | Id::ResendMessage => {
                logged(LoggedFields::None, CountSource::SentMessages)
            }
            Id::ResendMessages => logged(Only(&["ids"]), CountSource::ResentMessages),
            Id::ResumeQueue
            | Id::DeleteConsumer
            | Id::DeleteSchedule
            | Id::PauseSchedule
            | Id::ResumeSchedule
            | Id::RunSchedule
            | Id::PauseOutgoing
            | Id::ResumeOutgoing
            | Id::DeleteToken => logged(LoggedFields::None, CountSource::None),
            Id::ListQueues
            | Id::ShowQueue
            | Id::SendMessages
            | Id::PutJob
            | Id::PullMessages
            | Id::SettleMessages
            | Id::ReportFailure
            | Id::ListMessages
            | Id::ShowMessage
            | Id::SearchMessages
            | Id::ShowTimeline
            | Id::ListFailureCauses
            | Id::SupersedeFailedJob
            | Id::ListDeadLetters
            | Id::ListCauses
            | Id::ListNames
            | Id::ShowStats
            | Id::ShowHistory
            | Id::ListKeys
            | Id::ListInFlight
            | Id::ListWorkers
            | Id::ListSchedules
            | Id::CountSchedules
            | Id::ShowSchedule
            | Id::ShowOutgoing
            | Id::ListTokens
            | Id::ShowUsage
            | Id::ShowCluster
            | Id::Work
            | Id::PreviewQueue
            | Id::SelectMessages => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use trellis_api::{Workload, routes::ROUTES, tokens::Access};

    use super::*;

    #[test]
    fn the_limit_of_a_retry_is_logged() {
        let policy = AuditPolicy::of(OperationId::RetryFailedJobs, &RawRequest::default());
        let fields = policy.expect("a policy").fields;
        assert!(matches!(fields, LoggedFields::Only(names) if names.contains(&"limit")));
    }

    #[test]
    fn every_administrative_change_is_logged() {
        for (id, route) in ROUTES {
            let is_change = matches!(route.workload, Workload::Command | Workload::BulkChange);
            let is_logged = AuditPolicy::of(*id, &RawRequest::default()).is_some();
            assert_eq!(
                is_logged,
                is_change && matches!(route.access, Access::Admin | Access::Convert),
                "{id:?}"
            );
        }
    }
}
