//! The machine, looked at from outside: stories for every rule, a naive twin under random entries,
//! and a paper cluster. Numbers in names are those of edges (protocol 9).

mod batches;
mod deadline_soon;
mod differential;
mod extreme_values;
mod fixture;
mod groups;
mod incarnations;
mod job_lifecycle;
mod limits;
mod load;
mod orphans;
mod pausing;
mod queues;
mod random;
mod reference_model;
mod replay;
mod seeded_bugs;
mod settling;
mod suspension;
mod tubes;
mod undelivered;
mod waiting;
