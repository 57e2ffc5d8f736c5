//! Converts the rows of the state machine to and from protobuf, the form in which they are stored
//! and backed up.

use prost::Message;
use trellis_queue::{
    BlockedReserveRow, IncarnationRow, JobRow, JobState, MetaRow, RetentionPause, Row, TubeId,
    TubeRow, WorkerRow,
};
use trellis_types::{
    ConnectionId, Epoch, IncarnationId, JobId, NodeId, Priority, Seconds, SessionId, Timestamp,
    TubeName,
};

use super::{RowError, decode_routing_table, history, managed, resumable, tube_name, worker};
use crate::pb::{self, job_row::State, row::Row as Proto};

pub fn encode_row(row: &Row) -> Vec<u8> {
    to_proto(row).encode_to_vec()
}

/// Appends the encoding of `row` to `out`.
pub fn append_row(row: &Row, out: &mut Vec<u8>) {
    let message = to_proto(row);
    out.reserve(message.encoded_len());
    message.encode_raw(out);
}

fn to_proto(row: &Row) -> pb::Row {
    let row = match row {
        Row::Meta(row) => Proto::Meta(encode_meta(row)),
        Row::Tube(row) => Proto::Tube(encode_tube(row)),
        Row::Job(row) => Proto::Job(encode_job(row)),
        Row::Incarnation(row) => Proto::Incarnation(pb::IncarnationRow {
            node: row.node.0,
            highest_epoch: row.highest_epoch.0,
            open: row.open,
            last_seq: row.last_seq,
            suspended: row.suspended,
            lagging: row.lagging,
            lag_ms: row.lag_ms,
        }),
        Row::BlockedReserve(row) => Proto::BlockedReserve(pb::BlockedReserveRow {
            session: Some(row.session.into()),
            sequence: row.sequence,
            tubes: row.tubes.iter().map(tube_name::encode).collect(),
            timeout_at: row.timeout_at.map(|until| until.0),
            pull: row.pull.as_ref().map(pb::PullOptions::from),
        }),
        Row::Queue(row) => Proto::Queue((&**row).into()),
        Row::Counters(row) => Proto::Counters((&**row).into()),
        Row::TimeSeries(row) => Proto::TimeSeries((&**row).into()),
        Row::Attributes(row) => Proto::Attributes((&**row).into()),
        Row::MessageGroup(row) => Proto::MessageGroup((&**row).into()),
        Row::DedupRecord(row) => Proto::DedupRecord((&**row).into()),
        Row::Document(row) => Proto::Document((&**row).into()),
        Row::HistorySegment(row) => Proto::HistorySegment((&**row).into()),
        Row::Worker(row) => Proto::Worker(pb::WorkerRow {
            session: Some(row.session.into()),
            worker: Some(worker::encode(&row.worker)),
        }),
        Row::Resumable(row) => Proto::Resumable(resumable::encode_row(row)),
        Row::Routing(table) => Proto::Routing((&**table).into()),
    };
    pb::Row { row: Some(row) }
}

