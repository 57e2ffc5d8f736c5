use trellis_queue::managed::{
    Act, Action, Before, Dedup, DropQueue, End, Imported, ImportedDeath, Message, Phase, Pull,
    Purge, ReplaceDocument, Request, Send, SetQueue, Settle, Settling, WebhookResponse,
};
use trellis_types::{JobId, Priority, Seconds};

use super::{
    hash, kind, kind_of, labels, mode, mode_of, name, name_bytes, order, order_of, pairs, policy,
    row::{reason, reason_of},
    words,
};
use crate::{pb, queue::worker};

impl From<&SetQueue> for pb::SetQueue {
    fn from(set: &SetQueue) -> Self {
        Self {
            tube: name_bytes(&set.tube),
            version: set.version,
            policy: Some((&set.policy).into()),
            salt: set.salt,
            notes: set.notes.clone(),
        }
    }
}

pub(in super::super) fn set_queue(set: pb::SetQueue) -> Option<SetQueue> {
    Some(SetQueue {
        tube: name(&set.tube)?,
        version: set.version,
        policy: policy(set.policy?)?,
        salt: set.salt,
        notes: set.notes,
    })
}

impl From<&DropQueue> for pb::DropQueue {
    fn from(drop: &DropQueue) -> Self {
        Self {
            tube: name_bytes(&drop.tube),
            version: drop.version,
            purge: drop
                .purge
                .map(|Purge { arrivals }| pb::drop_queue::Purge { arrivals }),
        }
    }
}

pub(in super::super) fn drop_queue(drop: pb::DropQueue) -> Option<DropQueue> {
    Some(DropQueue {
        tube: name(&drop.tube)?,
        version: drop.version,
        purge: drop
            .purge
            .map(|pb::drop_queue::Purge { arrivals }| Purge { arrivals }),
    })
}

impl From<Request> for pb::Request {
    fn from(request: Request) -> Self {
        Self {
            hash: Some(hash(request.hash)),
            scoped: request.scoped.map(hash),
            fingerprint: request.fingerprint,
        }
    }
}

fn request(request: Option<pb::Request>) -> Option<Request> {
    let request = request?;
    Some(Request {
        hash: words(&request.hash.unwrap_or_default()),
        scoped: request.scoped.as_ref().map(words),
        fingerprint: request.fingerprint,
    })
}

impl From<&Send> for pb::SendMessages {
    fn from(send: &Send) -> Self {
        Self {
            tube: name_bytes(&send.tube),
            request: send.request.map(Into::into),
            messages: send.messages.iter().map(new_message).collect(),
        }
    }
}

fn new_message(message: &Message) -> pb::send_messages::NewMessage {
    pb::send_messages::NewMessage {
        body: message.body.clone(),
        priority: message.priority.0,
        delay_ms: message.delay_ms,
        trailer_bytes: message.trailer_bytes,
        in_turn: message.in_turn,
        ttr: message.ttr.map(|ttr| ttr.0),
        order: order(message.order).into(),
        key: message.key.clone(),
        labels: labels(&message.labels),
        imported: message.imported.as_deref().map(Into::into),
        dedup: message.dedup.map(|dedup| pb::send_messages::Dedup {
            hash: Some(hash(dedup.hash)),
            mode: mode(dedup.mode).into(),
            window_ms: dedup.window_ms,
        }),
    }
}

pub(in super::super) fn send(send: pb::SendMessages) -> Option<Send> {
    let message = |message: pb::send_messages::NewMessage| {
        Some(Message {
            body: message.body,
            priority: Priority(message.priority),
            delay_ms: message.delay_ms,
            trailer_bytes: message.trailer_bytes,
            in_turn: message.in_turn,
            ttr: message.ttr.map(Seconds),
            order: order_of(message.order)?,
            key: message.key,
            labels: pairs(message.labels),
            imported: match message.imported {
                None => None,
                Some(state) => Some(Box::new(imported(state)?)),
            },
            dedup: match message.dedup {
                None => None,
                Some(dedup) => Some(Dedup {
                    hash: words(&dedup.hash.unwrap_or_default()),
                    mode: mode_of(dedup.mode)?,
                    window_ms: dedup.window_ms,
                }),
            },
        })
    };
    // Collecting into an `Option` loses the length, and these elements are expensive to move.
    let mut messages = Vec::with_capacity(send.messages.len());
    for new in send.messages {
        messages.push(message(new)?);
    }
    Some(Send {
        tube: name(&send.tube)?,
        request: request(send.request),
        messages,
    })
}

