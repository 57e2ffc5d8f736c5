//! Integration tests of Raft groups whose logs and states are in memory.

mod broken_snapshot;
mod failing_disk;
mod feature_level;
mod grpc;
mod leadership;
mod members;
mod nemesis;
mod reads;
mod replication;
mod storage_suite;
mod support;
