//! Faults that require root: network partitions, small disks and little memory.

mod partition;
mod resource_limits;
