//! Converts the messages of group sessions to and from protobuf. A beanstalkd command is embedded
//! in its usual text form. Decoding returns `None` for a message that this version does not
//! understand.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use trellis_api::permissions::Permissions;
use trellis_queue::{JobView, ServerView, TubeView};
use trellis_rpc::pb::{self, group_event, group_request, session_reply as wire};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{DecodeStep, Decoder, ProtocolError, client::encode_request};

use crate::{
    ClientRights, CloseReason, Counters, PinnedBody, Reservation, RoutedRequest, ServerStats,
    SessionReply, SessionRequest, TubeRefChange, TubeStats,
    router::{GroupEvent, GroupRequest, GroupSessionEnd, JobAvailability},
    time,
};

/// The replies that carry no data. Their indexes are part of the wire format and must not change.
const PLAIN_REPLIES: [fn() -> SessionReply; 15] = [
    || SessionReply::InternalError,
    || SessionReply::DeadlineSoon,
    || SessionReply::TimedOut,
    || SessionReply::Deleted,
    || SessionReply::Released,
    || SessionReply::Buried,
    || SessionReply::Touched,
    || SessionReply::KickedJob,
    || SessionReply::Paused,
    || SessionReply::NotFound,
    || SessionReply::OutOfMemory,
    || SessionReply::Draining,
    || SessionReply::WrongGroup,
    || SessionReply::NotIgnored,
    || SessionReply::Invalid(ProtocolError::UnknownCommand),
];
const INSERTED: u32 = 100;
const USING: u32 = 101;
const RESERVED: u32 = 102;
const FOUND: u32 = 103;
const KICKED: u32 = 104;
const TUBES: u32 = 105;
const JOB_STATS: u32 = 106;
const TUBE_STATS: u32 = 107;
const SERVER_STATS: u32 = 108;

const JOB_STATES: [&str; 4] = ["ready", "delayed", "reserved", "buried"];

/// The indexes are part of the wire format and must not change.
const CLOSE_REASONS: [CloseReason; 5] = [
    CloseReason::OutcomeUnknown,
    CloseReason::Quit,
    CloseReason::HalfClosed,
    CloseReason::Fenced,
    CloseReason::Drained,
];

fn encode_tube(tube: &TubeName) -> Bytes {
    Bytes::copy_from_slice(tube.as_str().as_bytes())
}

fn decode_tube(raw: &[u8]) -> Option<TubeName> {
    TubeName::parse(raw).ok()
}

fn decode_tubes(list: &[Bytes]) -> Option<Vec<TubeName>> {
    list.iter().map(|raw| decode_tube(raw)).collect()
}

pub(super) fn encode_group_request(request: GroupRequest) -> pb::GroupRequest {
    use group_request::Kind as Wire;
    let request = match request {
        GroupRequest::Requests(requests) => Wire::Requests(group_request::Requests {
            requests: requests.into_iter().map(encode_session_request).collect(),
        }),
        GroupRequest::Poll {
            number,
            tubes,
            long_poll,
            reserved_job,
        } => Wire::Poll(group_request::Poll {
            number,
            tubes: tubes.iter().map(encode_tube).collect(),
            long_poll,
            reserved_job: reserved_job.map(|job| job.0),
        }),
        GroupRequest::CancelPoll => Wire::CancelPoll(true),
        GroupRequest::EndWait => Wire::EndWait(true),
        GroupRequest::HalfClose => Wire::HalfClose(true),
        GroupRequest::Rights(rights) => Wire::Rights(group_request::Rights {
            name: rights.name.clone(),
            origin: rights.origin.clone(),
            // No beanstalkd command needs `convert`.
            permissions: rights.permissions.split_convert().0.names(),
        }),
    };
    pb::GroupRequest {
        kind: Some(request),
    }
}

fn encode_session_request(session_request: SessionRequest) -> group_request::SessionRequest {
    let mut buffer = BytesMut::new();
    let mut wire = group_request::SessionRequest::default();
    match &session_request {
        SessionRequest::Beanstalk(command) => encode_request(command, &mut buffer),
        SessionRequest::Routed(routed) => {
            encode_request(&routed.request, &mut buffer);
            wire.used = encode_tube(&routed.used);
            wire.watched = routed.watched.iter().map(encode_tube).collect();
        }
        SessionRequest::TubeRef(tube_ref) => {
            wire.tube_ref = Some(group_request::TubeRef {
                tube: encode_tube(&tube_ref.tube),
                is_watch: tube_ref.is_watch,
                is_add: tube_ref.is_add,
            });
        }
        // These are never sent to another group.
        SessionRequest::Command(_)
        | SessionRequest::Numbered(..)
        | SessionRequest::Invalid { .. } => {}
    }
    wire.request = buffer.freeze();
    wire
}

