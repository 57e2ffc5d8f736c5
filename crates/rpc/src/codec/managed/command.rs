//! Converts the commands of managed queues to and from protobuf.

use trellis_queue::managed::{
    BulkCommand, BulkOperation, CheckedExit, Cutoff, Dedup, Disposition, DropQueue, FailureReport,
    FailureResolution, IdempotencyKey, ImportedDeadLetter, ImportedState, Message, Phase,
    PullCommand, Purge, ReplaceDocument, RetriedJob, SendCommand, SetQueue, SettleCommand,
    Settlement, WorkerResponse,
};
use trellis_types::{JobId, Priority, Seconds, Timestamp};

use super::{
    decode_dedup_mode, decode_document_kind, decode_hash, decode_labels, decode_policy,
    decode_position, encode_dedup_mode, encode_document_kind, encode_hash, encode_labels,
    encode_position,
    row::{decode_reason, encode_reason},
};
use crate::{
    codec::{tube_name, worker},
    pb,
};

impl From<&SetQueue> for pb::SetQueue {
    fn from(set: &SetQueue) -> Self {
        Self {
            tube: tube_name::encode(&set.tube),
            version: set.version,
            policy: Some((&set.policy).into()),
            salt: set.salt,
            queues_max: set.queues_max,
            annotations: set.annotations.clone(),
        }
    }
}

pub(in super::super) fn decode_set_queue(set: pb::SetQueue) -> Option<SetQueue> {
    Some(SetQueue {
        tube: tube_name::decode(&set.tube)?,
        version: set.version,
        policy: decode_policy(set.policy?)?,
        salt: set.salt,
        queues_max: set.queues_max,
        annotations: set.annotations,
    })
}

impl From<&DropQueue> for pb::DropQueue {
    fn from(drop: &DropQueue) -> Self {
        Self {
            tube: tube_name::encode(&drop.tube),
            version: drop.version,
            purge: drop
                .purge
                .map(|Purge { arrivals }| pb::drop_queue::Purge { arrivals }),
            spares_failed_jobs: drop.spares_failed_jobs,
        }
    }
}

pub(in super::super) fn decode_drop_queue(drop: pb::DropQueue) -> Option<DropQueue> {
    Some(DropQueue {
        tube: tube_name::decode(&drop.tube)?,
        version: drop.version,
        purge: drop
            .purge
            .map(|pb::drop_queue::Purge { arrivals }| Purge { arrivals }),
        spares_failed_jobs: drop.spares_failed_jobs,
    })
}

impl From<IdempotencyKey> for pb::IdempotencyKey {
    fn from(key: IdempotencyKey) -> Self {
        Self {
            hash: Some(encode_hash(key.hash)),
            scoped_hash: key.scoped_hash.map(encode_hash),
            fingerprint: key.fingerprint,
        }
    }
}

fn decode_idempotency_key(key: Option<pb::IdempotencyKey>) -> Option<IdempotencyKey> {
    let key = key?;
    Some(IdempotencyKey {
        hash: decode_hash(&key.hash.unwrap_or_default()),
        scoped_hash: key.scoped_hash.as_ref().map(decode_hash),
        fingerprint: key.fingerprint,
    })
}

impl From<&SendCommand> for pb::SendCommand {
    fn from(send: &SendCommand) -> Self {
        Self {
            tube: tube_name::encode(&send.tube),
            idempotency_key: send.idempotency_key.map(Into::into),
            messages: send.messages.iter().map(encode_message).collect(),
        }
    }
}

fn encode_message(message: &Message) -> pb::send_command::NewMessage {
    pb::send_command::NewMessage {
        body: message.body.clone(),
        priority: message.priority.0,
        delay_ms: message.delay_ms,
        trailer_bytes: message.trailer_bytes,
        keeps_key_order: message.keeps_key_order,
        is_copy: message.is_copy,
        resolves: message
            .resolves
            .as_deref()
            .map(|retried| pb::send_command::RetriedJob {
                job: retried.job.0,
                attempt: retried.attempt,
                exit: Some(encode_checked_exit(retried.exit)),
                must_be_unresolved: retried.must_be_unresolved,
            }),
        ttr: message.ttr.map(|ttr| ttr.0),
        position: encode_position(message.position).into(),
        key: message.key.clone(),
        labels: encode_labels(&message.labels),
        imported: message.imported.as_deref().map(Into::into),
        dedup: message.dedup.map(|dedup| pb::send_command::Dedup {
            hash: Some(encode_hash(dedup.hash)),
            mode: encode_dedup_mode(dedup.mode).into(),
            window_ms: dedup.window_ms,
        }),
    }
}

