//! Finds the messages that a bulk action must leave unchanged, and says why.

use trellis_api::{
    Problem,
    bulk::{SkipReason, Skipped},
    fields::message_id,
};
use trellis_queue::managed::{BulkObstacle, BulkOperation, MessageView, Phase};
use trellis_types::{JobId, TubeName};

use super::selections::Selection;
use crate::local::LocalQueues;

/// Removes the messages that `action` would not or must not change from a page of the selection,
/// and adds them to `skipped`.
pub(super) fn remove_skipped(
    local: &LocalQueues,
    selection: &Selection,
    action: &BulkOperation,
    page: &mut Vec<MessageView>,
    skipped: &mut Vec<Skipped>,
) -> Result<(), Problem> {
    // A moved message becomes ready, so workers would run a job that was set aside. One that is
    // buried after this check is excluded by the selection's cutoff.
    let leaves_buried = matches!(action, BulkOperation::Move(_)) && selection.phase().is_none();
    local.read_local(|replica| {
        page.retain(|view| {
            let entry = if leaves_buried && view.phase == Phase::Dead {
                one_message(SkipReason::Buried, None, view.job)
            } else {
                match replica
                    .machine
                    .bulk_obstacle(selection.queue(), view.job, action)
                {
                    Some(obstacle) => skipped_for(obstacle, view.job),
                    None => return true,
                }
            };
            entry.add_to(skipped);
            false
        });
    })
}

pub(super) fn skipped_for(obstacle: BulkObstacle, job: JobId) -> Skipped {
    let (reason, source) = match obstacle {
        BulkObstacle::NotFound => (SkipReason::NotFound, None),
        BulkObstacle::InFlight => (SkipReason::InFlight, None),
        BulkObstacle::InFlightElsewhere => (SkipReason::InFlightElsewhere, None),
        BulkObstacle::NotDeadLetter => (SkipReason::NotDeadLetter, None),
        BulkObstacle::NotOrphaned => (SkipReason::NotOrphaned, None),
        BulkObstacle::SourceClosed(source) => (SkipReason::SourceClosed, Some(source)),
        BulkObstacle::SourceMissing(source) => (SkipReason::SourceMissing, Some(source)),
        BulkObstacle::InTarget => (SkipReason::InTarget, None),
    };
    one_message(reason, source, job)
}

pub(super) fn one_message(reason: SkipReason, source: Option<TubeName>, job: JobId) -> Skipped {
    Skipped {
        reason,
        source: source.map(|name| name.to_string()),
        count: 1,
        ids: vec![message_id(job)],
    }
}
