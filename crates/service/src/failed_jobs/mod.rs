//! *Failed jobs* are jobs that their framework, such as Laravel, has given up on (ADR 0040). The
//! worker has deleted them, so they exist only in history. A failed job is *resolved* once it has
//! been retried, dismissed by an operator, or superseded by a later run of the same job.

pub(crate) mod alarm;
mod ascending;
pub(crate) mod causes;
pub(crate) mod dismiss;
mod id_cache;
pub(crate) mod resolve;
pub(crate) mod retry;
pub(crate) mod review;
pub(crate) mod scan;
mod selection;
mod successors;
