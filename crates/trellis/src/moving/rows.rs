//! Jobs of a cluster's state as beanstalkd's log has them, and back. What both know stays as it is.

use trellis_queue::{JobRow, JobState, TubeId};
use trellis_types::{JobId, Seconds, Timestamp};
use trellis_wire::binlog::{Header, State};

const MS: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MS;

/// A moment of cluster time, and the wall clock at that moment, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock {
    pub cluster: Timestamp,
    pub wall: u64,
}

impl Clock {
    /// A cluster time in milliseconds since 1970.
    pub(super) fn wall_ms(self, at: Timestamp) -> u64 {
        self.wall_ns(at) / MS
    }

    fn wall_ns(self, at: Timestamp) -> u64 {
        let since = at.ms_since(self.cluster);
        let before = self.cluster.ms_since(at);
        let ms = self.wall.saturating_add(since).saturating_sub(before);
        ms.saturating_mul(MS)
    }
}

/// As a restarted beanstalkd would have it: what was reserved is ready.
pub(super) fn header_of(job: &JobRow, clock: Clock) -> Header {
    let (state, deadline_ns) = match job.state {
        JobState::Ready | JobState::Reserved { .. } => (State::Ready, 0),
        JobState::Delayed { until } => (State::Delayed, clock.wall_ns(until)),
        JobState::Buried { .. } => (State::Buried, 0),
    };
    Header {
        job: job.id,
        priority: job.priority,
        delay_ns: u64::from(job.delay.0) * SECOND,
        ttr_ns: u64::from(job.ttr.0.max(1)) * SECOND,
        body_bytes: job.body_bytes.saturating_sub(job.trailer_bytes),
        // No job is of 1970.
        created_ns: clock.wall_ns(job.created).max(1),
        deadline_ns,
        reserves: job.reserves.saturating_sub(job.unseen),
        timeouts: job.timeouts,
        releases: job.releases,
        buries: job.buries,
        kicks: job.kicks,
        state,
    }
}

/// What a job needs besides its header to stand in a cluster's state.
pub(super) struct Stand {
    pub id: JobId,
    pub tube: TubeId,
    /// Orders burials.
    pub sequence: u64,
    pub body_crc: u32,
}

/// As a cluster whose time is `now`, in milliseconds since 1970, would have it.
pub(super) fn row_of(header: &Header, stand: &Stand, now: Timestamp) -> JobRow {
    let seconds = |ns: u64| Seconds(u32::try_from(ns / SECOND).unwrap_or(u32::MAX));
    let until = Timestamp(header.deadline_ns.div_ceil(MS));
    JobRow {
        worker: None,
        id: stand.id,
        order: stand.id.0,
        tube: stand.tube,
        priority: header.priority,
        delay: seconds(header.delay_ns),
        ttr: seconds(header.ttr_ns),
        created: Timestamp(header.created_ns / MS).min(now),
        state: match header.state {
            State::Buried => JobState::Buried {
                sequence: stand.sequence,
            },
            State::Delayed if until > now => JobState::Delayed { until },
            State::Delayed | State::Ready | State::Deleted => JobState::Ready,
        },
        reserves: header.reserves,
        unseen: 0,
        timeouts: header.timeouts,
        releases: header.releases,
        buries: header.buries,
        kicks: header.kicks,
        body_bytes: header.body_bytes,
        body_crc: stand.body_crc,
        trailer_bytes: 0,
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::Priority;

    use super::*;

    #[test]
    fn a_job_comes_back_as_it_was_whatever_the_clocks_say() {
        let now = Timestamp(1_700_000_000_000);
        let stand = Stand {
            id: JobId(7),
            tube: TubeId(3),
            sequence: 9,
            body_crc: 42,
        };
        for state in [State::Ready, State::Buried, State::Delayed] {
            let deadline = match state {
                State::Delayed => (now.0 + 90_000) * MS,
                _ => 0,
            };
            let header = Header {
                job: JobId(7),
                priority: Priority(5),
                delay_ns: 100 * SECOND,
                ttr_ns: 60 * SECOND,
                body_bytes: 4,
                created_ns: (now.0 - 10_000) * MS,
                deadline_ns: deadline,
                reserves: 1,
                timeouts: 2,
                releases: 3,
                buries: 4,
                kicks: 5,
                state,
            };
            let row = row_of(&header, &stand, now);
            let same = Clock {
                cluster: now,
                wall: now.0,
            };
            assert_eq!(header_of(&row, same), header);
            // A cluster's time may be any other, as long as the wall clock beside it is known.
            let ahead = Clock {
                cluster: now,
                wall: now.0 + 500,
            };
            let moved = header_of(&row, ahead);
            assert_eq!(moved.created_ns, header.created_ns + 500 * MS);
        }
    }
}
