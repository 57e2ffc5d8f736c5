//! Tests of the state machine through its public interface: examples for each rule, a differential
//! test against a reference model, and replay tests. "Edge" numbers refer to the edge cases in
//! protocol 9.

mod batches;
mod deadline_soon;
mod differential;
mod extreme_values;
mod fixture;
mod groups;
mod incarnations;
mod job_lifecycle;
mod lagging;
mod limits;
mod load;
mod orphans;
mod outages;
mod pausing;
mod queues;
mod random;
mod reference_model;
mod replay;
mod resumable;
mod seeded_bugs;
mod settling;
mod suspension;
mod tubes;
mod undelivered;
mod waiting;
