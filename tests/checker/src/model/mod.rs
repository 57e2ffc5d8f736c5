//! The sequential model of a tube, against which the search checks operations.
//!
//! The model is nondeterministic. A timer expires at a time that is known only within bounds, and a
//! reserve whose result no client saw may have taken a job. [`Tube::outcomes`] therefore returns
//! every change that could explain an operation, and the search tries each. A [`Rule`] can be
//! disabled to find out which guarantee a history violates.

mod job;
mod kick;
mod op;
mod reads;
mod rules;
mod tube;
mod unseen;

pub(crate) use job::{Job, JobParams, ModelContext, Phase, TimeWindow, UNKNOWN_SESSION};
pub(crate) use op::{Head, ModelOp};
pub(crate) use rules::{Rule, Rules};
pub(crate) use tube::{Tube, Undo};
pub(crate) use unseen::UnseenReserves;