pub(super) fn decode_group_request(request: pb::GroupRequest) -> Option<GroupRequest> {
    use group_request::Kind as Wire;
    Some(match request.kind? {
        Wire::Requests(requests) => {
            let requests = requests.requests.into_iter().map(decode_session_request);
            GroupRequest::Requests(requests.collect::<Option<_>>()?)
        }
        Wire::Poll(poll) => GroupRequest::Poll {
            number: poll.number,
            tubes: decode_tubes(&poll.tubes)?,
            long_poll: poll.long_poll,
            reserved_job: poll.reserved_job.map(JobId),
        },
        Wire::CancelPoll(_) => GroupRequest::CancelPoll,
        Wire::EndWait(_) => GroupRequest::EndWait,
        Wire::HalfClose(_) => GroupRequest::HalfClose,
        Wire::Rights(rights) => GroupRequest::Rights(Arc::new(ClientRights {
            name: rights.name,
            origin: rights.origin,
            // An empty list, or one that this release cannot read, grants nothing.
            permissions: Permissions::parse(&rights.permissions).unwrap_or_default(),
        })),
    })
}

fn decode_session_request(encoded: group_request::SessionRequest) -> Option<SessionRequest> {
    if let Some(tube_ref) = encoded.tube_ref {
        return Some(SessionRequest::TubeRef(Box::new(TubeRefChange {
            tube: decode_tube(&tube_ref.tube)?,
            is_watch: tube_ref.is_watch,
            is_add: tube_ref.is_add,
        })));
    }
    let mut decoder = Decoder::new(u32::MAX);
    decoder.feed(&encoded.request);
    let DecodeStep::Request(request) = decoder.step() else {
        return None;
    };
    if encoded.used.is_empty() {
        return Some(SessionRequest::Beanstalk(request));
    }
    Some(SessionRequest::Routed(Box::new(RoutedRequest {
        request,
        used: decode_tube(&encoded.used)?,
        watched: decode_tubes(&encoded.watched)?,
    })))
}

/// Encodes an event. This blocks if a body has to be read from disk.
pub(super) fn encode_group_event(event: GroupEvent) -> pb::GroupEvent {
    use group_event::Kind as Wire;
    let event = match event {
        GroupEvent::Replies(replies, routing_version) => Wire::Replies(group_event::Replies {
            replies: replies.into_iter().map(encode_reply).collect(),
            routing_version,
        }),
        GroupEvent::PollResult(number, availability) => {
            let values = availability.unwrap_or_default();
            Wire::PollResult(group_event::PollResult {
                number,
                unconfirmed: availability.is_none(),
                priority: values.ready.map(|(priority, _)| priority.0),
                age_ms: values.ready.map_or(0, |(_, age)| age),
                has_reservations: values.has_reservations,
                deadline_soon: values.deadline_soon,
                refuses_reserves: values.refuses_reserves,
                has_lost_job: values.has_lost_job,
                routing_version: values.version,
            })
        }
        GroupEvent::Ended(end) => {
            let index = CLOSE_REASONS
                .iter()
                .position(|reason| GroupSessionEnd::Closed(*reason) == end);
            Wire::Closed(
                index
                    .and_then(|index| u32::try_from(index).ok())
                    .unwrap_or(0),
            )
        }
    };
    pb::GroupEvent { kind: Some(event) }
}

pub(super) fn decode_group_event(event: pb::GroupEvent) -> Option<GroupEvent> {
    use group_event::Kind as Wire;
    Some(match event.kind? {
        Wire::Replies(replies) => {
            // `collect` would reuse the larger allocation of the messages, and keep it until the
            // client's router has run.
            let mut decoded = Vec::with_capacity(replies.replies.len());
            decoded.extend(replies.replies.into_iter().map(decode_reply));
            GroupEvent::Replies(decoded, replies.routing_version)
        }
        Wire::PollResult(result) => {
            let availability = JobAvailability {
                ready: result
                    .priority
                    .map(|priority| (Priority(priority), result.age_ms)),
                has_reservations: result.has_reservations,
                deadline_soon: result.deadline_soon,
                refuses_reserves: result.refuses_reserves,
                has_lost_job: result.has_lost_job,
                version: result.routing_version,
            };
            GroupEvent::PollResult(result.number, (!result.unconfirmed).then_some(availability))
        }
        Wire::Closed(reason) => {
            let reason = usize::try_from(reason)
                .ok()
                .and_then(|reason| CLOSE_REASONS.get(reason));
            GroupEvent::Ended(GroupSessionEnd::Closed(
                *reason.unwrap_or(&CloseReason::OutcomeUnknown),
            ))
        }
    })
}