pub(in super::super) fn decode_send(send: pb::SendCommand) -> Option<SendCommand> {
    let message = |message: pb::send_command::NewMessage| {
        Some(Message {
            body: message.body,
            priority: Priority(message.priority),
            delay_ms: message.delay_ms,
            trailer_bytes: message.trailer_bytes,
            keeps_key_order: message.keeps_key_order,
            is_copy: message.is_copy,
            resolves: match message.resolves {
                None => None,
                Some(retried) => Some(Box::new(RetriedJob {
                    job: JobId(retried.job),
                    attempt: retried.attempt,
                    exit: decode_checked_exit(retried.exit?),
                    must_be_unresolved: retried.must_be_unresolved,
                })),
            },
            ttr: message.ttr.map(Seconds),
            position: decode_position(message.position)?,
            key: message.key,
            labels: decode_labels(message.labels),
            imported: match message.imported {
                None => None,
                Some(state) => Some(Box::new(decode_imported(state)?)),
            },
            dedup: match message.dedup {
                None => None,
                Some(dedup) => Some(Dedup {
                    hash: decode_hash(&dedup.hash.unwrap_or_default()),
                    mode: decode_dedup_mode(dedup.mode)?,
                    window_ms: dedup.window_ms,
                }),
            },
        })
    };
    // Collecting into an `Option` would not preallocate the vector, and these elements are
    // expensive to move.
    let mut messages = Vec::with_capacity(send.messages.len());
    for encoded in send.messages {
        messages.push(message(encoded)?);
    }
    Some(SendCommand {
        tube: tube_name::decode(&send.tube)?,
        idempotency_key: decode_idempotency_key(send.idempotency_key),
        messages,
    })
}

impl From<&ImportedState> for pb::send_command::ImportedState {
    fn from(state: &ImportedState) -> Self {
        Self {
            failures: state.failures,
            error: state.error.clone(),
            attempts: state.attempts,
            buried: state.buried,
            timeout: state.timeout.map(|timeout| timeout.0),
            dead_letter: state.dead_letter.as_ref().map(|dead_letter| {
                pb::send_command::ImportedDeadLetter {
                    queue: tube_name::encode(&dead_letter.queue),
                    reason: encode_reason(dead_letter.reason).into(),
                    age_ms: dead_letter.age_ms,
                    failures: dead_letter.failures,
                }
            }),
        }
    }
}

fn decode_imported(state: pb::send_command::ImportedState) -> Option<ImportedState> {
    Some(ImportedState {
        failures: state.failures,
        error: state.error,
        attempts: state.attempts,
        buried: state.buried,
        timeout: state.timeout.map(Seconds),
        dead_letter: match state.dead_letter {
            None => None,
            Some(dead_letter) => Some(ImportedDeadLetter {
                queue: tube_name::decode(&dead_letter.queue)?,
                reason: decode_reason(dead_letter.reason)?,
                age_ms: dead_letter.age_ms,
                failures: dead_letter.failures,
            }),
        },
    })
}

impl From<&PullCommand> for pb::PullCommand {
    fn from(pull: &PullCommand) -> Self {
        Self {
            tube: tube_name::encode(&pull.tube),
            messages_max: pull.messages_max,
            bytes_max: pull.bytes_max,
            timeout: pull.timeout.map(|timeout| timeout.0),
            wait: pull.wait.map(|wait| wait.0),
            lease: pull.lease,
            provisional_after: pull.provisional_after.map(|at| at.0),
            consecutive: pull.consecutive,
            idempotency_key: pull.idempotency_key.map(Into::into),
            only_message: pull.only_message.map(|job| job.0),
            worker: pull.worker.as_deref().map(worker::encode),
        }
    }
}

pub(in super::super) fn decode_pull(pull: pb::PullCommand) -> Option<PullCommand> {
    Some(PullCommand {
        tube: tube_name::decode(&pull.tube)?,
        messages_max: pull.messages_max,
        bytes_max: pull.bytes_max,
        timeout: pull.timeout.map(Seconds),
        wait: pull.wait.map(Seconds),
        lease: pull.lease,
        provisional_after: pull.provisional_after.map(Timestamp),
        consecutive: pull.consecutive,
        idempotency_key: decode_idempotency_key(pull.idempotency_key),
        only_message: pull.only_message.map(JobId),
        worker: pull.worker.and_then(worker::decode),
    })
}

