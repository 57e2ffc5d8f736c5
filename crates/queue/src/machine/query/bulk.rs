//! Predicts which messages a bulk command skips, because its reply has only a count.

use trellis_types::{JobId, TubeName};

use crate::{
    machine::Machine,
    managed::{BulkObstacle, BulkOperation},
};

impl Machine {
    /// Returns why `action` on the queue `name` would leave a message unchanged now, or `None` if
    /// it would change the message.
    pub fn bulk_obstacle(
        &self,
        name: &TubeName,
        job: JobId,
        action: &BulkOperation,
    ) -> Option<BulkObstacle> {
        let queue = self.tube_id(name);
        let Some(holder) = queue.and_then(|queue| self.locate_message(queue, job)) else {
            return Some(BulkObstacle::NotFound);
        };
        let is_elsewhere = Some(holder) != queue;
        let is_in_flight = self.reservations.contains_key(&job);
        match action {
            _ if is_in_flight && is_elsewhere => Some(BulkObstacle::InFlightElsewhere),
            BulkOperation::Delete {
                include_in_flight: true,
            } => None,
            BulkOperation::Release if self.is_orphaned(job) => None,
            BulkOperation::Release => Some(BulkObstacle::NotOrphaned),
            _ if is_in_flight => Some(BulkObstacle::InFlight),
            BulkOperation::Move(to) if self.tube_id(to) == Some(holder) => {
                Some(BulkObstacle::InTarget)
            }
            BulkOperation::Retry if is_elsewhere => self.redrive_obstacle(job),
            BulkOperation::Redrive => self.redrive_obstacle(job),
            BulkOperation::Delete { .. } | BulkOperation::Move(_) | BulkOperation::Retry => None,
        }
    }

    fn redrive_obstacle(&self, job: JobId) -> Option<BulkObstacle> {
        if self.redrive_target(job).is_some() {
            return None;
        }
        let attributes = self.attributes.get(&job);
        Some(
            match attributes.and_then(|found| found.dead_letter.as_ref()) {
                None => BulkObstacle::NotDeadLetter,
                Some(died) if self.is_queue(&died.queue) => {
                    BulkObstacle::SourceClosed(died.queue.clone())
                }
                Some(died) => BulkObstacle::SourceMissing(died.queue.clone()),
            },
        )
    }
}
