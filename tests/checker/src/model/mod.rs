//! A tube as one queue would keep it: what the search runs histories against.

mod job;
mod kick;
mod op;
mod reads;
mod rules;
mod tube;

pub(crate) use job::{Job, JobParams, ModelContext, Phase, TimeWindow};
pub(crate) use op::{Head, ModelOp};
pub(crate) use rules::{Rule, Rules};
pub(crate) use tube::{Tube, Undo};
