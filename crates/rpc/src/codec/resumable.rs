//! Converts the commands and records of resumable sessions to and from protobuf. The decoders
//! return `None` if a required field is missing or unknown.

use trellis_queue::{
    Command, DetachedSession, KeptReservation, LatestReserve, NumberedCommand, ResumableRow,
    ResumeCommand, SessionOwner, WriteReply,
};
use trellis_types::{
    ConnectionId, JobId, ResumeRequest, SessionId, SessionKey, Timestamp, WriteNumber,
};

use super::worker;
use crate::pb::{self, resumable_row};

fn encode_key(SessionKey([high, low]): SessionKey) -> Option<pb::SessionKey> {
    Some(pb::SessionKey { high, low })
}

fn decode_key(key: Option<pb::SessionKey>) -> Option<SessionKey> {
    key.map(|key| SessionKey([key.high, key.low]))
}

pub(super) fn encode_write_number(numbered: &NumberedCommand) -> pb::WriteNumber {
    pb::WriteNumber {
        key: encode_key(numbered.key),
        number: numbered.write.number,
        first_unanswered: numbered.write.first_unanswered,
        time: numbered.write.time.0,
    }
}

pub(super) fn decode_numbered(write: pb::WriteNumber, command: Command) -> Option<Command> {
    Some(Command::Numbered(Box::new(NumberedCommand {
        key: decode_key(write.key)?,
        write: WriteNumber {
            number: write.number,
            first_unanswered: write.first_unanswered,
            time: Timestamp(write.time),
        },
        command,
    })))
}

pub(super) fn encode_resume(resume: &ResumeCommand) -> pb::Resume {
    pb::Resume {
        key: encode_key(resume.key),
        generation: resume.request.generation,
        first_unanswered: resume.request.first_unanswered,
        time: resume.request.time.0,
        has_jobs: resume.request.has_jobs,
        has_hung_up: resume.request.has_hung_up,
        worker: Some(worker::encode(&resume.worker)),
    }
}

pub(super) fn decode_resume(resume: pb::Resume) -> Option<ResumeCommand> {
    Some(ResumeCommand {
        key: decode_key(resume.key)?,
        request: ResumeRequest {
            generation: resume.generation,
            first_unanswered: resume.first_unanswered,
            time: Timestamp(resume.time),
            has_jobs: resume.has_jobs,
            has_hung_up: resume.has_hung_up,
        },
        worker: worker::decode(resume.worker?)?,
    })
}

pub(super) fn encode_row(row: &ResumableRow) -> pb::ResumableRow {
    let encode_reservation = |kept: &KeptReservation| resumable_row::Reservation {
        job: kept.job.0,
        sequence: kept.sequence,
        deadline: kept.deadline.0,
    };
    let encode_reply = |&(number, reply): &(u64, WriteReply)| {
        let (kind, argument) = reply.to_numbers();
        resumable_row::Reply {
            number,
            kind,
            argument,
        }
    };
    let owner = match &row.owner {
        SessionOwner::Attached(session) => resumable_row::Owner::Attached((*session).into()),
        SessionOwner::Detached(detached) => {
            resumable_row::Owner::Detached(resumable_row::Detached {
                expires_at: detached.expires_at.0,
                kept_until: detached.kept_until.0,
                is_lost: detached.is_lost,
                reservations: detached
                    .reservations
                    .iter()
                    .map(encode_reservation)
                    .collect(),
            })
        }
    };
    pb::ResumableRow {
        key: encode_key(row.key),
        generation: row.generation,
        first_own_sequence: row.first_own_sequence,
        owner: Some(owner),
        replies: row.replies.iter().map(encode_reply).collect(),
        reserve: row.reserve.map(|reserve| resumable_row::Reserve {
            number: reserve.number,
            from_sequence: reserve.from_sequence,
        }),
    }
}

pub(super) fn decode_row(row: pb::ResumableRow) -> Option<ResumableRow> {
    let decode_reservation = |kept: &resumable_row::Reservation| KeptReservation {
        job: JobId(kept.job),
        sequence: kept.sequence,
        deadline: Timestamp(kept.deadline),
    };
    let decode_reply = |reply: &resumable_row::Reply| {
        let decoded = WriteReply::from_numbers(reply.kind, reply.argument)?;
        Some((reply.number, decoded))
    };
    let owner = match row.owner? {
        resumable_row::Owner::Attached(session) => SessionOwner::Attached(SessionId {
            incarnation: session.incarnation?.into(),
            connection: ConnectionId(session.connection),
        }),
        resumable_row::Owner::Detached(detached) => SessionOwner::Detached(DetachedSession {
            expires_at: Timestamp(detached.expires_at),
            kept_until: Timestamp(detached.kept_until),
            is_lost: detached.is_lost,
            reservations: detached
                .reservations
                .iter()
                .map(decode_reservation)
                .collect(),
        }),
    };
    Some(ResumableRow {
        key: decode_key(row.key)?,
        generation: row.generation,
        first_own_sequence: row.first_own_sequence,
        owner,
        replies: row
            .replies
            .iter()
            .map(decode_reply)
            .collect::<Option<_>>()?,
        reserve: row.reserve.map(|reserve| LatestReserve {
            number: reserve.number,
            from_sequence: reserve.from_sequence,
        }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_round_trips_with_every_kind_of_reply() {
        let replies =
            (1..).map_while(|kind| Some((u64::from(kind), WriteReply::from_numbers(kind, 7)?)));
        let detached = DetachedSession {
            expires_at: Timestamp(1),
            kept_until: Timestamp(2),
            is_lost: true,
            reservations: vec![KeptReservation {
                job: JobId(3),
                sequence: 4,
                deadline: Timestamp(5),
            }],
        };
        for owner in [
            SessionOwner::Attached(SessionId::ORPHAN),
            SessionOwner::Detached(detached),
        ] {
            let row = ResumableRow {
                key: SessionKey([6, 7]),
                generation: 8,
                first_own_sequence: 11,
                owner,
                replies: replies.clone().collect(),
                reserve: Some(LatestReserve {
                    number: 9,
                    from_sequence: 10,
                }),
            };
            assert_eq!(decode_row(encode_row(&row)), Some(row));
        }
    }
}
