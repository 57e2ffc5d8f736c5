//! Faults that require root: network partitions, small disks, little memory, and the death of a
//! parent that runs as another user.

mod memory;
mod owner;
mod parent;
mod partition;
mod resource_limits;
mod tolerance;
