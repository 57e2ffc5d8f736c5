//! Tests the checker with short histories. They violate each invariant, and most come with a
//! similar history that must pass.

mod availability;
mod clocks;
mod conditions;
mod fixture;
mod groups;
mod jobs;
mod long_jobs;
mod managed;
mod progress;
mod revocations;
mod sessions;
mod stalls;
mod tubes;
