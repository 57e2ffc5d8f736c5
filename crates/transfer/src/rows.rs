//! Converts between the job rows of the state machine and the record headers of beanstalkd's
//! binlog.

use trellis_queue::{JobRow, JobState, TubeId};
use trellis_types::{JobId, Seconds, Timestamp};
use trellis_wire::binlog::{Header, State};

const NANOS_PER_MS: u64 = 1_000_000;
const NANOS_PER_SECOND: u64 = 1_000 * NANOS_PER_MS;

/// A cluster time and the corresponding wall-clock time, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockPair {
    pub cluster: Timestamp,
    pub wall: u64,
}

impl ClockPair {
    /// Converts a cluster time to milliseconds since 1970.
    pub(crate) fn wall_ms(self, at: Timestamp) -> u64 {
        self.wall_ns(at) / NANOS_PER_MS
    }

    fn wall_ns(self, at: Timestamp) -> u64 {
        let since = at.ms_since(self.cluster);
        let before = self.cluster.ms_since(at);
        let ms = self.wall.saturating_add(since).saturating_sub(before);
        ms.saturating_mul(NANOS_PER_MS)
    }
}

/// Converts a job row to a binlog header. A reserved job becomes ready, as it does when beanstalkd
/// restarts.
pub(crate) fn to_binlog_header(job: &JobRow, clock: ClockPair) -> Header {
    // The pattern has no `..`, so that a new field is a compile error until it is handled here.
    let JobRow {
        id,
        priority,
        delay,
        ttr,
        created,
        state,
        reserves,
        undelivered,
        timeouts,
        releases,
        buries,
        kicks,
        body_bytes,
        trailer_bytes,
        // A binlog job header lacks these fields, so the backup's reader stores them separately.
        order: _,
        tube: _,
        body_crc: _,
        // The time that the job has spent ready restarts from zero in the target.
        ready_since: _,
        // Reservations are not copied.
        worker: _,
    } = *job;
    let (state, deadline_ns) = match state {
        JobState::Ready | JobState::Reserved { .. } => (State::Ready, 0),
        JobState::Delayed { until } => (State::Delayed, clock.wall_ns(until)),
        JobState::Buried { .. } => (State::Buried, 0),
    };
    Header {
        job: id,
        priority,
        delay_ns: u64::from(delay.0) * NANOS_PER_SECOND,
        ttr_ns: u64::from(ttr.0.max(1)) * NANOS_PER_SECOND,
        body_bytes: body_bytes.saturating_sub(trailer_bytes),
        // The binlog reader does not accept a creation time of zero.
        created_ns: clock.wall_ns(created).max(1),
        deadline_ns,
        reserves: reserves.saturating_sub(undelivered),
        timeouts,
        releases,
        buries,
        kicks,
        state,
    }
}

/// The fields of a job row that do not come from the binlog header.
pub(crate) struct JobRowExtras {
    pub id: JobId,
    pub tube: TubeId,
    /// The job's position in the order of burial, if it is buried.
    pub sequence: u64,
    pub body_crc: u32,
}

/// Converts a binlog header to a job row, for a cluster whose time equals Unix time and is
/// currently `now`.
pub(crate) fn to_job_row(header: &Header, extras: &JobRowExtras, now: Timestamp) -> JobRow {
    let seconds = |ns: u64| Seconds(u32::try_from(ns / NANOS_PER_SECOND).unwrap_or(u32::MAX));
    let until = Timestamp(header.deadline_ns.div_ceil(NANOS_PER_MS));
    JobRow {
        worker: None,
        id: extras.id,
        order: extras.id.0,
        tube: extras.tube,
        priority: header.priority,
        delay: seconds(header.delay_ns),
        ttr: seconds(header.ttr_ns),
        created: Timestamp(header.created_ns / NANOS_PER_MS).min(now),
        state: match header.state {
            State::Buried => JobState::Buried {
                sequence: extras.sequence,
            },
            State::Delayed if until > now => JobState::Delayed { until },
            State::Delayed | State::Ready | State::Deleted => JobState::Ready,
        },
        ready_since: Timestamp(0),
        reserves: header.reserves,
        undelivered: 0,
        timeouts: header.timeouts,
        releases: header.releases,
        buries: header.buries,
        kicks: header.kicks,
        body_bytes: header.body_bytes,
        body_crc: extras.body_crc,
        trailer_bytes: 0,
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::Priority;

    use super::*;

    #[test]
    fn a_job_survives_a_round_trip_between_header_and_row() {
        let now = Timestamp(1_700_000_000_000);
        let extras = JobRowExtras {
            id: JobId(7),
            tube: TubeId(3),
            sequence: 9,
            body_crc: 42,
        };
        for state in [State::Ready, State::Buried, State::Delayed] {
            let deadline = match state {
                State::Delayed => (now.0 + 90_000) * NANOS_PER_MS,
                _ => 0,
            };
            let header = Header {
                job: JobId(7),
                priority: Priority(5),
                delay_ns: 100 * NANOS_PER_SECOND,
                ttr_ns: 60 * NANOS_PER_SECOND,
                body_bytes: 4,
                created_ns: (now.0 - 10_000) * NANOS_PER_MS,
                deadline_ns: deadline,
                reserves: 1,
                timeouts: 2,
                releases: 3,
                buries: 4,
                kicks: 5,
                state,
            };
            let row = to_job_row(&header, &extras, now);
            let same = ClockPair {
                cluster: now,
                wall: now.0,
            };
            assert_eq!(to_binlog_header(&row, same), header);
            // If the wall clock is ahead of cluster time, the header's times shift by the
            // difference.
            let ahead = ClockPair {
                cluster: now,
                wall: now.0 + 500,
            };
            let shifted = to_binlog_header(&row, ahead);
            assert_eq!(shifted.created_ns, header.created_ns + 500 * NANOS_PER_MS);
        }
    }
}
