//! The jobs that their framework has given up on (ADR 0032). They exist only in history.

pub(crate) mod actions;
pub(crate) mod alarm;
pub(crate) mod causes;
pub(crate) mod resolve;
pub(crate) mod review;
pub(crate) mod scan;
mod successors;
