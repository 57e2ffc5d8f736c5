//! Pulls, which deliver a batch of messages to a worker or block until one is ready.
//!
//! A blocked pull waits in the same wait queues as a blocked `reserve`. A pull with an idempotency
//! key leaves a deduplication record, which names the blocked session or lists the delivered
//! messages. A retry through any node then replaces the blocked pull or receives the same messages,
//! so that a lost reply does not strand them (design 16.5).

use trellis_types::{JobId, Seconds, SessionId, Timestamp, TubeName, limits};

use super::{counters::metered_operations, memory::MemoryPurpose};
use crate::{
    CommandReply, CommandStatus, Feature, Outcome, TubeId,
    machine::{Machine, state::PackedState},
    managed::{
        DedupItem, DedupMode, DedupRecord, ManagedReply, PullCommand, PullOptions, PulledMessage,
        QueueError,
    },
};

/// Below feature level 4, a pull's deduplication record expires this long after the latest deadline
/// of its leases.
const PULL_DEDUP_GRACE_MS: u64 = 60_000;

impl Machine {
    /// Delivers ready messages, or blocks the session until there are some.
    ///
    /// A retry with the same idempotency key replaces the original pull if that is still blocked.
    /// If the original was served, the retry receives those of its messages that are still in the
    /// same delivery.
    pub(crate) fn pull(
        &mut self,
        session: SessionId,
        pull: &PullCommand,
        out: &mut Outcome,
    ) -> CommandStatus {
        let reply = |reply| CommandStatus::Reply(CommandReply::Managed(Box::new(reply)));
        let Some(tube) = self.queue_named(&pull.tube) else {
            return reply(ManagedReply::Refused(QueueError::NoQueue));
        };
        let is_provisional = pull.provisional_after.is_some_and(|at| self.meta.now > at);
        if let Some(job) = pull.only_message
            && self.has(Feature::PullById)
        {
            let pulled = self.pull_by_id(tube, job, session, pull, is_provisional);
            return reply(ManagedReply::Pulled(pulled.into_iter().collect()));
        }
        self.remove_expired_dedup(2);
        let mut dedup_key = pull
            .idempotency_key
            .map(|request| self.request_dedup_key(tube, request));
        if let Some((hash, fingerprint)) = dedup_key {
            match self.dedup_record(hash).cloned() {
                Some(record) if record.fingerprint != fingerprint => {
                    return reply(ManagedReply::Refused(QueueError::KeyReused));
                }
                Some(DedupRecord {
                    waiter: Some(earlier_session),
                    ..
                }) => self.finish_blocked_reserve(earlier_session, CommandReply::TimedOut, out),
                Some(record) => {
                    let replayed = self.replay_leases(&record);
                    // Some SQS consumers use one ID for every receive, and an empty replay would
                    // starve them.
                    if !replayed.is_empty() || !self.is_sqs_pull(pull.worker.as_deref()) {
                        return reply(ManagedReply::Pulled(replayed));
                    }
                    self.remove_dedup(hash);
                }
                None if self.has_memory(1, limits::JOB_MEMORY_BYTES, MemoryPurpose::Delivery) => {}
                // Memory is full, but workers must be able to drain the queue to free it. Serve the
                // pull without a deduplication record.
                None if self.has(Feature::MemoryAccounting) => dedup_key = None,
                None => return reply(ManagedReply::Refused(QueueError::MemoryFull)),
            }
        }
        let options = PullOptions {
            messages_max: pull.messages_max.max(1),
            bytes_max: pull.bytes_max,
            timeout: pull.timeout,
            lease: pull.lease,
            consecutive: pull.consecutive && self.has(Feature::ConsecutivePulls),
            dedup_key: dedup_key.map(|(dedup_key, _)| dedup_key),
            fingerprint: dedup_key.map_or(0, |(_, fingerprint)| fingerprint),
            worker: if self.has(Feature::WorkerIdentity) {
                pull.worker.clone()
            } else {
                None
            },
        };
        let is_poll = pull.wait == Some(Seconds(0));
        let is_skipped = self
            .incarnations
            .get(&session.incarnation)
            .is_none_or(|state| state.is_skipped());
        let is_next_offered = || {
            let next = self
                .tubes
                .get(tube)
                .and_then(|tube| self.next_to_deliver(tube));
            next.is_some_and(|key| self.may_take(session, key.job, pull.timeout))
        };
        if is_poll || !is_skipped || is_next_offered() {
            let pulled = self.deliver(tube, session, &options, is_provisional);
            if is_poll || !pulled.is_empty() {
                return reply(ManagedReply::Pulled(pulled));
            }
        }
        let until = pull.wait.map(|wait| self.meta.now.after(wait));
        self.block_pull(session, &pull.tube, until, options);
        CommandStatus::Blocked
    }

