use crate::history::{JobStats, TubeStats};

/// What an operation does or sees, as the tube has it. Jobs are named by their place in the tube.
#[derive(Clone, Debug)]
pub(crate) enum ModelOp {
    Put {
        job: usize,
        priority: u32,
        delay: u32,
    },
    /// `RESERVED`: by a reserve if `in_turn`, else by a reserve-job.
    Reserve {
        job: usize,
        session: u64,
        in_order: bool,
    },
    /// A reserve-job that got nothing.
    ReserveJobNotFound {
        job: usize,
    },
    Delete {
        job: usize,
        session: u64,
        succeeded: bool,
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
    },
    KickJob {
        job: usize,
        succeeded: bool,
    },
    /// `count` is `None` if nobody heard it.
    Kick {
        bound: u32,
        count: Option<u32>,
    },
    /// `peek`.
    Peek {
        job: usize,
        found: bool,
    },
    PeekHead {
        head: Head,
        job: Option<usize>,
    },
    StatsJob {
        job: usize,
        stats: Option<JobStats>,
        /// Whether everything was over then.
        is_final: bool,
    },
    StatsTube {
        stats: TubeStats,
    },
    /// `TIMED_OUT`.
    TimedOut,
    /// `firm` if the pause cannot have been lost together with the tube.
    Pause {
        delay: u32,
        is_certain: bool,
    },
}

/// Which end of a tube a peek looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Head {
    Ready,
    Delayed,
    Buried,
}

impl ModelOp {
    /// The job concerned, if it is one.
    pub(crate) fn job(&self) -> Option<usize> {
        match self {
            Self::Put { job, .. }
            | Self::Reserve { job, .. }
            | Self::ReserveJobNotFound { job }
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

    /// Whether it leaves a mark on its job that somebody may see much later.
    pub(crate) fn has_lasting_effect(&self) -> bool {
        matches!(
            self,
            Self::Release { .. } | Self::Bury { .. } | Self::Reserve { .. } | Self::KickJob { .. }
        )
    }

    /// Whether any job of the tube can decide how it goes.
    pub(crate) fn depends_on_all_jobs(&self) -> bool {
        matches!(
            self,
            Self::Kick { .. } | Self::PeekHead { .. } | Self::StatsTube { .. }
        )
    }

    /// Whether it looks at what is there while the run goes on.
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

    /// Whether it was to change something and did not.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(
            self,
            Self::ReserveJobNotFound { .. }
                | Self::SettleNotFound { .. }
                | Self::Delete {
                    succeeded: false,
                    ..
                }
                | Self::KickJob {
                    succeeded: false,
                    ..
                }
        )
    }
}