#[deny(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]
fn encode_reply(reply: SessionReply) -> pb::SessionReply {
    let code = |code| pb::SessionReply {
        code,
        ..pb::SessionReply::default()
    };
    let with_job = |kind, job: JobId, body: &PinnedBody| match body.read() {
        Ok(body) => pb::SessionReply {
            number: job.0,
            body,
            ..code(kind)
        },
        // Report an internal error, as a frontend does when it cannot read a body.
        Err(_) => code(0),
    };
    match reply {
        SessionReply::Inserted(job) => pb::SessionReply {
            number: job.0,
            ..code(INSERTED)
        },
        SessionReply::Using(tube) => pb::SessionReply {
            tubes: vec![encode_tube(&tube)],
            ..code(USING)
        },
        SessionReply::Reserved {
            job,
            body,
            reservation,
        } => {
            let encoded = with_job(RESERVED, job, &body);
            pb::SessionReply {
                time_left_ms: reservation.time_left(time::now()).map(time::millis),
                ..encoded
            }
        }
        SessionReply::Found { job, body } => with_job(FOUND, job, &body),
        SessionReply::Kicked(count) => pb::SessionReply {
            number: count.into(),
            ..code(KICKED)
        },
        SessionReply::Tubes(tubes) => pb::SessionReply {
            tubes: tubes.iter().map(encode_tube).collect(),
            ..code(TUBES)
        },
        SessionReply::JobStats(view) => pb::SessionReply {
            job_stats: Some(Box::new(encode_job_stats(&view))),
            ..code(JOB_STATS)
        },
        SessionReply::TubeStats(stats) => pb::SessionReply {
            tube_stats: Some(Box::new(encode_tube_stats(&stats))),
            ..code(TUBE_STATS)
        },
        SessionReply::ServerStats(stats) => pb::SessionReply {
            server_stats: Some(Box::new(encode_server_stats(*stats))),
            ..code(SERVER_STATS)
        },
        // These codes are the indexes in `PLAIN_REPLIES`.
        SessionReply::InternalError => code(0),
        SessionReply::DeadlineSoon => code(1),
        SessionReply::TimedOut => code(2),
        SessionReply::Deleted => code(3),
        SessionReply::Released => code(4),
        SessionReply::Buried => code(5),
        SessionReply::Touched => code(6),
        SessionReply::KickedJob => code(7),
        SessionReply::Paused => code(8),
        SessionReply::NotFound => code(9),
        SessionReply::OutOfMemory | SessionReply::Invalid(ProtocolError::OutOfMemory) => code(10),
        SessionReply::Draining | SessionReply::Invalid(ProtocolError::Draining) => code(11),
        SessionReply::WrongGroup => code(12),
        SessionReply::NotIgnored => code(13),
        SessionReply::Invalid(ProtocolError::UnknownCommand) => code(14),
        // These never answer a request of another group.
        SessionReply::Watching(_)
        | SessionReply::Managed(_)
        | SessionReply::Pulled(_)
        | SessionReply::Invalid(_)
        | SessionReply::Resumed(_)
        | SessionReply::NotResumed(_) => code(0),
    }
}

/// Decodes a reply. An unknown one becomes an internal error, because dropping it would match later
/// replies to the wrong requests.
fn decode_reply(reply: pb::SessionReply) -> SessionReply {
    let job = JobId(reply.number);
    let body = PinnedBody::from_bytes(reply.body);
    let decoded = match reply.code {
        INSERTED => Some(SessionReply::Inserted(job)),
        USING => reply
            .tubes
            .first()
            .and_then(|raw| decode_tube(raw))
            .map(SessionReply::Using),
        RESERVED => {
            let left = reply.time_left_ms.map(Duration::from_millis);
            let deadline = left.and_then(|left| time::now().checked_add(left));
            let reservation = deadline.map(Reservation::until).unwrap_or_default();
            Some(SessionReply::Reserved {
                job,
                body,
                reservation,
            })
        }
        FOUND => Some(SessionReply::Found { job, body }),
        KICKED => u32::try_from(reply.number).ok().map(SessionReply::Kicked),
        TUBES => decode_tubes(&reply.tubes).map(SessionReply::Tubes),
        JOB_STATS => reply.job_stats.and_then(|stats| decode_job_stats(*stats)),
        TUBE_STATS => reply.tube_stats.and_then(|stats| decode_tube_stats(*stats)),
        SERVER_STATS => reply.server_stats.map(|stats| decode_server_stats(*stats)),
        code => usize::try_from(code)
            .ok()
            .and_then(|code| PLAIN_REPLIES.get(code))
            .map(|code| code()),
    };
    decoded.unwrap_or(SessionReply::InternalError)
}

