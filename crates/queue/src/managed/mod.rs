//! What is known of a managed queue, a tube with a [`Policy`]: what may be asked of it, what is
//! answered, and what lies in its rows. What happens stands in `machine/managed`.

mod answer;
mod archive;
mod command;
mod policy;
mod row;
mod view;

pub use answer::{Pulled, Refusal, Sent, Settled, Told};
pub use archive::{
    ArchiveView, Attempt, AttemptOutcome, Exit, ExitReason, FiledRecord, Record, Segment,
    SegmentRow,
};
pub use command::{
    Act, Action, Before, Dedup, DedupMode, DropQueue, End, Imported, ImportedDeath, Message, Order,
    Phase, Pull, Purge, ReplaceDocument, Request, Send, SetQueue, Settle, Settling,
    WebhookResponse,
};
pub use policy::{Exhausted, PerKey, Policy, Rate};
pub use row::{
    Arrival, Attributes, AttributesRow, Bucket, Counters, CountersRow, Death, Document, DocumentId,
    DocumentKind, DocumentRow, History, HistoryRow, LaneId, LaneRow, Memo, MemoRow, PullTerms,
    Queue, QueueRow, Reason, Remembered, Span, Step, Totals,
};
pub use view::{
    Activity, DeadLetterCounts, KeyView, ManagedView, MessageView, Obstacle, QueueView,
};
