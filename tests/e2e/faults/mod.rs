//! Faults that require root: network partitions, small disks, little memory, and the death of a
//! parent that runs as another user. The alerts are here because they need libfaketime.

mod alerts;
mod memory;
mod owner;
mod parent;
mod partition;
mod resource_limits;
mod tolerance;