fn encode_job_stats(view: &JobView) -> wire::JobStats {
    let index = JOB_STATES.iter().position(|index| *index == view.state);
    wire::JobStats {
        id: view.id.0,
        tube: encode_tube(&view.tube),
        state: index
            .and_then(|index| u32::try_from(index).ok())
            .unwrap_or(0),
        numbers: vec![
            view.priority.0.into(),
            view.age_seconds,
            view.delay.0.into(),
            view.ttr.0.into(),
            view.time_left_seconds,
            view.reserves.into(),
            view.timeouts.into(),
            view.releases.into(),
            view.buries.into(),
            view.kicks.into(),
            view.body_bytes.into(),
            view.body_crc.into(),
        ],
    }
}

fn decode_job_stats(stats: wire::JobStats) -> Option<SessionReply> {
    let numbers: [u64; 12] = stats.numbers.try_into().ok()?;
    let [
        priority,
        age,
        delay,
        ttr,
        time_left,
        reserves,
        timeouts,
        releases,
        buries,
        kicks,
        bytes,
        crc,
    ] = numbers;
    let to_u32 = |number| u32::try_from(number).unwrap_or(u32::MAX);
    Some(SessionReply::JobStats(Box::new(JobView {
        id: JobId(stats.id),
        tube: decode_tube(&stats.tube)?,
        state: JOB_STATES.get(usize::try_from(stats.state).ok()?)?,
        holder: None,
        priority: Priority(to_u32(priority)),
        age_seconds: age,
        delay: Seconds(to_u32(delay)),
        ttr: Seconds(to_u32(ttr)),
        time_left_seconds: time_left,
        reserves: to_u32(reserves),
        timeouts: to_u32(timeouts),
        releases: to_u32(releases),
        buries: to_u32(buries),
        kicks: to_u32(kicks),
        body_bytes: to_u32(bytes),
        body_crc: to_u32(crc),
    })))
}

fn encode_tube_stats(stats: &TubeStats) -> wire::TubeStats {
    let view = &stats.view;
    wire::TubeStats {
        name: encode_tube(&view.name),
        numbers: vec![
            view.urgent,
            view.ready,
            view.reserved,
            view.delayed,
            view.buried,
            view.total_jobs,
            view.waiting,
            view.deletes,
            view.pauses,
            view.pause.0.into(),
            view.pause_left_seconds,
            stats.using,
            stats.watching,
        ],
    }
}

fn decode_tube_stats(stats: wire::TubeStats) -> Option<SessionReply> {
    let numbers: [u64; 13] = stats.numbers.try_into().ok()?;
    let [
        urgent,
        ready,
        reserved,
        delayed,
        buried,
        total_jobs,
        waiting,
        deletes,
        pauses,
        pause,
        pause_left,
        using,
        watching,
    ] = numbers;
    Some(SessionReply::TubeStats(Box::new(TubeStats {
        view: TubeView {
            name: decode_tube(&stats.name)?,
            urgent,
            ready,
            reserved,
            delayed,
            buried,
            total_jobs,
            waiting,
            deletes,
            pauses,
            pause: Seconds(u32::try_from(pause).unwrap_or(u32::MAX)),
            pause_left_seconds: pause_left,
        },
        using,
        watching,
    })))
}

fn encode_server_stats(stats: ServerStats) -> wire::ServerStats {
    let view = stats.view;
    wire::ServerStats {
        numbers: vec![
            view.urgent,
            view.ready,
            view.reserved,
            view.delayed,
            view.buried,
            view.job_bytes,
            view.job_timeouts,
            view.total_jobs,
            view.tubes,
            view.waiting,
        ],
        puts_refused: view.puts_refused,
        feature_level: view.feature_level,
        counters: Some(stats.counters.to_census_reply((0, 0))),
        members: stats.members,
        unresponsive: stats.silent,
        clusters: stats.clusters,
    }
}

fn decode_server_stats(stats: wire::ServerStats) -> SessionReply {
    let mut numbers = stats.numbers.into_iter();
    let mut next = || numbers.next().unwrap_or_default();
    let view = ServerView {
        urgent: next(),
        ready: next(),
        reserved: next(),
        delayed: next(),
        buried: next(),
        job_bytes: next(),
        job_timeouts: next(),
        total_jobs: next(),
        tubes: next(),
        waiting: next(),
        puts_refused: stats.puts_refused,
        feature_level: stats.feature_level,
    };
    SessionReply::ServerStats(Box::new(ServerStats {
        view,
        counters: Counters::from(&stats.counters.unwrap_or_default()),
        members: stats.members,
        silent: stats.unresponsive,
        clusters: stats.clusters,
        // These values describe the client's own node, so they do not cross the link.
        body_bytes_max: 0,
        draining: false,
        uptime_seconds: 0,
        node: String::new(),
        leader: None,
        silent_groups: None,
    }))
}

#[cfg(test)]
mod tests;
