//! The operations of the model.

use crate::history::{JobStats, Nanos, TubeStats};

/// A request combined with its reply, in the form that the model checks. A `job` is an index into
/// the model's jobs, and a `session` is a connection ID. For `must_take_over`, see
/// [`Run::must_take_over`](crate::Run::must_take_over).
#[derive(Clone, Debug)]
pub(crate) enum ModelOp {
    Put {
        job: usize,
        priority: u32,
        delay: u32,
    },
    /// A successful `reserve` if `in_order` is set. Otherwise a `reserve-job` that succeeded or has
    /// an unknown outcome.
    Reserve {
        job: usize,
        session: u64,
        in_order: bool,
    },
    /// The first attempt of a `reserve-job`, whose reservation the cluster has revoked (design
    /// 7.9). The node has then repeated the command, and replied at `replied_at`. The model allows
    /// one such attempt, because a second revocation needs a second fault during the same command.
    RevokedReserveJob {
        job: usize,
        session: u64,
        replied_at: Nanos,
    },
    /// A `reserve-job` that did not get the job.
    ReserveJobNotFound {
        job: usize,
        session: u64,
        must_take_over: bool,
    },
    Delete {
        job: usize,
        session: u64,
    },
    DeleteNotFound {
        job: usize,
        session: u64,
        must_take_over: bool,
    },
    Release {
        job: usize,
        session: u64,
        priority: u32,
        delay: u32,
    },
    Bury {
        job: usize,
        session: u64,
        priority: u32,
    },
    Touch {
        job: usize,
        session: u64,
    },
    /// A release, bury or touch that got `NOT_FOUND`.
    SettleNotFound {
        job: usize,
        session: u64,
        must_take_over: bool,
    },
    KickJob {
        job: usize,
        succeeded: bool,
    },
    /// A `kick`. `count` is the number in the reply, or `None` if the outcome is unknown.
    Kick {
        bound: u32,
        count: Option<u32>,
    },
    /// A `peek` by job ID.
    Peek {
        job: usize,
        found: bool,
    },
    /// A `peek-ready`, `peek-delayed` or `peek-buried`. `job` is `None` for `NOT_FOUND`.
    PeekHead {
        head: Head,
        job: Option<usize>,
    },
    /// A `stats-job`. `stats` is `None` if the job did not exist.
    StatsJob {
        job: usize,
        stats: Option<JobStats>,
        /// Whether this comes from a node's final state instead of a client's request.
        is_final: bool,
    },
    StatsTube {
        stats: TubeStats,
    },
    /// A reserve whose `TIMED_OUT` reply proves that no job was available.
    TimedOut,
    /// A `pause-tube`. `is_certain` means that it was acknowledged, and that no fault can have
    /// removed the tube and its pause.
    Pause {
        delay: u32,
        is_certain: bool,
    },
}

/// The list of a tube whose first job a peek returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Head {
    Ready,
    Delayed,
    Buried,
}

impl ModelOp {
    /// Returns the index of the job that the operation names or returned, if any.
    pub(crate) fn job(&self) -> Option<usize> {
        match self {
            Self::Put { job, .. }
            | Self::Reserve { job, .. }
            | Self::RevokedReserveJob { job, .. }
            | Self::ReserveJobNotFound { job, .. }
            | Self::DeleteNotFound { job, .. }
            | Self::Delete { job, .. }
            | Self::Release { job, .. }
            | Self::Bury { job, .. }
            | Self::Touch { job, .. }
            | Self::SettleNotFound { job, .. }
            | Self::KickJob { job, .. }
            | Self::Peek { job, .. }
            | Self::StatsJob { job, .. } => Some(*job),
            Self::PeekHead { job, .. } => *job,
            Self::Kick { .. } | Self::StatsTube { .. } | Self::TimedOut | Self::Pause { .. } => {
                None
            }
        }
    }

    /// Whether the operation changes its job in a way that may be observed only much later, for
    /// example in a counter.
    pub(crate) fn has_lasting_effect(&self) -> bool {
        matches!(
            self,
            Self::Release { .. } | Self::Bury { .. } | Self::Reserve { .. } | Self::KickJob { .. }
        )
    }

    /// Whether the operation is a kick, a peek at a list or a `stats-tube`, whose result can depend
    /// on any job of the tube.
    pub(crate) fn depends_on_all_jobs(&self) -> bool {
        matches!(
            self,
            Self::Kick { .. } | Self::PeekHead { .. } | Self::StatsTube { .. }
        )
    }

    /// Whether the operation is a client's read or a reserve that timed out. Final states do not
    /// count.
    pub(crate) fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Peek { .. }
                | Self::PeekHead { .. }
                | Self::StatsJob {
                    is_final: false,
                    ..
                }
                | Self::StatsTube { .. }
                | Self::TimedOut
        )
    }

    /// Whether the operation tried to change a job and got `NOT_FOUND`.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(
            self,
            Self::ReserveJobNotFound { .. }
                | Self::SettleNotFound { .. }
                | Self::DeleteNotFound { .. }
                | Self::KickJob {
                    succeeded: false,
                    ..
                }
        )
    }
}
