//! The rules of the protocol that mutation testing can drop.

use clap::ValueEnum;

/// A rule of the protocol (design 5 to 7). Dropping it must cause a violation.
///
/// The `apply` module drops the rules of the state machine. Those of the session table are dropped
/// through the node's `model` feature, and those of the leader and its streams in the model's own
/// transitions.
///
/// Two rules are not listed, because other rules mask their absence:
///
/// - A leader that steps down discards its queued batches. The state machine would skip duplicates
///   and reject gaps anyway.
/// - When an incarnation ends, its blocked reserves are removed before its reservations are
///   released. It is suspended first, so they would get no job anyway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum)]
pub enum Rule {
    /// Once a batch has been sent to a leader, its sequence number and bytes never change.
    Immutable,
    /// A batch that would leave a gap in the sequence numbers is rejected.
    #[value(alias = "holes")]
    RejectGaps,
    /// A batch that has already been applied is skipped.
    Dedupe,
    /// A batch of an incarnation that is not open is rejected.
    Unopened,
    /// `CloseSession` is never skipped.
    ExemptClose,
    /// `CancelReserve` is never skipped.
    #[value(alias = "exempt-end-wait")]
    ExemptCancelReserve,
    /// `TubeRef` is never skipped.
    ExemptTubeRef,
    /// After a command of a session is skipped, its later commands in that batch are skipped too.
    #[value(alias = "all-later")]
    SkipLaterCommands,
    /// While a reserve may be blocked, its session submits no request in a later batch.
    HoldBack,
    /// `OpenIncarnation` is ignored unless its epoch is above the node's highest epoch.
    #[value(alias = "higher-run")]
    HigherEpoch,
    /// A node's highest epoch is remembered after its incarnation ends.
    #[value(alias = "highest-remembered")]
    RememberEpoch,
    /// A repeated `OpenIncarnation` has no effect.
    RepeatedOpen,
    /// `ResumeIncarnation` offers ready jobs to the incarnation's blocked reserves.
    ResumeOffers,
    /// The blocked reserves of a suspended incarnation get no jobs, and its new reserves block.
    #[value(alias = "passed-over")]
    SkipSuspended,
    /// `CloseSession` removes the session's blocked reserve before it releases its reservations.
    #[value(alias = "close-wait-first")]
    CancelReserveFirst,
    /// When a proposal fails, the streams of all incarnations with a batch in it are reset, not
    /// only the first.
    #[value(alias = "doubt-every")]
    ResetAllStreams,
    /// When a proposal fails, the streams that contributed to it are reset.
    #[value(alias = "doubt")]
    ResetStreams,
    /// A new stream first resends all unapplied batches.
    ResendAll,
    /// A reserve that a half-closed session submits after its `CancelReserve` has a timeout of
    /// zero.
    HalfClosedPolls,
    /// A node fences itself when a snapshot replaces its state.
    SnapshotFences,
    /// A poll gets `TIMED_OUT` without a log entry only after the node has applied a read index.
    PollReadIndex,
    /// `use` is answered at once only if no `TubeRef` for that tube is unapplied.
    #[value(alias = "sure-reference")]
    AppliedTubeRef,
    /// A node accepts clients only after it has applied its own `OpenIncarnation`.
    OpenWhenApplied,
    /// A node reports a reservation to its client only if its delivery lease covers it.
    DeliveryLease,
    /// A revoked delivery lease is not extended until a later resume has been applied.
    #[value(alias = "lease-withdrawn")]
    LeaseRevoked,
}

impl Rule {
    /// Returns all rules, in the order of declaration.
    pub fn all() -> &'static [Self] {
        Self::value_variants()
    }

    /// Returns the rule's name as `--drop` accepts it.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default()
    }
}