impl From<&Imported> for pb::send_messages::Imported {
    fn from(state: &Imported) -> Self {
        Self {
            failures: state.failures,
            error: state.error.clone(),
            attempts: state.attempts,
            buried: state.buried,
            timeout: state.timeout.map(|timeout| timeout.0),
            death: state
                .death
                .as_ref()
                .map(|death| pb::send_messages::ImportedDeath {
                    queue: name_bytes(&death.queue),
                    reason: reason(death.reason).into(),
                    age_ms: death.age_ms,
                    failures: death.failures,
                }),
        }
    }
}

fn imported(state: pb::send_messages::Imported) -> Option<Imported> {
    Some(Imported {
        failures: state.failures,
        error: state.error,
        attempts: state.attempts,
        buried: state.buried,
        timeout: state.timeout.map(Seconds),
        death: match state.death {
            None => None,
            Some(death) => Some(ImportedDeath {
                queue: name(&death.queue)?,
                reason: reason_of(death.reason)?,
                age_ms: death.age_ms,
                failures: death.failures,
            }),
        },
    })
}

impl From<&Pull> for pb::PullMessages {
    fn from(pull: &Pull) -> Self {
        Self {
            tube: name_bytes(&pull.tube),
            max: pull.max,
            bytes_max: pull.bytes_max,
            timeout: pull.timeout.map(|timeout| timeout.0),
            wait: pull.wait.map(|wait| wait.0),
            lease: pull.lease,
            runs: pull.runs,
            request: pull.request.map(Into::into),
            only: pull.only.map(|job| job.0),
            worker: pull.worker.as_deref().map(worker::encode),
        }
    }
}

pub(in super::super) fn pull(pull: pb::PullMessages) -> Option<Pull> {
    Some(Pull {
        tube: name(&pull.tube)?,
        max: pull.max,
        bytes_max: pull.bytes_max,
        timeout: pull.timeout.map(Seconds),
        wait: pull.wait.map(Seconds),
        lease: pull.lease,
        runs: pull.runs,
        request: request(pull.request),
        only: pull.only.map(JobId),
        worker: pull.worker.and_then(worker::decode),
    })
}

impl From<&Settle> for pb::SettleMessages {
    fn from(settle: &Settle) -> Self {
        let item = |item: &Settling| pb::settle_messages::Settling {
            job: item.job.0,
            attempt: item.attempt,
            end: Some(end(&item.end)),
            response: item
                .response
                .as_ref()
                .map(|it| pb::settle_messages::WebhookResponse {
                    status: it.status.map(u32::from),
                    error: it.error.clone(),
                }),
        };
        Self {
            tube: name_bytes(&settle.tube),
            items: settle.items.iter().map(item).collect(),
        }
    }
}

fn end(end: &End) -> pb::settle_messages::settling::End {
    use pb::settle_messages::{Dead, Done, Extend, Fail, Release, settling::End as Wire};
    match end {
        End::Done => Wire::Done(Done {}),
        End::Fail { delay_ms, error } => Wire::Fail(Fail {
            delay_ms: *delay_ms,
            error: error.clone(),
        }),
        End::Release {
            delay_ms,
            order: place,
            priority,
        } => Wire::Release(Release {
            delay_ms: *delay_ms,
            order: order(*place).into(),
            priority: priority.map(|priority| priority.0),
        }),
        End::Extend(timeout) => Wire::Extend(Extend { seconds: timeout.0 }),
        End::Dead { error } => Wire::Dead(Dead {
            error: error.clone(),
        }),
    }
}

