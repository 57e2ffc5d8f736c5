//! The machine, looked at from outside: stories for every rule, a naive twin under random entries,
//! and a paper cluster. Numbers in names are those of edges (protocol 9).

mod absurd;
mod batches;
mod classics;
mod groups;
mod image;
mod life;
mod limits;
mod naive;
mod origins;
mod orphans;
mod paper_cluster;
mod pausing;
mod queues;
mod random;
mod settling;
mod story;
mod suspension;
mod tubes;
mod twin;
mod unseen;
mod waiting;
mod warnings;
