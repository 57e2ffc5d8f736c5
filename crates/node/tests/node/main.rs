//! Tests of nodes in the in-process clusters of `trellis_harness`.

mod admission;
mod bootstrap;
mod census;
mod failover;
mod health;
mod leadership;
mod membership;
mod queues;
mod rights;
mod rights_table;
mod serving;
mod shards;
mod shares;
mod startup;
mod upgrade;