pub(in super::super) fn settle(settle: pb::SettleMessages) -> Option<Settle> {
    use pb::settle_messages::settling::End as Wire;
    let end = |end: Wire| {
        Some(match end {
            Wire::Done(_) => End::Done,
            Wire::Fail(fail) => End::Fail {
                delay_ms: fail.delay_ms,
                error: fail.error,
            },
            Wire::Release(release) => End::Release {
                delay_ms: release.delay_ms,
                order: order_of(release.order)?,
                priority: release.priority.map(Priority),
            },
            Wire::Extend(extend) => End::Extend(Seconds(extend.seconds)),
            Wire::Dead(dead) => End::Dead { error: dead.error },
        })
    };
    let item = |item: pb::settle_messages::Settling| {
        Some(Settling {
            job: JobId(item.job),
            attempt: item.attempt,
            end: end(item.end?)?,
            response: item.response.map(|it| WebhookResponse {
                status: it.status.and_then(|status| status.try_into().ok()),
                error: it.error,
            }),
        })
    };
    Some(Settle {
        tube: name(&settle.tube)?,
        items: settle.items.into_iter().map(item).collect::<Option<_>>()?,
    })
}

impl From<&Act> for pb::ActOnMessages {
    fn from(act: &Act) -> Self {
        use pb::act_on_messages::{
            Action as Wire, Delete, Move, Phase as WirePhase, Redrive, Retry,
        };
        let phase = match act.phase {
            None => WirePhase::Any,
            Some(Phase::Ready) => WirePhase::Ready,
            Some(Phase::Delayed) => WirePhase::Delayed,
            Some(Phase::InFlight) => WirePhase::InFlight,
            Some(Phase::Dead) => WirePhase::Dead,
        };
        Self {
            tube: name_bytes(&act.tube),
            jobs: act.jobs.iter().map(|job| job.0).collect(),
            phase: phase.into(),
            before_job: act.before.job,
            before_sequence: act.before.sequence,
            action: Some(match &act.action {
                Action::Delete { held } => Wire::Delete(Delete { held: *held }),
                Action::Retry => Wire::Retry(Retry {}),
                Action::Redrive => Wire::Redrive(Redrive {}),
                Action::Move(target) => Wire::Move(Move {
                    tube: name_bytes(target),
                }),
            }),
        }
    }
}

pub(in super::super) fn act(act: pb::ActOnMessages) -> Option<Act> {
    use pb::act_on_messages::{Action as Wire, Phase as WirePhase};
    Some(Act {
        tube: name(&act.tube)?,
        jobs: act.jobs.into_iter().map(JobId).collect(),
        phase: match WirePhase::try_from(act.phase).ok()? {
            WirePhase::Any => None,
            WirePhase::Ready => Some(Phase::Ready),
            WirePhase::Delayed => Some(Phase::Delayed),
            WirePhase::InFlight => Some(Phase::InFlight),
            WirePhase::Dead => Some(Phase::Dead),
        },
        before: Before {
            job: act.before_job,
            sequence: act.before_sequence,
        },
        action: match act.action? {
            Wire::Delete(delete) => Action::Delete { held: delete.held },
            Wire::Retry(_) => Action::Retry,
            Wire::Redrive(_) => Action::Redrive,
            Wire::Move(target) => Action::Move(name(&target.tube)?),
        },
    })
}

impl From<&ReplaceDocument> for pb::ReplaceDocument {
    fn from(replace: &ReplaceDocument) -> Self {
        Self {
            kind: kind(replace.kind).into(),
            name: replace.name.clone(),
            version: replace.version,
            value: replace.value.clone(),
            send: replace.send.as_ref().map(Into::into),
        }
    }
}

pub(in super::super) fn replace_document(replace: pb::ReplaceDocument) -> Option<ReplaceDocument> {
    Some(ReplaceDocument {
        kind: kind_of(replace.kind)?,
        name: replace.name,
        version: replace.version,
        value: replace.value,
        send: match replace.send {
            None => None,
            Some(message) => Some(send(message)?),
        },
    })
}