    /// Delivers the message `id` ahead of its turn, if the queue can deliver now and the message is
    /// eligible.
    fn pull_by_id(
        &mut self,
        tube: TubeId,
        id: JobId,
        session: SessionId,
        pull: &PullCommand,
        is_provisional: bool,
    ) -> Option<PulledMessage> {
        self.next_to_deliver(self.tubes.get(tube)?)?;
        let job = self
            .jobs
            .get(id)
            .filter(|job| job.tube == tube && self.is_eligible(id))?;
        let body_bytes = job.body_bytes;
        let timeout = pull.timeout.unwrap_or_else(|| self.pull_timeout(job));
        let lease = pull
            .lease
            .then(|| self.lease_holder(is_provisional, timeout));
        let attempt = self.start_reservation_for(id, lease.unwrap_or(session), timeout)?;
        self.set_pull_worker(id, pull.worker.as_ref());
        Some(PulledMessage {
            job: id,
            attempt,
            body_bytes,
            replayed: false,
        })
    }

    /// Returns whether a message is ready and its key allows it to be delivered. Does not check the
    /// limits of the whole queue.
    pub fn is_eligible(&self, id: JobId) -> bool {
        let may_start = |message_group| {
            self.eligible_head(message_group)
                .is_some_and(|first| first.job == id || !self.follows_arrival(message_group))
        };
        self.jobs
            .get(id)
            .is_some_and(|job| matches!(job.state, PackedState::Ready(_)))
            && self.message_group_of(id).is_none_or(may_start)
    }

    /// Returns the messages of an earlier pull that are still in flight with the same attempt
    /// number.
    fn replay_leases(&self, record: &DedupRecord) -> Vec<PulledMessage> {
        let is_active = |item: &&DedupItem| {
            self.reservations.contains_key(&item.job)
                && self
                    .jobs
                    .get(item.job)
                    .is_some_and(|job| job.reserves == item.attempt)
        };
        record
            .messages
            .iter()
            .filter(is_active)
            .filter_map(|item| {
                Some(PulledMessage {
                    job: item.job,
                    attempt: item.attempt,
                    body_bytes: self.jobs.get(item.job)?.body_bytes,
                    replayed: true,
                })
            })
            .collect()
    }

    fn block_pull(
        &mut self,
        session: SessionId,
        tube: &TubeName,
        until: Option<Timestamp>,
        options: PullOptions,
    ) {
        if let Some(hash) = options.dedup_key {
            self.insert_dedup(
                hash,
                DedupRecord {
                    fingerprint: options.fingerprint,
                    expires_at: Timestamp(u64::MAX),
                    messages: Vec::new(),
                    waiter: Some(session),
                },
            );
        }
        self.block(session, std::slice::from_ref(tube), until, Some(options));
    }

