//! Releases the messages of a pull whose request has ended without them (design 16.3).
//!
//! A lease outlives its session. A pull that commits after its client has got an error would
//! therefore hide its messages for their whole visibility timeout. The node releases them when it
//! applies the pull, unless that has an idempotency key, with which a retry receives them.
//! Once a reply has left its session, [`UndeliveredLeases`](crate::UndeliveredLeases) owns them.
//!
//! A release names the attempt, so it cannot end a later lease, however late or often it commits.

use trellis_queue::{BatchStatus, CommandReply, CommandStatus, Machine, managed::ManagedReply};
use trellis_types::{ConnectionId, IncarnationId, JobId, SessionId, TubeName};

use super::{
    Phase, SessionTable,
    batches::{INTERNAL_ITEM_BYTES, PendingItem, internal_item},
    pipeline::{RequestState, SessionState},
};
use crate::{DeliveredMessage, SessionReply};

/// The estimated size of one lease in a release.
const LEASE_BYTES: usize = 24;

impl SessionTable {
    /// Releases leases that no client has received or can receive. Each is a message and its
    /// attempt number. Unlike a request, the release has no timeout and outlasts the incarnation.
    pub(crate) fn release_leases(&mut self, queue: TubeName, leases: Vec<(JobId, u32)>) {
        if !leases.is_empty() {
            self.submit_release(PendingItem::ReleaseLeases(queue, leases));
        }
    }

    fn submit_release(&mut self, release: PendingItem) {
        let (Phase::Open(_), PendingItem::ReleaseLeases(queue, leases)) = (self.phase, &release)
        else {
            self.failed_pulls.unsubmitted.push(release);
            return;
        };
        let bytes = INTERNAL_ITEM_BYTES + queue.as_str().len() + LEASE_BYTES * leases.len();
        let item = internal_item(&release);
        self.outbound.batches.push(&item, release, None, bytes);
        self.wake_forwarder_if_ready();
    }

    /// Takes care of the unanswered pull of a session that is ending. Returns whether it has one
    /// without an idempotency key.
    pub(super) fn on_pull_failed(&mut self, session: &SessionState) -> bool {
        let mut slots = session.slots.iter();
        let Some(slot) = slots.find(|slot| slot.request.is_unrepeatable_pull()) else {
            return false;
        };
        match (&slot.state, self.phase) {
            (RequestState::AwaitingLease(SessionReply::Pulled(delivered), _), _) => {
                if let Some((queue, leases)) = DeliveredMessage::leases(delivered) {
                    self.release_leases(queue, leases);
                }
            }
            (RequestState::Submitted { .. } | RequestState::Blocked, Phase::Open(incarnation)) => {
                self.failed_pulls.sessions.insert(SessionId {
                    incarnation,
                    connection: session.id,
                });
            }
            _ => {}
        }
        true
    }

    /// Keeps what is needed of the batches of `incarnation`, which the node is about to discard.
    pub(super) fn keep_failed_pulls(&mut self, incarnation: IncarnationId) {
        let batches = &self.outbound.batches;
        for batch in &batches.inflight {
            for (position, item) in batch.items.iter().enumerate() {
                if let PendingItem::Request { connection, .. } = *item
                    && self.failed_pulls.sessions.contains(&SessionId {
                        incarnation,
                        connection,
                    })
                {
                    self.failed_pulls
                        .fenced
                        .insert((incarnation, batch.seq, position));
                }
            }
        }
        let inflight = batches.inflight.iter().flat_map(|batch| &batch.items);
        let items = inflight.chain(batches.unsent.iter().flat_map(|batch| &batch.items));
        let releases = items.filter(|item| matches!(item, PendingItem::ReleaseLeases(..)));
        self.failed_pulls.unsubmitted.extend(releases.cloned());
    }

    /// Handles a reply for a session that has ended. Returns whether it belongs to a failed pull.
    pub(super) fn on_late_reply(
        &mut self,
        session: SessionId,
        reply: &CommandReply,
        machine: &Machine,
    ) -> bool {
        let has_failed = self.failed_pulls.sessions.remove(&session);
        if has_failed {
            self.release_pulled(reply, machine);
        }
        has_failed
    }

    /// Handles a batch of another node, or of an earlier incarnation of this one.
    pub(super) fn on_other_batch(
        &mut self,
        incarnation: IncarnationId,
        seq: u64,
        status: &BatchStatus,
        machine: &Machine,
    ) {
        let BatchStatus::Applied(statuses) = status else {
            return;
        };
        let batch = (incarnation, seq, 0)..(incarnation, seq, statuses.len());
        let pulls: Vec<_> = self.failed_pulls.fenced.range(batch).copied().collect();
        for (_, _, position) in pulls {
            if let CommandStatus::Reply(reply) = &statuses[position] {
                self.release_pulled(reply, machine);
            }
        }
    }

    /// Forgets a session whose close was applied. It gets no further reply.
    pub(super) fn forget_failed_pull(&mut self, connection: ConnectionId) {
        if let Phase::Open(incarnation) = self.phase {
            self.failed_pulls.sessions.remove(&SessionId {
                incarnation,
                connection,
            });
        }
    }

    /// Submits the waiting releases in a new incarnation. The earlier ones can lease nothing more.
    pub(super) fn resume_releases(&mut self) {
        for release in std::mem::take(&mut self.failed_pulls).unsubmitted {
            self.submit_release(release);
        }
    }

    fn release_pulled(&mut self, reply: &CommandReply, machine: &Machine) {
        if let CommandReply::Managed(managed) = reply
            && let ManagedReply::Pulled(pulled) = &**managed
            && let Some(message) = pulled.iter().find_map(|pulled| machine.message(pulled.job))
        {
            let leases = pulled.iter().map(|pulled| (pulled.job, pulled.attempt));
            self.release_leases(message.queue, leases.collect());
        }
    }
}