/// Decodes a row. An error means that the row is corrupt or was written by a newer binary.
pub fn decode_row(raw: &[u8]) -> Result<Row, RowError> {
    let row = pb::Row::decode(raw).map_err(|error| RowError(error.to_string()))?;
    Ok(match row.row.ok_or_else(|| missing("kind"))? {
        Proto::Meta(row) => Row::Meta(MetaRow {
            now: Timestamp(row.now),
            next_job: row.next_job,
            next_tube: row.next_tube,
            next_sequence: row.next_sequence,
            total_jobs: row.total_jobs,
            job_timeouts: row.job_timeouts,
            puts_refused: row.puts_refused,
            jobs_max: row.jobs_max,
            job_bytes_max: row.job_bytes_max,
            tubes_max: row.tubes_max,
            watch_names_max: row.watch_names_max,
            feature_level: row.feature_level,
            retired: row.retired.into_iter().map(NodeId).collect(),
            fault_sequence: row.fault_sequence,
            health_confirmed: Timestamp(row.health_confirmed),
            first_level_3_job: row.first_level_3_job,
            history_bytes_max: row.history_bytes_max,
            history_cluster_id: row.history_cluster_id,
            default_messages_max: row.default_messages_max,
            outage_end: Timestamp(row.outage_end),
            replaced_clusters: row.replaced_clusters.into_iter().map(Into::into).collect(),
            retention_pauses: (row.retention_pauses.iter())
                .map(|pause| RetentionPause {
                    from: Timestamp(pause.from),
                    until: Timestamp(pause.until),
                })
                .collect(),
        }),
        Proto::Tube(row) => Row::Tube(TubeRow {
            id: TubeId(row.id),
            name: decode_tube_name(&row.name)?,
            references: row
                .references
                .into_iter()
                .map(IncarnationId::from)
                .collect(),
            pause: Seconds(row.pause),
            pause_until: Timestamp(row.pause_until),
            total_jobs: row.total_jobs,
            deletes: row.deletes,
            pauses: row.pauses,
        }),
        Proto::Job(row) => Row::Job(decode_job(row)?),
        Proto::Incarnation(row) => Row::Incarnation(IncarnationRow {
            node: NodeId(row.node),
            highest_epoch: Epoch(row.highest_epoch),
            open: row.open,
            last_seq: row.last_seq,
            suspended: row.suspended,
            lagging: row.lagging,
            lag_ms: row.lag_ms,
        }),
        Proto::BlockedReserve(row) => Row::BlockedReserve(BlockedReserveRow {
            session: decode_session(row.session)?,
            sequence: row.sequence,
            tubes: row
                .tubes
                .iter()
                .map(|tube| decode_tube_name(tube))
                .collect::<Result<_, _>>()?,
            timeout_at: row.timeout_at.map(Timestamp),
            pull: row.pull.map(managed::decode_pull_options),
        }),
        Proto::Queue(row) => Row::Queue(Box::new(require_known(managed::decode_queue_row(row))?)),
        Proto::Counters(row) => Row::Counters(Box::new(managed::decode_counters_row(&row))),
        Proto::TimeSeries(row) => Row::TimeSeries(Box::new(require_known(
            managed::decode_time_series_row(&row),
        )?)),
        Proto::Attributes(row) => Row::Attributes(Box::new(require_known(
            managed::decode_attributes_row(row),
        )?)),
        Proto::MessageGroup(row) => {
            Row::MessageGroup(Box::new(managed::decode_message_group_row(row)))
        }
        Proto::DedupRecord(row) => Row::DedupRecord(Box::new(managed::decode_dedup_row(&row))),
        Proto::Document(row) => {
            Row::Document(Box::new(require_known(managed::decode_document_row(row))?))
        }
        Proto::HistorySegment(row) => {
            Row::HistorySegment(Box::new(history::decode_segment_row(&row)))
        }
        Proto::Worker(row) => Row::Worker(WorkerRow {
            session: decode_session(row.session)?,
            worker: require_known(row.worker.and_then(worker::decode))?,
        }),
        Proto::Resumable(row) => {
            Row::Resumable(Box::new(require_known(resumable::decode_row(row))?))
        }
        Proto::Routing(table) => {
            Row::Routing(Box::new(require_known(decode_routing_table(table))?))
        }
    })
}

fn encode_meta(row: &MetaRow) -> pb::MetaRow {
    pb::MetaRow {
        now: row.now.0,
        next_job: row.next_job,
        next_tube: row.next_tube,
        next_sequence: row.next_sequence,
        total_jobs: row.total_jobs,
        job_timeouts: row.job_timeouts,
        puts_refused: row.puts_refused,
        jobs_max: row.jobs_max,
        job_bytes_max: row.job_bytes_max,
        tubes_max: row.tubes_max,
        watch_names_max: row.watch_names_max,
        feature_level: row.feature_level,
        retired: row.retired.iter().map(|node| node.0).collect(),
        fault_sequence: row.fault_sequence,
        health_confirmed: row.health_confirmed.0,
        history_bytes_max: row.history_bytes_max,
        history_cluster_id: row.history_cluster_id,
        default_messages_max: row.default_messages_max,
        outage_end: row.outage_end.0,
        first_level_3_job: row.first_level_3_job,
        replaced_clusters: row
            .replaced_clusters
            .iter()
            .copied()
            .map(Into::into)
            .collect(),
        retention_pauses: (row.retention_pauses.iter())
            .map(|pause| pb::RetentionPause {
                from: pause.from.0,
                until: pause.until.0,
            })
            .collect(),
    }
}

