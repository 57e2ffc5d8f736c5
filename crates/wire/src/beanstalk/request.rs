//! The commands of the beanstalkd protocol.

use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, TubeName};

use super::StatsCounter;

/// A syntactically valid command from a client (protocol 5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// `put <pri> <delay> <ttr> <bytes>` and its body (protocol 5.1).
    Put {
        /// Jobs with lower values are reserved first.
        priority: Priority,
        /// The time until the job becomes ready; 0 makes it ready at once.
        delay: Seconds,
        /// Time to run: how long a worker may keep the job reserved. A value of 0 stays 0 here; the
        /// state machine changes it to 1.
        ttr: Seconds,
        body: Bytes,
    },
    /// `use <tube>` (protocol 5.2).
    Use(TubeName),
    /// `watch <tube>` (protocol 5.9).
    Watch(TubeName),
    /// `ignore <tube>` (protocol 5.9).
    Ignore(TubeName),
    /// `reserve` (protocol 5.3), which waits indefinitely.
    Reserve,
    /// `reserve-with-timeout <seconds>` (protocol 5.3). The timeout ranges from 0 to 2^31-1.
    ReserveWithTimeout(Seconds),
    /// `reserve-job <id>` (protocol 5.4).
    ReserveJob(JobId),
    /// `delete <id>` (protocol 5.5).
    Delete(JobId),
    /// `release <id> <pri> <delay>` (protocol 5.6).
    Release {
        job: JobId,
        /// The job's new priority.
        priority: Priority,
        /// The time until the job becomes ready again.
        delay: Seconds,
    },
    /// `bury <id> <pri>` (protocol 5.7).
    Bury {
        job: JobId,
        /// The job's new priority.
        priority: Priority,
    },
    /// `touch <id>` (protocol 5.8).
    Touch(JobId),
    /// `kick <bound>` (protocol 5.11). The bound is parsed as leniently as in beanstalkd (protocol
    /// 2.4).
    Kick {
        /// The maximum number of jobs to kick.
        bound: u32,
    },
    /// `kick-job <id>` (protocol 5.12).
    KickJob(JobId),
    /// `peek <id>` (protocol 5.10).
    Peek(JobId),
    /// `peek-ready` (protocol 5.10).
    PeekReady,
    /// `peek-delayed` (protocol 5.10).
    PeekDelayed,
    /// `peek-buried` (protocol 5.10).
    PeekBuried,
    /// `stats-job <id>` (protocol 5.14).
    StatsJob(JobId),
    /// `stats-tube <tube>` (protocol 5.14).
    StatsTube(TubeName),
    /// `stats` (protocol 5.14).
    Stats,
    /// `list-tubes` (protocol 5.15).
    ListTubes,
    /// `list-tubes-watched` (protocol 5.15).
    ListTubesWatched,
    /// `list-tube-used` (protocol 5.15).
    ListTubeUsed,
    /// `pause-tube <tube> <delay>` (protocol 5.13).
    PauseTube {
        tube: TubeName,
        /// The length of the pause; 0 ends a pause in progress.
        delay: Seconds,
    },
    /// `quit` (protocol 5.16), which closes the connection without a reply.
    Quit,
}

impl Request {
    /// Returns the `stats` counter that this request increments, whatever its outcome.
    /// `reserve-job`, `kick-job` and `quit` have none (protocol 4.5).
    pub const fn stats_counter(&self) -> Option<StatsCounter> {
        Some(match self {
            Self::Put { .. } => StatsCounter::Put,
            Self::Use(_) => StatsCounter::Use,
            Self::Watch(_) => StatsCounter::Watch,
            Self::Ignore(_) => StatsCounter::Ignore,
            Self::Reserve => StatsCounter::Reserve,
            Self::ReserveWithTimeout(_) => StatsCounter::ReserveWithTimeout,
            Self::Delete(_) => StatsCounter::Delete,
            Self::Release { .. } => StatsCounter::Release,
            Self::Bury { .. } => StatsCounter::Bury,
            Self::Touch(_) => StatsCounter::Touch,
            Self::Kick { .. } => StatsCounter::Kick,
            Self::Peek(_) => StatsCounter::Peek,
            Self::PeekReady => StatsCounter::PeekReady,
            Self::PeekDelayed => StatsCounter::PeekDelayed,
            Self::PeekBuried => StatsCounter::PeekBuried,
            Self::StatsJob(_) => StatsCounter::StatsJob,
            Self::StatsTube(_) => StatsCounter::StatsTube,
            Self::Stats => StatsCounter::Stats,
            Self::ListTubes => StatsCounter::ListTubes,
            Self::ListTubesWatched => StatsCounter::ListTubesWatched,
            Self::ListTubeUsed => StatsCounter::ListTubeUsed,
            Self::PauseTube { .. } => StatsCounter::PauseTube,
            Self::ReserveJob(_) | Self::KickJob(_) | Self::Quit => return None,
        })
    }
}
