//! Process tests of the cluster: the beanstalkd protocol, failover, membership, backups and upgrades.

mod addresses;
mod applications;
mod backup;
mod checked;
mod clients;
mod containers;
mod copies;
mod drain;
mod everyday;
mod failover;
mod folders;
mod groups;
mod mixed_versions;
mod moving;
mod proxy;
mod secured;
mod silence;
mod small;
mod takeover;
mod talks;
mod toolchain;
mod troubles;
mod upgrade;