fn encode_tube(row: &TubeRow) -> pb::TubeRow {
    pb::TubeRow {
        id: row.id.0,
        name: tube_name::encode(&row.name),
        references: row
            .references
            .iter()
            .map(|incarnation| (*incarnation).into())
            .collect(),
        pause: row.pause.0,
        pause_until: row.pause_until.0,
        total_jobs: row.total_jobs,
        deletes: row.deletes,
        pauses: row.pauses,
    }
}

fn encode_job(row: &JobRow) -> pb::JobRow {
    let state = match row.state {
        JobState::Ready => State::Ready(pb::job_row::Ready {}),
        JobState::Delayed { until } => State::Delayed(pb::job_row::Delayed { until: until.0 }),
        JobState::Reserved {
            holder,
            deadline,
            sequence,
            reserved_at,
            initial_ttr,
            grace_s,
            is_taken_over,
            is_lost,
        } => State::Reserved(pb::job_row::Reserved {
            holder: Some(holder.into()),
            deadline: deadline.0,
            sequence,
            reserved_at: reserved_at.0,
            initial_ttr: initial_ttr.0,
            grace_s: grace_s.into(),
            is_taken_over,
            is_lost,
        }),
        JobState::Buried { sequence } => State::Buried(pb::job_row::Buried { sequence }),
    };
    pb::JobRow {
        id: row.id.0,
        order: row.order,
        tube: row.tube.0,
        priority: row.priority.0,
        delay: row.delay.0,
        ttr: row.ttr.0,
        created: row.created.0,
        state: Some(state),
        ready_since: row.ready_since.0,
        reserves: row.reserves,
        timeouts: row.timeouts,
        releases: row.releases,
        buries: row.buries,
        kicks: row.kicks,
        body_bytes: row.body_bytes,
        body_crc: row.body_crc,
        trailer_bytes: row.trailer_bytes,
        undelivered: row.undelivered,
        worker: row.worker.as_deref().map(worker::encode),
    }
}

fn decode_job(row: pb::JobRow) -> Result<JobRow, RowError> {
    let state = match row.state.ok_or_else(|| missing("state of a job"))? {
        State::Ready(_) => JobState::Ready,
        State::Delayed(delayed) => JobState::Delayed {
            until: Timestamp(delayed.until),
        },
        State::Reserved(reserved) => JobState::Reserved {
            holder: decode_session(reserved.holder)?,
            deadline: Timestamp(reserved.deadline),
            sequence: reserved.sequence,
            reserved_at: Timestamp(reserved.reserved_at),
            initial_ttr: Seconds(reserved.initial_ttr),
            grace_s: u8::try_from(reserved.grace_s).unwrap_or(u8::MAX),
            is_taken_over: reserved.is_taken_over,
            is_lost: reserved.is_lost,
        },
        State::Buried(buried) => JobState::Buried {
            sequence: buried.sequence,
        },
    };
    Ok(JobRow {
        id: JobId(row.id),
        order: row.order,
        tube: TubeId(row.tube),
        priority: Priority(row.priority),
        delay: Seconds(row.delay),
        ttr: Seconds(row.ttr),
        created: Timestamp(row.created),
        state,
        ready_since: Timestamp(row.ready_since),
        reserves: row.reserves,
        timeouts: row.timeouts,
        releases: row.releases,
        buries: row.buries,
        kicks: row.kicks,
        body_bytes: row.body_bytes,
        body_crc: row.body_crc,
        trailer_bytes: row.trailer_bytes,
        undelivered: row.undelivered,
        worker: row.worker.and_then(worker::decode),
    })
}

/// Decodes a stored tube name. Unlike [`tube_name::decode`], this reports why a name is invalid.
fn decode_tube_name(raw: &[u8]) -> Result<TubeName, RowError> {
    TubeName::parse(raw).map_err(|error| RowError(error.to_string()))
}

fn require_known<T>(value: Option<T>) -> Result<T, RowError> {
    value.ok_or_else(|| RowError("unknown enum value".to_owned()))
}

fn missing(field: &str) -> RowError {
    RowError(format!("missing {field}"))
}

fn decode_session(session: Option<pb::SessionId>) -> Result<SessionId, RowError> {
    let session = session.ok_or_else(|| missing("session"))?;
    let incarnation = session
        .incarnation
        .ok_or_else(|| missing("incarnation of a session"))?;
    Ok(SessionId {
        incarnation: incarnation.into(),
        connection: ConnectionId(session.connection),
    })
}

