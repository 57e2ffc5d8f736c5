//! What `apply` did at the feature levels below [`SERVING_LEVEL`](crate::SERVING_LEVEL).
//!
//! No client is served at those levels, but the log of an old data directory must still replay to
//! the same state. A log stores commands, so another rule would assign other job IDs, and later
//! commands would hit the wrong jobs (ADR 0051).
//!
//! **This directory is frozen.** Its code changes only to follow a rename, and grows only when the
//! serving level rises. `tests/logs` fails if its behavior changes.
//!
//! An old rule that differs in one condition stays where it applies, behind `Machine::has`.

pub(crate) mod features;
mod memory;
mod policy;
mod replacements;
mod retention;
mod rise;
mod turns;