    /// Reserves ready messages for a pull, in delivery order, up to its limits.
    ///
    /// The first message is exempt from the byte limit. Beyond their first messages, all pulls in
    /// one log entry together get at most [`limits::PULLED_PER_ENTRY_MAX`], so that the end of a
    /// pause cannot deliver a whole backlog in one step.
    pub(crate) fn deliver(
        &mut self,
        tube: TubeId,
        session: SessionId,
        options: &PullOptions,
        is_provisional: bool,
    ) -> Vec<PulledMessage> {
        let mut pulled: Vec<PulledMessage> = Vec::new();
        let mut bytes = 0_u64;
        while pulled.len() < usize::try_from(options.messages_max).unwrap_or(usize::MAX) {
            self.refresh_heads();
            let previous = pulled.last().filter(|_| options.consecutive);
            let next = previous.and_then(|message| self.next_consecutive(tube, message.job));
            let Some(id) = next.or_else(|| Some(self.next_to_deliver(self.tubes.get(tube)?)?.job))
            else {
                break;
            };
            let Some((ttr, body_bytes)) = self
                .jobs
                .get(id)
                .map(|job| (self.pull_timeout(job), job.body_bytes))
            else {
                break;
            };
            bytes = bytes.saturating_add(u64::from(body_bytes));
            if !pulled.is_empty() {
                if bytes > options.bytes_max || self.extra_pulled >= limits::PULLED_PER_ENTRY_MAX {
                    break;
                }
                self.extra_pulled = self.extra_pulled.saturating_add(1);
            }
            let ttr = options.timeout.unwrap_or(ttr);
            let lease = options
                .lease
                .then(|| self.lease_holder(is_provisional, ttr));
            let Some(attempt) = self.start_reservation_for(id, lease.unwrap_or(session), ttr)
            else {
                break;
            };
            self.set_pull_worker(id, options.worker.as_ref());
            if self.is_sqs_pull(options.worker.as_deref()) {
                self.record_sqs_delivery(tube, id, attempt);
            }
            pulled.push(PulledMessage {
                job: id,
                attempt,
                body_bytes,
                replayed: false,
            });
        }
        if let Some(hash) = options.dedup_key
            && !pulled.is_empty()
        {
            self.insert_pull_dedup(hash, options.fingerprint, &pulled);
        }
        pulled
    }

    fn insert_pull_dedup(&mut self, hash: [u64; 2], fingerprint: u64, pulled: &[PulledMessage]) {
        let last_deadline = pulled
            .iter()
            .filter_map(|pulled| self.reservations.get(&pulled.job))
            .map(|reservation| reservation.deadline)
            .max()
            .unwrap_or(self.meta.now);
        let messages = (0_u32..)
            .zip(pulled)
            .map(|(index, pulled)| DedupItem {
                index,
                job: pulled.job,
                attempt: pulled.attempt,
                duplicate: false,
            })
            .collect();
        self.insert_dedup(
            hash,
            DedupRecord {
                fingerprint,
                expires_at: if self.has(Feature::PullKeyWindow) {
                    self.meta.now.after_ms(limits::IDEMPOTENCY_WINDOW_MS)
                } else {
                    last_deadline.after_ms(PULL_DEDUP_GRACE_MS)
                },
                messages,
                waiter: None,
            },
        );
    }

    /// Updates a queue's totals, rate limiter and deduplication state for a delivery that has
    /// begun. Does nothing for a plain tube.
    pub(crate) fn on_delivery_started(
        &mut self,
        job: JobId,
        tube: TubeId,
        body_bytes: u32,
        ready_since: Option<Timestamp>,
    ) {
        if self.managed(tube).is_none() {
            return;
        }
        self.update_totals(tube, |totals| {
            totals.delivered = totals.delivered.saturating_add(1);
            totals.operations = totals
                .operations
                .saturating_add(metered_operations(body_bytes));
        });
        self.use_turn(tube, job);
        self.take_token(tube);
        self.take_key_token(job);
        self.record_wait_time(job, tube, ready_since);
        let until_started = self
            .attributes
            .get(&job)
            .and_then(|attributes| attributes.dedup)
            .is_some_and(|(_, mode)| matches!(mode, DedupMode::UntilStarted | DedupMode::Latest));
        if until_started {
            self.release_dedup(job);
        }
    }

    /// Returns the sessions that are blocked in a pull from this queue.
    pub(super) fn blocked_pulls(&self, name: &TubeName) -> Vec<SessionId> {
        self.incarnations
            .iter()
            .filter_map(|(incarnation, state)| {
                Some((incarnation, state, state.wait_queues.get(name)?))
            })
            .flat_map(|(incarnation, state, wait_queue)| {
                wait_queue.values().filter_map(|connection| {
                    let wait = state.sessions.get(connection)?.blocked_reserve.as_ref()?;
                    wait.pull.as_ref()?;
                    Some(SessionId {
                        incarnation: *incarnation,
                        connection: *connection,
                    })
                })
            })
            .collect()
    }
}