impl From<&SettleCommand> for pb::SettleCommand {
    fn from(settle: &SettleCommand) -> Self {
        let item = |item: &Settlement| pb::settle_command::Settlement {
            job: item.job.0,
            attempt: item.attempt,
            disposition: Some(encode_disposition(&item.disposition)),
            response: item
                .response
                .as_ref()
                .map(|response| pb::settle_command::WorkerResponse {
                    status: response.status.map(u32::from),
                    error: response.error.clone(),
                    full_error: response.full_error.clone(),
                }),
        };
        Self {
            tube: tube_name::encode(&settle.tube),
            items: settle.items.iter().map(item).collect(),
            receipt_handles: settle.receipt_handles,
        }
    }
}

fn encode_disposition(disposition: &Disposition) -> pb::settle_command::settlement::Disposition {
    use pb::settle_command::{
        Ack, Confirm, Extend, Fail, FailingName, Reject, Release, Report, Resolve, Reviewed,
        settlement::Disposition as Proto,
    };
    match disposition {
        Disposition::Ack => Proto::Ack(Ack {}),
        Disposition::Confirm => Proto::Confirm(Confirm {}),
        Disposition::Report(report) => Proto::Report(Report {
            error: report.error.clone(),
            will_retry: report.will_retry,
            exit: report.exit.map(encode_checked_exit),
            expected_attempt: report.expected_attempt,
        }),
        Disposition::Resolve(resolution, exit) => Proto::Resolve(Resolve {
            event: resolution.event() as u32,
            exit: Some(encode_checked_exit(*exit)),
        }),
        Disposition::FailingName(name) => Proto::FailingName(FailingName { name: name.clone() }),
        Disposition::Reviewed {
            until,
            unchecked_until,
        } => Proto::Reviewed(Reviewed {
            until: until.0,
            unchecked_until: unchecked_until.0,
        }),
        Disposition::DismissExpired(total) => Proto::DismissExpired(*total),
        Disposition::Fail { delay_ms, error } => Proto::Fail(Fail {
            delay_ms: *delay_ms,
            error: error.clone(),
        }),
        Disposition::Release {
            delay_ms,
            position,
            priority,
        } => Proto::Release(Release {
            delay_ms: *delay_ms,
            position: encode_position(*position).into(),
            priority: priority.map(|priority| priority.0),
        }),
        Disposition::Extend(timeout) => Proto::Extend(Extend { seconds: timeout.0 }),
        Disposition::Reject { error } => Proto::Reject(Reject {
            error: error.clone(),
        }),
    }
}

fn encode_checked_exit(exit: CheckedExit) -> pb::settle_command::CheckedExit {
    pb::settle_command::CheckedExit {
        location: Some(exit.location.into()),
        checked_at: exit.checked_at.0,
        bytes: exit.bytes,
    }
}

fn decode_checked_exit(exit: pb::settle_command::CheckedExit) -> CheckedExit {
    CheckedExit {
        location: exit.location.unwrap_or_default().into(),
        checked_at: Timestamp(exit.checked_at),
        bytes: exit.bytes,
    }
}

pub(in super::super) fn decode_settle(settle: pb::SettleCommand) -> Option<SettleCommand> {
    use pb::settle_command::settlement::Disposition as Proto;
    let disposition = |disposition: Proto| {
        Some(match disposition {
            Proto::Ack(_) => Disposition::Ack,
            Proto::Confirm(_) => Disposition::Confirm,
            Proto::Report(report) => Disposition::Report(FailureReport {
                error: report.error,
                will_retry: report.will_retry,
                exit: report.exit.map(decode_checked_exit),
                expected_attempt: report.expected_attempt,
            }),
            Proto::Resolve(resolve) => {
                let mut all = FailureResolution::ALL.into_iter();
                let resolution = all.find(|known| known.event() as u32 == resolve.event)?;
                Disposition::Resolve(resolution, decode_checked_exit(resolve.exit?))
            }
            Proto::FailingName(failing) => Disposition::FailingName(failing.name),
            Proto::Reviewed(review) => Disposition::Reviewed {
                until: Timestamp(review.until),
                unchecked_until: Timestamp(review.unchecked_until),
            },
            Proto::DismissExpired(total) => Disposition::DismissExpired(total),
            Proto::Fail(fail) => Disposition::Fail {
                delay_ms: fail.delay_ms,
                error: fail.error,
            },
            Proto::Release(release) => Disposition::Release {
                delay_ms: release.delay_ms,
                position: decode_position(release.position)?,
                priority: release.priority.map(Priority),
            },
            Proto::Extend(extend) => Disposition::Extend(Seconds(extend.seconds)),
            Proto::Reject(dead) => Disposition::Reject { error: dead.error },
        })
    };
    let item = |item: pb::settle_command::Settlement| {
        Some(Settlement {
            job: JobId(item.job),
            attempt: item.attempt,
            disposition: disposition(item.disposition?)?,
            response: item.response.map(|response| WorkerResponse {
                status: response.status.and_then(|status| status.try_into().ok()),
                error: response.error,
                full_error: response.full_error,
            }),
        })
    };
    Some(SettleCommand {
        tube: tube_name::decode(&settle.tube)?,
        items: settle.items.into_iter().map(item).collect::<Option<_>>()?,
        receipt_handles: settle.receipt_handles,
    })
}

