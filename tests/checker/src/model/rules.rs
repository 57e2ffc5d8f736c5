use crate::Invariant;

/// One thing that the model insists on. When a history has no order, the rule whose dropping gives
/// it one names what was broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// Looks are of the present.
    FreshReads,
    /// What `stats-job` counts is what happened.
    JobCounters,
    /// Only the holder settles a job.
    HolderOnly,
    /// A hold lasts its TTR; dropped, half of it will do.
    TtrNotEarly,
    /// A hold does not last longer than its TTR.
    TtrNotLate,
    /// A delay is waited for.
    DelayNotEarly,
    /// A delay ends.
    DelayNotLate,
    /// A held job is not given to anybody else.
    SingleReservation,
    /// A hold lasts at all.
    ReservationLasts,
    /// Refusals are of the present.
    FreshNotFound,
    /// What is gone stays away.
    StaysDeleted,
    /// What is there stays there.
    NoLoss,
    /// The first by (priority, id) is delivered.
    DeliveryOrder,
    /// `TIMED_OUT` means that nothing is ready.
    EmptyOnTimeout,
    /// `peek-ready` and the like show the first.
    PeekOrder,
    /// A paused tube delivers nothing.
    Pauses,
    /// `stats-tube` counts what is there.
    TubeCounters,
}

impl Rule {
    /// For one job, in the order in which they are dropped.
    pub(crate) const JOB_RULES: [Self; 12] = [
        Self::JobCounters,
        Self::DelayNotEarly,
        Self::DelayNotLate,
        Self::TtrNotEarly,
        Self::TtrNotLate,
        Self::FreshReads,
        Self::HolderOnly,
        Self::SingleReservation,
        Self::ReservationLasts,
        Self::FreshNotFound,
        Self::StaysDeleted,
        Self::NoLoss,
    ];

    /// For a tube whose jobs are sound one by one.
    pub(crate) const TUBE_RULES: [Self; 5] = [
        Self::PeekOrder,
        Self::TubeCounters,
        Self::EmptyOnTimeout,
        Self::DeliveryOrder,
        Self::Pauses,
    ];

    /// What is broken if this rule is.
    pub(crate) fn invariant(self) -> Invariant {
        match self {
            Self::FreshReads | Self::FreshNotFound | Self::PeekOrder | Self::EmptyOnTimeout => {
                Invariant::I17
            }
            Self::JobCounters | Self::TubeCounters => Invariant::I10,
            Self::HolderOnly => Invariant::I4,
            Self::TtrNotEarly | Self::TtrNotLate | Self::ReservationLasts => Invariant::I5,
            Self::DelayNotEarly | Self::DelayNotLate => Invariant::I9,
            Self::SingleReservation => Invariant::I3,
            Self::StaysDeleted => Invariant::I2,
            Self::NoLoss => Invariant::I1,
            Self::DeliveryOrder | Self::Pauses => Invariant::I8,
        }
    }

    /// What happened then, in words.
    pub(crate) fn violation_text(self) -> &'static str {
        match self {
            Self::FreshReads => "an answer shows a state that was over, or never was",
            Self::JobCounters => "stats-job counts something else than what happened",
            Self::HolderOnly => "somebody changed it who no longer held it",
            Self::TtrNotEarly => "its hold ended before the TTR had run out",
            Self::TtrNotLate => "its hold outlived the TTR",
            Self::DelayNotEarly => "it matured before its delay was over",
            Self::DelayNotLate => "it was still delayed after its delay was over",
            Self::ReservationLasts => {
                "its hold ended although its holder was alive and the TTR had not run out"
            }
            Self::FreshNotFound => "somebody was refused what a job in that state allows",
            Self::SingleReservation => "two held it at the same time",
            Self::StaysDeleted => "it came back after it had been deleted",
            Self::NoLoss => "it is gone, and nobody deleted it",
            Self::DeliveryOrder => "a worse job was delivered while a better one was ready",
            Self::EmptyOnTimeout => "somebody was told that nothing is ready while something was",
            Self::PeekOrder => "a peek shows a job that was not the first",
            Self::Pauses => "a paused tube delivered",
            Self::TubeCounters => "stats-tube counts something else than what is there",
        }
    }
}

/// The rules that are in force.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules(u32);

impl Rules {
    /// All of them.
    pub(crate) const ALL: Self = Self(u32::MAX);

    /// Without one.
    pub(crate) fn without(self, rule: Rule) -> Self {
        Self(self.0 & !(1 << rule as u32))
    }

    /// Whether a rule is in force.
    pub(crate) fn contains(self, rule: Rule) -> bool {
        self.0 & (1 << rule as u32) != 0
    }
}
