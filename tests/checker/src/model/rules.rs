//! The rules of the model, and the invariant that each one enforces.

use crate::Invariant;

/// One constraint of the model. If a history has no valid order, the rule whose removal allows one
/// identifies the violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A read returns the current state.
    FreshReads,
    /// The counters of `stats-job` match the job's operations.
    JobCounters,
    /// Only the holder of a reservation can settle or touch the job.
    HolderOnly,
    /// A reservation lasts for its whole TTR. Without this rule, half of the TTR is enough.
    TtrNotEarly,
    /// A reservation does not outlast its TTR.
    TtrNotLate,
    /// A delayed job does not become ready before its delay has elapsed.
    DelayNotEarly,
    /// A delayed job becomes ready once its delay has elapsed.
    DelayNotLate,
    /// A reserved job is not delivered to another client.
    SingleReservation,
    /// A reservation has a minimum duration. Without this rule, it may end at any time.
    ReservationLasts,
    /// A reservation whose session the cluster has ended lasts for the rest of the node lease.
    OrphanLasts,
    /// A claim takes over the reservation of a session that has ended.
    OrphanClaimable,
    /// A `NOT_FOUND` reply to a write reflects the current state.
    FreshNotFound,
    /// A deleted job does not reappear.
    StaysDeleted,
    /// A job exists until it is deleted.
    NoLoss,
    /// A reserve gets the ready job with the smallest (priority, ID).
    DeliveryOrder,
    /// `TIMED_OUT` means that no job is ready, or that the tube is paused.
    EmptyOnTimeout,
    /// `peek-ready` and `peek-buried` return the first job of their list, and a peek at a list
    /// returns `NOT_FOUND` only if it is empty.
    PeekOrder,
    /// A paused tube delivers no job to a reserve.
    Pauses,
    /// The counters of `stats-tube` match the tube's jobs.
    TubeCounters,
}

impl Rule {
    /// The rules to disable, one at a time and in this order, to diagnose a job that is not
    /// linearizable.
    pub(crate) const JOB_RULES: [Self; 14] = [
        Self::JobCounters,
        Self::OrphanLasts,
        Self::OrphanClaimable,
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

    /// The rules to disable, one at a time and in this order, to diagnose a tube that is not
    /// linearizable although its jobs are.
    pub(crate) const TUBE_RULES: [Self; 5] = [
        Self::PeekOrder,
        Self::TubeCounters,
        Self::EmptyOnTimeout,
        Self::DeliveryOrder,
        Self::Pauses,
    ];

    /// Returns the invariant that a violation of this rule is reported under.
    pub(crate) fn invariant(self) -> Invariant {
        match self {
            Self::FreshReads | Self::FreshNotFound | Self::PeekOrder | Self::EmptyOnTimeout => {
                Invariant::I17
            }
            Self::JobCounters | Self::TubeCounters => Invariant::I10,
            Self::HolderOnly => Invariant::I4,
            Self::OrphanLasts | Self::OrphanClaimable => Invariant::I24,
            Self::TtrNotEarly | Self::TtrNotLate | Self::ReservationLasts => Invariant::I5,
            Self::DelayNotEarly | Self::DelayNotLate => Invariant::I9,
            Self::SingleReservation => Invariant::I3,
            Self::StaysDeleted => Invariant::I2,
            Self::NoLoss => Invariant::I1,
            Self::DeliveryOrder | Self::Pauses => Invariant::I8,
        }
    }

    /// Describes a violation of this rule, for a finding.
    pub(crate) fn violation_text(self) -> &'static str {
        match self {
            Self::FreshReads => "a reply shows a stale or impossible state",
            Self::JobCounters => "the stats-job counters do not match the job's history",
            Self::HolderOnly => "a client changed it after losing its reservation",
            Self::TtrNotEarly => "its reservation ended before the TTR expired",
            Self::TtrNotLate => "its reservation outlived the TTR",
            Self::DelayNotEarly => "it became ready before its delay expired",
            Self::DelayNotLate => "it was still delayed after its delay expired",
            Self::ReservationLasts => {
                "its reservation ended although its holder was alive and the TTR had not expired"
            }
            Self::OrphanLasts => {
                "its holder's node failed, and the reservation did not last for the node lease"
            }
            Self::OrphanClaimable => {
                "its holder's session had ended, but another could not take over"
            }
            Self::FreshNotFound => "a command was refused although the job's state allows it",
            Self::SingleReservation => "two clients held it at the same time",
            Self::StaysDeleted => "it came back after it had been deleted",
            Self::NoLoss => "it disappeared without being deleted",
            Self::DeliveryOrder => "a job was delivered while one ahead of it was ready",
            Self::EmptyOnTimeout => "a client was told that no job was ready while one was",
            Self::PeekOrder => "a peek shows a job that was not the first",
            Self::Pauses => "a paused tube delivered a job",
            Self::TubeCounters => "the stats-tube counters do not match the tube's jobs",
        }
    }
}

/// The set of enabled rules, with one bit per [`Rule`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules(u32);

impl Rules {
    pub(crate) const ALL: Self = Self(u32::MAX);

    pub(crate) fn without(self, rule: Rule) -> Self {
        Self(self.0 & !(1 << rule as u32))
    }

    pub(crate) fn contains(self, rule: Rule) -> bool {
        self.0 & (1 << rule as u32) != 0
    }
}
