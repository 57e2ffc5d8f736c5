//! The public types of managed queues: commands, replies, stored rows and views.
//!
//! A managed queue is a tube with a [`Policy`]. The [`Machine`](crate::Machine) implements its
//! behavior. See design 16.

mod body_rule;
mod command;
mod dedup;
mod history;
mod pointer;
mod policy;
mod reply;
mod row;
mod view;

pub use body_rule::{BodyRule, BodyValues, DedupRule};
pub use command::{
    BulkCommand, BulkOperation, Cutoff, Disposition, DropQueue, FailureReport, IdempotencyKey,
    ImportedDeadLetter, ImportedState, Message, Phase, PullCommand, Purge, QueuePosition,
    ReplaceDocument, RetriedJob, SendCommand, SetQueue, SettleCommand, Settlement, WorkerResponse,
};
pub use dedup::{Dedup, DedupMode, hash};
pub use history::{
    Attempt, AttemptOutcome, CheckedExit, ExitReason, FailedJobCounters, FailedJobMove,
    FailureResolution, FailureSummary, HistoryRecord, HistorySegment, HistorySegmentRow,
    HistoryView, MessageExit, RecordLocation, ResolvedJobRemoval, RetainedSummary, ReviewNeed,
    SegmentKind, SegmentRecord,
};
pub use pointer::{JsonDialect, Pointer, find_values};
pub use policy::{ExhaustedAction, PerKeyPolicy, Policy, Rate};
pub use reply::{ManagedReply, PulledMessage, QueueError, SendOutcome, SettleOutcome};
pub use row::{
    Arrival, Attributes, AttributesRow, Chain, Counters, CountersRow, DeadLetterInfo,
    DeadLetterReason, DedupItem, DedupRecord, DedupRow, Document, DocumentId, DocumentKind,
    DocumentRow, FailureRecord, KeyChange, MessageGroupId, MessageGroupRow, PullOptions,
    QueueConfig, QueueRow, Reindexing, Resolution, SqsRedeliveries, TimeBucket, TimeSeries,
    TimeSeriesRow, TokenBucket, Totals,
};
pub use view::{
    BulkObstacle, DeadLetterCounts, DeliveryBlocker, KeyBlocker, KeyView, ManagedView, MessageView,
    QueueActivity, QueueView, RunningJob,
};