impl From<SessionId> for pb::SessionId {
    fn from(session: SessionId) -> Self {
        Self {
            incarnation: Some(session.incarnation.into()),
            connection: session.connection.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::routing::tests::sample_table;

    fn sample_session() -> SessionId {
        SessionId {
            incarnation: IncarnationId {
                node: NodeId(1 << 63),
                epoch: Epoch(2),
            },
            connection: ConnectionId(3),
        }
    }

    fn sample_job(state: JobState) -> Row {
        Row::Job(JobRow {
            id: JobId(1),
            order: 2,
            tube: TubeId(3),
            priority: Priority(4),
            delay: Seconds(5),
            ttr: Seconds(6),
            created: Timestamp(7),
            state,
            ready_since: Timestamp(16),
            reserves: 8,
            undelivered: 15,
            timeouts: 9,
            releases: 10,
            buries: 11,
            kicks: 12,
            body_bytes: 13,
            body_crc: 14,
            trailer_bytes: 5,
            worker: Some(trellis_queue::WorkerInfo::from_address(
                trellis_queue::Protocol::Http,
                "10.0.0.1".to_owned(),
            )),
        })
    }

    #[test]
    fn every_row_round_trips() {
        let default = TubeName::default_tube();
        for row in [
            Row::Meta(MetaRow::default()),
            Row::Meta(MetaRow {
                now: Timestamp(1),
                next_job: 2,
                next_tube: 3,
                next_sequence: 4,
                total_jobs: 5,
                job_timeouts: 6,
                puts_refused: true,
                jobs_max: 7,
                job_bytes_max: 8,
                tubes_max: 9,
                watch_names_max: 10,
                feature_level: 11,
                retired: vec![NodeId(12), NodeId(u64::MAX)],
                fault_sequence: 0,
                first_level_3_job: 0,
                history_bytes_max: Some(0),
                history_cluster_id: 18,
                default_messages_max: 21,
                outage_end: Timestamp(22),
                replaced_clusters: vec![trellis_queue::ReplacedCluster {
                    group: trellis_types::GroupId(21),
                    cluster_id: [22, 23],
                }],
                retention_pauses: vec![RetentionPause {
                    from: Timestamp(19),
                    until: Timestamp(20),
                }],
                health_confirmed: Timestamp(0),
            }),
            Row::Tube(TubeRow {
                id: TubeId(1),
                name: default.clone(),
                references: vec![sample_session().incarnation],
                pause: Seconds(2),
                pause_until: Timestamp(3),
                total_jobs: 4,
                deletes: 5,
                pauses: 6,
            }),
            sample_job(JobState::Ready),
            sample_job(JobState::Delayed {
                until: Timestamp(0),
            }),
            sample_job(JobState::Reserved {
                holder: sample_session(),
                deadline: Timestamp(1),
                sequence: 2,
                reserved_at: Timestamp(3),
                initial_ttr: Seconds(0),
                grace_s: 60,
                is_taken_over: true,
                is_lost: true,
            }),
            sample_job(JobState::Buried { sequence: 0 }),
            Row::Incarnation(IncarnationRow {
                node: NodeId(1),
                highest_epoch: Epoch(2),
                open: true,
                last_seq: 3,
                suspended: true,
                lagging: true,
                lag_ms: 500,
            }),
            Row::BlockedReserve(BlockedReserveRow {
                session: sample_session(),
                sequence: 1,
                tubes: vec![default.clone()],
                timeout_at: None,
                pull: None,
            }),
            Row::BlockedReserve(BlockedReserveRow {
                session: sample_session(),
                sequence: 1,
                tubes: vec![default.clone(), default],
                timeout_at: Some(Timestamp(0)),
                pull: None,
            }),
            Row::Routing(Box::new(sample_table())),
        ] {
            assert_eq!(decode_row(&encode_row(&row)), Ok(row));
        }
    }

    #[test]
    fn invalid_bytes_are_rejected() {
        for raw in [&b""[..], b"\xff\xff", b"\x1a\x00"] {
            assert!(decode_row(raw).is_err(), "{raw:?} was accepted as a row");
        }
    }
}