impl From<&BulkCommand> for pb::BulkCommand {
    fn from(bulk: &BulkCommand) -> Self {
        use pb::bulk_command::{
            Action as Proto, Delete, Move, Phase as ProtoPhase, Redrive, Retry,
        };
        let phase = match bulk.phase {
            None => ProtoPhase::Any,
            Some(Phase::Ready) => ProtoPhase::Ready,
            Some(Phase::Delayed) => ProtoPhase::Delayed,
            Some(Phase::InFlight) => ProtoPhase::InFlight,
            Some(Phase::Dead) => ProtoPhase::Dead,
        };
        Self {
            tube: tube_name::encode(&bulk.tube),
            jobs: bulk.jobs.iter().map(|job| job.0).collect(),
            phase: phase.into(),
            cutoff_job: bulk.cutoff.next_job,
            cutoff_sequence: bulk.cutoff.next_sequence,
            action: Some(match &bulk.action {
                BulkOperation::Delete { include_in_flight } => Proto::Delete(Delete {
                    include_in_flight: *include_in_flight,
                }),
                BulkOperation::Retry => Proto::Retry(Retry {}),
                BulkOperation::Redrive => Proto::Redrive(Redrive {}),
                BulkOperation::Release => Proto::Release(pb::bulk_command::Release {}),
                BulkOperation::Move(target) => Proto::Move(Move {
                    tube: tube_name::encode(target),
                }),
            }),
        }
    }
}

pub(in super::super) fn decode_bulk_command(bulk: pb::BulkCommand) -> Option<BulkCommand> {
    use pb::bulk_command::{Action as Proto, Phase as ProtoPhase};
    Some(BulkCommand {
        tube: tube_name::decode(&bulk.tube)?,
        jobs: bulk.jobs.into_iter().map(JobId).collect(),
        phase: match ProtoPhase::try_from(bulk.phase).ok()? {
            ProtoPhase::Any => None,
            ProtoPhase::Ready => Some(Phase::Ready),
            ProtoPhase::Delayed => Some(Phase::Delayed),
            ProtoPhase::InFlight => Some(Phase::InFlight),
            ProtoPhase::Dead => Some(Phase::Dead),
        },
        cutoff: Cutoff {
            next_job: bulk.cutoff_job,
            next_sequence: bulk.cutoff_sequence,
        },
        action: match bulk.action? {
            Proto::Delete(delete) => BulkOperation::Delete {
                include_in_flight: delete.include_in_flight,
            },
            Proto::Retry(_) => BulkOperation::Retry,
            Proto::Redrive(_) => BulkOperation::Redrive,
            Proto::Release(_) => BulkOperation::Release,
            Proto::Move(target) => BulkOperation::Move(tube_name::decode(&target.tube)?),
        },
    })
}

impl From<&ReplaceDocument> for pb::ReplaceDocument {
    fn from(replace: &ReplaceDocument) -> Self {
        Self {
            kind: encode_document_kind(replace.kind).into(),
            name: replace.name.clone(),
            version: replace.version,
            value: replace.value.clone(),
            send: replace.send.as_ref().map(Into::into),
        }
    }
}

pub(in super::super) fn decode_replace_document(
    replace: pb::ReplaceDocument,
) -> Option<ReplaceDocument> {
    Some(ReplaceDocument {
        kind: decode_document_kind(replace.kind)?,
        name: replace.name,
        version: replace.version,
        value: replace.value,
        send: match replace.send {
            None => None,
            Some(message) => Some(decode_send(message)?),
        },
    })
}
